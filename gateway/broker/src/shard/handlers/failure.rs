//! Refuses a publish, and skips the requests behind it if it ends its channel.
//!
//! A session submits requests without waiting for the outcome of a publish, so only the shard can keep a later
//! ack or purge from taking effect.

use super::{Shard, problems, reply, settle};
use crate::shard::command::Task;
use crate::shard::ids::AnswerTo;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;
use crate::types::problem::Refusal;
use crate::types::request::{Answer, Effect, Lease, Request, Settle};

/// Reports the failure of a publish or an atomic request.
#[cold]
pub(super) fn refuse(shard: &mut Shard, to: AnswerTo, vhost: &Name, answer: Answer, refusal: Refusal) {
    problems::on_refused(shard, vhost, &refusal.error, refusal.subject.as_ref());
    tell_client(shard, to, answer, refusal.error);
}

/// The part of [`refuse`] that records no problem.
pub(super) fn tell_client(shard: &mut Shard, to: AnswerTo, answer: Answer, error: BrokerError) {
    let AnswerTo::Request(connection, id) = to else { return reply::gated(shard, to, Err(error)) };
    shard.failed_channels.on_failure(connection, id, answer, &error);
    shard.ctx.shared.refusals.observe(&error);
    send_error(shard, connection, id, answer, error);
}

/// Skips a request of a failed channel. Returns `false` for those with which a session releases the channel, or
/// settles an automatically acknowledged delivery.
#[cold]
pub(super) fn skip(shard: &mut Shard, connection: ConnectionId, id: RequestId, task: &Task) -> bool {
    let answer = match task {
        Task::Publish(routed) => routed.publish.answer,
        Task::RefusedPublish(_, answer) => *answer,
        Task::Request(request) => match &**request {
            Request::Cancel(_)
            | Request::Recover(_)
            | Request::Release(_)
            | Request::Credit(_)
            | Request::Report(_)
            | Request::Configure(_)
            | Request::Settle(Settle { answer: false, details: None, .. }) => return false,
            Request::Settle(Settle { lease: Lease::Positions(consumer, _), answer: false, .. }) => {
                // The session requeues the messages of its consumers, but may have forgotten a fetch or a
                // cancelled consumer with this settlement.
                if !shard.consumers.is_active((connection, *consumer)) {
                    settle::recover(shard, AnswerTo::Discard, connection, Some(*consumer));
                }
                Answer::None
            }
            _ => Answer::Reply,
        },
        _ => Answer::Reply,
    };
    if answer != Answer::None {
        send_error(shard, connection, id, answer, skipped_error(id));
    }
    true
}

pub(super) fn skipped_error(id: RequestId) -> BrokerError {
    BrokerError::Invalid { what: "request", value: id.0.to_string(), reason: "follows a publish that failed" }
}

fn send_error(
    shard: &mut Shard,
    connection: ConnectionId,
    id: RequestId,
    answer: Answer,
    error: BrokerError,
) {
    let gate = reply::error_gate(shard, &error);
    let effect = match answer {
        Answer::Cumulative => Effect::Refused { id, error },
        _ => Effect::Reply(id, Err(error)),
    };
    shard.outboxes.push_ordered(connection, gate, effect, &shard.log);
}
