//! The values that consumers have added to a queued message, such as why they could not process it.

use std::sync::Arc;

use crate::limits::{ANNOTATION_BYTES_MAX, ANNOTATIONS_MAX};
use crate::types::name::Name;

/// The memory of an entry, without its name and value.
const ENTRY_BYTES: usize = 64;

/// Named values, oldest first. Only the consumer's protocol interprets a value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Annotations(Arc<Vec<(Name, Box<[u8]>)>>);

impl Annotations {
    /// Adds a value or replaces the one of the same name, and removes the oldest values beyond [`ANNOTATIONS_MAX`]
    /// and [`ANNOTATION_BYTES_MAX`]. Returns `false`, and changes nothing, if the value alone is too large.
    pub fn insert(&mut self, name: &Name, value: &[u8]) -> bool {
        if name.len() + value.len() > ANNOTATION_BYTES_MAX {
            return false;
        }
        let entries = Arc::make_mut(&mut self.0);
        entries.retain(|(other, _)| other != name);
        entries.push((name.clone(), value.into()));
        while entries.len() > ANNOTATIONS_MAX || content_bytes(entries) > ANNOTATION_BYTES_MAX {
            entries.remove(0);
        }
        true
    }

    /// Iterates over the names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &[u8])> {
        self.0.iter().map(|(name, value)| (name, &**value))
    }

    /// Returns whether a value has this name.
    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        self.iter().any(|(other, _)| other.as_bytes() == name)
    }

    /// Restores stored values, to which the limits do not apply.
    pub(crate) fn stored(entries: Vec<(Name, Box<[u8]>)>) -> Self {
        Self(Arc::new(entries))
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        (content_bytes(&self.0) + (self.0.len() + 1) * ENTRY_BYTES) as u64
    }
}

fn content_bytes(entries: &[(Name, Box<[u8]>)]) -> usize {
    entries.iter().map(|(name, value)| name.len() + value.len()).sum()
}
