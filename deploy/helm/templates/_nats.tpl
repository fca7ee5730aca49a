{{/* The host names of the chart's NATS servers, as a JSON array. */}}
{{- define "framegate.natsHosts" -}}
{{- $hosts := list }}
{{- range until (max 3 .Values.jetstream.replicas | int) }}
{{- $hosts = append $hosts (printf "%[1]s-nats-%[2]d.%[1]s-nats.%[3]s.svc" $.Release.Name . $.Release.Namespace) }}
{{- end }}
{{- toJson $hosts }}
{{- end }}

{{/* The settings of deploy/cluster/nats.conf, with logins and routes. */}}
{{- define "framegate.natsConfig" -}}
listen: "0.0.0.0:4222"
http: "0.0.0.0:8222"

jetstream {
  # By default, JetStream acknowledges a write up to two minutes before it syncs it.
  sync_interval: always
}

authorization { user: framegate, password: $QUOTED_PASSWORD }

cluster {
  name: framegate
  listen: "0.0.0.0:6222"
  no_advertise: true
  authorization { user: route, password: $QUOTED_PASSWORD }
  routes: $ROUTES
}
{{- end }}

{{/*
Marks the gateways that use the chart's NATS. The label is in their selector, which is immutable, so Kubernetes refuses
to move running gateways to an empty NATS. That protects releases that are rendered without `lookup`, as in Argo CD.
*/}}
{{- define "framegate.natsLabel" -}}
{{- if not .Values.jetstream.servers }}framegate/nats: bundled{{ end }}
{{- end }}
