apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "framegate.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "framegate.selector" . | nindent 4 }}
  ports: {{- include "framegate.clientPorts" . | trim | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "framegate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod becomes ready only after it has reached the owners, so their names must resolve before that.
  publishNotReadyAddresses: true
  selector: {{- include "framegate.selector" . | nindent 4 }}
  ports:
    - { name: cluster, port: 7400, targetPort: cluster }
