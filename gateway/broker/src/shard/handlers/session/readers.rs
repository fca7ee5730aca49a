//! Gives each reader of a shared subscription its own length limit.
//!
//! A *reader* stands for the members that have one read filter. A group with several readers keeps the newest
//! messages of each, as that reader's own session would. It drops a message only if no reader keeps it, so a backlog
//! never displaces what its reader may not read.
//!
//! The excess is dropped in batches. Beyond 63 different read filters, further members share the limit of an
//! unrestricted reader.

use std::collections::HashMap;

use super::super::Shard;
use super::stored::{self, QueueOwner};
use super::{backlog, unwanted};
use crate::shard::sessions::Sweep;
use crate::types::ids::{QueueId, Seq};
use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;

/// Bounds the work for each message. The last reader is unrestricted, and stands for all further members.
const READERS_MAX: usize = u64::BITS as usize;
/// A queue grows by this fraction between two sweeps, so that a publish has a constant share of their cost.
const GROWTH_DIVISOR: u64 = 8;
/// The messages and matches that one step of a sweep examines. With a step for each publish, even a sweep for
/// `READERS_MAX` readers ends before the next one is due.
const STEP_WORK: u64 = 1024;
/// The number of keys whose readers a sweep remembers.
const AUDIENCES_MAX: usize = 1024;

/// Returns the readers among the members whose subscription has none of the options `excluded`.
pub(super) fn of_group(shard: &Shard, id: QueueId, excluded: u64) -> Vec<ReadFilter> {
    let sessions = &shard.sessions;
    let mut readers = Vec::new();
    let Some(QueueOwner::Group(key)) = shard.log.queue(id).and_then(stored::parse_queue) else {
        return readers;
    };
    let (Some(group), Some((name, pattern))) = (sessions.groups.get(&key), key.key.split_once('\0')) else {
        return readers;
    };
    let (Ok(name), Ok(pattern)) = (Name::new(name), Name::new(pattern)) else { return readers };
    let unrestricted = ReadFilter::unrestricted();
    for member in &group.members {
        let subscription = sessions.get(*member).and_then(|session| session.subscription(&name, &pattern));
        let filter = sessions.filter(*member).unwrap_or(&unrestricted).for_groups();
        if subscription.is_none_or(|own| own.options & excluded != 0) || readers.contains(filter) {
            continue;
        }
        let is_last = readers.len() + 1 == READERS_MAX || !sessions.has_filters();
        readers.push(if is_last { unrestricted.clone() } else { filter.clone() });
        if is_last {
            break;
        }
    }
    readers
}

/// Updates the groups of a session whose filter has changed.
pub(super) fn on_session_changed(shard: &mut Shard, member: QueueId) {
    let sessions = &shard.sessions;
    let Some(session) = sessions.get(member) else { return };
    let shared = session.subscriptions().iter().filter(|subscription| !subscription.group.is_empty());
    let keys = shared.map(|shared| stored::group_key(&session.key, &shared.group, &shared.pattern));
    for group in keys.filter_map(|key| Some(sessions.groups.get(&key)?.queue)).collect::<Vec<_>>() {
        on_group_changed(shard, group);
    }
}

/// Discards what was derived from the filters and options of a group's members.
pub(super) fn on_group_changed(shard: &mut Shard, group: QueueId) {
    shard.sessions.scans.remove(&group);
    backlog::review(shard, group);
}

/// Applies the limit `max` to each reader of an overfull group. Returns `false` unless it has several readers.
pub(super) fn trim(shard: &mut Shard, id: QueueId, max: u64) -> bool {
    let mut scan = unwanted::take_scan(shard, id);
    let has_several = scan.filters.len() > 1;
    if has_several {
        let readers = &scan.filters;
        let sweep = &mut scan.sweep;
        let grown = |length: u64| length.saturating_add(length / GROWTH_DIVISOR);
        let length = shard.queues.ready_count(id, &shard.log);
        // A change of members restarts the sweep. The second bound holds however often that happens.
        let first = || length.saturating_sub(1).min(grown(max.saturating_mul(readers.len() as u64)));
        let due_above = sweep.due_above.unwrap_or_else(first).min(grown(length));
        sweep.due_above = Some(due_above);
        // A sweep that has fallen behind takes longer steps.
        let budget = length.saturating_sub(grown(due_above)).max(1).saturating_mul(STEP_WORK);
        if (length > due_above || !sweep.kept.is_empty())
            && continue_sweep(shard, id, sweep, readers, max, budget)
        {
            sweep.due_above = Some(grown(shard.queues.ready_count(id, &shard.log)));
        }
    }
    shard.sessions.scans.insert(id, scan);
    has_several
}

/// Counts the next messages for their readers, and drops those that none has room for. Returns whether the sweep
/// is complete.
///
/// It counts the persistent messages and then the transient ones, each from the newest. Later arrivals are left to
/// the next sweep, so it drops only what exceeded the limits at its start.
fn continue_sweep(
    shard: &mut Shard,
    id: QueueId,
    sweep: &mut Sweep,
    readers: &[ReadFilter],
    max: u64,
    mut budget: u64,
) -> bool {
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get(id)) else { return true };
    if sweep.kept.is_empty() {
        let end = state.slots.next();
        sweep.kept = vec![0; readers.len()];
        sweep.below = [end; 2];
    }
    let mut expired = Vec::new();
    let mut dropped = Vec::new();
    for (below, persistent) in sweep.below.iter_mut().zip([true, false]) {
        for (number, _) in state.slots.iter_below(*below) {
            if budget == 0 {
                break;
            }
            *below = number;
            budget -= 1;
            let seq = Seq(number);
            let Some(envelope) = state.envelope(seq) else { continue };
            if envelope.persistent != persistent || !queue.ready().is_ready(number, state.delivery_attrs(seq))
            {
                continue;
            }
            if (1..shard.ctx.now.wall_ms).contains(&state.times(seq).expires_at_ms)
                && !queue.is_sent_by_session(state, number)
            {
                expired.push(seq);
                continue;
            }
            if sweep.audiences.len() >= AUDIENCES_MAX {
                sweep.audiences.clear();
            }
            let mut audience = 0;
            for key in &envelope.keys {
                audience |= *sweep.audiences.entry(key.clone()).or_insert_with(|| {
                    budget = budget.saturating_sub(readers.len() as u64);
                    let mut bits = 0;
                    for (index, reader) in readers.iter().enumerate() {
                        let is_allowed =
                            shard.sessions.filter_cache.allows(reader, std::slice::from_ref(key));
                        bits |= u64::from(is_allowed) << index;
                    }
                    bits
                });
            }
            let mut is_kept = false;
            for (index, kept) in sweep.kept.iter_mut().enumerate() {
                if audience & (1 << index) != 0 && *kept < max {
                    *kept += 1;
                    is_kept = true;
                }
            }
            if !is_kept {
                dropped.push(seq);
            }
        }
    }
    if budget > 0 {
        sweep.kept = Vec::new();
        sweep.audiences = HashMap::new();
    }
    unwanted::remove(shard, id, expired, dropped);
    budget > 0
}
