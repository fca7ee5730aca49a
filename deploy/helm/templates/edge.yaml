{{- if .Values.edge.replicas }}
{{- $edge := dict "isEdge" true "Values" .Values "Release" .Release "Chart" .Chart "Template" .Template }}
# No gateway connects to an edge, so edges need no stable names.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-edge
  labels: {{- include "framegate.labels" $edge | nindent 4 }}
spec:
  replicas: {{ .Values.edge.replicas }}
  selector:
    matchLabels: {{- include "framegate.selector" $edge | nindent 6 }}
      {{- include "framegate.natsLabel" . | nindent 6 }}
  template: {{- include "framegate.pod" $edge | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-edge
  labels: {{- include "framegate.labels" $edge | nindent 4 }}
  annotations: {{- toYaml .Values.edge.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.edge.service.type }}
  selector: {{- include "framegate.selector" $edge | nindent 4 }}
  ports: {{- include "framegate.clientPorts" . | trim | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-edge
  labels: {{- include "framegate.labels" $edge | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "framegate.selector" $edge | nindent 6 }}
{{- end }}
