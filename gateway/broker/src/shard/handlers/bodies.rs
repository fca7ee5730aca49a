//! Starts body reads, and resumes the work that was waiting for them.

use super::{Shard, dead_letter, group, history, kv, lifecycle, topic};
use crate::record::SeqSet;
use crate::shard::bodies::DeferredRead;
use crate::shard::command::FetchedBody;
use crate::shard::log::ClosedBlock;
use crate::shared::BodySource;
use crate::state::is_group;
use crate::types::ids::{QueueId, Seq};
use crate::types::removal::RemovalReason;

/// Starts reading the bodies that a queue needs next. Returns `false` if there is nothing to read.
pub(super) fn load(shard: &mut Shard, queue: QueueId) -> bool {
    shard.queues.read_ahead(queue, &mut shard.bodies, &shard.log)
}

/// Handles a finished read. An unreadable message stays in its queue, which pauses there.
pub(super) fn on_read(
    shard: &mut Shard,
    queue: QueueId,
    results: Vec<(Seq, FetchedBody)>,
    requested_bytes: usize,
) {
    let outcome = shard.bodies.complete_read(queue, results, requested_bytes, &shard.log);
    if is_group(queue) {
        group::on_bodies_discarded(shard, queue, outcome.discarded);
    } else {
        for seq in outcome.discarded {
            shard.queues.withdraw(queue, seq, &shard.log);
            lifecycle::remove(shard, queue, &SeqSet::one(seq), RemovalReason::Repaired);
        }
        dead_letter::on_bodies_read(shard, queue);
    }
    // Even after a failure, the messages before the unreadable one can be delivered.
    resume(shard, queue);
    if outcome.failed {
        shard.bodies.retry_later(queue, &mut shard.ctx);
    }
}

/// Lets a queue read bodies again, and schedules its dispatch.
pub(super) fn resume(shard: &mut Shard, queue: QueueId) {
    shard.bodies.allow_reads(queue);
    shard.queues.mark_dirty(queue);
}

/// Handles bodies that have become readable from the store.
pub(super) fn on_block_closed(shard: &mut Shard, block: &ClosedBlock) {
    shard.bodies.evict_idle(&block.bodies, |queue| !shard.consumers.has_holders(queue));
    for read in shard.deferred_reads.take_all() {
        match read {
            DeferredRead::Page(request) => topic::read_page(shard, request),
            DeferredRead::Kv(request) => kv::read(shard, request),
            DeferredRead::History { to, vhost, query } => topic::read_history(shard, to, &vhost, query),
            // A removal writes records, which this pass would no longer commit.
            DeferredRead::Removal(removal) => history::read(shard, removal, Vec::new()),
        }
    }
    for queue in shard.bodies.take_awaiting_close() {
        resume(shard, queue);
    }
}

/// Stops reporting unreadable bodies whose message or key was removed, and retries the subscriptions that
/// stopped at an unreadable event or wait for memory.
pub(super) fn retry_unreadable(shard: &mut Shard) {
    let log = &shard.log;
    shard.ctx.shared.read_alarm.retain(|source, number| match source {
        BodySource::Queue(id) if is_group(id) => log.body_location(id, number).is_some(),
        BodySource::Queue(id) | BodySource::Browse(id) => log.contains(id, number),
        BodySource::Topic(id) => {
            log.logged().topic(id).is_some_and(|topic| topic.entries.get(number).is_some())
        }
    });
    shard.ctx.shared.read_alarm.retain_keys(|key| log.logged().kv.id(key).is_some());
    for request in shard.bodies.readers().take_failed_pages() {
        if !request.reply.is_closed() {
            topic::read_page(shard, request);
        }
    }
}
