# Local trial: docker compose -f deploy/compose.yaml up. Anonymous access is enabled because the ports are
# published on loopback only. Configure [auth] and remove the flag before exposing them.
# Web pages on localhost may use the server. To allow others, list them under `environment`, as in
# FRAMEGATE_HTTP__ALLOWED_ORIGINS: '["https://app.example.org"]'.
services:
  framegate:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: ["--allow-anonymous", "--listen=mqtt=0.0.0.0:1883"]
    ports:
      - "127.0.0.1:8080:8080"
      - "127.0.0.1:5678:5678"
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:10000:10000"
      - "127.0.0.1:10105:10105"
      - "127.0.0.1:6789:6789"
      - "127.0.0.1:6790:6790"
      - "127.0.0.1:1883:1883"
    volumes:
      - framegate-data:/var/lib/framegate
      - ./framegate.toml:/etc/framegate/framegate.toml:ro
    # The health check is that of the image.
    stop_grace_period: 30s
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 65536
volumes:
  framegate-data:
