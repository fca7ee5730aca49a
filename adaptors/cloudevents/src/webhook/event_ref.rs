//! The `ref` of an attempt or a dead letter, by which its event can be resent.

use std::fmt;

use framegate_broker::{Offset, Origin};
use serde::{Serialize, Serializer};

/// An attempt log outlasts its webhook and its topic, whose successors use the same offsets for other events. A topic's id
/// is never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EventRef {
    pub(super) topic_id: u32,
    pub(super) offset: Offset,
}

impl EventRef {
    pub(super) fn of(origin: &Origin) -> Self {
        Self { topic_id: origin.id, offset: Offset(origin.seq) }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (topic_id, offset) = text.split_once('-')?;
        Some(Self { topic_id: topic_id.parse().ok()?, offset: Offset(offset.parse().ok()?) })
    }
}

impl fmt::Display for EventRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.topic_id, self.offset.0)
    }
}

impl Serialize for EventRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
