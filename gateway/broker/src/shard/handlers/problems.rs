//! Describes the shard's refusals and discards for its list of problems and its counters.

use framegate_frame::Frame;

use super::{Shard, session_queue_label};
use crate::record::{SeqSet, Settled};
use crate::state::{GroupState, QueueState};
use crate::types::backlog::is_backlog;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, Offset, QueueId, Seq};
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::problem::{Culprit, Incident, Place, Reason, Subject};
use crate::types::request::Publish;

/// Records that the request in progress has failed, if that is a problem.
#[cold]
pub(super) fn on_refused(shard: &Shard, vhost: &Name, error: &BrokerError, subject: Option<&Subject>) {
    with_client(shard, shard.ctx.connection, |client| {
        let topology = shard.topology.current();
        shard.ctx.shared.problems.record_refusal(vhost, (error, subject), client, topology, now_ms(shard));
    });
}

/// Records that full queues have refused a message of the broker itself, which has no publisher to tell. `what` names
/// the kind of message.
pub(super) fn on_own_message_refused(
    shard: &mut Shard,
    queues: &[QueueId],
    what: &str,
    key: &str,
    frame: Option<&Frame>,
) {
    for &id in queues {
        let is_logged = shard.ctx.should_warn(Reason::QueueFull.as_str());
        let Some(state) = shard.log.queue(id) else { continue };
        let vhost = &state.vhost;
        let (place, queue) = locate(state);
        let detail = format!("the full queue refused {what}");
        if is_logged {
            tracing::warn!(?vhost, ?queue, "{detail}");
        }
        let incident = Incident::new(vhost, Reason::QueueFull, place, &queue);
        record(shard, &Incident { detail: &detail, ..incident.of_message(key, frame) });
    }
}

/// Records that the publish in progress has reached nothing.
#[cold]
pub(super) fn on_unroutable(shard: &Shard, vhost: &Name, publish: &Publish, is_returned: bool) {
    let key = publish.keys.first().map_or("", Name::as_str);
    // The default exchange routes by the name of the queue.
    let reason = if publish.exchange.is_empty() { Reason::NotFound } else { Reason::Unroutable };
    let detail = match (reason, is_returned) {
        (_, true) => "the publisher was told",
        (Reason::NotFound, false) => "no queue has the name of the routing key",
        (_, false) => "",
    };
    let incident = Incident::new(vhost, reason, Place::Exchange, &publish.exchange);
    let incident = Incident { detail, ..incident.of_message(key, Some(&publish.frame)) };
    with_client(shard, shard.ctx.connection, |client| record(shard, &Incident { client, ..incident }));
}

/// Records that messages are about to be removed without having reached a consumer or a dead-letter target.
#[cold]
pub(super) fn on_discarded(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: Reason) {
    // These usually mean a mistake in the topology rather than a limit that the user chose.
    let is_logged = matches!(reason, Reason::NoRoute | Reason::TargetFull | Reason::DeadLetterCycle)
        && shard.ctx.should_warn(reason.as_str());
    let Some(state) = shard.log.queue(id) else { return };
    let mut stored = seqs.iter().filter(|seq| state.slots.get(seq.0).is_some());
    if !reason.is_recorded() {
        // A purge is only counted, so its keys do not matter.
        if let Some((last, count)) = stored.zip(1..).last() {
            record_discard(shard, state, last, count, reason);
        }
        return;
    }
    let address = |seq| state.envelope(seq).map(|envelope| (envelope.exchange, envelope.keys));
    let Some(mut last) = stored.next() else { return };
    let mut shared = address(last);
    let mut count = 1;
    for seq in stored {
        let next = address(seq);
        if next != shared {
            record_discard(shard, state, last, std::mem::take(&mut count), reason);
            shared = next;
        }
        last = seq;
        count += 1;
    }
    record_discard(shard, state, last, count, reason);
    if is_logged {
        let vhost = &state.vhost;
        let queue = &state.spec.name;
        let reason = reason.as_str();
        let count = seqs.len();
        tracing::warn!(?vhost, ?queue, reason, count, "discarding messages that no target accepted");
    }
}

/// Records the loss of `count` messages that have the exchange and key of the message `last`.
fn record_discard(shard: &Shard, state: &QueueState, last: Seq, count: u64, reason: Reason) {
    let Some(envelope) = state.envelope(last) else { return };
    let id = state.id;
    let vhost = &state.vhost;
    let (place, destination) = match state.role {
        QueueRole::Delayed => (Place::Exchange, envelope.exchange.clone()),
        _ => locate(state),
    };
    let incident = Incident { count, ..Incident::new(vhost, reason, place, &destination) };
    let mut incident = incident.of_message(envelope.key(), shard.bodies.frame(id, last.0));
    let job = shard.log.logged().jobs.at(id, last.0);
    if let Some(entry) = &job {
        incident.message_id = &entry.job.id;
    }
    if reason == Reason::Rejected {
        with_client(shard, shard.ctx.connection, |client| record(shard, &Incident { client, ..incident }));
    } else {
        record(shard, &incident);
    }
}

