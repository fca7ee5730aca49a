{{/* Edges have their own name, because the selector of an installed StatefulSet cannot be narrowed. */}}
{{- define "framegate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}{{ if .isEdge }}-edge{{ else if .isNats }}-nats{{ end }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "framegate.labels" -}}
{{ include "framegate.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "framegate.clientPorts" -}}
{{- range $name, $port := omit .Values.listeners "health" }}
{{- if $port }}
- { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
{{- end }}
{{- end }}
{{- end }}

{{/*
The httpGet fields that all probes share. Helm 3.16 cannot parse TOML, so this looks for the key listeners.NAME.tls
in extraConfig: in a table header, below [listeners.NAME], or below [listeners].
*/}}
{{- define "framegate.probe" -}}
{{- $name := empty .Values.listeners.health | ternary "http" "health" }}
{{- $config := regexReplaceAll `[ \t\r"']|#.*` .Values.extraConfig "" }}
{{- $keys := `\n(?:[^\[\n].*\n|\n)*` }}
{{- $pattern := printf `(?m)^\[listeners(?:\.%[1]s\.tls\]|\.%[1]s\]%[2]stls[.=]|\]%[2]s%[1]s(?:\.|=\{(?:.*,)?)tls[.=])` $name $keys -}}
port: {{ $name }}, scheme: {{ regexMatch $pattern $config | ternary "HTTPS" "HTTP" }}
{{- end }}
