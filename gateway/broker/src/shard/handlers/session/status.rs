//! Describes sessions for monitoring.

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::Shard;
use super::stored::{self, QueueOwner};
use crate::access::Principal;
use crate::shard::queue::Queue;
use crate::shard::sessions::Subscription;
use crate::state::QueueState;
use crate::types::ids::QueueId;
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::session::{SessionInfo, SessionPage, SessionTotals};
use crate::types::session_store::NAMESPACE_PREFIX;

const LISTED_SUBSCRIPTIONS_MAX: usize = 100;

pub(crate) fn list(
    shard: &Shard,
    vhost: &Name,
    user: Option<&Principal>,
    search: &str,
    range: Range<usize>,
) -> SessionPage {
    if user.is_none() && search.is_empty() {
        // The total is known, so the scan can end with the page.
        let page = shard.sessions.in_vhost(vhost).take(range.end).skip(range.start);
        let sessions = page.filter_map(|(_, queue)| describe(shard, queue)).collect();
        return SessionPage { sessions, total: shard.sessions.count(vhost) };
    }
    let is_visible =
        |queue| user.is_none_or(|user| shard.sessions.get(queue).is_some_and(|s| s.belongs_to(user)));
    let matches =
        shard.sessions.in_vhost(vhost).filter(|(key, queue)| key.key.contains(search) && is_visible(*queue));
    let mut page = SessionPage::default();
    for (index, (_, queue)) in matches.enumerate() {
        page.total += 1;
        if range.contains(&index) {
            page.sessions.extend(describe(shard, queue));
        }
    }
    page
}

fn describe(shard: &Shard, queue: QueueId) -> Option<SessionInfo> {
    let session = shard.sessions.get(queue)?;
    let subscriptions = session.subscriptions();
    let listed = || subscriptions.iter().take(LISTED_SUBSCRIPTIONS_MAX);
    let group_ready = |subscription: &Subscription| {
        if subscription.group.is_empty() {
            return None;
        }
        let key = stored::group_key(&session.key, &subscription.group, &subscription.pattern);
        shard.sessions.groups.get(&key).map(|group| shard.queues.ready_count(group.queue, &shard.log))
    };
    let offline_ms = shard.ctx.now.wall_ms.saturating_sub(session.offline_since_ms);
    Some(SessionInfo {
        protocol: session.key.namespace.strip_prefix(NAMESPACE_PREFIX)?.to_owned(),
        id: session.key.key.to_string(),
        user: session.user.clone(),
        connection: session.connection,
        expiry_ms: session.expiry_ms,
        offline_ms: session.connection.is_none().then_some(offline_ms),
        subscriptions: listed().map(Subscription::describe).collect(),
        group_ready: listed().map(group_ready).collect(),
        subscription_count: subscriptions.len() as u64,
        ready: shard.queues.ready_count(queue, &shard.log),
        unacked: shard.queues.get(queue).map_or(0, Queue::leased),
        dropped: session.dropped,
        has_will: session.will.is_some(),
    })
}

/// Names a hidden queue after its session or shared subscription, as in `(mqtt session kitchen)`.
/// Returns `None` for any other queue, or if the result is too long for a name.
pub(crate) fn session_queue_label(queue: &QueueState) -> Option<Name> {
    if queue.role != QueueRole::Session {
        return None;
    }
    let owner = stored::parse_queue(queue)?;
    let (kind, key) = match &owner {
        QueueOwner::Session(session, _) => ("session", &session.key),
        QueueOwner::Group(key) => ("group", key),
    };
    let protocol = key.namespace.strip_prefix(NAMESPACE_PREFIX)?;
    Name::new(&format!("({protocol} {kind} {})", key.key.replace('\0', " "))).ok()
}

/// Returns the totals of each vhost that has sessions or retained messages, or has dropped any.
pub(crate) fn totals(shard: &Shard) -> Vec<SessionTotals> {
    let mut all = BTreeMap::<&Name, SessionTotals>::new();
    for (queue, session) in shard.sessions.iter() {
        let totals = all.entry(&session.key.vhost).or_default();
        totals.sessions += 1;
        totals.connected += u64::from(session.connection.is_some());
        totals.subscriptions += session.subscriptions().len() as u64;
        totals.messages += shard.log.message_count(queue);
    }
    for (key, group) in &shard.sessions.groups {
        all.entry(&key.vhost).or_default().messages += shard.log.message_count(group.queue);
    }
    for (vhost, dropped) in shard.sessions.dropped() {
        all.entry(vhost).or_default().dropped = *dropped;
    }
    for (vhost, retained) in shard.log.logged().kv.retained_counts() {
        all.entry(vhost).or_default().retained = *retained;
    }
    all.into_iter().map(|(vhost, totals)| SessionTotals { vhost: vhost.clone(), ..totals }).collect()
}