/// Records that a durable queue ends by itself while it has messages. Those of other queues are meant to end with them.
pub(super) fn on_auto_deleted(shard: &Shard, state: &QueueState) {
    if state.role == QueueRole::Client && state.spec.durable && !state.spec.exclusive {
        let incident = Incident::new(&state.vhost, Reason::QueueAutoDeleted, Place::Queue, &state.spec.name);
        record(shard, &Incident { count: state.count, ..incident });
    }
}

/// Records that a session has missed a message, because its queue is full.
#[cold]
pub(super) fn on_session_full(shard: &Shard, id: QueueId, key: &str) {
    let Some(state) = shard.log.queue(id) else { return };
    let (place, destination) = locate(state);
    record(shard, &Incident::new(&state.vhost, Reason::QueueFull, place, &destination).of_message(key, None));
}

/// Records that a consumer's protocol cannot carry messages of the queue or topic `source`.
#[cold]
pub(super) fn on_undeliverable(shard: &Shard, connection: ConnectionId, source: &Name, count: u64) {
    let Some(vhost) = shard.outboxes.peer(connection).map(|peer| &peer.vhost) else { return };
    let is_queue = shard.topology.current().queue(vhost, source).is_some();
    let place = if is_queue { Place::Queue } else { Place::Topic };
    let incident = Incident { count, ..Incident::new(vhost, Reason::Undeliverable, place, source) };
    with_client(shard, connection, |client| record(shard, &Incident { client, ..incident }));
}

/// Records the events that a consumer group is about to settle without having processed or dead-lettered them.
#[inline]
pub(super) fn on_group_settled(shard: &Shard, id: QueueId, offsets: &SeqSet, outcome: Settled) {
    let reason = match outcome {
        Settled::Acked | Settled::Skipped | Settled::DeadLettered => return,
        Settled::Expired => Reason::Expired,
        Settled::Dropped | Settled::DroppedNested => Reason::Rejected,
        Settled::Damaged => Reason::Repaired,
    };
    if let Some(group) = shard.log.logged().group(id) {
        on_group_loss(shard, group, reason, offsets.iter().last(), offsets.len());
    }
}

/// Records that a consumer group has missed events, of which `last` is still in its topic.
#[cold]
pub(super) fn on_group_loss(
    shard: &Shard,
    group: &GroupState,
    reason: Reason,
    last: Option<Seq>,
    count: u64,
) {
    let topic = shard.log.logged().topic(group.topic);
    let envelope = topic.zip(last).map(|(topic, last)| topic.envelope(Offset(last.0)));
    let name = if is_backlog(&group.spec.topic) { "" } else { group.spec.topic.as_str() };
    let key = envelope.as_ref().map_or(name, |envelope| envelope.key());
    let incident = Incident { count, ..Incident::new(&group.vhost, reason, Place::Group, &group.spec.name) };
    record(shard, &incident.of_message(key, None));
}

/// Returns the name by which operators know a queue.
pub(super) fn locate(state: &QueueState) -> (Place, Name) {
    match session_queue_label(state) {
        Some(label) => (Place::Session, Name::new(label.trim_matches(['(', ')'])).unwrap_or_default()),
        None if state.role == QueueRole::Session => (Place::Session, Name::default()),
        None => (Place::Queue, state.spec.name.clone()),
    }
}

/// Describes the client of a connection, or that of the call in progress.
fn with_client(shard: &Shard, connection: ConnectionId, describe: impl FnOnce(Culprit<'_>)) {
    match (shard.outboxes.peer(connection), shard.outboxes.connection_reader(connection)) {
        (Some(peer), Some(login)) => describe(Culprit { label: &peer.label, ..login.culprit() }),
        _ => describe(shard.ctx.caller.as_ref().map(|caller| caller.culprit()).unwrap_or_default()),
    }
}

fn record(shard: &Shard, incident: &Incident<'_>) {
    shard.ctx.shared.problems.record(incident, shard.topology.current(), now_ms(shard));
}

fn now_ms(shard: &Shard) -> u64 {
    shard.ctx.clock_offset().to_system(shard.ctx.now.wall_ms)
}
