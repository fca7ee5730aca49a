# Build in this project's folder, which needs a Cargo.lock:
#   docker build --build-context framegate=../framegate -t my-server .
# The slim image lacks make and Perl, which the feature `full` needs.
FROM rust:1.93-bookworm AS build
WORKDIR /src/framegate
# Folder by folder, which leaves out the checkout's target folder.
COPY --from=framegate Cargo.toml README.md CHANGELOG.md SECURITY.md LICENSE ./
COPY --from=framegate internal-frame internal-frame
COPY --from=framegate storage storage
COPY --from=framegate gateway gateway
COPY --from=framegate adaptors adaptors
COPY --from=framegate web web
COPY --from=framegate docs docs
COPY --from=framegate deploy deploy
WORKDIR /src/my-server
COPY Cargo.toml Cargo.lock ./
COPY src src
RUN cargo build --release --features full

# The binary has the name and the settings that it has in framegate's own image.
FROM debian:bookworm-slim
COPY --from=build /src/my-server/target/release/my-server /usr/local/bin/framegate
# Root certificates for verifying webhook receivers.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=framegate deploy/framegate.toml /etc/framegate/framegate.toml
COPY --from=framegate deploy/container.toml /usr/share/framegate/container.toml
RUN install -d -o 10001 -g 10001 -m 0700 /var/lib/framegate
USER 10001:10001
VOLUME /var/lib/framegate
ENV FRAMEGATE_CONFIG=/etc/framegate/framegate.toml
ENV FRAMEGATE_DEFAULTS=/usr/share/framegate/container.toml
ENV FRAMEGATE_LISTENERS__SYSLOG__ADDR=0.0.0.0:5514
EXPOSE 8080 5514
HEALTHCHECK --interval=10s --timeout=10s --start-period=5m CMD ["/usr/local/bin/framegate", "health"]
ENTRYPOINT ["/usr/local/bin/framegate"]
