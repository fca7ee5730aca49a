//! Sends replies to connections and callers.
//!
//! The state includes records that are not durable yet, so a reply waits for them: use [`gated`] unless there is a
//! reason not to, and state that reason. Waiting never requests a sync. A handler does that for its own records.

use framegate_storage::Lsn;

use super::{Shard, define, pull};
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::request::{Effect, Reply};

/// Replies once every record so far is durable, so that a crash cannot undo what the reply reports.
pub(super) fn gated(shard: &mut Shard, to: AnswerTo, result: Result<Reply, BrokerError>) {
    let gate = result.as_ref().map_or_else(|error| error_gate(shard, error), |_| shard.log.last_lsn());
    send(shard, to, gate, result);
}

/// Returns the gate of an error. One about the request itself or about the load does not wait, because a client
/// needs it most while the disk is slow.
pub(super) fn error_gate(shard: &Shard, error: &BrokerError) -> Lsn {
    match error.cause() {
        BrokerError::Forbidden { .. }
        | BrokerError::Invalid { .. }
        | BrokerError::TooLarge { .. }
        | BrokerError::NotSupported { .. }
        | BrokerError::SchemaViolation { .. }
        | BrokerError::Blocked { .. }
        | BrokerError::Limit { .. }
        | BrokerError::QueueFull { .. }
        | BrokerError::Stopping
        | BrokerError::StorageFailed => Lsn(0),
        _ => shard.log.last_lsn(),
    }
}

/// Returns the gate of a reply that describes or lists objects, such as queues.
pub(super) fn lookup_gate(shard: &Shard) -> Lsn {
    unless_disk_full(shard, shard.log.last_lsn())
}

/// Returns the gate of a reply that confirms only that an object exists as defined. It does not wait for messages.
pub(super) fn definition_gate(shard: &Shard) -> Lsn {
    unless_disk_full(shard, shard.log.last_definition_lsn())
}

/// A full disk lasts until space is freed. Meanwhile, consumers must be able to start, and operators to list queues.
fn unless_disk_full(shard: &Shard, gate: Lsn) -> Lsn {
    if shard.is_disk_full() { Lsn(0) } else { gate }
}

/// Sends a reply that does not wait for the log to be durable. It still follows the connection's earlier
/// replies.
pub(super) fn ungated(shard: &mut Shard, to: AnswerTo, result: Result<Reply, BrokerError>) {
    send(shard, to, Lsn(0), result);
}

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
