//! Tests against real NATS servers. Only the full tier runs them; `install-nats` provides the binary.

mod abandoned;
mod amqp10;
mod backup;
mod cut_off;
mod edges;
mod fencing;
mod gateways;
mod health;
mod identity;
mod jetstream;
mod load_balancers;
mod lost_gateways;
mod lost_shards;
mod management;
mod migrate;
mod mirror_backlog;
mod mirror_clients;
mod mirror_publishes;
mod mirror_sharing;
mod mirror_websockets;
mod mirrors;
mod mqtt;
mod nats;
mod ordered;
mod pusher;
mod rabbitmq;
mod reachability;
mod relays;
mod releases;
mod rolling;
mod spreading;
mod standby;
mod stops;
mod storage_faults;
#[allow(dead_code, reason = "the wire tests use the rest")]
#[path = "../wire/tls/authority.rs"]
mod tls_authority;
mod udp;
