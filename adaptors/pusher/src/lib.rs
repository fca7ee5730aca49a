//! The protocol of Pusher Channels, version 7: WebSockets, the HTTP API and webhooks.
//!
//! A channel is a topic whose name starts with its app's prefix. Clients do not log in. They act as their app, and the
//! app's backend authorizes each private subscription with a signature.
//!
//! In a cluster, a session runs on the gateway that its client reached. The owner of the app's vhost has the table of
//! all subscribers and members, which the gateways fill again when the owner changes.

mod adaptor;
mod app;
mod apps;
mod channel;
mod http;
mod limits;
mod membership;
mod message;
mod session;
mod settings;
mod signature;
mod socket;
mod user;
mod webhook;

use std::sync::Arc;

use framegate_adaptor_api::http::origin::BrowserApi;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, submit_bundled};

use crate::session::PusherSession;

const NAME: &str = "pusher";
/// Precedes the app's key in the path of a WebSocket.
const WEBSOCKET_PREFIX: &str = "/app/";
/// The Swift library offers this subprotocol. The JavaScript and Java libraries offer none.
const SUBPROTOCOLS: &[&str] = &["pusher-channels-protocol-7"];

const MOUNTS: &[Mount] = &[
    Mount::http(NAME, DefaultListener::Off(6001), http::routes),
    Mount::websocket(
        "pusher-ws",
        DefaultListener::Shared(NAME),
        "/app/{key}",
        SUBPROTOCOLS,
        |context, request| Ok(Box::new(PusherSession::new(context, request))),
    ),
];

submit_bundled! {
    Protocol::new(NAME, MOUNTS)
        .check(|section| settings::read(section).map(drop))
        .reloadable(&["apps"])
        .adaptor(|| Arc::new(adaptor::Pusher))
        .counters(webhook::counters, webhook::COUNTER_HELP)
        .browser_api(BrowserApi::new(NAME, WEBSOCKET_PREFIX, "").with_own_credentials())
        .path_vhost(settings::vhost_of_path)
        .vhost_routes(&[http::VHOST_ROUTES])
}

#[cfg(test)]
mod tests {
    use framegate_adaptor_api::adaptor::Adaptors;
    use framegate_adaptor_api::internal::protocols;
    use framegate_adaptor_api::inventory;
    use framegate_adaptor_api::sharding::VhostRoutes;

    use super::*;

    inventory::submit! { Protocol::new(NAME, &[]) }

    #[test]
    fn an_outside_plugin_of_the_same_name_replaces_the_protocol() {
        assert!(protocols().unwrap().iter().all(|protocol| protocol.mounts.is_empty()));
        assert!(Adaptors::collect().unwrap().get(NAME).is_none());
        assert!(BrowserApi::find(NAME).is_none());
        assert!(VhostRoutes::find(NAME).is_none());
    }
}
