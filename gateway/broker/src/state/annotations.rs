//! The annotations of a queue's messages. They are shared with snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::types::annotations::Annotations;

/// Annotations by sequence number. Most queues have none.
#[derive(Debug, Clone, Default)]
pub(super) struct AnnotationTable(Option<Arc<Entries>>);

#[derive(Debug, Clone, Default)]
struct Entries {
    by_seq: BTreeMap<u64, Annotations>,
    bytes: u64,
}

impl AnnotationTable {
    #[inline]
    pub(super) fn get(&self, seq: u64) -> Option<&Annotations> {
        self.0.as_ref()?.by_seq.get(&seq)
    }

    pub(super) fn insert(&mut self, seq: u64, annotations: Annotations) {
        let entries = Arc::make_mut(self.0.get_or_insert_default());
        entries.bytes += annotations.memory_bytes();
        if let Some(replaced) = entries.by_seq.insert(seq, annotations) {
            entries.bytes -= replaced.memory_bytes();
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, seq: u64) {
        let Some(entries) = self.0.as_mut().filter(|entries| entries.by_seq.contains_key(&seq)) else {
            return;
        };
        let entries = Arc::make_mut(entries);
        entries.bytes -= entries.by_seq.remove(&seq).map_or(0, |removed| removed.memory_bytes());
        self.0.take_if(|entries| entries.by_seq.is_empty());
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |entries| entries.bytes)
    }
}
