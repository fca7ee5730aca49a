# The chart needs Helm 3.16 or later.

# Required: an image built from deploy/Dockerfile, such as registry.example.org/framegate:1.
image: ""
imagePullSecrets: []

# The gateways that can own shards.
replicas: 3

# Edge gateways serve clients through the Service RELEASE-edge, but follow no log and own no shard.
edge:
  replicas: 0
  # Replaces `resources` unless it is empty.
  resources: {}
  service:
    type: ClusterIP
    annotations: {}

# An existing Secret with the keys cluster-secret, admin-password, tls.crt and tls.key, and nats-password for the
# chart's NATS. deploy/cluster/create-secrets generates them. All keys are mounted in /etc/framegate/secrets.
secretName: framegate

jetstream:
  # Your own NATS servers, such as nats://nats-0.nats-headless:4222. Run them with `sync_interval: always`, and list
  # each one, so that a gateway can avoid one that hangs. If the list is empty, the chart runs NATS.
  servers: []
  # Clusters that share a NATS account need different names.
  name: framegate
  replicas: 3
  # More keys of [storage.jetstream], such as `credentials_file: /etc/framegate/secrets/nats.creds`.
  options: {}

# The chart's NATS, which runs unless jetstream.servers is set. It has jetstream.replicas servers, and at least three.
nats:
  image: nats:2.15.3
  # The size and class of each server's volume, which are fixed at installation. An empty class selects the default.
  storage: 10Gi
  storageClassName: ""
  resources:
    requests:
      cpu: 250m
      memory: 256Mi

cluster:
  leaseMs: 2000
  # Sets cluster.spread_after_ms. 0 keeps shards from spreading over the gateways.
  # spreadAfterMs: 30000
  # Verifies peers against the key ca.crt of the Secret, so that a rolling restart can replace tls.crt. The
  # certificate must be valid for *.RELEASE-peers.NAMESPACE.svc, as a server and as a client.
  mutualTls: false

shutdown:
  # How long a terminating pod goes on accepting clients, while Kubernetes removes it from the Service. It sets
  # shutdown.drain_ms.
  drainSeconds: 10
  # How long the pod may take to stop after that. It must cover shutdown.grace_ms and the release of the shards.
  stopSeconds: 30

shards: 1
# The shard of each vhost.
vhosts:
  /: 0

# The port of each client listener. 0 disables a listener other than http.
listeners:
  http: 8080
  amqp: 5672
  messagex: 5678
  bunqueue: 6789
  bunqueue-http: 6790
  eventmesh: 10000
  eventmesh-http: 10105
  # stomp: 61613
  # To turn MQTT on or off in a running cluster, first set replicas and edge.replicas to 0.
  # mqtt: 1883
  # Moves the probes to a port of their own, which the Services omit. Set it if the http listener requires the PROXY
  # protocol or client certificates.
  # health: 8081

# More TOML tables, such as [[auth.users]], [limits] or [listeners.amqp.tls]. They are stored in a ConfigMap, so
# refer to secrets with password_file and token_file.
extraConfig: ""

# More environment variables, volumes and mounts for every gateway, in the format of Kubernetes.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

service:
  type: ClusterIP
  annotations: {}

# With limits.memory, a gateway fits its memory budgets to that limit instead of the node's memory.
resources:
  requests:
    cpu: 500m
    memory: 256Mi

podAnnotations: {}
affinity: {}
# These two also apply to NATS.
nodeSelector: {}
tolerations: []
