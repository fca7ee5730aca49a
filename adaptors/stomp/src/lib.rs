//! STOMP 1.2 over TCP and WebSocket, with RabbitMQ's destination names. It also accepts STOMP 1.0 and 1.1.
//!
//! This crate is the worked example of a `Session`, and uses no framegate crate but [`framegate_adaptor_api`].
//! STOMP calls its packets frames; in this code, a `Frame` is always the broker's internal frame.
//!
//! # Minor differences from RabbitMQ 4.2.5
//!
//! The manual lists the differences that most users meet. These are the others:
//!
//! - `UNSUBSCRIBE` with `durable:true` also deletes the queue of an `/exchange/` subscription.
//! - `durable:false` only makes a queue transient, because an exclusive one would lock out the consumers.
//! - A transient subscription's unnamed queue is deleted despite `auto-delete:false`, because no client could
//!   find it again.
//! - An invalid `x-stream-offset` is an error, because the client would get other messages than it asked for.
//! - A delivery's `destination` percent-encodes neither `%` nor non-ASCII characters. A header that the
//!   client's version cannot represent is omitted.
//! - `timestamp` and `app-id` in a `SEND` reach AMQP consumers as headers, and `expiration` applies without
//!   being shown to them. AMQP's `app-id` is not delivered.

mod adaptor;
mod codec;
mod destination;
mod heartbeat;
mod session;

use std::sync::Arc;

use framegate_adaptor_api::broker::ReservedNames;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, inventory, submit_bundled};

use crate::session::StompSession;

const NAME: &str = "stomp";
/// The prefix of the queues behind `/temp-queue/` destinations.
const REPLY_PREFIX: &str = "stomp.reply.";

const MOUNTS: &[Mount] = &[
    Mount::stream(NAME, DefaultListener::Off(61613), |context| Box::new(StompSession::new(context, None))),
    Mount::websocket(
        "stomp-ws",
        DefaultListener::Off(15674),
        "/ws",
        &["v12.stomp", "v11.stomp", "v10.stomp"],
        |context, request| Ok(Box::new(StompSession::new(context, request.credentials.clone()))),
    ),
];

submit_bundled! {
    Protocol::new(NAME, MOUNTS)
        .check(|section| heartbeat::min_interval_ms(section).map(drop))
        .adaptor(|| Arc::new(adaptor::Stomp))
        .headers(adaptor::read_headers)
        .replace_user(adaptor::replace_user)
        .private_filter(adaptor::filter_private)
        .login_packet()
}

inventory::submit! {
    ReservedNames { reply_prefixes: &[REPLY_PREFIX], ..ReservedNames::NONE }
}
