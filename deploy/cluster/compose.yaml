# Local trial of a cluster: docker compose -f deploy/cluster/compose.yaml up. Anonymous access is enabled because
# the ports are published on loopback only. Configure [auth] and remove the flag before exposing them.
# Web pages on localhost may use the server. To allow others, list them under `x-environment`, as in
# FRAMEGATE_HTTP__ALLOWED_ORIGINS: '["https://app.example.org"]'.
name: framegate-cluster

x-nats: &nats
  image: nats:2.15.3
  entrypoint:
    - /nats-server
    - --config=/etc/nats/nats.conf
    - --store_dir=/data
    - --cluster_name=framegate
    - --cluster=nats://0.0.0.0:6222
    - --routes=nats://n0:6222,nats://n1:6222,nats://n2:6222
  restart: unless-stopped

x-gateway: &gateway
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
  command: ["--allow-anonymous"]
  depends_on:
    create-secrets: { condition: service_completed_successfully }
    n0: { condition: service_started }
    n1: { condition: service_started }
    n2: { condition: service_started }
  volumes: ["secrets:/etc/framegate/secrets:ro"]
  stop_grace_period: 30s
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

x-environment: &environment
  FRAMEGATE_STORAGE__BACKEND: jetstream
  FRAMEGATE_STORAGE__JETSTREAM__SERVERS: '["nats://n0:4222", "nats://n1:4222", "nats://n2:4222"]'
  FRAMEGATE_CLUSTER__SECRET_FILE: /etc/framegate/secrets/cluster-secret
  FRAMEGATE_LISTENERS__MQTT__ADDR: 0.0.0.0:1883
  FRAMEGATE_LISTENERS__CLUSTER__ADDR: 0.0.0.0:7400
  FRAMEGATE_LISTENERS__CLUSTER__TLS__CERTIFICATE_FILE: /etc/framegate/secrets/tls.crt
  FRAMEGATE_LISTENERS__CLUSTER__TLS__KEY_FILE: /etc/framegate/secrets/tls.key

services:
  create-secrets:
    # The gateway is built with this image, which includes OpenSSL.
    image: rust:1.93-slim-bookworm
    command: ["sh", "-c", "sh /create-secrets /secrets && chown -R 10001:10001 /secrets"]
    volumes: ["./create-secrets:/create-secrets:ro", "secrets:/secrets"]
    network_mode: none
  n0:
    <<: *nats
    command: ["--name=n0"]
    volumes: ["./nats.conf:/etc/nats/nats.conf:ro", "n0:/data"]
  n1:
    <<: *nats
    command: ["--name=n1"]
    volumes: ["./nats.conf:/etc/nats/nats.conf:ro", "n1:/data"]
  n2:
    <<: *nats
    command: ["--name=n2"]
    volumes: ["./nats.conf:/etc/nats/nats.conf:ro", "n2:/data"]
  g0:
    <<: *gateway
    environment:
      <<: *environment
      FRAMEGATE_CLUSTER__NODE: g0
      FRAMEGATE_CLUSTER__ADVERTISE: g0:7400
    ports:
      - "127.0.0.1:8080:8080"
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:5678:5678"
      - "127.0.0.1:6789:6789"
      - "127.0.0.1:6790:6790"
      - "127.0.0.1:10000:10000"
      - "127.0.0.1:10105:10105"
      - "127.0.0.1:1883:1883"
  g1:
    <<: *gateway
    environment:
      <<: *environment
      FRAMEGATE_CLUSTER__NODE: g1
      FRAMEGATE_CLUSTER__ADVERTISE: g1:7400
    ports:
      - "127.0.0.1:8180:8080"
      - "127.0.0.1:5772:5672"
      - "127.0.0.1:5778:5678"
      - "127.0.0.1:6889:6789"
      - "127.0.0.1:6890:6790"
      - "127.0.0.1:10100:10000"
      - "127.0.0.1:10205:10105"
      - "127.0.0.1:1983:1883"
  g2:
    <<: *gateway
    environment:
      <<: *environment
      FRAMEGATE_CLUSTER__NODE: g2
      FRAMEGATE_CLUSTER__ADVERTISE: g2:7400
    ports:
      - "127.0.0.1:8280:8080"
      - "127.0.0.1:5872:5672"
      - "127.0.0.1:5878:5678"
      - "127.0.0.1:6989:6789"
      - "127.0.0.1:6990:6790"
      - "127.0.0.1:10200:10000"
      - "127.0.0.1:10305:10105"
      - "127.0.0.1:2083:1883"

volumes:
  secrets:
  n0:
  n1:
  n2:
