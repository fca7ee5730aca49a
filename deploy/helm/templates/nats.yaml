{{- if not .Values.jetstream.servers }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name | dig "data" "framegate.toml" "" }}
{{- with regexFind `(?m)^servers = .*` $installed }}
{{- fail (printf "jetstream.servers is empty, which would start a new NATS, but this release keeps its messages in other servers; set jetstream.%s" .) }}
{{- end }}
{{- $nats := dict "isNats" true "Values" .Values "Release" .Release "Chart" .Chart }}
{{- $hosts := include "framegate.natsHosts" . | fromJsonArray }}
{{- $routes := list }}
{{- range $hosts }}
{{- $routes = append $routes (printf "nats://route:$(PASSWORD)@%s:6222" .) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-nats
  labels: {{- include "framegate.labels" $nats | nindent 4 }}
data:
  nats.conf: | {{- include "framegate.natsConfig" . | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-nats
  labels: {{- include "framegate.labels" $nats | nindent 4 }}
spec:
  replicas: {{ len $hosts }}
  serviceName: {{ .Release.Name }}-nats
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "framegate.selector" $nats | nindent 6 }}
  template:
    metadata:
      # Without the chart's version, so that an upgrade of the gateways does not restart NATS.
      labels: {{- include "framegate.selector" $nats | nindent 8 }}
      annotations:
        checksum/config: {{ include "framegate.natsConfig" . | sha256sum }}
    spec:
      {{- include "framegate.podSettings" $nats | nindent 6 }}
      containers:
        - name: nats
          image: {{ .Values.nats.image | quote }}
          args: ["--config=/etc/nats/nats.conf", "--name=$(POD_NAME)", "--store_dir=/data"]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: PASSWORD
              valueFrom:
                secretKeyRef: { name: {{ .Values.secretName | quote }}, key: nats-password }
            # NATS parses a variable as configuration, and would take a password that starts with digits for a number.
            - name: QUOTED_PASSWORD
              value: '"$(PASSWORD)"'
            - name: ROUTES
              value: {{ toJson $routes | quote }}
          ports:
            - { name: client, containerPort: 4222 }
            - { name: route, containerPort: 6222 }
            - { name: monitor, containerPort: 8222 }
          # Waits until the streams have caught up, so that a rolling restart keeps their quorum.
          startupProbe:
            httpGet: { path: /healthz, port: monitor }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1000000
          livenessProbe:
            httpGet: { path: "/healthz?js-enabled-only=true", port: monitor }
            timeoutSeconds: 5
          resources: {{- toYaml .Values.nats.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: config, mountPath: /etc/nats, readOnly: true }
            - { name: data, mountPath: /data }
      volumes:
        - name: config
          configMap: { name: {{ .Release.Name }}-nats }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.nats.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.nats.storage | quote }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nats
  labels: {{- include "framegate.labels" $nats | nindent 4 }}
spec:
  clusterIP: None
  # A server becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: {{- include "framegate.selector" $nats | nindent 4 }}
  ports:
    - { name: client, port: 4222, targetPort: client }
    - { name: route, port: 6222, targetPort: route }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-nats
  labels: {{- include "framegate.labels" $nats | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "framegate.selector" $nats | nindent 6 }}
{{- end }}
