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
//! use framegate_adaptor_api::{Adaptors, WireRef};
//!
//! let adaptor = Adaptors::collect().unwrap().resolve("a2a");
//! let request = br#"{"jsonrpc":"2.0","id":1,"method":"GetTask"}"#;
//! let frame = adaptor.decode(WireRef::new(b"", request)).unwrap().frame;
//! assert_eq!(frame.attr("a2amethod"), Some("GetTask"));
//! ```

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
mod plugin;
mod preview;
mod queues;
mod service;
mod settings;
mod store;
mod tasks;
