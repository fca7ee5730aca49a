//! Worker commands: pull, acknowledge, fail, heartbeat, progress and logs.
//!
//! A *late outcome* is an ACK or FAIL that the broker ignored because the attempt had already ended.

use std::mem::take;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{
    Job, JobAck, JobError, JobExtend, JobFail, JobGroup, JobId, JobInfo, JobPull, JobRequest, JobSelector,
    JobSource, JobState, Token,
};
use uuid::Uuid;

use super::{Call, InProgress, Pending, ReplyContext, errors};
use crate::codec::{JobCodec, put_array_header, put_int, put_nil, put_string_array, put_text};
use crate::commands::{
    Ack, Affinity, CommandError, Fail, GroupLimits, LockRef, Op, Pull, lock_ms, parse_ack, parse_ack_batch,
    parse_locks, progress,
};
use crate::limits::{PAYLOAD_BYTES_MAX, REPLY_RESERVE_BYTES};
use crate::reply::job::put_pulled_job;
use crate::reply::{ReqId, put_data, put_done, put_error, put_ok, put_ok_spliced};

/// The owner prefix of the Python client, which expects a job's name inside its data.
const LEGACY_OWNER: &str = "py-";

/// Parses a lock token. A malformed token becomes one that never matches.
fn token(text: Option<&str>) -> Option<Token> {
    text.map(|text| Token(Uuid::parse_str(text).map_or(0, |uuid| uuid.as_u128())))
}

fn put_token(buffer: &mut BytesMut, job: Option<&JobInfo>) {
    match job.and_then(|job| job.token) {
        Some(token) => {
            let mut text = [0; uuid::fmt::Hyphenated::LENGTH];
            put_text(buffer, Uuid::from_u128(token.0).hyphenated().encode_lower(&mut text));
        }
        None => put_nil(buffer),
    }
}

pub(super) fn id(text: &str) -> JobId {
    Arc::from(text)
}

pub(super) fn pull(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let pull = Pull::read(call.fields, call.op == Op::PullBatch)?;
    if call.fields.item("accept").is_some() {
        let accept = call.fields.text("accept").ok_or("accept must be a string")?;
        call.codec.accept = accept.parse::<Accept>().map_err(|error| error.to_string())?;
    }
    let owner = pull.owner;
    call.codec.is_legacy |= owner.is_some_and(|owner| owner.starts_with(LEGACY_OWNER));
    let request = JobPull {
        consumer: call.in_progress.next_consumer(),
        queue: pull.queue,
        max: pull.count,
        wait_ms: pull.wait_ms,
        lock_ms: owner.map(|_| pull.lock_ms),
        detach: pull.detach,
        selector: job_selector(&pull.group),
    };
    call.submit_with(owner.map_or(ReplyContext::None, |_| ReplyContext::Locked), JobRequest::Pull(request));
    Ok(())
}

/// Replies to a pull. A job whose data a layer refuses fails its attempt instead, and so ends in the DLQ.
pub(super) fn reply_pulled(
    in_progress: &mut InProgress,
    codec: &JobCodec,
    req_id: &ReqId,
    pending: &Pending,
    pulled: &[JobInfo],
    out: &mut Outbound,
) {
    let mut jobs = Vec::with_capacity(pulled.len());
    for job in pulled {
        match codec.data_parts(&job.frame) {
            Ok(data) => jobs.push((job, data)),
            Err(error) => {
                out.log_error(format_args!("job '{}' {error}", job.job.id));
                let request = JobFail {
                    id: JobId::clone(&job.job.id),
                    token: job.token,
                    error: Some(error.to_string().into()),
                    stack: Vec::new(),
                    is_final: false,
                    // No worker has seen the job, so `removeOnFail` must not discard it.
                    remove: Some(false),
                };
                in_progress.send(JobRequest::Fail(request), out);
            }
        }
    }
    let is_locked = matches!(pending.context, ReplyContext::Locked);
    if pending.op == Op::Pull {
        return put_ok_spliced(req_id, out, |map, splices| {
            match jobs.first_mut() {
                Some((job, data)) => put_pulled_job(map.name("job"), job, take(data), codec, splices),
                None => map.nil("job"),
            }
            if is_locked {
                put_token(map.name("token"), jobs.first().map(|(job, _)| *job));
            }
        });
    }
    put_ok_spliced(req_id, out, |map, splices| {
        let buffer = map.name("jobs");
        put_array_header(buffer, jobs.len());
        jobs.iter_mut().for_each(|(job, data)| put_pulled_job(buffer, job, take(data), codec, splices));
        if is_locked {
            let buffer = map.name("tokens");
            put_array_header(buffer, jobs.len());
            jobs.iter().for_each(|(job, _)| put_token(buffer, Some(*job)));
        }
    });
}

