//! Records that determine whether a subscriber can resume at its cursor without missing events. They were
//! added in format 2.
//!
//! ```text
//! Feed  0, LSN, id u64          the broker started
//!       1, LSN, [vhost, name]   an event was published that no topic retains
//!       2, LSN, [vhost, name]   events up to this LSN were deleted (snapshots only)
//! ```

use framegate_storage::{Generation, Lsn, put_varint};

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use crate::feed::{LossKey, Run};

const RUN: u8 = 0;
const UNRETAINED: u8 = 1;
const DELETED: u8 = 2;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum FeedRecord {
    Run(Run),
    Unretained(LossKey, Lsn),
    Deleted(LossKey, Lsn),
}

impl FeedRecord {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let (tag, lsn, key) = match self {
            Self::Run(run) => (RUN, &run.first, &None),
            Self::Unretained(key, lsn) => (UNRETAINED, lsn, key),
            Self::Deleted(key, lsn) => (DELETED, lsn, key),
        };
        out.push(tag);
        put_varint(out, lsn.0);
        if let Self::Run(run) = self {
            out.extend_from_slice(&run.id.0.to_le_bytes());
        }
        if let Some((vhost, name)) = key {
            encode_text(out, vhost);
            encode_text(out, name);
        }
    }

    pub(super) fn decode(f: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let tag = f.byte("feed record type")?;
        let lsn = Lsn(f.varint("LSN")?);
        match tag {
            RUN => {
                let mut id = [0; 8];
                id.copy_from_slice(f.bytes(8, "run id")?);
                Ok(Self::Run(Run { id: Generation(u64::from_le_bytes(id)), first: lsn }))
            }
            UNRETAINED => Ok(Self::Unretained(key(f)?, lsn)),
            DELETED => Ok(Self::Deleted(key(f)?, lsn)),
            other => Err(DecodeError(format!("unknown feed record type {other}"))),
        }
    }
}

/// Decodes a vhost and topic name. `None` stands for all topics that are not tracked individually.
fn key(f: &mut Fields<'_>) -> Result<LossKey, DecodeError> {
    Ok(if f.rest.is_empty() { None } else { Some((f.name("vhost")?, f.name("topic")?)) })
}
