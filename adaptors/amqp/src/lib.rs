//! AMQP 0-9-1 with RabbitMQ's extensions. `docs/protocols/amqp.md` lists the supported features.
//!
//! `codec` encodes frames and methods, `session` is the connection state machine, `adaptor` converts
//! messages, `management` serves RabbitMQ's management API, and `client` runs the routes that leave a vhost.
//!
//! The same listeners serve AMQP 1.0, which is the module `v1`. The rest of this page is about 0-9-1.
//!
//! As in RabbitMQ, `immediate`, pausing with `channel.flow`, recovery without requeueing and prefetch by size
//! are rejected.
//!
//! # Message mapping
//!
//! | AMQP | frame and envelope |
//! |---|---|
//! | body | data, byte for byte |
//! | `content-type` | `datacontenttype` |
//! | `content-encoding` | `contentencoding` |
//! | headers `ce-id`, `cloudEvents:id`, `cloudEvents_id` and so on | the CloudEvents attribute |
//! | `message-id` | `id` |
//! | `type` | `type` |
//! | `timestamp` (s) | `time` |
//! | `correlation-id` | `emcorrelationid` |
//! | `reply-to` | `replyto` |
//! | `delivery-mode` 2 | envelope: persistent |
//! | `priority`, `expiration` | envelope: priority, time to live |
//! | `user-id` (must match the authenticated user) | envelope: publisher |
//! | headers `CC`, `BCC` | envelope: routing keys; `BCC` is removed |
//! | all properties, with header types and order | `~amqp`, omitted if empty or only `delivery-mode` 2 |
//!
//! # Conversion losses
//!
//! | from | to | lost |
//! |---|---|---|
//! | AMQP | AMQP | nothing; dead-lettering, redelivery and direct reply-to edit properties as in RabbitMQ |
//! | AMQP | others | `app-id`, `cluster-id`, `user-id`; tables and arrays in headers become JSON text |
//! | others | AMQP | fractions of seconds in `timestamp`; ids, types and keys above 255 bytes become headers |
//! | others | AMQP | messages whose properties exceed AMQP's `frame-max`: settled as undeliverable |
//!
//! `tests/conversion.rs` checks these tables.
//!
//! # Minor differences from RabbitMQ
//!
//! The manual lists the differences that most users meet. These are the others:
//!
//! - A durable exclusive queue ends at a restart. `x-stream-filter` is exact, and `x-delay` is delivered
//!   unchanged instead of negated.
//! - Unknown methods, unknown SASL mechanisms and malformed tables get an error code before the connection
//!   closes.
//! - Declared names must be free of control characters, because other protocols carry them in JSON and
//!   headers.
//! - A commit fails whole if a `reject-publish` queue overflows, or if a message's exchange or last durable
//!   destination was deleted. A connection's commits can settle up to 65,536 deliveries of deleted queues.
//! - Messages beyond a connection's `limits.window_bytes` wait in their queue whatever the prefetch, and can
//!   expire or overflow there. No-ack consumers ignore the channel's prefetch.
//! - A quorum queue delivers all messages of high priority first. RabbitMQ 4.2 lets every third one be normal.
//! - `x-death` keeps 16 entries, so that it fits a frame. A republished message starts a new history, as in
//!   RabbitMQ 4. A dead-letter routing key removes the `CC` header.
//! - `if-empty` is allowed on a quorum queue, and counts its unacknowledged messages. On every queue, it
//!   counts delayed ones.
//! - A redeclaration can enable `at-least-once` dead-lettering, but not disable it.

mod adaptor;
mod arguments;
mod client;
mod codec;
mod deaths;
mod event_headers;
mod failure;
mod fuzz;
mod headers;
mod incoming;
mod json;
mod limits;
mod management;
mod outgoing;
mod private_filter;
mod representation;
mod session;
mod settings;
mod v1;
mod versions;

use std::sync::Arc;

use framegate_adaptor_api::internal::BrokerHooks;
use framegate_adaptor_api::session::{Serve, SessionContext};
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, Session, submit_bundled};
use framegate_broker::{DeathHeaders, ReservedNames};

pub use crate::fuzz::{fuzz_content_header, fuzz_frames, fuzz_method, fuzz_table};
use crate::headers::ADAPTOR;
use crate::settings::Settings;
pub use crate::v1::fuzz_amqp10;
use crate::versions::AnyVersion;

const PORT: u16 = 5672;
const SECURE_PORT: u16 = 5671;
const MANAGEMENT_PORT: u16 = 15672;

const MOUNTS: &[Mount] = &[
    Mount::stream(ADAPTOR, DefaultListener::Port(PORT), open),
    Mount::stream("amqps", DefaultListener::Secure(SECURE_PORT), open),
    Mount::new(management::LISTENER, DefaultListener::Off(MANAGEMENT_PORT), Serve::Site(management::router)),
];

submit_bundled! {
    Protocol::new(ADAPTOR, MOUNTS)
        .check(|section| Settings::parse(section).map(drop))
        .adaptor(|| Arc::new(adaptor::Amqp))
        .headers(headers::read)
        .replace_user(headers::replace_user)
        .preview(management::render)
        .private_filter(private_filter::filter)
        .named_adaptor(v1::message::ADAPTOR, || Arc::new(v1::message::Amqp10))
        .headers(v1::message::read_headers)
        .replace_user(v1::message::replace_user)
        .preview(v1::message::render)
        .private_filter(v1::message::filter)
        // The vhost is in the path, so no route reads the `vhost` query parameter.
        .vhost_routes(&[
            VhostRoutes::new(management::LISTENER, |_| false, management::router)
                .with_vhost_in_path(management::vhost_of),
        ])
        .broker_hooks(BrokerHooks {
            deaths: Some(DeathHeaders { read: deaths::read, annotations: v1::annotations::visit }),
            relay: Some(&client::RELAY),
            ..BrokerHooks::NONE
        })
}

inventory::submit! {
    ReservedNames { reply_prefixes: &[session::REPLY_PREFIX, arguments::GENERATED_PREFIX], ..ReservedNames::NONE }
}
inventory::submit! { management::ADMIN_PLUGIN }

// The calls that RabbitMQ's API makes to the owners of shards.
inventory::submit! { management::EXPORT_SHARD }
inventory::submit! { management::IMPORT_SHARD }
inventory::submit! { management::LIST_POLICIES }
inventory::submit! { management::READ_CHURN }
inventory::submit! { management::RELAY_CONNECTS }

fn open(context: &SessionContext) -> Box<dyn Session> {
    Box::new(AnyVersion::new(context))
}
