//! An A2A agent gateway.
//!
//! Clients use A2A 1.0 or 0.3 to reach many agents behind one host. Requests wait in a durable queue per
//! agent, so an agent needs no open port, and tasks survive a restart.
//!
//! ```text
//! http ──► service ──► tasks ──► store ──► request queue ──► agent, or forwarder ──► URL
//! http ◄── task events ◄── tasks ◄── store ◄── framegate.reply.a2a ◄──┘
//! ```
//!
//! When client and agent use the same version, results are passed on byte for byte. Conversion to 0.3 wraps
//! non-object data as `{"value": ..}` and drops the names and media types of parts that are not files.
//!
//! Linking this crate registers the routes and the `a2a` adaptor:
//!
//! ```
//! use framegate_a2a as _;
//! use framegate_adaptor_api::adaptor::{Adaptors, WireRef};
//!
//! let adaptor = Adaptors::collect().unwrap().resolve("a2a");
//! let request = br#"{"jsonrpc":"2.0","id":1,"method":"GetTask"}"#;
//! let frame = adaptor.decode(WireRef::new(b"", request)).unwrap().frame;
//! assert_eq!(frame.attr("a2amethod"), Some("GetTask"));
//! ```
//!
//! These options are ignored with a warning:
//!
//! - A card's `securitySchemes`, the paging of push configurations, and all but their first scheme.
//! - Entries of `referenceTaskIds` that name another user's task. Unknown ids remain only if the caller may
//!   read the agent's queue.
//! - In a message to a topic: the push configuration, `taskId`, `contextId`, `extensions`,
//!   `referenceTaskIds`, and a part's `filename` and `metadata`.
//! - Invalid values of `via`, `status`, a reply's `replyto` and the parameters of EventMesh's task routes.

mod adaptor;
mod agents;
mod clock;
mod convert;
mod document;
mod forwarder;
mod http;
mod jsonrpc;
mod limits;
mod metrics;
mod model;
mod preview;
mod queues;
mod service;
mod settings;
mod store;
mod tasks;

use std::sync::Arc;

use framegate_adaptor_api::{DefaultListener, Mount, Protocol, inventory, submit_bundled};
use framegate_broker::ReservedNames;

use crate::adaptor::{A2aAdaptor, NAME};
use crate::metrics::Counters;
use crate::settings::Settings;

/// The default port of EventMesh's agent gateway.
const MESH_PORT: u16 = 10_108;

const MOUNTS: &[Mount] = &[
    Mount::http(NAME, DefaultListener::Shared("http"), http::router),
    Mount::http("eventmesh-a2a", DefaultListener::Off(MESH_PORT), http::mesh_router),
];

submit_bundled! {
    Protocol::new(NAME, MOUNTS)
        .check(|section| Settings::parse(section).map(drop))
        .adaptor(|| Arc::new(A2aAdaptor))
        .preview(preview::render)
        .counters(|state| state.get::<Counters>().snapshot(), Counters::HELP)
        .retention(|section| Settings::parse(section).unwrap_or_default().retention())
}

inventory::submit! {
    ReservedNames {
        private_queues: &[store::layout::LEGACY_QUEUE],
        write_only_queues: &[queues::REPLY_QUEUE],
        ..ReservedNames::NONE
    }
}