pub(super) fn ack(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let parsed = parse_ack(call.fields)?;
    let ack = job_ack(&parsed);
    call.submit_with(ReplyContext::Ids(vec![JobId::clone(&ack.id)]), JobRequest::Ack(vec![ack]));
    Ok(())
}

pub(super) fn ack_batch(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let acks: Vec<JobAck> = parse_ack_batch(call.fields)?.iter().map(job_ack).collect();
    let context = ReplyContext::Ids(acks.iter().map(|ack| JobId::clone(&ack.id)).collect());
    call.submit_with(context, JobRequest::Ack(acks));
    Ok(())
}

pub(super) fn fail(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let failed = Fail::read(call.fields)?;
    let id = id(&failed.job.id);
    let context = ReplyContext::Ids(vec![JobId::clone(&id)]);
    let request = JobFail {
        id,
        token: token(failed.job.token),
        error: failed.error.map(Arc::from),
        stack: failed.stack.into_iter().map(Arc::from).collect(),
        is_final: failed.unrecoverable,
        remove: failed.remove,
    };
    call.submit_with(context, JobRequest::Fail(request));
    Ok(())
}

/// Looks up the job of an ACK or FAIL that the broker ignored, because the reply depends on its state.
pub(super) fn check_late_outcome(
    in_progress: &mut InProgress,
    req_id: &ReqId,
    pending: &Pending,
    out: &mut Outbound,
) {
    let ReplyContext::Ids(ids) = &pending.context else { return reply_settled(req_id, pending, &[0], out) };
    let next = Pending { op: pending.op, context: ReplyContext::LateOutcome, event: None };
    in_progress.submit(req_id, next, JobRequest::Peek(ids.first().cloned().unwrap_or_default()), out);
}

/// Refuses a late outcome if the job's lock expired and another worker holds the job.
pub(super) fn reply_late_outcome(
    req_id: &ReqId,
    pending: &Pending,
    job: Option<&(Job, JobState)>,
    out: &mut Outbound,
) {
    let error = match job.filter(|(job, _)| job.stalls > 0) {
        Some((job, JobState::Active)) => JobError::WrongToken(JobId::clone(&job.id)),
        _ => return reply_settled(req_id, pending, &[0], out),
    };
    errors::reply_error(req_id, pending, &error.into(), out);
}

/// Replies to ACK, ACKB or FAIL. `indices` lists the jobs that had already been settled.
pub(super) fn reply_settled(req_id: &ReqId, pending: &Pending, indices: &[usize], out: &mut Outbound) {
    if indices.is_empty() {
        return put_done(req_id, out);
    }
    if pending.op != Op::AckBatch {
        return put_data(req_id, out, |map| {
            map.bool("applied", false);
            map.text("reason", "already-finalized");
        });
    }
    let ReplyContext::Ids(ids) = &pending.context else { return put_done(req_id, out) };
    put_data(req_id, out, |map| {
        let buffer = map.name("ignoredIndices");
        put_array_header(buffer, indices.len());
        indices.iter().for_each(|index| put_int(buffer, i64::try_from(*index).unwrap_or(0)));
        let ignored: Vec<&str> = indices.iter().filter_map(|index| ids.get(*index)).map(|id| &**id).collect();
        put_string_array(map.name("ignoredIds"), ignored.into_iter());
    });
}

/// Handles the heartbeat and lock extension commands.
pub(super) fn extend(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let needs_lock = matches!(call.op, Op::ExtendLock | Op::ExtendLocks);
    let to_extend = |lock: LockRef<'_>, lock_ms| JobExtend {
        id: id(&lock.id),
        token: token(lock.token),
        lock_ms,
        needs_lock,
    };
    let extends = match call.op {
        Op::JobHeartbeatBatch => parse_locks(fields)?.into_iter().map(|lock| to_extend(lock, None)).collect(),
        Op::ExtendLocks => {
            let mut durations = fields.list("durations")?.into_iter().flatten();
            let mut extends = Vec::new();
            for (index, lock) in parse_locks(fields)?.into_iter().enumerate() {
                let duration = lock_ms(durations.next(), "duration");
                extends
                    .push(to_extend(lock, duration.map_err(|error| format!("durations[{index}]: {error}"))?));
            }
            extends
        }
        _ => vec![to_extend(LockRef::read(fields)?, lock_ms(fields.raw("duration"), "duration")?)],
    };
    call.submit(JobRequest::Extend(extends));
    Ok(())
}

