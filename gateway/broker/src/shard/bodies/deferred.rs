//! Reads that need a body in the open block, which the shard has not appended to the store yet. They are
//! repeated when that block has closed.

use std::mem;

use crate::shard::command::{KvRead, PageRequest, PendingRemoval};
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::group::HistoryQuery;
use crate::types::name::Name;

const DEFERRED_MAX: usize = 65_536;

pub(crate) enum DeferredRead {
    Page(PageRequest),
    Kv(KvRead),
    History { to: AnswerTo, vhost: Name, query: HistoryQuery },
    Removal(Box<PendingRemoval>),
}

#[derive(Default)]
pub(crate) struct DeferredReads {
    reads: Vec<DeferredRead>,
}

impl DeferredReads {
    /// Checks that there is capacity for another read.
    pub(crate) fn check_capacity(&self) -> Result<(), BrokerError> {
        if self.reads.len() >= DEFERRED_MAX {
            return Err(BrokerError::Limit { what: "pending reads", max: DEFERRED_MAX as u64 });
        }
        Ok(())
    }

    pub(crate) fn push(&mut self, read: DeferredRead) {
        self.reads.push(read);
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(crate) fn take_all(&mut self) -> Vec<DeferredRead> {
        mem::take(&mut self.reads)
    }
}
