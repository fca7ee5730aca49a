//! Adds and removes the subscriptions of sessions. A shared one has a queue until its last member leaves.

use std::collections::BTreeSet;

use super::super::{Shard, kv, memory, not_found, quota, session_store};
use super::{backlog, create_queue, delete_queue, length_limit, presence, readers, replay, stored};
use crate::access::{Action, Principal};
use crate::limits::SESSION_SUBSCRIPTIONS_MAX;
use crate::record::Record;
use crate::shard::ids::is_volatile;
use crate::shard::sessions::{Group, Subscription};
use crate::topology::order_flags;
use crate::types::error::{BrokerError, Kind};
use crate::types::footprint;
use crate::types::ids::QueueId;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::Reply;
use crate::types::session::SessionSubscription;

pub(super) fn add_all(
    shard: &mut Shard,
    queue: QueueId,
    subscriptions: Vec<SessionSubscription>,
    principal: &Principal,
) -> Result<Reply, BrokerError> {
    admit(shard, queue, &subscriptions, principal)?;
    for SessionSubscription { pattern, group, options, wants_retained } in subscriptions {
        let Some(session) = shard.sessions.get(queue) else { break };
        let owner = session.key.clone();
        let earlier = session.subscription(&group, &pattern).map(|s| s.options);
        add(shard, queue, &group, &pattern, options)?;
        if group.is_empty() {
            presence::join(shard, queue, &pattern, principal);
        }
        if !group.is_empty() && earlier.is_some_and(|earlier| earlier != options) {
            if let Some(shared) = shard.sessions.groups.get(&stored::group_key(&owner, &group, &pattern)) {
                let shared = shared.queue;
                readers::on_group_changed(shard, shared);
            }
            backlog::on_member_changed(shard, queue, &group, &pattern);
        }
        if !is_volatile(queue) && earlier != Some(options) {
            let key = |options| stored::subscription_key(&owner, &group, &pattern, options);
            earlier.into_iter().for_each(|earlier| stored::delete(shard, key(earlier)));
            kv::write(shard, stored::marker(key(options)), None);
        }
        if wants_retained
            && group.is_empty()
            && shard.log.logged().kv.retained_counts().contains_key(&owner.vhost)
        {
            replay::start(shard, queue, pattern);
        }
    }
    Ok(Reply::Done)
}

/// Checks that the new ones among some subscriptions fit the limits.
fn admit(
    shard: &Shard,
    queue: QueueId,
    subscriptions: &[SessionSubscription],
    principal: &Principal,
) -> Result<(), BrokerError> {
    let Some(session) = shard.sessions.get(queue) else { return Ok(()) };
    let mut count = session.subscriptions().len();
    let mut bytes = 0;
    let mut growth = 0;
    for new in subscriptions.iter().filter(|new| session.subscription(&new.group, &new.pattern).is_none()) {
        count += 1;
        if count > SESSION_SUBSCRIPTIONS_MAX {
            let max = SESSION_SUBSCRIPTIONS_MAX as u64;
            return Err(BrokerError::Limit { what: "subscriptions per session", max });
        }
        bytes += footprint::of_subscription(&new.pattern, &new.group);
        if !is_volatile(queue) {
            let key = stored::subscription_key(&session.key, &new.group, &new.pattern, new.options);
            growth += session_store::growth_of(shard, &stored::marker(key));
            session_store::admit_lasting(shard, &session.key.vhost, growth, 0)?;
            quota::check_reserve(shard)?;
        }
    }
    memory::admit_subscriptions(
        shard,
        &session.key.vhost,
        bytes,
        principal.may(Action::UseSessionReserve, &session.key.vhost),
    )
}

/// Routes a subscription, or replaces its options. The caller stores it.
pub(super) fn add(
    shard: &mut Shard,
    queue: QueueId,
    group: &Name,
    pattern: &Name,
    options: u64,
) -> Result<(), BrokerError> {
    let Some(session) = shard.sessions.get(queue) else { return Ok(()) };
    let owner = session.key.clone();
    let messages_max = session.messages_max;
    let order = match session.subscription(group, pattern).map(|earlier| (earlier.order, earlier.options)) {
        Some((order, earlier)) if group.is_empty() && order_flags(earlier) != order_flags(options) => {
            shard.topology.remove_session_pattern(&owner.vhost, pattern, order);
            route(shard, &owner.vhost, pattern, queue, options)
        }
        Some((order, _)) => order,
        None if group.is_empty() => route(shard, &owner.vhost, pattern, queue, options),
        None => {
            let key = stored::group_key(&owner, group, pattern);
            if !shard.sessions.groups.contains_key(&key) {
                let length_max = messages_max.or(shard.log.properties(queue).and_then(|own| own.length_max));
                let shared = create_queue(shard, &key.vhost, stored::group_spec(&key, length_max))?;
                add_group(shard, key.clone(), shared);
            }
            if let Some(group) = shard.sessions.groups.get_mut(&key) {
                group.members.insert(queue);
                shard.sessions.scans.remove(&group.queue);
                shard.topology.add_shared_member(&key.vhost, group.queue, queue);
            }
            update_shared_limit(shard, &key, messages_max);
            0
        }
    };
    let group = group.clone();
    let pattern = pattern.clone();
    shard.sessions.put_subscription(queue, Subscription { group, pattern, options, order });
    Ok(())
}

