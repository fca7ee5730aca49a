//! The bunqueue job protocol: MessagePack over TCP, and JSON over HTTP and WebSocket.
//!
//! Linking this crate registers its listeners and its adaptor. `commands/table.rs` lists the commands and
//! `http/table.rs` the routes. `docs/protocols/bunqueue.md` describes how they differ from the bunqueue server.
//!
//! ```
//! use framegate_adaptor_api::adaptor::{Adaptors, WireRef};
//! use framegate_bunqueue as _;
//!
//! let adaptor = Adaptors::collect().unwrap().resolve("bunqueue");
//! let job = adaptor.decode(WireRef::new(b"\x81\xA4name\xA4mail", b"\x07")).unwrap();
//! assert_eq!(job.frame.attr("type"), Some("mail"));
//! ```
//!
//! # Conversion between protocols
//!
//! - Between bunqueue clients, nothing is lost. A `name` inside the data becomes the job's name.
//! - Other protocols receive `undefined` data as an empty body, and do not see the name "default", `tags`,
//!   `keepLogs`, `sizeLimit` or `debounce*`. Data with binary values, dates or NaN stays MessagePack.
//! - bunqueue workers receive only the data and the `type` attribute, which becomes the job name if it has at
//!   most 256 characters. JSON loses duplicate keys and precision beyond 53 bits. Invalid JSON becomes a
//!   string.
//!
//! # Minor differences from bunqueue
//!
//! The manual lists the differences that most users meet. These are the others:
//!
//! - Locks, stalls and `ttl` expire at their deadline, not at a later check. A lock duration of 0 or less
//!   counts as missing, because no worker could settle such a job.
//! - An `ACK` of a job that is waiting again is ignored. `ACKB` lists a job that another worker now holds in
//!   `ignoredIds`, instead of refusing the batch.
//! - A retried job in a group follows the others of its priority. A pull for a group in a queue without
//!   groups returns nothing. A `uniqueKey` stays reserved while its job awaits a retry.
//! - A push with the `jobId` of a flow job returns that job instead of replacing it. A discarded child counts
//!   as failed for its parent, which would otherwise wait forever. A child whose parent is `pending`, as the
//!   Python client sends it, is linked later by `UpdateParent`.
//! - A cron pattern with seconds creates a job for every match. A scheduled job whose worker disconnects is
//!   retried, not deleted. A run that is due during a restart still happens, up to a minute late.
//! - Webhook URLs with a password are refused, because URLs are logged. Redirects fail, because signed data
//!   must reach only the registered URL.
//! - A missing field or a wrong type gets a descriptive error. Priorities are rounded to 32-bit integers,
//!   because other protocols share the queue's order. A negative delay in `ChangeDelay` or `MoveToDelayed`
//!   means now.
//! - A `count` of null means no limit, and `PULLB` without one pulls one job. `Clean` removes nothing if
//!   `grace` is not a number or, over TCP, is missing. `GetDlqStats` omits a queue without dead jobs.
//! - Ids in a path are percent-decoded. Tokens are not trimmed, because a configured one may contain spaces.
//!   `Auth` succeeds when no token is required, because clients would otherwise reconnect forever.
//! - Long polls do not count towards the concurrent commands, so `Ping` is still answered. Event ids are not
//!   consecutive, but keep increasing across restarts, so `Last-Event-ID` stays usable.

mod adaptor;
mod codec;
mod commands;
mod events;
mod fuzz;
mod handlers;
mod http;
#[cfg(feature = "import")]
mod import;
mod limits;
mod metrics;
mod preview;
mod reply;
mod services;
mod session;
mod settings;
mod shutdown;
mod webhook;

use std::sync::Arc;

use framegate_adaptor_api::adaptor::ReadablePlugin;
use framegate_adaptor_api::import::OpenImport;
use framegate_adaptor_api::internal::BrokerHooks;
use framegate_adaptor_api::payload::MSGPACK;
use framegate_adaptor_api::session::Serve;
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_adaptor_api::{DefaultListener, Mount, Protocol, submit_bundled};
use framegate_broker::{JobResultCodec, ReservedNames};

use crate::adaptor::{ADAPTOR, Bunqueue};
use crate::codec::{Raw, result, to_bounded_json};
pub use crate::fuzz::{fuzz_packets, fuzz_value};
use crate::services::Services;
use crate::session::BunqueueSession;
use crate::settings::Settings;

/// bunqueue's default ports.
const PORT: u16 = 6789;
const HTTP_PORT: u16 = 6790;

const HTTP_LISTENER: &str = "bunqueue-http";

const MOUNTS: &[Mount] = &[
    Mount::stream(ADAPTOR, DefaultListener::Port(PORT), |context| Box::new(BunqueueSession::new(context))),
    Mount::new(HTTP_LISTENER, DefaultListener::Port(HTTP_PORT), Serve::Site(http::router)),
];

#[cfg(feature = "import")]
const IMPORT: Option<OpenImport> = Some(import::open);
#[cfg(not(feature = "import"))]
const IMPORT: Option<OpenImport> = None;

submit_bundled! {
    Protocol::new(ADAPTOR, MOUNTS)
        .check(|section| Settings::read(section).map(drop))
        .adaptor(|| Arc::new(Bunqueue))
        .preview(preview::render)
        // Stored options are only echoed to clients, so any well-formed value is safe.
        .private_filter(|options| Raw::parse(options).map(|_| options.into()))
        .readable(&[ReadablePlugin {
            media_type: MSGPACK,
            read: |data| Raw::parse(data).and_then(to_bounded_json),
        }])
        .task(|context| drop(Services::start(context)))
        .vhost_routes(&[VhostRoutes::new(HTTP_LISTENER, |_| true, http::other_shard_router)])
        .import(IMPORT)
        .broker_hooks(BrokerHooks {
            job_results: Some(JobResultCodec::new(result::to_reply, result::from_reply)),
            ..BrokerHooks::NONE
        })
}

inventory::submit! {
    ReservedNames { private_queues: &[webhook::LEGACY_QUEUE], ..ReservedNames::NONE }
}
