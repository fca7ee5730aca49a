apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "framegate.labels" . | nindent 4 }}
data:
  framegate.toml: |
    shards = {{ int .Values.shards }}
    vhosts = {{ keys .Values.vhosts | sortAlpha | toJson }}

    [placement]
    {{- range $vhost, $shard := .Values.vhosts }}
    {{- if ge (int $shard) (int $.Values.shards) }}
    {{- fail (printf "invalid shard %v for vhost %q: expected less than shards (%v)" $shard $vhost $.Values.shards) }}
    {{- end }}
    {{ toJson $vhost }} = {{ int $shard }}
    {{- end }}

    [storage]
    backend = "jetstream"

    [storage.jetstream]
    {{- with .Values.jetstream.servers }}
    servers = {{ toJson . }}
    {{- else }}
    user = "framegate"
    password_file = "/etc/framegate/secrets/nats-password"
    {{- end }}
    name = {{ toJson .Values.jetstream.name }}
    replicas = {{ int .Values.jetstream.replicas }}
    {{- range $key, $value := .Values.jetstream.options }}
    {{ $key }} = {{ toJson $value }}
    {{- end }}

    [cluster]
    lease_ms = {{ int .Values.cluster.leaseMs }}
    {{- if hasKey .Values.cluster "spreadAfterMs" }}
    spread_after_ms = {{ int .Values.cluster.spreadAfterMs }}
    {{- end }}
    secret_file = "/etc/framegate/secrets/cluster-secret"

    [listeners.cluster]
    addr = "0.0.0.0:7400"

    [listeners.cluster.tls]
    certificate_file = "/etc/framegate/secrets/tls.crt"
    key_file = "/etc/framegate/secrets/tls.key"
    {{- if .Values.cluster.mutualTls }}
    client_authority_file = "/etc/framegate/secrets/ca.crt"
    {{- end }}

    [[auth.users]]
    name = "admin"
    password_file = "/etc/framegate/secrets/admin-password"
    tags = ["administrator"]
    permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
    {{- .Values.extraConfig | nindent 4 }}