/// Applies the length limit of a session to its shared subscriptions.
pub(super) fn update_shared_limits(shard: &mut Shard, queue: QueueId) {
    let Some(session) = shard.sessions.get(queue) else { return };
    let shared = session.subscriptions().iter().filter(|subscription| !subscription.group.is_empty());
    let keys = shared.map(|shared| stored::group_key(&session.key, &shared.group, &shared.pattern));
    let messages_max = session.messages_max;
    for key in keys.collect::<Vec<_>>() {
        update_shared_limit(shard, &key, messages_max);
    }
}

fn update_shared_limit(shard: &mut Shard, key: &ScopedKey, messages_max: Option<u64>) {
    let Some(state) = shard.sessions.groups.get(key).and_then(|group| shard.log.queue(group.queue)) else {
        return;
    };
    let id = state.id;
    let length_max = length_limit(state, messages_max);
    if length_max != state.spec.properties.length_max {
        let mut spec = stored::group_spec(key, length_max);
        stored::share_names(shard, &mut spec);
        shard.log.append(Record::UpdateQueue { id, spec: Box::new(spec) });
    }
}

fn route(shard: &mut Shard, vhost: &Name, pattern: &str, queue: QueueId, options: u64) -> u64 {
    let order = shard.sessions.next_order(options);
    shard.topology.add_session_pattern(vhost, pattern, queue, order);
    order
}

/// Routes a shared subscription that has no members yet.
pub(super) fn add_group(shard: &mut Shard, key: ScopedKey, queue: QueueId) {
    let order = route(shard, &key.vhost, stored::group_pattern(&key), queue, 0);
    shard.sessions.groups.insert(key, Group { queue, order, members: BTreeSet::new() });
}

pub(super) fn remove(shard: &mut Shard, queue: QueueId, group: &Name, pattern: &Name) {
    let Some(owner) = shard.sessions.get(queue).map(|session| session.key.clone()) else { return };
    let Some(removed) = shard.sessions.take_subscription(queue, group, pattern) else { return };
    if !is_volatile(queue) {
        stored::delete(shard, stored::subscription_key(&owner, group, pattern, removed.options));
    }
    if group.is_empty() {
        presence::leave(shard, queue, pattern);
        replay::store_position(shard, queue, pattern, None);
        return shard.topology.remove_session_pattern(&owner.vhost, pattern, removed.order);
    }
    let key = stored::group_key(&owner, group, pattern);
    if let Some(group) = shard.sessions.groups.get_mut(&key) {
        group.members.remove(&queue);
        shard.sessions.scans.remove(&group.queue);
        shard.topology.remove_shared_member(&key.vhost, group.queue, queue);
        if removed.options & SessionSubscription::LIVE_ONLY == 0 {
            let shared = group.queue;
            backlog::review(shard, shared);
        }
    }
    backlog::on_member_left(shard, queue, group, pattern);
    remove_group_if_empty(shard, &key);
}

pub(super) fn remove_group_if_empty(shard: &mut Shard, key: &ScopedKey) {
    let empty = shard.sessions.groups.get(key).filter(|group| group.members.is_empty());
    if let Some(&Group { queue, order, .. }) = empty {
        shard.sessions.groups.remove(key);
        shard.topology.remove_session_pattern(&key.vhost, stored::group_pattern(key), order);
        delete_queue(shard, queue, RemovalReason::QueueAutoDeleted);
    }
}

/// Returns the queue of a shared subscription, if the session is a member.
pub(super) fn group_queue(
    shard: &Shard,
    queue: QueueId,
    SessionSubscription { group, pattern, .. }: &SessionSubscription,
) -> Result<QueueId, BrokerError> {
    let session = shard.sessions.get(queue);
    let member = session.filter(|session| session.subscription(group, pattern).is_some());
    let found = member
        .and_then(|session| shard.sessions.groups.get(&stored::group_key(&session.key, group, pattern)));
    let vhost = || session.map(|session| session.key.vhost.clone()).unwrap_or_default();
    found.map(|group| group.queue).ok_or_else(|| not_found(Kind::Group, group, &vhost()))
}
