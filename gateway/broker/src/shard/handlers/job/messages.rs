//! Turns messages that other protocols published into jobs.
//!
//! A queue that another protocol declared becomes a job queue with the first push or job setting, or with the
//! first pull by a user who may write to it or configure it. All its consumers then receive messages in job
//! order, and the queue's maximum priority no longer caps their priority.

use framegate_frame::{Frame, Limits};

use super::queues::enable_job_order;
use super::storage::{insert_job, new_job_id};
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::{Location, flows, messages};
use crate::state::JobEntry;
use crate::types::definition::HeaderValue;
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobId, JobState};
use crate::types::job_group::JobGroup;
use crate::types::job_message::{JOB_GROUP_HEADER, JOB_PRIORITY_HEADER, TOPIC_ATTRIBUTE};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::request::{JobChange, JobRequest};

/// Larger frames are not copied to add their topic, so that the workers of many queues can share them.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// Adds the routing key of a message that came through an exchange, because a worker gets no envelope.
pub(crate) fn frame_for_worker(shard: &Shard, queue: QueueId, seq: Seq, frame: Frame) -> Frame {
    if frame.data().len() > COPIED_BYTES_MAX || shard.log.logged().jobs.is_pushed(queue, seq.0) {
        return frame;
    }
    let envelope = shard.log.queue(queue).and_then(|state| state.envelope(seq));
    let Some(envelope) = envelope.filter(|envelope| !envelope.exchange.is_empty()) else { return frame };
    frame.with_attributes(&[(TOPIC_ATTRIBUTE, Some(envelope.key()))], &Limits::GATEWAY).unwrap_or(frame)
}

/// Applies the group and priority headers of a message that enters a job queue.
pub(crate) fn apply_headers(shard: &mut Shard, envelope: &mut Envelope, frame: &Frame) {
    let mut invalid = None;
    shard.ctx.shared.headers.read_on_shard(frame, &mut |name, value| {
        if name != JOB_GROUP_HEADER && name != JOB_PRIORITY_HEADER {
            return;
        }
        let text = match &value {
            HeaderValue::Text(text) => text.to_string(),
            HeaderValue::Int(number) => number.to_string(),
            _ => String::new(),
        };
        match (name, text.parse()) {
            (JOB_PRIORITY_HEADER, Ok(priority)) => envelope.priority = Some(priority),
            (JOB_GROUP_HEADER, _) if !text.is_empty() => envelope.job_group = Some(JobGroup::named(&text)),
            _ => invalid = Some(format!("{name} = {value:?}")),
        }
    });
    if let Some(header) = invalid.filter(|_| shard.ctx.should_warn("job_header")) {
        tracing::warn!("ignoring invalid header {header:.100}: expected an integer priority or a group name");
    }
}

/// Stores a job entry for a plain message.
pub(super) fn convert_to_job(shard: &mut Shard, location: Location) -> Option<JobEntry> {
    let mut entry = messages::entry(shard.log.logged(), location)?;
    // A client may have chosen the same id, or linked a job to it, before the message arrived.
    let jobs = &shard.log.logged().jobs;
    let is_linked = !jobs.flows.is_empty() && !jobs.flows.dependents_of(&flows::job_key(&entry)).is_empty();
    if is_linked || jobs.find(&entry.vhost, &entry.job.id).is_some() {
        entry.job.id = new_job_id(&mut shard.ctx);
    }
    insert_job(&mut shard.log, &entry);
    Some(entry)
}

/// Converts the plain messages among `seqs` if a route feeds this job queue and it has no dead-letter exchange,
/// so that a rejection or a stall uses one of their attempts. Otherwise, both work as in an ordinary queue.
pub(super) fn convert_routed(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    let converts = shard.log.logged().queue(queue).is_some_and(|state| {
        state.id == queue
            && state.spec.properties.is_job_queue
            && state.properties().dead_letter_exchange.is_none()
            && shard.ctx.shared.route_targets.contains(&state.vhost, &state.spec.name)
    });
    if !converts {
        return;
    }
    for seq in seqs.iter() {
        if !shard.log.logged().jobs.is_job(queue, seq.0) {
            convert_to_job(shard, (queue, seq));
        }
    }
}

/// Converts the unleased plain messages that a request changes, links to or waits for.
pub(super) fn convert_referenced(shard: &mut Shard, vhost: &Name, request: &JobRequest) {
    let mut convert = |id: &JobId| {
        let state = shard.log.logged();
        if let Some((location, _)) = messages::find(state, vhost, id)
            && state.jobs.find(vhost, id).is_none()
            && messages::job_state(state, &shard.queues, location) != JobState::Active
        {
            if matches!(request, JobRequest::Change(_, _, JobChange::Priority { .. })) {
                enable_job_order(shard, location.0);
            }
            convert_to_job(shard, location);
        }
    };
    match request {
        JobRequest::Change(id, ..)
        | JobRequest::Log { id, .. }
        | JobRequest::Wait(id, _)
        | JobRequest::WaitOutcome(id, _) => convert(id),
        JobRequest::SetParent { child, parent } => [child, parent].into_iter().for_each(convert),
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            for job in jobs {
                let links = job
                    .dependencies
                    .parent
                    .iter()
                    .chain(&job.dependencies.needs)
                    .chain(&job.dependencies.children);
                job.id.iter().chain(links).for_each(&mut convert);
            }
        }
        _ => {}
    }
}
