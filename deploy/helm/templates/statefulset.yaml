# The gateways need no persistent volumes. The StatefulSet gives them stable node names and DNS names.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "framegate.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  podManagementPolicy: Parallel
  # Lets cached DNS records of a replaced pod expire before the next pod hands its shards over.
  minReadySeconds: 30
  selector:
    matchLabels: {{- include "framegate.selector" . | nindent 6 }}
      {{- include "framegate.natsLabel" . | nindent 6 }}
  template: {{- include "framegate.pod" . | nindent 4 }}
