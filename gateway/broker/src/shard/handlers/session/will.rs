//! Stores and publishes the wills of sessions.
//!
//! After a crash, the wills of the clients that were connected are published, unless their sessions resume
//! within the will's delay. A full queue that rejects publishes misses a will, while its other targets
//! receive it.

use framegate_storage::BodyRef;

use super::super::{Shard, delayed_exchange, kv, publish, quota, session_store};
use super::retained::{self, Content};
use super::stored;
use crate::AMQ_TOPIC;
use crate::access::{Action, Principal, Revocation};
use crate::metrics::add_in_pass;
use crate::record::Body;
use crate::shard::log::frame_len;
use crate::shard::sessions::{PendingWill, StoredLogin};
use crate::shared::SETTLEMENT_BYTES;
use crate::state::OPEN_BLOCK;
use crate::topology::Targets;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::kv::{KvWrite, ScopedKey};
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::session::{Retain, Will};

/// Checks that a will fits the budget of sessions.
pub(super) fn admit(
    shard: &Shard,
    session: &ScopedKey,
    Will { publish, delay_ms, retain, client_id }: Will,
    principal: &Principal,
) -> Result<PendingWill, BrokerError> {
    let client_id = client_id.filter(|id| **id != *session.key).unwrap_or_default();
    let will = PendingWill {
        key: publish.keys.first().cloned().unwrap_or_default(),
        delay_ms,
        ttl_ms: publish.ttl_ms,
        persistent: publish.persistent,
        retain,
        source: Some((publish.frame, principal.clone())),
        login: principal.login_reference().map(|reference| StoredLogin { reference, client_id }),
    };
    let write = to_write(session, &will);
    // The session's current will is published or cancelled before this one is stored.
    let current = shard.sessions.find(session).and_then(|queue| shard.sessions.get(queue)?.will.as_ref());
    let replaced = current.map(|will| stored::will_key(session, will)).filter(|key| *key != write.key);
    let freed = replaced.map_or(0, |key| shard.log.logged().kv.charged_bytes(&key));
    session_store::admit_lasting(shard, &session.vhost, session_store::growth_of(shard, &write), freed)?;
    Ok(will)
}

fn to_write(session: &ScopedKey, will: &PendingWill) -> KvWrite {
    KvWrite {
        key: stored::will_key(session, will),
        value: will.source.as_ref().map(|(frame, _)| frame.clone()),
    }
}

/// Sets a session's will, and stores it unless the store is nearly full.
pub(super) fn store(shard: &mut Shard, queue: QueueId, will: PendingWill) {
    let Some(session) = shard.sessions.get_mut(queue) else { return };
    let write = to_write(&session.key, &will);
    session.will = Some(Box::new(will));
    if quota::check_reserve(shard).is_ok() {
        kv::write(shard, write, None);
    } else if shard.ctx.should_warn("wills") {
        tracing::warn!("storage is low; the wills of resumed sessions are kept only in memory");
    }
}

fn take(shard: &mut Shard, queue: QueueId) -> Option<(Box<PendingWill>, ScopedKey)> {
    let session = shard.sessions.get_mut(queue)?;
    let will = session.will.take()?;
    let key = stored::will_key(&session.key, &will);
    Some((will, key))
}

pub(super) fn cancel(shard: &mut Shard, queue: QueueId) {
    if let Some((_, key)) = take(shard, queue) {
        stored::delete(shard, key);
    }
}

/// Publishes a session's will, in the block that deletes it.
pub(super) fn publish(shard: &mut Shard, queue: QueueId) {
    let Some((will, key)) = take(shard, queue) else { return };
    let vhost = &key.vhost;
    let index = &shard.log.logged().kv;
    let stored = index.id(&key).and_then(|id| index.get(id)).map(|value| value.body);
    let content = match &will.source {
        Some((_, principal)) if is_revoked(shard, &key, &will, principal) => None,
        Some((frame, _)) => Some(Content::Frame(frame, None)),
        None if !is_still_allowed(shard, &key, &will) => None,
        None => stored.map(Content::Stored),
    };
    if let Some(content) = content {
        send(shard, queue, vhost, &will, content, stored);
    }
    stored::delete(shard, key);
}

