# Build from the root of the repository: docker build -f deploy/Dockerfile -t framegate .
# The slim image lacks make and Perl, which build librdkafka and OpenSSL, and Python, which writes the notices.
FROM rust:1.93-bookworm AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY internal-frame internal-frame
COPY storage storage
COPY gateway gateway
COPY adaptors adaptors
COPY web web
COPY tests tests
# The binary embeds the manual. web/manual links to these files.
COPY README.md CHANGELOG.md SECURITY.md ./
COPY docs docs
COPY deploy deploy
RUN cargo build --release --locked -p framegate --features full
COPY LICENSE ./
RUN python3 deploy/packaging/build_notices.py THIRD-PARTY-NOTICES.txt

FROM debian:bookworm-slim
COPY --from=build /src/target/release/framegate /usr/local/bin/framegate
COPY --from=build /src/THIRD-PARTY-NOTICES.txt /usr/share/doc/framegate/
COPY LICENSE /usr/share/doc/framegate/
# Root certificates for verifying webhook receivers.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY deploy/framegate.toml /etc/framegate/framegate.toml
COPY deploy/container.toml /usr/share/framegate/container.toml
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/framegate
USER 10001:10001
VOLUME /var/lib/framegate
ENV FRAMEGATE_CONFIG=/etc/framegate/framegate.toml
ENV FRAMEGATE_DEFAULTS=/usr/share/framegate/container.toml
EXPOSE 8080 5678 5672 10000 10105 6789 6790
# Set FRAMEGATE_URL if the http listener has another port or uses TLS. The start period covers recovery.
HEALTHCHECK --interval=10s --timeout=10s --start-period=5m CMD ["/usr/local/bin/framegate", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/framegate"]
