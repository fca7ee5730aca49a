//! Presents the plain messages of a durable queue, those that were published rather than pushed, as jobs.
//!
//! A message gets a job entry only when a worker pulls it, a client changes it, or a consumer rejects it in
//! a job queue that a route feeds. Listing a queue therefore has no effect on its other consumers. The job id
//! encodes the message's location, and does not change when the entry is created.

use uuid::Uuid;

use super::{Location, lifecycle};
use crate::shard::queue::Queues;
use crate::state::{JobEntry, State};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobPhase, JobState};
use crate::types::name::Name;

/// Builds a version 7 UUID from the arrival time, 24 bits of the queue id and 48 of the sequence number.
fn job_id((queue, seq): Location, time_ms: u64) -> JobId {
    // `0x7000` is the UUID version, and bit 63 of `low` is the variant.
    let high = time_ms << 16 | 0x7000 | u64::from(queue.0 >> 12 & 0xFFF);
    let low = 1 << 63 | u64::from(queue.0 & 0xFFF) << 48 | seq.0;
    JobId::from(&*Uuid::from_u64_pair(high, low).hyphenated().encode_lower(&mut Uuid::encode_buffer()))
}

/// Returns the location and queue name of the plain message that has this job id.
pub(crate) fn find<'a>(state: &'a State, vhost: &Name, id: &str) -> Option<(Location, &'a Name)> {
    let (high, low) = Uuid::try_parse(id).ok()?.as_u64_pair();
    let queue = state.queue(QueueId(((high & 0xFFF) << 12 | low >> 48 & 0xFFF) as u32))?;
    let seq = low & ((1 << 48) - 1);
    let location = (queue.id, Seq(seq));
    let is_match = *job_id(location, queue.slots.get(seq)?.time_ms) == *id
        && queue.vhost == *vhost
        && !queue.role.is_hidden()
        && !state.jobs.is_job(queue.id, seq);
    is_match.then_some((location, &queue.spec.name))
}

/// Returns the job that a plain message would become.
pub(crate) fn entry(state: &State, location: Location) -> Option<JobEntry> {
    let queue = state.queue(location.0)?;
    let envelope = queue.envelope(location.1)?;
    let job = lifecycle::from_message(job_id(location, envelope.time_ms), queue.spec.name.clone(), &envelope);
    Some(JobEntry {
        vhost: queue.vhost.clone(),
        home: queue.id,
        location,
        job,
        reply_to: None,
        max_backoff: None,
    })
}

/// Returns the state of a plain message, which is active while a consumer holds it.
pub(crate) fn job_state(state: &State, queues: &Queues, (id, seq): Location) -> JobState {
    let attrs = state.queue(id).map(|queue| queue.delivery_attrs(seq)).unwrap_or_default();
    match queues.get(id) {
        Some(queue) if queue.ready().is_delayed(seq.0) => JobState::Delayed,
        Some(queue) if queue.ready().is_ready(seq.0, attrs) => lifecycle::ready_state(attrs.priority),
        _ => JobState::Active,
    }
}

/// Returns whether a queue has plain messages.
pub(crate) fn exist_in(state: &State, id: QueueId) -> bool {
    state
        .queue(id)
        .is_some_and(|queue| queue.id == id && queue.count > state.jobs.count(id, JobPhase::Queued))
}
