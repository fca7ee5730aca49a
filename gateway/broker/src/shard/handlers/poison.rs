//! Keeps a message that always fails, a *poison message*, from blocking a quorum queue.
//!
//! A delivery limit removes such a message. In a queue without a limit, it moves behind the waiting messages.

use std::borrow::Cow;

use super::{Shard, arguments, lifecycle};
use crate::limits::QUORUM_FAILURES_MAX;
use crate::record::SeqSet;
use crate::shard::ids::is_volatile;
use crate::shard::log::QueueKind;
use crate::shared::ObjectKind;
use crate::state::{QueueState, Times};
use crate::types::ids::{QueueId, Seq};
use crate::types::removal::RemovalReason;

fn is_poison(state: &QueueState, seq: Seq) -> bool {
    state.slots.get(seq.0).is_some_and(|slot| u32::from(slot.attempts) >= QUORUM_FAILURES_MAX)
}

fn has_poison(state: &QueueState, seqs: &SeqSet) -> bool {
    state.is_client_quorum() && seqs.iter().any(|seq| is_poison(state, seq))
}

/// Returns the default delivery limit of a quorum queue. It is looked up only if one of `seqs` has reached it.
pub(super) fn default_limit(shard: &Shard, state: &QueueState, seqs: &SeqSet) -> Option<u32> {
    if !has_poison(state, seqs) {
        return None;
    }
    let selection = shard.ctx.shared.policies.selection(&state.vhost, ObjectKind::Queue, &state.spec.name);
    let policy = selection.map(|selection| selection.describe().definition).unwrap_or_default();
    arguments::declared_spec(shard, state).properties.quorum_default_limit(&policy)
}

/// Moves the poison messages among the returned `seqs` to the back of a queue without a delivery limit.
/// Returns the other messages.
pub(super) fn move_to_back<'a>(shard: &mut Shard, id: QueueId, seqs: &'a SeqSet) -> Cow<'a, SeqSet> {
    let is_blocked = shard.log.queue(id).is_some_and(|state| {
        state.count > 1
            && has_poison(state, seqs)
            && state.properties().delivery_limit.is_none()
            && default_limit(shard, state, seqs).is_none()
    });
    // A job is stored with the position of its message.
    if !is_blocked || is_volatile(id) || !matches!(shard.log.kind(id), QueueKind::Plain | QueueKind::Session)
    {
        return Cow::Borrowed(seqs);
    }
    let mut others = SeqSet::default();
    for seq in seqs.iter() {
        match copy_if_poison(shard, id, seq) {
            Some(_) => lifecycle::remove(shard, id, &SeqSet::one(seq), RemovalReason::Moved),
            None => _ = others.push(seq),
        }
    }
    Cow::Owned(others)
}

/// Appends a copy that shares the stored body, and returns its position. Unlike a new message, the copy keeps its
/// expiry time, its measured size and its count of failures.
fn copy_if_poison(shard: &mut Shard, id: QueueId, seq: Seq) -> Option<Seq> {
    let state = shard.log.queue(id).filter(|state| is_poison(state, seq))?;
    let mut envelope = state.envelope(seq)?;
    let copy = Seq(state.slots.next());
    envelope.data_bytes = state.delivery_attrs(seq).bytes;
    let body = shard.log.body_reference(id, seq)?;
    let frame = shard.bodies.frame(id, seq.0).cloned();
    shard.ctx.shared.messages.count_added(1);
    let payload_bytes = Some(envelope.data_bytes).filter(|bytes| *bytes > 0);
    shard.log.enqueue((id, copy), &envelope, body, frame.as_ref(), payload_bytes);
    if let Some(frame) = frame {
        shard.bodies.insert(id, copy, frame);
    }
    shard.queues.on_enqueued(shard.log.queue(id)?, copy, Times::of(&envelope), &shard.log, &mut shard.ctx);
    shard.traces.on_requeued((id, seq), (id, copy), &shard.ctx);
    Some(copy)
}
