//! Gateways recover from hung, damaged and full NATS servers.
