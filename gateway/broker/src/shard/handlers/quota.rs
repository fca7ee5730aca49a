//! Keeps the growth that no publisher waits for within the store's quota.
//!
//! A full store cannot even log a removal, so new definitions are refused and copies are postponed before that.
//!
//! Publishers must leave a reserve of `limits.disk_free_min_bytes`, which is at least 512 bytes per queued message or
//! job and at most half of the quota. Once half of that reserve is used, new sessions, wills, job data and definitions
//! are refused. Schedules wait, as do routed, delayed and dead-lettered messages that need more space.
//!
//! Returning sessions still connect. Their wills, and the dead letters of a deleted queue, stay in memory if they do
//! not fit, so a change of owner loses them.

use super::Shard;
use crate::access::Principal;
use crate::shard::ids::{DETACHED, is_volatile};
use crate::shared::SETTLEMENT_BYTES;
use crate::topology::Targets;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::message::{Death, Envelope};
use crate::types::name::Name;
use crate::types::properties::QueueProperties;

/// An estimate of a history entry without its names.
const DEATH_FIELDS_BYTES: u64 = 16;
const DRAINED_MESSAGES_MAX: u64 = 64;

/// Checks that the store has room for a client's new durable definition.
///
/// The gateway's own calls may use the reserve, because it needs its configured definitions to start.
pub(super) fn admit_definition(shard: &Shard, connection: ConnectionId) -> Result<(), BrokerError> {
    let is_client = |caller: &Principal| caller.protocol().is_some() && !caller.is_internal();
    if connection != DETACHED || shard.ctx.caller.as_deref().is_some_and(is_client) {
        check_reserve(shard)?;
    }
    Ok(())
}

/// Like [`admit_definition`], but also for the groups that a protocol defines on a client's behalf.
pub(super) fn admit_group(shard: &Shard, connection: ConnectionId) -> Result<(), BrokerError> {
    match shard.ctx.caller.as_deref().and_then(Principal::protocol) {
        Some(_) => check_reserve(shard),
        None => admit_definition(shard, connection),
    }
}

/// Checks that the store has room for a new definition, session, subscription or will.
pub(super) fn check_reserve(shard: &Shard) -> Result<(), BrokerError> {
    if shard.ctx.shared.space.is_reserve_low() { Err(exhausted(shard)) } else { Ok(()) }
}

/// Charges for passing a queued message on to `targets`. `unstored_bytes` is the size of its body if the log lacks
/// that. Otherwise the first copy replaces the original, so it is charged only `growth_bytes`.
pub(super) fn admit_copies(
    shard: &Shard,
    targets: &Targets,
    envelope: &Envelope,
    unstored_bytes: Option<u32>,
    growth_bytes: u64,
) -> Result<(), BrokerError> {
    let space = &shard.ctx.shared.space;
    if !space.has_quota() {
        return Ok(());
    }
    let is_logged = |queue: &&QueueId| {
        !is_volatile(**queue)
            && (envelope.persistent || shard.log.properties(**queue).is_some_and(QueueProperties::is_quorum))
    };
    let copies = (targets.queues.iter().chain(&targets.sessions).filter(is_logged).count()
        + targets.topics.len()) as u64;
    let copy_bytes = copy_bytes(envelope);
    let fits = match (copies, unstored_bytes) {
        (0, _) => true,
        (1, None) if targets.queues.iter().find(is_logged).is_some_and(|queue| is_drained(shard, *queue)) => {
            true
        }
        // Only a snapshot frees the records of earlier moves.
        (1, None) if growth_bytes == 0 => !space.has_postponed_snapshot(),
        (_, None) => space.try_grow((copies - 1) * copy_bytes + growth_bytes, 0),
        (_, Some(bytes)) => space.try_grow(copies * copy_bytes, bytes.into()),
    };
    if fits { Ok(()) } else { Err(exhausted(shard)) }
}

/// Returns whether a queue passes its messages on, so that a move to it is a step towards freeing space.
fn is_drained(shard: &Shard, queue: QueueId) -> bool {
    let is_retry_step = |p: &QueueProperties| p.message_ttl_ms.is_some() && p.dead_letter_exchange.is_some();
    shard.log.message_count(queue) < DRAINED_MESSAGES_MAX
        && (shard.consumers.active_count(queue) > 0
            || (shard.log.properties(queue).is_some_and(is_retry_step)
                && !shard.ctx.shared.space.has_postponed_snapshot()))
}

/// Estimates the state of one stored copy of a message.
pub(super) fn copy_bytes(envelope: &Envelope) -> u64 {
    let history: u64 = envelope.deaths.iter().map(death_bytes).sum();
    SETTLEMENT_BYTES.max(address_bytes(&envelope.exchange, &envelope.keys) + history)
}

/// Returns what its latest death has added to a message, beyond what the reserve holds for each.
pub(super) fn growth_by_death(envelope: &Envelope) -> u64 {
    let excess = copy_bytes(envelope) - SETTLEMENT_BYTES;
    match &envelope.deaths[..] {
        [death] if death.count == 1 => excess,
        [death, ..] if death.count == 1 => excess.min(death_bytes(death)),
        _ => 0,
    }
}

fn death_bytes(death: &Death) -> u64 {
    DEATH_FIELDS_BYTES + death.queue.len() as u64 + address_bytes(&death.exchange, &death.keys)
}

fn address_bytes(exchange: &Name, keys: &[Name]) -> u64 {
    (exchange.len() + keys.iter().map(|key| key.len()).sum::<usize>()) as u64
}

pub(super) fn exhausted(shard: &Shard) -> BrokerError {
    BrokerError::Limit { what: "bytes of storage", max: shard.ctx.shared.space.quota().unwrap_or(0) }
}
