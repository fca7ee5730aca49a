//! Items of earlier releases that have been renamed or replaced. They keep working, also under their former paths.
//!
//! A [`Protocol`](crate::Protocol) replaces the descriptors whose names end in `Plugin`.

pub(crate) mod registries;

pub use crate::plugin::counters::{CounterPlugin, ServerCounterPlugin};
pub use crate::plugin::import::ImportPlugin;
pub use crate::plugin::preview::PreviewPlugin;
pub use crate::plugin::registry::{AdaptorPlugin, TaskPlugin};
pub use crate::plugin::retention::RetentionPlugin;
