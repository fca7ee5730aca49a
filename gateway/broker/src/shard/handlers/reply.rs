//! Sends replies to connections and callers.

use framegate_storage::Lsn;

use super::{Shard, define, pull};
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::request::{Effect, Reply};

/// Replies once the log is durable up to `gate`.
pub(super) fn send(shard: &mut Shard, to: AnswerTo, gate: Lsn, result: Result<Reply, BrokerError>) {
    if let Err(error) = &result {
        shard.ctx.shared.refusals.observe(error);
    }
    match to {
        AnswerTo::Request(connection, id) => {
            shard.outboxes.push_ordered(connection, gate, Effect::Reply(id, result), &shard.log);
        }
        AnswerTo::Call(call) if gate > shard.log.durable_lsn() => {
            shard.outboxes.complete_call_after(call, gate, result);
        }
        AnswerTo::Call(call) => {
            // The caller may publish to a new definition as soon as it has the reply.
            define::publish_topology(shard);
            let unread = shard.outboxes.complete_call(call, result);
            if !unread.is_empty() {
                pull::on_call_cancelled(shard, unread);
            }
        }
        AnswerTo::Discard => {}
    }
}

/// Sends a reply that does not wait for the log to be durable. It still follows the connection's earlier
/// replies.
pub(super) fn ungated(shard: &mut Shard, to: AnswerTo, result: Result<Reply, BrokerError>) {
    send(shard, to, Lsn(0), result);
}
