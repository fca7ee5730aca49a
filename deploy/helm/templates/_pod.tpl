{{/* The settings that the pods of gateways and of NATS share. */}}
{{- define "framegate.podSettings" -}}
# Service links would add FRAMEGATE_* variables, which the server reads as configuration.
enableServiceLinks: false
automountServiceAccountToken: false
imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "framegate.selector" . | nindent 8 }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{/* The pod template of a gateway, or of an edge gateway if .isEdge is set. */}}
{{- define "framegate.pod" -}}
metadata:
  labels: {{- include "framegate.labels" . | nindent 4 }}
    {{- include "framegate.natsLabel" . | nindent 4 }}
  annotations:
    checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum }}
    {{- with .Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "framegate.podSettings" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ add .Values.shutdown.drainSeconds .Values.shutdown.stopSeconds }}
  affinity: {{- toYaml .Values.affinity | nindent 4 }}
  containers:
    - name: framegate
      image: {{ required "image is required: build deploy/Dockerfile and pass --set image=NAME:TAG" .Values.image | quote }}
      # Addresses are flags so that extraConfig can add a [listeners.NAME] table for any listener.
      args:
        - --config=/etc/framegate/config/framegate.toml
        {{- range $name, $port := .Values.listeners }}
        - --listen={{ $name }}={{ if $port }}0.0.0.0:{{ $port }}{{ else }}off{{ end }}
        {{- end }}
      env:
        - name: FRAMEGATE_CLUSTER__NODE
          valueFrom:
            fieldRef: { fieldPath: metadata.name }
        {{- if .isEdge }}
        - { name: FRAMEGATE_CLUSTER__EDGE, value: "true" }
        {{- else }}
        - name: FRAMEGATE_CLUSTER__ADVERTISE
          value: $(FRAMEGATE_CLUSTER__NODE).{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc:7400
        {{- end }}
        {{- if not .Values.jetstream.servers }}
        {{- /* Not in the ConfigMap, which running gateways also get when Kubernetes refuses an update of their pods. */}}
        - name: FRAMEGATE_STORAGE__JETSTREAM__SERVERS
          value: '[{{ range include "framegate.natsHosts" . | fromJsonArray }}"nats://{{ . }}:4222", {{ end }}]'
        {{- end }}
        {{- with .Values.shutdown.drainSeconds }}
        - name: FRAMEGATE_SHUTDOWN__DRAIN_MS
          value: {{ mul . 1000 | quote }}
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - { name: cluster, containerPort: 7400 }
        {{- range $name, $port := .Values.listeners }}
        {{- if $port }}
        - { name: {{ $name }}, containerPort: {{ $port }} }
        {{- end }}
        {{- end }}
      # A gateway waits for NATS for as long as it takes, and answers no probe until then.
      startupProbe:
        httpGet: { path: /healthz, {{ include "framegate.probe" . }} }
        periodSeconds: 2
        failureThreshold: 1000000
      livenessProbe:
        httpGet: { path: /healthz, {{ include "framegate.probe" . }} }
        timeoutSeconds: 5
      readinessProbe:
        httpGet: { path: /readyz, {{ include "framegate.probe" . }} }
        periodSeconds: 5
        timeoutSeconds: 5
        failureThreshold: 2
      resources: {{- toYaml (and .isEdge .Values.edge.resources | default .Values.resources) | nindent 8 }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: config, mountPath: /etc/framegate/config, readOnly: true }
        - { name: secrets, mountPath: /etc/framegate/secrets, readOnly: true }
        - { name: data, mountPath: /var/lib/framegate }
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    - name: config
      configMap: { name: {{ .Release.Name }} }
    - name: secrets
      secret: { secretName: {{ .Values.secretName | quote }}, defaultMode: 0440 }
    - name: data
      emptyDir: {}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