/// Handles Progress, AddLog and ClearLogs.
pub(super) fn annotate(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let job_id = fields.required_key("id")?;
    let request = match call.op {
        Op::Progress => {
            let (progress, message) = progress(fields);
            JobRequest::Progress { id: id(&job_id), progress, message: message.map(Arc::from) }
        }
        Op::ClearLogs => {
            let keep = fields.item("keepLogs").map_or(Some(0.0), |_| fields.numeric("keepLogs"));
            JobRequest::ClearLog { id: id(&job_id), keep: keep.ok_or("keepLogs must be a number")? as u32 }
        }
        _ => {
            let level = match fields.text("level") {
                Some("warn") => 1,
                Some("error") => 2,
                _ => 0,
            };
            JobRequest::Log {
                id: id(&job_id),
                level,
                text: Arc::from(fields.message("message")?.ok_or("message is required")?),
            }
        }
    };
    call.submit_with(ReplyContext::Id(job_id.into()), request);
    Ok(())
}

/// Replies to a command for which the broker returns a count.
pub(super) fn reply_count(req_id: &ReqId, pending: &Pending, count: u64, out: &mut Outbound) {
    let number = i64::try_from(count).unwrap_or(i64::MAX);
    match pending.op {
        Op::RemoveChildDependency => put_ok(req_id, out, |map| map.bool("removed", count > 0)),
        Op::JobHeartbeat if count == 0 => {
            put_error(req_id, "Job not found or not active (or invalid token)", out);
        }
        Op::JobHeartbeat => put_data(req_id, out, |map| map.bool("ok", true)),
        Op::JobHeartbeatBatch => put_data(req_id, out, |map| {
            map.bool("ok", true);
            map.int("count", number);
        }),
        Op::Heartbeat | Op::UnregisterWorker if count == 0 => put_error(req_id, "Worker not found", out),
        Op::Heartbeat => put_data(req_id, out, |map| map.bool("ok", true)),
        Op::UnregisterWorker => put_data(req_id, out, |map| map.bool("removed", true)),
        Op::RemoveDeduplicationKey => put_data(req_id, out, |map| map.int("count", number)),
        Op::TrimEvents => put_data(req_id, out, |map| map.int("removed", number)),
        Op::ExtendLock if count == 0 => put_error(req_id, "Lock not found or invalid token", out),
        Op::ExtendLock => put_done(req_id, out),
        Op::RemoveDlqJob | Op::RemoveJobDeduplicationKey => {
            put_data(req_id, out, |map| map.bool("removed", count > 0));
        }
        _ => put_ok(req_id, out, |map| map.int("count", number)),
    }
}

/// Returns whether `bytes` of jobs fit in one packet.
pub(super) fn fits_packet(bytes: usize) -> bool {
    bytes < PAYLOAD_BYTES_MAX - REPLY_RESERVE_BYTES
}

/// Converts a pull's group options to the broker's selector.
fn job_selector(group: &GroupLimits<'_>) -> JobSelector {
    JobSelector {
        from: match group.affinity {
            Affinity::Any => JobSource::Any,
            Affinity::Ungrouped => JobSource::NoGroup,
            Affinity::Group(id) => JobSource::Group(JobGroup::named(id)),
        },
        rate: group.rate.map(|(max, ms)| (max.unsigned_abs(), ms.unsigned_abs())),
        concurrency: group.concurrency.map(i64::unsigned_abs),
    }
}

fn job_ack(parsed: &Ack<'_>) -> JobAck {
    JobAck {
        id: id(&parsed.job.id),
        token: token(parsed.job.token),
        result: parsed.result.map(|raw| Bytes::copy_from_slice(raw.bytes())),
        remove: parsed.remove,
    }
}

/// Reads the optional `token` field.
pub(super) fn optional_token(call: &Call<'_, '_>) -> Option<Token> {
    token(call.fields.text("token").filter(|token| !token.is_empty()))
}
