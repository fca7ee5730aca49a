//! Reads and writes of the plugins' key-value store.

use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, BodyStatus, Lsn, StoredBody};

use super::{Shard, publish};
use crate::record::{Body, Record};
use crate::shard::bodies::DeferredRead;
use crate::shard::command::KvRead;
use crate::shard::log::{ShardLog, frame_len};
use crate::state::OPEN_BLOCK;
use crate::types::kv::KvWrite;

/// Applies a put or a delete, and returns the LSN at which it is durable.
pub(super) fn write(shard: &mut Shard, KvWrite { key, value }: KvWrite, blob: Option<&StoredBody>) -> Lsn {
    shard.ctx.shared.read_alarm.clear_key(&key);
    let is_of_session = key.is_of_session();
    let record = match &value {
        Some(frame) => {
            let body = publish::blob_reference(shard, blob).unwrap_or(Body::Memory { len: frame_len(frame) });
            Record::Put { key, body }
        }
        None => Record::Delete { key },
    };
    let lsn = shard.log.write(record, value.as_ref(), true).0;
    if is_of_session {
        shard.claims.record_write(lsn);
    }
    lsn
}

/// Reads a value while the shard starts. Blocks. Returns `None` if it cannot be read.
pub(super) fn fetch(log: &ShardLog, body: BodyRef) -> Option<Frame> {
    let stored = log.store().fetch(log.claim().shard, &[body]).into_iter().next()?;
    Frame::parse(stored.ok()?, &Limits::GATEWAY).ok()
}

/// Selects one page of a range and passes it to the reader pool.
pub(super) fn read(shard: &mut Shard, request: KvRead) {
    let log = &mut shard.log;
    if !log.is_writable() {
        let _ = request.reply.send(Err(shard.ctx.shared.closed_error()));
        return;
    }
    let mut page = Vec::new();
    let mut discarded = Vec::new();
    let mut bytes = 0;
    for value in log.logged().kv.range(&request.range) {
        if request.range.is_page_full(page.len(), bytes) {
            break;
        }
        if value.body.block.0 != OPEN_BLOCK
            && matches!(log.store().body_status(log.claim().shard, value.body), BodyStatus::Discarded)
        {
            discarded.push(value.key.clone());
        } else {
            bytes += value.body.len as usize;
            page.push(value.clone());
        }
    }
    for key in discarded {
        tracing::warn!(?key, "deleting a plugin key whose value was discarded by a repair");
        log.append(Record::Delete { key });
    }
    if page.iter().all(|value| value.body.block.0 != OPEN_BLOCK) {
        shard.bodies.readers().values(request, page);
    } else if let Err(error) = shard.deferred_reads.check_capacity() {
        let _ = request.reply.send(Err(error));
    } else {
        shard.deferred_reads.push(DeferredRead::Kv(request));
    }
}
