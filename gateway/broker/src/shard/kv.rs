//! Reads and writes of the plugins' key-value store.

use framegate_storage::{BodyStatus, Lsn, StoredBody};

use super::Shard;
use super::command::KvRead;
use super::postponed::Postponed;
use crate::limits::{KV_PAGE_BYTES, KV_PAGE_ENTRIES_MAX};
use crate::record::{Body, Record};
use crate::state::OPEN_BLOCK;
use crate::types::error::BrokerError;
use crate::types::kv::KvWrite;

/// Applies a put or a delete, and returns the LSN at which it is durable.
pub(super) fn write(shard: &mut Shard, KvWrite { key, value }: KvWrite, blob: Option<&StoredBody>) -> Lsn {
    let record = match &value {
        Some(frame) => {
            let len = u32::try_from(frame.as_bytes().len()).unwrap_or(u32::MAX);
            Record::Put { key, body: shard.stored_body(blob).unwrap_or(Body::Memory { len }) }
        }
        None => Record::Delete { key },
    };
    shard.log(record, value.as_ref(), true).0
}

/// Selects one page of a range and passes it to the reader pool.
pub(super) fn read(shard: &mut Shard, read: KvRead) {
    if shard.failed || shard.closing {
        let error = if shard.failed { BrokerError::StorageFailed } else { BrokerError::Stopping };
        let _ = read.reply.send(Err(error));
        return;
    }
    let (mut page, mut discarded, mut bytes) = (Vec::new(), Vec::new(), 0);
    for value in shard.durable.kv.range(&read.range) {
        if page.len() == KV_PAGE_ENTRIES_MAX || bytes >= KV_PAGE_BYTES {
            break;
        }
        if value.body.block.0 != OPEN_BLOCK
            && matches!(shard.store.body_status(shard.claim.shard, value.body), BodyStatus::Discarded)
        {
            discarded.push(value.key.clone());
        } else {
            bytes += value.body.len as usize;
            page.push(value.clone());
        }
    }
    for key in discarded {
        tracing::warn!(?key, "deleting a plugin key whose value was discarded by a repair");
        shard.log(Record::Delete { key }, None, false);
    }
    if page.iter().any(|value| value.body.block.0 == OPEN_BLOCK) {
        shard.postpone(Postponed::Kv(read));
    } else {
        shard.reader.read_values(read, page);
    }
}
