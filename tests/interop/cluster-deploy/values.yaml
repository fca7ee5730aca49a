# Changes every value that affects the server's configuration.
jetstream:
  servers: ["nats://a:4222", "nats://b:4222"]
  name: shop
  replicas: 5
  options:
    user: gateway
    password_file: /etc/framegate/secrets/admin-password
    timeout_ms: 60000
cluster:
  leaseMs: 5000
  spreadAfterMs: 0
  mutualTls: true
shutdown:
  drainSeconds: 3600
  stopSeconds: 60
shards: 2
vhosts:
  billing: 1
listeners:
  amqp: 5673
  eventmesh: 0
  billing-jobs: 6800
extraConfig: |
  [shutdown]
  grace_ms = "40s"

  [listeners.billing-jobs]
  kind = "bunqueue"
  vhost = "billing"

  [listeners.http.tls]
  certificate_file = "/etc/framegate/secrets/tls.crt"
  key_file = "/etc/framegate/secrets/tls.key"
