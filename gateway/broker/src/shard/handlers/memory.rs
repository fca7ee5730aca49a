//! Admits new definitions and large deliveries within their memory budgets.

use framegate_frame::Frame;

use super::Shard;
use crate::shard::log::ShardLog;
use crate::shared::{LARGE_BYTES_MIN, Shared};
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::name::Name;

/// Larger definitions leave a quarter of the budget, so that they cannot lock ordinary ones out.
const ORDINARY_BYTES_MAX: u64 = 8 * 1024;

/// Returns the estimated memory of exchanges, bindings, queue arguments, the settings of groups and the subscriptions of
/// sessions.
pub(super) fn definition_bytes(shard: &Shard) -> u64 {
    shard.topology.memory_bytes()
        + shard.sessions.memory_bytes()
        + shard.queues.argument_bytes()
        + shard.groups.filter_bytes()
        + shard.groups.webhook_bytes()
        + shard.groups.retry_settings_bytes()
        + shard.ctx.shared.arguments.bytes()
}

/// Checks that a client's new definition of `bytes` fits. Stored definitions load without this check.
pub(super) fn admit_definition(shard: &Shard, bytes: u64) -> Result<(), BrokerError> {
    let limit = shard.ctx.shared.limits.definition_bytes_max();
    let max = if bytes > ORDINARY_BYTES_MAX { limit - limit / 4 } else { limit };
    if bytes > 0 && definition_bytes(shard) + bytes > max {
        return Err(BrokerError::Limit { what: "bytes of exchanges, bindings and queue arguments", max });
    }
    Ok(())
}

/// Like `admit_definition`, for sessions and their subscriptions. They too leave a quarter of the budget, and
/// those of browsers, anonymous clients and users who may only read leave half.
pub(super) fn admit_subscriptions(
    shard: &Shard,
    vhost: &Name,
    bytes: u64,
    may_use_reserve: bool,
) -> Result<(), BrokerError> {
    let max = shard.ctx.shared.limits.definition_bytes_max() / 4 * if may_use_reserve { 3 } else { 2 };
    let total = definition_bytes(shard) + bytes;
    let own = shard.sessions.vhost_bytes(vhost) + bytes;
    if bytes > 0 && !fits_shared_budget(shard, total, own, max) {
        return Err(BrokerError::Limit { what: "bytes of session subscriptions and other definitions", max });
    }
    Ok(())
}

/// Returns whether a vhost may use `own` bytes of a budget, of which all vhosts would then use `total`.
///
/// So that no vhost can lock the others out, they have equal shares of a further quarter. The hard limit is
/// needed because a vhost keeps what it stored while there were fewer.
pub(super) fn fits_shared_budget(shard: &Shard, total: u64, own: u64, max: u64) -> bool {
    if total <= max {
        return true;
    }
    let vhosts = shard.ctx.shared.served_vhosts.count() as u64;
    vhosts > 1 && own <= max / 4 / vhosts && total / 2 <= max
}

/// Returns whether a message fits into the budget for unread deliveries. If not, its queue tries again soon.
pub(super) fn admit_delivery(shard: &mut Shard, queue: QueueId, seq: u64) -> bool {
    let len = match shard.bodies.frame(queue, seq) {
        Some(frame) => frame.as_bytes().len(),
        None => shard.log.body_location(queue, seq).map_or(0, |body| body.len as usize),
    };
    if len < LARGE_BYTES_MIN {
        return true;
    }
    let Err(error) = shard.ctx.shared.unread.check(len, shard.log.body_location(queue, seq)) else {
        return true;
    };
    if shard.bodies.wait_for_memory(queue, &mut shard.ctx) {
        shard.ctx.shared.refusals.observe(&error);
    }
    false
}

/// Charges a large frame that is about to be delivered.
#[inline]
pub(super) fn charge_delivery(
    shared: &Shared,
    log: &ShardLog,
    queue: QueueId,
    seq: u64,
    frame: Frame,
) -> Frame {
    if frame.as_bytes().len() < LARGE_BYTES_MIN {
        return frame;
    }
    shared.unread.charge(frame, log.body_location(queue, seq))
}
