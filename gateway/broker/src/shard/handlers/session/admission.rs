//! Checks whether a login may open a session, without changing the session.

use super::super::{Shard, memory, quota};
use super::narrowing::{self, Login};
use super::will;
use crate::limits::WORK_BATCH_MAX;
use crate::shard::sessions::PendingWill;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::kv::ScopedKey;
use crate::types::principal::Principal;
use crate::types::read_filter::ReadFilter;
use crate::types::session::SessionSpec;

/// What a login that has passed the checks will open.
pub(super) struct Admitted {
    /// The queue of the session that continues, if any.
    pub(super) resumed: Option<QueueId>,
    pub(super) filter: Option<ReadFilter>,
    pub(super) will: Option<PendingWill>,
}

/// Examines a slice of the backlog that a login would resume. Returns `false` until little remains for [`check`].
pub(crate) fn prepare(
    shard: &mut Shard,
    connection: ConnectionId,
    key: &ScopedKey,
    principal: &Principal,
    spec: &SessionSpec,
) -> bool {
    let Some(session) = find_resumed(shard, key, principal, spec) else { return true };
    let filter = principal.read_filter(&key.vhost);
    let login = Login { connection, session, principal, filter: filter.as_ref() };
    // `check` reports a refusal.
    narrowing::check_backlog(shard, &login, WORK_BATCH_MAX).unwrap_or(true)
}

/// Returns the queue of the session that a login continues.
fn find_resumed(
    shard: &Shard,
    key: &ScopedKey,
    principal: &Principal,
    spec: &SessionSpec,
) -> Option<QueueId> {
    let queue = shard.sessions.find(key).filter(|_| !spec.is_fresh)?;
    let session = shard.sessions.get(queue)?;
    (session.expiry_ms > 0 && session.belongs_to(principal)).then_some(queue)
}

/// Makes the checks before the claim if the session has a client or belongs to another user. A refused login must
/// neither disconnect that client nor hold a claim that keeps the owner out.
pub(crate) fn check_takeover(
    shard: &mut Shard,
    connection: ConnectionId,
    key: &ScopedKey,
    principal: &Principal,
    mut spec: SessionSpec,
) -> Result<(), BrokerError> {
    let session = shard.sessions.find(key).and_then(|queue| shard.sessions.get(queue));
    if session.is_some_and(|session| session.connection.is_some() || !session.admits(principal)) {
        check(shard, connection, key, principal, &mut spec)?;
    }
    Ok(())
}

/// Checks the owner, the limits and the backlog. Takes the will out of `spec`.
pub(super) fn check(
    shard: &mut Shard,
    connection: ConnectionId,
    key: &ScopedKey,
    principal: &Principal,
    spec: &mut SessionSpec,
) -> Result<Admitted, BrokerError> {
    let existing = shard.sessions.find(key);
    let session = existing.and_then(|queue| shard.sessions.get(queue));
    if session.is_some_and(|session| !session.admits(principal)) {
        return Err(BrokerError::ClaimedByOtherUser { name: key.key.escape_debug().take(80).collect() });
    }
    // A session without an expiry ends with the connection that is taken over.
    let lasting = session.filter(|session| session.expiry_ms > 0);
    let others = shard.sessions.count(&key.vhost) - u64::from(existing.is_some());
    if lasting.is_none() && others >= spec.sessions_max {
        return Err(BrokerError::Limit { what: "sessions per vhost", max: spec.sessions_max });
    }
    // A returning client may free space, so it connects even if its will cannot be stored.
    if lasting.is_none() && (spec.expiry_ms > 0 || spec.will.is_some()) {
        quota::check_reserve(shard)?;
    }
    let filter = principal.read_filter(&key.vhost);
    let filter_bytes = |filter: Option<&ReadFilter>| filter.map_or(0, ReadFilter::memory_bytes);
    let growth = u64::from(lasting.is_none())
        + match existing {
            Some(queue) => {
                filter_bytes(filter.as_ref()).saturating_sub(filter_bytes(shard.sessions.filter(queue)))
            }
            None => filter_bytes(filter.as_ref()) + 2 * key.key.len() as u64,
        };
    memory::admit_subscriptions(shard, &key.vhost, growth, principal.may_write(&key.vhost))?;
    let will = spec.will.take().map(|will| will::admit(shard, key, will, principal)).transpose()?;

    let resumed = find_resumed(shard, key, principal, spec);
    if let Some(session) = resumed {
        let login = Login { connection, session, principal, filter: filter.as_ref() };
        narrowing::check_backlog(shard, &login, usize::MAX)?;
    }
    Ok(Admitted { resumed, filter, will })
}