/// Returns whether a login has lost the right to its will. Any change of permissions revokes a login, so the
/// current ones decide in that case.
fn is_revoked(shard: &Shard, key: &ScopedKey, will: &PendingWill, principal: &Principal) -> bool {
    let can_restore = will.login.is_some() && shard.ctx.shared.login_restorer.get().is_some();
    match principal.revocation(&key.vhost) {
        Some(Revocation::PermissionsReduced) if can_restore => !is_still_allowed(shard, key, will),
        revocation => revocation.is_some(),
    }
}

/// Returns whether restored wills can be authorized. Behind a closed fence, the users may be outdated.
pub(super) fn can_check_logins(shard: &Shard) -> bool {
    shard.ctx.shared.login_restorer.get().is_some() && shard.ctx.shared.fence.is_open()
}

/// Authorizes the will under `key` with the current permissions of its login.
fn is_still_allowed(shard: &Shard, key: &ScopedKey, will: &PendingWill) -> bool {
    let Some((login, restore)) = will.login.as_ref().zip(shard.ctx.shared.login_restorer.get()) else {
        return true;
    };
    let session_id = key.key.split('\0').next().unwrap_or_default();
    let client_id = if login.client_id.is_empty() { session_id } else { login.client_id.as_str() };
    contain("login restorer", || restore(&login.reference)).flatten().is_some_and(|principal| {
        principal.revocation(&key.vhost).is_none()
            && principal
                .with_client_id(client_id, &key.vhost)
                .may(Action::SendToSessions(&will.key), &key.vhost)
    })
}

fn send(
    shard: &mut Shard,
    session: QueueId,
    vhost: &Name,
    will: &PendingWill,
    mut content: Content<'_>,
    stored: Option<BodyRef>,
) {
    let now_ms = shard.ctx.now.wall_ms;
    let envelope = Envelope {
        exchange: Name::from_static(AMQ_TOPIC),
        keys: smallvec::smallvec![will.key.clone()],
        persistent: will.persistent,
        ttl_ms: will.ttl_ms,
        expires_at_ms: will.ttl_ms.map_or(0, |ttl_ms| now_ms.saturating_add(ttl_ms).max(1)),
        time_ms: now_ms,
        ..Envelope::default()
    };
    let mut retain = will.retain;
    let mut targets = Targets::default();
    let mut room = Ok(());
    if let Content::Frame(frame, _) = content {
        targets = publish::route(shard, vhost, &envelope, frame).unwrap_or_default();
        room = quota::admit_copies(shard, &targets, &envelope, Some(frame_len(frame)), 0);
        if retain == Retain::Replace && !shard.ctx.shared.space.try_grow(0, frame_len(frame).into()) {
            room = Err(quota::exhausted(shard));
        }
    }
    // Copies of a stored will can share its body.
    if room.is_err()
        && let Some(body) = stored
    {
        room = Ok(());
        if body.block.0 != OPEN_BLOCK {
            content = Content::Stored(body);
        }
    }
    let must_wait = room.is_err();
    // The reserve covers a small retained status.
    if u64::from(content.len()) <= SETTLEMENT_BYTES {
        room = Ok(());
    }
    if retain == Retain::Replace
        && let Err(error) =
            room.and_then(|()| retained::admit(shard, vhost, &will.key, content.len(), &mut 0))
    {
        // The client cannot be told. As after a refused publish, the earlier retained message stays.
        shard.ctx.shared.refusals.observe(&error);
        retain = Retain::Unchanged;
    }
    // The event and the retained message share the stored body, so that a removal of the event finds and erases all.
    if retain != Retain::Unchanged && retained::admit_writer(shard, session, &will.key) {
        let content = stored.map_or(content, Content::Stored);
        retained::change(shard, vhost, retain, (&will.key, will.persistent, will.ttl_ms), content);
    }
    add_in_pass(&shard.ctx.shared.metrics.published, 1);
    match content {
        Content::Frame(frame, _) if must_wait => delayed_exchange::route_later(shard, vhost, envelope, frame),
        Content::Frame(frame, _) => {
            publish::distribute_own(shard, vhost, envelope, frame, stored.map(Body::At), &targets, "a will");
        }
        Content::Stored(body) => delayed_exchange::route_stored(shard, vhost, envelope, body),
    }
}
