//! Refuses a login whose permissions would strand confirmed messages that its session's last login could read.
//!
//! The backlogs can be long, so they are examined in slices while the login's claim waits. The check at the opening
//! of the session then continues from there.

use super::super::Shard;
use super::{readers, stored};
use crate::routing::session_matches;
use crate::shard::ids::IdMap;
use crate::shard::sessions::{CheckedBacklogs, CheckedQueue};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::read_filter::ReadFilter;

/// The slices of a long check grow, so that it catches up with any publishers.
const SLICES_PER_GROWTH: usize = 64;

/// A connection's login that resumes a session.
pub(super) struct Login<'a> {
    pub(super) connection: ConnectionId,
    pub(super) session: QueueId,
    pub(super) principal: &'a Principal,
    pub(super) filter: Option<&'a ReadFilter>,
}

/// Examines the next messages of the session and its shared subscriptions, with about `budget` matches. Returns
/// whether it has examined all. After a refusal, the next call starts with the same message.
pub(super) fn check_backlog(
    shard: &mut Shard,
    login: &Login<'_>,
    mut budget: usize,
) -> Result<bool, BrokerError> {
    let earlier = shard.sessions.filter(login.session).cloned();
    if login.filter.is_none() || login.filter == earlier.as_ref() {
        return Ok(true);
    }
    let Some(session) = shard.sessions.get(login.session) else { return Ok(true) };
    let mut queues = vec![login.session];
    for shared in session.subscriptions().iter().filter(|subscription| !subscription.group.is_empty()) {
        let key = stored::group_key(&session.key, &shared.group, &shared.pattern);
        queues.extend(shard.sessions.groups.get(&key).map(|group| group.queue));
    }
    // Another login may have resumed the session since the last slice.
    let checked =
        shard.sessions.checked.remove(&login.connection).filter(|checked| checked.earlier == earlier);
    let mut checked = checked.unwrap_or(CheckedBacklogs { earlier, queues: IdMap::default(), slices: 0 });
    checked.slices += 1;
    budget = budget.saturating_mul(1 + checked.slices / SLICES_PER_GROWTH);
    let mut result = Ok(true);
    for id in queues {
        let progress = checked.queues.entry(id).or_default();
        result = check_queue(shard, login, checked.earlier.as_ref(), (id, progress), &mut budget);
        if !matches!(result, Ok(true)) {
            break;
        }
    }
    shard.sessions.checked.insert(login.connection, checked);
    result
}

/// Like `check_backlog`, for one queue.
fn check_queue(
    shard: &mut Shard,
    &Login { session, principal, .. }: &Login<'_>,
    earlier: Option<&ReadFilter>,
    (id, progress): (QueueId, &mut CheckedQueue),
    budget: &mut usize,
) -> Result<bool, BrokerError> {
    let Some(state) = shard.log.queue(id) else { return Ok(true) };
    // A shared subscription does not deliver public topics.
    let (rights, earlier) = if id == session {
        (principal, earlier)
    } else {
        (principal.own_rights(), earlier.map(ReadFilter::for_groups))
    };
    let mut others: Option<Vec<ReadFilter>> = None;
    if !progress.left_to.is_empty() {
        // A member that an earlier slice relied on may have left or changed its permissions since.
        let current = readers::of_group(shard, id, 0, Some(session));
        if let Some(index) = progress.left_to.iter().position(|(reader, _)| !current.contains(reader)) {
            progress.next = progress.left_to[index].1;
            progress.left_to.truncate(index);
        }
        others = Some(current);
    }
    let start = progress.next;
    for (number, _) in state.slots.iter_from(start) {
        progress.next = number;
        if *budget == 0 {
            return Ok(false);
        }
        *budget -= 1;
        let Some(envelope) = state.envelope(Seq(number)).filter(|envelope| envelope.persistent) else {
            continue;
        };
        let keys = &envelope.keys[..if envelope.retained_for().is_some() { 1 } else { envelope.keys.len() }];
        if (1..=shard.ctx.now.wall_ms).contains(&envelope.expires_at_ms)
            || keys.iter().any(|key| rights.may_receive(key, &state.vhost))
            || earlier.is_some_and(|earlier| !shard.sessions.filter_cache.allows(earlier, keys))
        {
            continue;
        }
        if id != session {
            // The message is not stranded if another member may read it.
            let others = others.get_or_insert_with(|| readers::of_group(shard, id, 0, Some(session)));
            *budget = budget.saturating_sub(others.len());
            if let Some(other) = others.iter().find(|other| shard.sessions.filter_cache.allows(other, keys)) {
                if !progress.left_to.iter().any(|(reader, _)| reader == other) {
                    progress.left_to.push((other.clone(), number));
                }
                continue;
            }
        }
        if let Some(pattern) = matching_pattern(shard, session, id != session, keys) {
            return Err(principal.forbidden(Access::Read, Kind::Topic, pattern, &state.vhost));
        }
    }
    Ok(true)
}

/// Returns the pattern of a session's subscription of the given kind that matches one of `keys`.
fn matching_pattern<'a>(
    shard: &'a Shard,
    session: QueueId,
    is_shared: bool,
    keys: &[Name],
) -> Option<&'a Name> {
    let subscriptions = shard.sessions.get(session)?.subscriptions();
    let found = subscriptions.iter().find(|own| {
        own.group.is_empty() != is_shared && keys.iter().any(|key| session_matches(&own.pattern, key))
    });
    found.map(|own| &own.pattern)
}
