//! Compact in-memory forms of jobs and envelopes, which reuse the log encoding.
//!
//! ```text
//! job       varint (queue id << 1 | id is a UUID), id (16 bytes or text), job state,
//!           and for a request: reply address, optional correlation id
//! envelope  flags u8, the envelope as in a record, without a sequence number
//! ```

use std::sync::Arc;

use framegate_storage::put_varint;
use uuid::Uuid;

use super::decode::{DecodeError, Fields};
use super::envelope::{self, Extras, encode_text};
use super::job_options::{decode_optional_text, encode_optional_text};
use super::job_state::{
    IndexFields, LogLines, decode_index_fields, decode_job_state, decode_priority, encode_job_state,
};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{Job, JobId};
use crate::types::job_message::MaxBackoff;
use crate::types::message::Envelope;
use crate::types::name::Name;

/// The vhost and name shared by all jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobHome {
    pub(crate) vhost: Name,
    pub(crate) queue: Name,
}

/// A decoded job and its location.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobEntry {
    pub(crate) vhost: Name,
    /// The queue that the job belongs to.
    pub(crate) home: QueueId,
    /// The location of the job's message, in its own queue or in the vhost's archive queue.
    pub(crate) location: (QueueId, Seq),
    pub(crate) job: Job,
    /// The reply address, set when a worker pulls a job whose message expects a reply.
    pub(crate) reply_to: Option<Box<ReplyTo>>,
    /// The job's own maximum backoff. It is copied from the frame, which may not be in memory when the job
    /// fails.
    pub(crate) max_backoff: Option<MaxBackoff>,
}

/// Where the outcome of a job is sent. It is copied from the frame, which may not be in memory when the job
/// is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplyTo {
    pub(crate) address: Name,
    pub(crate) correlation_id: Option<Arc<str>>,
}

/// An encoded job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackedJob {
    pub(crate) home: JobHome,
    /// The location of the job's message.
    pub(crate) location: (QueueId, Seq),
    /// The encoding described in the module documentation.
    pub(crate) bytes: Vec<u8>,
}

/// A job id, in binary form if it is a lowercase, hyphenated UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum PackedId<'a> {
    Uuid([u8; 16]),
    Text(&'a str),
}

impl<'a> From<&'a str> for PackedId<'a> {
    fn from(id: &'a str) -> Self {
        // A fold without an early exit can be vectorized.
        let has_upper = id.bytes().fold(false, |any, byte| any | byte.is_ascii_uppercase());
        let may_be_uuid = id.len() == uuid::fmt::Hyphenated::LENGTH && !has_upper;
        match may_be_uuid.then(|| Uuid::try_parse(id)) {
            Some(Ok(uuid)) => Self::Uuid(uuid.into_bytes()),
            _ => Self::Text(id),
        }
    }
}

impl From<PackedId<'_>> for JobId {
    fn from(id: PackedId<'_>) -> Self {
        let mut buffer = [0; uuid::fmt::Hyphenated::LENGTH];
        Arc::from(match id {
            PackedId::Uuid(bytes) => &*Uuid::from_bytes(bytes).hyphenated().encode_lower(&mut buffer),
            PackedId::Text(text) => text,
        })
    }
}

impl From<&JobEntry> for PackedJob {
    fn from(entry: &JobEntry) -> Self {
        Self::pack(entry.location, entry, &entry.job, LogLines::Inline)
    }
}

impl PackedJob {
    /// Packs a new version of an existing job. Its log is not written again.
    pub(crate) fn at(location: (QueueId, Seq), entry: &JobEntry, job: &Job) -> Self {
        Self::pack(location, entry, job, LogLines::Unchanged)
    }

