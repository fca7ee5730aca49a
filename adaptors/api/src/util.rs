//! Helpers for settings, warnings, JSON and time.

pub use framegate_broker::json::tree_bytes as json_tree_bytes;
pub use framegate_broker::rate_limit;

pub use crate::json::compact::CompactJson;
pub use crate::json::object::read_object;
pub use crate::plugin::section::{Setting, read_section};
pub use crate::plugin::warnings::Warnings;
pub use crate::time::{SteadyClock, now_ms, span_ms};
