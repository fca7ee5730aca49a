//! Replies to job requests.

use framegate_storage::Lsn;

use crate::shard::handlers::{Shard, reply};
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::request::{JobReply, Reply};

pub(super) type JobResult = Result<Response, BrokerError>;

/// A reply, and the LSN that must be durable before it is sent.
pub(super) struct Response {
    gate: Lsn,
    reply: JobReply,
}

impl Response {
    /// A reply that does not wait for the log.
    pub(super) fn immediate(reply: JobReply) -> Self {
        Self::after(Lsn(0), reply)
    }

    pub(super) fn after(gate: Lsn, reply: JobReply) -> Self {
        Self { gate, reply }
    }

    /// A reply that waits for every record written so far.
    pub(super) fn after_writes(shard: &Shard, reply: JobReply) -> Self {
        Self::after(shard.log.last_lsn(), reply)
    }

    /// Queues the reply without requesting a sync.
    pub(super) fn send(self, shard: &mut Shard, to: AnswerTo) {
        reply::send(shard, to, self.gate, Ok(Reply::Job(self.reply)));
    }

    /// Queues the reply, and syncs the open block if the reply depends on it. Removals alone would not be
    /// synced.
    pub(super) fn send_synced(self, shard: &mut Shard, to: AnswerTo) {
        if self.gate >= shard.log.open_lsn() {
            shard.log.request_sync();
        }
        self.send(shard, to);
    }
}

pub(super) fn send_error(shard: &mut Shard, to: AnswerTo, error: impl Into<BrokerError>) {
    reply::send(shard, to, Lsn(0), Err(error.into()));
}
