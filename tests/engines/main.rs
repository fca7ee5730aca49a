//! Tests the topic engines against real Kafka and RocketMQ brokers.

mod gateway;
mod kafka;
mod kafka_broker;
mod kafka_configuration;
#[path = "../wire/engines/mod.rs"]
mod kafka_down;
mod kafka_gateway;
mod rocketmq;
#[allow(dead_code, reason = "the wire tests use the rest")]
#[path = "../wire/tls/authority.rs"]
mod tls_authority;
