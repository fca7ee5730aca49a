//! The bunqueue job protocol: MessagePack over TCP, and JSON over HTTP and WebSocket.
//!
//! Linking this crate registers its listeners and its adaptor. `commands/table.rs` lists the commands and
//! `http/table.rs` the routes. `docs/protocols/bunqueue.md` describes how they differ from the bunqueue server.
//!
//! ```
//! use framegate_adaptor_api::{Adaptors, WireRef};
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
mod plugin;
mod preview;
mod reply;
mod services;
mod session;
mod settings;
mod shutdown;
mod webhook;

#[doc(hidden)]
pub use fuzz::{fuzz_packets, fuzz_value};
