//! Checks whether a login may open a session, without changing the session.

use super::super::{Shard, memory, quota};
use super::will;
use crate::access::{Action, Principal, Trust};
use crate::shard::sessions::{PendingWill, Session};
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::kv::ScopedKey;
use crate::types::read_filter::ReadFilter;
use crate::types::session::SessionSpec;

/// Leaves room for the protocol's own keys within the store's limit of 1 KiB.
const SEPARATE_ID_BYTES_MAX: usize = 1000;

/// What a login that has passed the checks will open.
pub(super) struct Admitted {
    /// The queue of the session that continues, if any.
    pub(super) resumed: Option<QueueId>,
    pub(super) filter: Option<ReadFilter>,
    pub(super) will: Option<PendingWill>,
}

/// What a login may do with an existing session.
#[derive(Clone, Copy, PartialEq)]
enum Right {
    Resume,
    Replace,
    /// The session is anonymous, and stays with its client.
    LeaveAlone,
    Refused,
}

/// A session is reserved for its owner. If that is gone, any login may take its id, but not its messages.
fn right_to(shard: &Shard, session: &Session, principal: &Principal) -> Right {
    if session.belongs_to(principal) {
        return Right::Resume;
    }
    if session.trust.is_anonymous() && !session.is_disowned() {
        return right_to_anonymous(session, principal);
    }
    let is_ownerless =
        shard.ctx.shared.is_ownerless.as_ref().is_some_and(|test| test(&session.user, session.account));
    if is_ownerless && session.has_built_in_user() {
        right_to_anonymous(session, principal)
    } else if is_ownerless
        || session.is_disowned()
        || principal.succeeds_deleted(&session.user, session.account)
    {
        Right::Replace
    } else {
        Right::Refused
    }
}

/// Lets a device keep its session when it gets a login, and keeps other logins from discarding its messages.
fn right_to_anonymous(session: &Session, principal: &Principal) -> Right {
    let subscriptions = session.subscriptions();
    let reads_all = subscriptions.iter().all(|subscription| {
        let reader = if subscription.group.is_empty() { principal } else { principal.own_rights() };
        reader.may(Action::ReceiveAll(&subscription.pattern), &session.key.vhost)
    });
    // Otherwise any browser could lock out a device that only publishes.
    let is_related = !subscriptions.is_empty() || principal.trust() == Trust::Service;
    if reads_all && is_related { Right::Resume } else { Right::LeaveAlone }
}

/// Returns the key of the session that a login has beside the anonymous one under `key`.
pub(super) fn separate_key(key: &ScopedKey, principal: &Principal, spec: &SessionSpec) -> Option<ScopedKey> {
    let id = spec.may_be_separate.then(|| format!("{} ({})", key.key, principal.name()))?;
    (id.len() <= SEPARATE_ID_BYTES_MAX && !id.contains('\0')).then(|| key.sibling(id))
}

/// Changes `key` to that of a separate session, if the login needs one or has one.
///
/// Then makes the checks before the claim, if the session has a client or belongs to another user. A refused login
/// must neither disconnect that client nor hold a claim that keeps the owner out.
pub(crate) fn check_takeover(
    shard: &mut Shard,
    key: &mut ScopedKey,
    principal: &Principal,
    mut spec: SessionSpec,
) -> Result<(), BrokerError> {
    let find = |key: &ScopedKey| shard.sessions.find(key).and_then(|queue| shard.sessions.get(queue));
    if let Some(separate) = separate_key(key, principal, &spec)
        && (find(&separate).is_some_and(|session| session.belongs_to(principal))
            || find(key).is_some_and(|session| right_to(shard, session, principal) == Right::LeaveAlone))
    {
        *key = separate;
    }
    if find(key).is_some_and(|session| {
        session.connection.is_some()
            || matches!(right_to(shard, session, principal), Right::Refused | Right::LeaveAlone)
    }) {
        check(shard, key, principal, &mut spec)?;
    }
    Ok(())
}

/// Checks the owner and the limits. Takes the will out of `spec`.
pub(super) fn check(
    shard: &mut Shard,
    key: &ScopedKey,
    principal: &Principal,
    spec: &mut SessionSpec,
) -> Result<Admitted, BrokerError> {
    let existing = shard.sessions.find(key);
    let session = existing.and_then(|queue| shard.sessions.get(queue));
    let right = session.map(|session| right_to(shard, session, principal));
    // An anonymous client that has taken the id of a separate session must not keep its login out.
    if right == Some(Right::Refused) || (right == Some(Right::LeaveAlone) && *key.key == spec.id) {
        return Err(BrokerError::ClaimedByOtherUser { name: key.key.escape_debug().take(80).collect() });
    }
    // A session without an expiry ends with the connection that is taken over.
    let lasting = session.filter(|session| session.expiry_ms > 0);
    let resumed = existing.filter(|_| lasting.is_some() && !spec.is_fresh && right == Some(Right::Resume));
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
    memory::admit_subscriptions(
        shard,
        &key.vhost,
        growth,
        principal.may(Action::UseSessionReserve, &key.vhost),
    )?;
    let will = spec.will.take().map(|will| will::admit(shard, key, will, principal)).transpose()?;
    Ok(Admitted { resumed, filter, will })
}
