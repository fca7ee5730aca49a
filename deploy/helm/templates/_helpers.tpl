{{/* Edges have their own name, because the selector of an installed StatefulSet cannot be narrowed. */}}
{{- define "framegate.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}{{ if .isEdge }}-edge{{ end }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "framegate.labels" -}}
{{ include "framegate.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "framegate.clientPorts" -}}
{{- range $name, $port := .Values.listeners }}
{{- if $port }}
- { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
{{- end }}
{{- end }}
{{- end }}

{{/*
The httpGet fields that all probes share. Helm 3.16 cannot parse TOML, so this looks for the key listeners.http.tls
in extraConfig: in a table header, below [listeners.http], or below [listeners].
*/}}
{{- define "framegate.probe" -}}
{{- $config := regexReplaceAll `[ \t\r"']|#.*` .Values.extraConfig "" }}
{{- $keys := `\n(?:[^\[\n].*\n|\n)*` }}
{{- $pattern := printf `(?m)^\[listeners(?:\.http\.tls\]|\.http\]%stls[.=]|\]%shttp(?:\.|=\{(?:.*,)?)tls[.=])` $keys $keys -}}
port: http, scheme: {{ regexMatch $pattern $config | ternary "HTTPS" "HTTP" }}
{{- end }}
