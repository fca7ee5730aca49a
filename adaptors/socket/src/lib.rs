//! Stores what a device sends over TCP or UDP, and signed webhooks, as the events of a configured topic.
//!
//! This crate shows that the public plugin API is enough for a real protocol, so it uses nothing from `internal`.
//! Its clients are untrusted: they supply an event's data, and the configuration decides everything else.

mod connection;
mod content_type;
mod framing;
mod settings;
mod signature;
mod webhook;

use framegate_adaptor_api::register_protocol;

register_protocol!(
    connection::Connection,
    name: "socket",
    tcp: 7100,
    udp: 7100,
    http: 7180,
    routes: webhook::routes,
    listener_settings: settings::check,
);

/// The attribute that holds the sender's address.
const PEER: &str = "peer";
