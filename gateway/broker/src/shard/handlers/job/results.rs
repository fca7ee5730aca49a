//! Request-reply between jobs and messages. A worker's result is sent as the reply to a request message, and
//! a consumer's reply is stored as the result of a job.
//!
//! A job is either *pushed* with a job request, or published as a plain message (`is_plain_message`).
//!
//! The reply is written atomically with the ack. No reply is sent after a stall or a timeout, without a
//! result, or if the worker may not write to the address. The job is settled even if its reply has no
//! recipient or meets a full queue, so that one caller cannot stop a worker. The log warns if a queue or an
//! existing topic refuses the reply.
//!
//! A consumer's reply that arrives after its ack is seen only by a later query for the result. A restart
//! invalidates the reply addresses of jobs.

use framegate_frame::{Frame, FrameKind, Limits, names};
use framegate_storage::Lsn;

use super::complete::trim_completed;
use super::query::job_state;
use super::storage::update_job;
use crate::access::{Action, Principal};
use crate::destination::Forwarding;
use crate::limits::JOB_RESULT_BYTES_MAX;
use crate::record::ReplyTo;
use crate::shard::handlers::{Shard, publish};
use crate::topology::Topology;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::JobState;
use crate::types::job_message::{
    JOB_COMPLETED_TYPE, JOB_FAILED_TYPE, JOB_REPLY_PREFIX, JobOutcome, JobResultCodec,
};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Returns where to answer a message, if it is a request.
pub(super) fn reply_to(frame: &Frame) -> Option<Box<ReplyTo>> {
    let address = Name::declared(frame.attr(names::REPLYTO)?).ok()?;
    Some(Box::new(ReplyTo { address, correlation_id: frame.attr(names::EMCORRELATIONID).map(Into::into) }))
}

/// Publishes a job's outcome in the block that settles the job. The job is settled even if that fails.
pub(super) fn send_reply(
    shard: &mut Shard,
    vhost: &Name,
    worker: &Principal,
    to: &ReplyTo,
    outcome: JobOutcome<'_>,
) {
    if let Err(error) = try_send_reply(shard, vhost, worker, to, outcome)
        && shard.ctx.should_warn("job_reply")
    {
        tracing::warn!(?vhost, address = ?to.address, error, "failed to send the result of a job");
    }
}

fn try_send_reply(
    shard: &mut Shard,
    vhost: &Name,
    worker: &Principal,
    to: &ReplyTo,
    outcome: JobOutcome<'_>,
) -> Result<(), String> {
    let topology = shard.topology.current();
    check_address(topology, worker, vhost, &to.address).map_err(|error| error.to_string())?;
    // The frame is written inline, so it has to fit in a block together with its record.
    let max = shard.ctx.shared.limits.message_bytes_max.min(shard.log.store().caps().block_bytes_max / 2);
    let codec = shard.ctx.shared.job_results;
    let frame = reply_frame(codec, to, outcome, max)
        .or_else(|error| reply_frame(codec, to, JobOutcome::Failed(&error), max))?;
    let envelope = Envelope {
        keys: smallvec::smallvec![to.address.clone()],
        persistent: true,
        time_ms: shard.ctx.now.wall_ms,
        ..Envelope::default()
    };
    let mut targets = publish::route(shard, vhost, &envelope, &frame).unwrap_or_default();
    Forwarding { shared: &shard.ctx.shared, topology, principal: worker, vhost }
        .check_targets(&envelope.keys, &targets)
        .map_err(|error| error.to_string())?;
    if targets.is_empty() && worker.may(Action::SendToSessions(&to.address), vhost) {
        topology.route_reply_to_sessions(vhost, &to.address, &mut targets);
    }
    publish::distribute_own(shard, vhost, envelope, &frame, None, &targets, "the result of a job");
    Ok(())
}

/// Allows what the worker could publish itself, by name or through the default exchange.
fn check_address(
    topology: &Topology,
    worker: &Principal,
    vhost: &Name,
    address: &Name,
) -> Result<(), BrokerError> {
    if topology.leads_to_topic(vhost, address, true)
        && worker.may(Action::Use(Access::Write, Kind::Topic, address), vhost)
    {
        return Ok(());
    }
    if !topology.leads_to_topic(vhost, address, false) {
        return worker.authorize(Action::Reply(address), vhost);
    }
    worker.authorize(Action::ReplyToTopic(address), vhost)
}

fn reply_frame(
    codec: JobResultCodec,
    to: &ReplyTo,
    outcome: JobOutcome<'_>,
    bytes_max: usize,
) -> Result<Frame, String> {
    let (media_type, data) = codec.encode(outcome);
    let kind = if matches!(outcome, JobOutcome::Failed(_)) { JOB_FAILED_TYPE } else { JOB_COMPLETED_TYPE };
    let correlation = to.correlation_id.as_deref().map(|id| (names::EMCORRELATIONID, id));
    let attributes =
        [(names::TYPE, kind), (names::DATACONTENTTYPE, media_type)].into_iter().chain(correlation);
    let frame = Frame::build(FrameKind::Event, attributes, &data, &Limits::GATEWAY)
        .map_err(|error| error.to_string())?;
    match frame.as_bytes().len() {
        bytes if bytes > bytes_max => Err(format!("reply too large: {bytes} bytes, maximum is {bytes_max}")),
        _ => Ok(frame),
    }
}

/// Adds a pushed job's id and reply address to its frame, for a consumer that does not see job entries.
pub(crate) fn frame_for_consumer(shard: &Shard, queue: QueueId, seq: Seq, frame: Frame) -> Frame {
    let Some(entry) = shard.log.logged().jobs.at(queue, seq.0).filter(|entry| !entry.job.is_plain_message)
    else {
        return frame;
    };
    let id = Some(&*entry.job.id);
    let address = shard.jobs.reply_addresses.of(&entry);
    let attributes = [(names::JOBID, id), (names::EMCORRELATIONID, id), (names::REPLYTO, Some(&*address))];
    let is_request = frame.attr(names::REPLYTO).or(frame.attr(names::EMCORRELATIONID)).is_some();
    // A frame that is already a request keeps its reply address and correlation id, and gets only the job id.
    let added = if is_request { &attributes[..1] } else { &attributes };
    frame.with_attributes(added, &Limits::GATEWAY).unwrap_or(frame)
}

/// Stores a message to a job's reply address as the job's result. Returns `None` for any other message.
pub(crate) fn accept_reply(shard: &mut Shard, vhost: &Name, address: &str, frame: &Frame) -> Option<Lsn> {
    if !address.starts_with(JOB_REPLY_PREFIX) {
        return None;
    }
    let entry = shard.log.logged().jobs.get(vhost, frame.attr(names::EMCORRELATIONID)?)?;
    let awaits_result = match job_state(shard, &entry) {
        JobState::Active => true,
        JobState::Completed => entry.job.result.is_none(),
        _ => false,
    };
    if !awaits_result || shard.jobs.reply_addresses.of(&entry) != address {
        return None;
    }
    let result =
        (frame.data().len() <= JOB_RESULT_BYTES_MAX).then(|| shard.ctx.shared.job_results.decode(frame));
    let Some(result) = result.filter(|result| result.len() <= JOB_RESULT_BYTES_MAX) else {
        if shard.ctx.should_warn("job_result") {
            tracing::warn!(job = ?entry.job.id, max = JOB_RESULT_BYTES_MAX, "reply is too large for a job result");
        }
        return None;
    };
    let lsn = update_job(&mut shard.log, &entry, |job| job.result = (!result.is_empty()).then_some(result));
    trim_completed(shard, vhost);
    Some(lsn)
}