    fn pack(location: (QueueId, Seq), entry: &JobEntry, job: &Job, log: LogLines) -> Self {
        let mut bytes = Vec::with_capacity(128);
        let home = u64::from(entry.home.0) << 1;
        match PackedId::from(&*job.id) {
            PackedId::Uuid(uuid) => {
                put_varint(&mut bytes, home | 1);
                bytes.extend_from_slice(&uuid);
            }
            PackedId::Text(text) => {
                put_varint(&mut bytes, home);
                encode_text(&mut bytes, text);
            }
        }
        encode_job_state(&mut bytes, job, entry.max_backoff.map(MaxBackoff::ms), log);
        if let Some(to) = &entry.reply_to {
            encode_text(&mut bytes, &to.address);
            encode_optional_text(&mut bytes, to.correlation_id.as_deref());
        }
        let home = JobHome { vhost: entry.vhost.clone(), queue: job.queue.clone() };
        Self { home, location, bytes }
    }
}

/// Decodes the start of a packed job: the queue that it belongs to, and its id.
fn decode_home<'a>(f: &mut Fields<'a>) -> Result<(QueueId, PackedId<'a>), DecodeError> {
    let first = f.varint32("queue id")?;
    let id = match first & 1 {
        0 => PackedId::Text(f.text("id")?),
        _ => PackedId::Uuid(f.bytes(16, "id")?.try_into().unwrap_or_default()),
    };
    Ok((QueueId(first >> 1), id))
}

/// Returns a packed job's queue and id.
pub(crate) fn home_of_packed(packed: &[u8]) -> Option<(QueueId, PackedId<'_>)> {
    decode_home(&mut Fields { rest: packed }).ok()
}

/// Returns a packed job's queue, id and indexed fields.
pub(crate) fn index_fields_of_packed(packed: &[u8]) -> Option<(QueueId, PackedId<'_>, IndexFields<'_>)> {
    let mut f = Fields { rest: packed };
    let (home, id) = decode_home(&mut f).ok()?;
    Some((home, id, decode_index_fields(&mut f).ok()?))
}

/// Returns the priority of a packed job.
pub(crate) fn priority_of_packed(packed: &[u8]) -> Option<i32> {
    let mut f = Fields { rest: packed };
    decode_home(&mut f).ok()?;
    decode_priority(&mut f).ok()
}

/// Decodes a packed job.
///
/// # Errors
/// Fails if the encoding is malformed or the queue is unknown.
pub(crate) fn unpack_job<'a>(
    packed: &[u8],
    location: (QueueId, Seq),
    home_of: impl FnOnce(QueueId) -> Option<&'a JobHome>,
) -> Result<JobEntry, DecodeError> {
    let mut f = Fields { rest: packed };
    let (home, id) = decode_home(&mut f)?;
    let names = home_of(home).ok_or_else(|| DecodeError(format!("queue {home} has no jobs")))?;
    let (job, max_backoff) = decode_job_state(&mut f, id.into(), names.queue.clone())?;
    let reply_to = match f.rest {
        [] => None,
        _ => Some(Box::new(ReplyTo {
            address: f.name("reply address")?,
            correlation_id: decode_optional_text(&mut f, "correlation id")?,
        })),
    };
    let max_backoff = max_backoff.map(MaxBackoff::new);
    Ok(JobEntry { vhost: names.vhost.clone(), home, location, job, reply_to, max_backoff })
}

/// Encodes the envelope of a message in the queue or topic called `name`.
pub(crate) fn pack_envelope(envelope: &Envelope, name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(32);
    out.push(0);
    out[0] = envelope::encode(&mut out, 0, 0, envelope, name);
    out
}

/// Decodes a packed envelope.
pub(crate) fn unpack_envelope(packed: &[u8], name: &Name) -> Option<Envelope> {
    let mut f = Fields { rest: packed };
    let flags = f.byte("flags").ok()?;
    envelope::decode(&mut f, flags, 0, name).ok().map(|(_, envelope)| envelope)
}

/// Decodes a packed envelope's extras without allocating its route.
pub(crate) fn unpack_extras(packed: &[u8]) -> Option<Extras> {
    let mut f = Fields { rest: packed };
    let flags = f.byte("flags").ok()?;
    envelope::decode_extras_only(&mut f, flags).ok()
}

/// Decodes the count of a packed envelope's first death, without allocating its names.
pub(crate) fn unpack_first_death_count(packed: &[u8]) -> Option<u64> {
    let mut f = Fields { rest: packed };
    let flags = f.byte("flags").ok()?;
    envelope::decode_first_death_count(&mut f, flags).ok()?
}
