//! Records OpenTelemetry spans for the messages that have a sampled `traceparent`.
//!
//! A publish span is a child of the message's `traceparent`, which never changes. All other spans of the message are
//! children of the publish span, so the trace stays connected when the rate limit drops some of them.
//!
//! The publisher's task decides whether a message is traced, and `shard::traces` then follows its copies. Nothing is
//! stored, so a message gets no further spans after a restart or a change of owner.

mod budget;
mod parent;
mod span;
mod tracer;

pub(crate) use budget::Share;
pub(crate) use parent::TraceParent;
pub use span::{AttributeValue, Span, SpanKind};
pub(crate) use span::{Destination, MessageTrace, Operation, error_type};
pub use tracer::{DroppedSpans, Tracer};
