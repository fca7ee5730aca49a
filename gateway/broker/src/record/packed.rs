//! Records as memory holds them: as few bytes as they take in the log.
//!
//! ```text
//! job       twice its queue's number, and one more when its id is written as a UUID is: varint; id (16 bytes or text), life
//! envelope  flags u8, as in its record without a number
//! ```

use std::sync::Arc;

use framegate_storage::put_varint;
use uuid::Uuid;

use super::decode::{DecodeError, Fields};
use super::envelope::{self, Extras, put_text};
use super::life::{Listed, LogLines, put_life, take_life, take_listed, take_priority};
use crate::state::JobEntry;
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{Job, JobId};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// What all jobs of a queue have in common.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobHome {
    pub(crate) vhost: Name,
    pub(crate) queue: Name,
}

/// A job as the log and memory hold it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PackedJob {
    pub(crate) home: JobHome,
    /// Where its message is.
    pub(crate) place: (QueueId, Seq),
    /// The rest, as drawn above.
    pub(crate) bytes: Vec<u8>,
}

/// An id as it is packed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum PackedId<'a> {
    Uuid([u8; 16]),
    Text(&'a str),
}

impl<'a> From<&'a str> for PackedId<'a> {
    fn from(id: &'a str) -> Self {
        // without a way out of the loop all bytes are looked at at once
        let has_upper = id.bytes().fold(false, |any, byte| any | byte.is_ascii_uppercase());
        let may_be = id.len() == uuid::fmt::Hyphenated::LENGTH && !has_upper;
        match may_be.then(|| Uuid::try_parse(id)) {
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
        Self::pack(entry.place, entry, &entry.job, LogLines::Inline)
    }
}

impl PackedJob {
    /// Packs a new version of an existing job. Its log is not written again.
    pub(crate) fn at(place: (QueueId, Seq), entry: &JobEntry, job: &Job) -> Self {
        Self::pack(place, entry, job, LogLines::Unchanged)
    }

    fn pack(place: (QueueId, Seq), entry: &JobEntry, job: &Job, log: LogLines) -> Self {
        let mut bytes = Vec::with_capacity(128);
        let home = u64::from(entry.home.0) << 1;
        match PackedId::from(&*job.id) {
            PackedId::Uuid(uuid) => {
                put_varint(&mut bytes, home | 1);
                bytes.extend_from_slice(&uuid);
            }
            PackedId::Text(text) => {
                put_varint(&mut bytes, home);
                put_text(&mut bytes, text);
            }
        }
        put_life(&mut bytes, job, log);
        let home = JobHome { vhost: entry.vhost.clone(), queue: job.queue.clone() };
        Self { home, place, bytes }
    }
}

fn take_home<'a>(f: &mut Fields<'a>) -> Result<(QueueId, PackedId<'a>), DecodeError> {
    let first = f.number32("home")?;
    let id = match first & 1 {
        0 => PackedId::Text(f.text("id")?),
        _ => PackedId::Uuid(f.bytes(16, "id")?.try_into().unwrap_or_default()),
    };
    Ok((QueueId(first >> 1), id))
}

/// The queue that a packed job is of, and its id.
pub(crate) fn home_of_packed(packed: &[u8]) -> Option<(QueueId, PackedId<'_>)> {
    take_home(&mut Fields { rest: packed }).ok()
}

/// The same, and what it is listed by.
pub(crate) fn listed_packed(packed: &[u8]) -> Option<(QueueId, PackedId<'_>, Listed<'_>)> {
    let mut f = Fields { rest: packed };
    let (home, id) = take_home(&mut f).ok()?;
    Some((home, id, take_listed(&mut f).ok()?))
}

/// Returns the priority of a packed job.
pub(crate) fn priority_of_packed(packed: &[u8]) -> Option<i32> {
    let mut f = Fields { rest: packed };
    take_home(&mut f).ok()?;
    take_priority(&mut f).ok()
}

/// The job again.
///
/// # Errors
/// Of a queue that is not known, or no job.
pub(crate) fn unpack_job<'a>(
    packed: &[u8],
    place: (QueueId, Seq),
    home_of: impl FnOnce(QueueId) -> Option<&'a JobHome>,
) -> Result<JobEntry, DecodeError> {
    let mut f = Fields { rest: packed };
    let (home, id) = take_home(&mut f)?;
    let names = home_of(home).ok_or_else(|| DecodeError(format!("queue {home} has no jobs")))?;
    let job = take_life(&mut f, id.into(), names.queue.clone())?;
    Ok(JobEntry { vhost: names.vhost.clone(), home, place, job })
}

/// An envelope of a message in a queue or topic with this name.
pub(crate) fn pack_envelope(envelope: &Envelope, name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(32);
    out.push(0);
    out[0] = envelope::put(&mut out, 0, 0, envelope, name);
    out
}

/// The envelope again.
pub(crate) fn unpack_envelope(packed: &[u8], name: &Name) -> Option<Envelope> {
    let mut f = Fields { rest: packed };
    let flags = f.byte("flags").ok()?;
    envelope::take(&mut f, flags, 0, name).ok().map(|(_, envelope)| envelope)
}

/// What it says beside its route, without reading the names of that.
pub(crate) fn unpack_extras(packed: &[u8]) -> Option<Extras> {
    let mut f = Fields { rest: packed };
    let flags = f.byte("flags").ok()?;
    envelope::take_beside_route(&mut f, flags).ok()
}
