//! Connects topics of the broker to a topic engine, such as Kafka. This crate is internal to framegate.
//!
//! ```text
//! publisher ───────────────────► sender ─► engine ─► reader ─► copier ─► local topic and bound queues
//! outbound queue ─► forwarder ───┘           └─► discovery ─┘
//! ```
//!
//! The copier stores the events and the next offset of their partition in one block, so a crash neither loses
//! nor repeats a record. [`RecordFormat`] converts between messages and records.

mod bridges;
mod client;
mod context;
mod copier;
mod discovery;
mod format;
mod forwarder;
mod history;
mod offsets;
mod position;
mod reader;
mod sender;
mod settings;
mod stats;
mod status;

pub use bridges::{BridgeError, Bridges};
pub use format::{FormatError, RecordFormat};
pub use settings::BridgeSettings;
pub use status::{EngineStatus, PartitionStatus};
