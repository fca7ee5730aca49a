//! Stored sessions, by the id of the hidden queue that holds each one's messages.
//!
//! Everything here is rebuilt at startup from those queues and the key-value store. A *group* is a shared
//! subscription, which has a hidden queue too. A *replay* queues the retained messages of a new subscription.

mod backlogs;
mod held;
mod retained_writers;
mod scans;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use framegate_frame::Frame;
use framegate_storage::Lsn;

use self::backlogs::Backlogs;
use self::held::HeldMessages;
use self::retained_writers::RetainedWriters;
pub(crate) use self::retained_writers::Writer;
pub(crate) use self::scans::{Scan, Sweep};
use super::context::Context;
use super::ids::IdMap;
use super::timers::{Deadline, Timer};
use crate::access::{Principal, Trust};
use crate::presence::PresenceGuard;
use crate::topology::{ORDER_STEP, order_flags, session_matches};
use crate::types::footprint;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::kv::ScopedKey;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::read_filter::{FilterCache, ReadFilter};
use crate::types::session::{DEFAULT_WINDOW, Retain, SessionSubscription};
use crate::types::vhost_bytes::VhostBytes;

/// The account of a session whose owner was deleted. No login has it.
const DELETED_ACCOUNT: u64 = 1 << 54;

/// The most keys that all replays of a shard skip.
const OVERTAKEN_MAX: usize = 65_536;

pub(crate) struct Session {
    /// The vhost, the protocol's namespace and the id.
    pub(crate) key: ScopedKey,
    pub(crate) user: Name,
    /// The account that opened the session last.
    pub(crate) account: u64,
    /// How far that login was trusted.
    pub(crate) trust: Trust,
    pub(crate) expiry_ms: u64,
    pub(crate) connection: Option<ConnectionId>,
    /// The last connection, as a publisher of retained messages.
    pub(crate) writer: Option<Writer>,
    /// The most unacknowledged messages of the last connection.
    pub(crate) window: u16,
    /// The length limit that the last connection asked for, unless the broker has restarted since.
    pub(crate) messages_max: Option<u64>,
    /// The broker time at which the last connection ended.
    pub(crate) offline_since_ms: u64,
    /// The service time from which the expiry and the will delay run.
    pub(crate) absent_since_ms: u64,
    /// The vhost's total of outages when the last connection ended.
    pub(crate) earlier_outages_ms: u64,
    pub(crate) will: Option<Box<PendingWill>>,
    pub(crate) dropped: u64,
    /// Whether the queue may have messages of a subscription that has ended.
    pub(crate) may_have_leftovers: bool,
    /// Whether the last connection checks the read permission of its deliveries itself.
    pub(crate) checks_read_permission: bool,
    /// The record of the newest logged message in the queue. Deliveries wait until it is durable.
    pub(crate) last_queued: Lsn,
    /// Sorted by group and pattern.
    subscriptions: Vec<Subscription>,
    due_ms: Option<u64>,
}

pub(crate) struct Subscription {
    pub(crate) group: Name,
    pub(crate) pattern: Name,
    pub(crate) options: u64,
    /// Identifies the pattern in the routing table. A group has its own.
    pub(crate) order: u64,
}

pub(crate) struct PendingWill {
    pub(crate) key: Name,
    pub(crate) delay_ms: u64,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) persistent: bool,
    pub(crate) retain: Retain,
    /// The message and its publisher. After a restart, the message is only in the store.
    pub(crate) source: Option<(Frame, Principal)>,
    pub(crate) login: Option<StoredLogin>,
}

/// What is needed to authorize a will again after a restart.
pub(crate) struct StoredLogin {
    pub(crate) reference: String,
    /// Empty if it equals the session's id.
    pub(crate) client_id: String,
}

pub(crate) struct Group {
    pub(crate) queue: QueueId,
    pub(crate) order: u64,
    pub(crate) members: BTreeSet<QueueId>,
}

pub(crate) struct Replay {
    pub(crate) pattern: Name,
    /// The last stored key that was examined.
    pub(crate) after: Option<Arc<str>>,
    /// The newest record at the time of the subscription.
    pub(crate) started_at: Lsn,
}

impl Replay {
    /// Returns whether the replay has yet to reach a key.
    pub(crate) fn is_before(&self, key: &str) -> bool {
        // A stored key continues with a NUL, so it sorts behind its routing key.
        self.after.as_deref().is_none_or(|after| after < key)
    }
}

impl Subscription {
    pub(crate) fn describe(&self) -> SessionSubscription {
        SessionSubscription::new(self.pattern.clone(), self.group.clone(), self.options)
    }
}

impl Session {
    pub(crate) fn new(key: ScopedKey, user: Name, expiry_ms: u64, offline_since_ms: u64) -> Self {
        let connection = None;
        let will = None;
        let subscriptions = Vec::new();
        let due_ms = None;
        Self {
            key,
            user,
            account: 0,
            trust: Trust::Service,
            window: DEFAULT_WINDOW,
            messages_max: None,
            expiry_ms,
            connection,
            writer: None,
            offline_since_ms,
            absent_since_ms: offline_since_ms,
            earlier_outages_ms: 0,
            will,
            dropped: 0,
            may_have_leftovers: false,
            checks_read_permission: false,
            last_queued: Lsn(0),
            subscriptions,
            due_ms,
        }
    }

    pub(crate) fn belongs_to(&self, principal: &Principal) -> bool {
        *principal.name() == self.user && !self.is_disowned() && principal.continues_account(self.account)
    }

    /// Returns whether one of the logins of a server without users has opened the session.
    pub(crate) fn has_built_in_user(&self) -> bool {
        self.account == 0 && matches!(self.user.as_str(), "anonymous" | "guest")
    }

    /// Records that the owner was deleted, so that the session ends with its connection.
    pub(crate) fn disown(&mut self) {
        self.account = DELETED_ACCOUNT;
        self.expiry_ms = 0;
    }

    pub(crate) fn is_disowned(&self) -> bool {
        self.account == DELETED_ACCOUNT
    }

    pub(crate) fn subscriptions(&self) -> &[Subscription] {
        &self.subscriptions
    }

    pub(crate) fn subscription(&self, group: &Name, pattern: &Name) -> Option<&Subscription> {
        self.position(group, pattern).ok().map(|index| &self.subscriptions[index])
    }

    /// Returns whether a subscription that is not shared, and has none of the options `excluded`, matches a key.
    pub(crate) fn is_subscribed(&self, keys: &[Name], excluded: u64) -> bool {
        let counts = |subscription: &Subscription| subscription.options & excluded == 0;
        let own = || self.subscriptions.iter().take_while(|subscription| subscription.group.is_empty());
        // Most subscriptions of a large session have no wildcard.
        keys.iter().any(|key| {
            self.subscription(&Name::default(), key).is_some_and(counts)
                || own()
                    .any(|subscription| counts(subscription) && session_matches(&subscription.pattern, key))
        })
    }

    fn position(&self, group: &Name, pattern: &Name) -> Result<usize, usize> {
        self.subscriptions.binary_search_by(|other| (&other.group, &other.pattern).cmp(&(group, pattern)))
    }

    /// Returns the service time at which the session ends, unless it has a connection.
    pub(crate) fn expires_at_ms(&self) -> Option<u64> {
        self.connection.is_none().then(|| self.absent_since_ms.saturating_add(self.expiry_ms))
    }

    /// Returns the service time at which the will is published, unless the session ends earlier.
    pub(crate) fn will_due_ms(&self) -> Option<u64> {
        let will = self.will.as_ref().filter(|_| self.connection.is_none())?;
        Some(self.absent_since_ms.saturating_add(will.delay_ms))
    }
}

#[derive(Default)]
pub(crate) struct Sessions {
    /// Boxed, because the table has up to twice as many slots as entries.
    by_queue: IdMap<QueueId, Box<Session>>,
    by_key: BTreeMap<ScopedKey, QueueId>,
    by_connection: IdMap<ConnectionId, QueueId>,
    pub(crate) counts: HashMap<Name, u64>,
    dropped: BTreeMap<Name, u64>,
    /// By the vhost, the protocol's namespace, and the name and pattern.
    pub(crate) groups: BTreeMap<ScopedKey, Group>,
    pub(crate) backlogs: Backlogs,
    /// The topics in which connected sessions are present.
    pub(crate) presence: BTreeMap<(QueueId, Name), PresenceGuard>,
    pub(crate) retained_writers: RetainedWriters,
    /// What the last login of each session may receive, if that is not everything.
    filters: IdMap<QueueId, ReadFilter>,
    pub(crate) filter_cache: FilterCache,
    pub(crate) scans: IdMap<QueueId, Scan>,
    /// For each queue that has been full, where the search for best-effort messages continues.
    pub(crate) best_effort_from: IdMap<QueueId, u64>,
    /// The name that all hidden queues have, and that of their argument.
    pub(crate) names: Option<(Name, Name)>,
    deadlines: BTreeSet<(u64, QueueId)>,
    timer: Deadline,
    replays: IdMap<QueueId, VecDeque<Replay>>,
    pub(crate) held: HeldMessages,
    /// The keys that a replay skips, because a live message has reached its session first.
    overtaken: BTreeMap<(QueueId, Name), BTreeSet<Name>>,
    overtaken_count: usize,
    /// The sessions whose replays can continue.
    runnable: VecDeque<QueueId>,
    /// Those that wait for their queue's next dispatch.
    parked: BTreeSet<QueueId>,
    /// The last retained message that was checked for expiry.
    pub(crate) sweep_after: Option<ScopedKey>,
    /// While sessions exceed their share of the index, the queue length at which they refuse messages.
    pub(crate) crowded_length: Option<u64>,
    /// The number of messages that were added since that share was checked.
    pub(crate) unchecked_messages: usize,
    /// Whether wills were restored, and their logins cannot be checked yet.
    pub(crate) awaits_logins: bool,
    last_order: u64,
    memory_bytes: u64,
    /// What the sessions, subscriptions and filters of each vhost add to the definitions.
    vhost_bytes: VhostBytes,
}

/// Estimates the queue argument that holds a session's id and owner.
fn argument_bytes(session: &Session) -> u64 {
    128 + 2 * session.key.key.len() as u64
}

impl Sessions {
    #[inline]
    pub(crate) fn get(&self, queue: QueueId) -> Option<&Session> {
        self.by_queue.get(&queue).map(|session| &**session)
    }

    pub(crate) fn get_mut(&mut self, queue: QueueId) -> Option<&mut Session> {
        self.by_queue.get_mut(&queue).map(|session| &mut **session)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_queue.is_empty()
    }

    pub(crate) fn find(&self, key: &ScopedKey) -> Option<QueueId> {
        self.by_key.get(key).copied()
    }

    pub(crate) fn of_connection(&self, connection: ConnectionId) -> Option<QueueId> {
        self.by_connection.get(&connection).copied()
    }

    pub(crate) fn count(&self, vhost: &Name) -> u64 {
        self.counts.get(vhost).copied().unwrap_or(0)
    }

    /// Iterates over all sessions, in arbitrary order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (QueueId, &Session)> {
        self.by_queue.iter().map(|(queue, session)| (*queue, &**session))
    }

    /// Iterates over the sessions of a vhost, by protocol and id.
    pub(crate) fn in_vhost<'a>(&'a self, vhost: &'a Name) -> impl Iterator<Item = (&'a ScopedKey, QueueId)> {
        let first = ScopedKey { vhost: vhost.clone(), namespace: Name::default(), key: "".into() };
        self.by_key.range(first..).take_while(move |(key, _)| key.vhost == *vhost).map(|(key, id)| (key, *id))
    }

    pub(crate) fn insert(&mut self, queue: QueueId, mut session: Session) {
        // Sessions and their stored keys share the names of their scope.
        if let Some((other, _)) = self.by_key.range(session.key.sibling("")..).next()
            && (&other.vhost, &other.namespace) == (&session.key.vhost, &session.key.namespace)
        {
            session.key = other.sibling(session.key.key);
        }
        *self.counts.entry(session.key.vhost.clone()).or_default() += 1;
        self.vhost_bytes.resize(&session.key.vhost, 0, argument_bytes(&session));
        self.by_key.insert(session.key.clone(), queue);
        self.by_queue.insert(queue, Box::new(session));
    }

    /// Removes a session that has no subscriptions left.
    pub(crate) fn remove(&mut self, queue: QueueId) -> Option<Box<Session>> {
        self.set_filter(queue, None);
        let session = self.by_queue.remove(&queue)?;
        self.vhost_bytes.resize(&session.key.vhost, argument_bytes(&session), 0);
        self.by_key.remove(&session.key);
        if let Some(connection) = session.connection {
            self.by_connection.remove(&connection);
        }
        if let Some(due_ms) = session.due_ms {
            self.deadlines.remove(&(due_ms, queue));
        }
        if let Some(count) = self.counts.get_mut(&session.key.vhost) {
            *count -= 1;
        }
        self.replays.remove(&queue);
        self.held.finish(queue);
        self.parked.remove(&queue);
        Some(session)
    }

    #[inline]
    pub(crate) fn has_filters(&self) -> bool {
        !self.filters.is_empty()
    }

    pub(crate) fn filter(&self, queue: QueueId) -> Option<&ReadFilter> {
        self.filters.get(&queue)
    }

    pub(crate) fn set_filter(&mut self, queue: QueueId, filter: Option<ReadFilter>) {
        self.scans.remove(&queue);
        let from = self.filters.remove(&queue).map_or(0, |earlier| earlier.memory_bytes());
        let to = filter.as_ref().map_or(0, ReadFilter::memory_bytes);
        self.resize(queue, from, to);
        self.filters.extend(filter.map(|filter| (queue, filter)));
    }

    /// Records that an item of a session has changed its size.
    fn resize(&mut self, queue: QueueId, from: u64, to: u64) {
        self.memory_bytes = self.memory_bytes + to - from;
        if let Some(session) = self.by_queue.get(&queue) {
            self.vhost_bytes.resize(&session.key.vhost, from, to);
        }
    }

    pub(crate) fn vhost_bytes(&self, vhost: &Name) -> u64 {
        self.vhost_bytes.of(vhost)
    }

    pub(crate) fn remove_vhost(&mut self, vhost: &Name) {
        self.counts.remove(vhost);
        self.dropped.remove(vhost);
    }

    pub(crate) fn attach(&mut self, queue: QueueId, connection: ConnectionId) {
        if let Some(session) = self.by_queue.get_mut(&queue) {
            session.connection = Some(connection);
            self.by_connection.insert(connection, queue);
        }
    }

    /// Takes a session from its connection, and returns its queue.
    pub(crate) fn detach(&mut self, connection: ConnectionId, ctx: &Context) -> Option<QueueId> {
        let queue = self.by_connection.remove(&connection)?;
        let session = self.get_mut(queue)?;
        session.connection = None;
        session.offline_since_ms = ctx.now.wall_ms;
        session.absent_since_ms = ctx.served().wall_ms;
        Some(queue)
    }

    /// Returns a new number in the routing table, for a pattern with these options.
    pub(crate) fn next_order(&mut self, options: u64) -> u64 {
        self.last_order += ORDER_STEP;
        self.last_order + order_flags(options)
    }

    /// Adds a subscription, or replaces the one with its group and pattern.
    pub(crate) fn put_subscription(&mut self, queue: QueueId, subscription: Subscription) {
        let Some(session) = self.by_queue.get_mut(&queue) else { return };
        match session.position(&subscription.group, &subscription.pattern) {
            Ok(index) => session.subscriptions[index] = subscription,
            Err(index) => {
                let bytes = footprint::of_subscription(&subscription.pattern, &subscription.group);
                self.memory_bytes += bytes;
                self.vhost_bytes.resize(&session.key.vhost, 0, bytes);
                if session.subscriptions.is_empty() {
                    // Most sessions have only one.
                    session.subscriptions.reserve_exact(1);
                }
                session.subscriptions.insert(index, subscription);
            }
        }
    }

    pub(crate) fn take_subscription(
        &mut self,
        queue: QueueId,
        group: &Name,
        pattern: &Name,
    ) -> Option<Subscription> {
        if group.is_empty() {
            self.clear_overtaken(queue, pattern);
        }
        let session = self.by_queue.get_mut(&queue)?;
        let index = session.position(group, pattern).ok()?;
        let bytes = footprint::of_subscription(pattern, group);
        self.memory_bytes -= bytes;
        self.vhost_bytes.resize(&session.key.vhost, bytes, 0);
        if group.is_empty() {
            session.may_have_leftovers = true;
            self.scans.remove(&queue);
        }
        if let Some(replays) = self.replays.get_mut(&queue).filter(|_| group.is_empty()) {
            replays.retain(|replay| replay.pattern != *pattern);
        }
        Some(session.subscriptions.remove(index))
    }

    /// Returns the estimated memory of all subscriptions, filters and overtaken keys.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn on_queued(&mut self, queue: QueueId, lsn: Lsn) {
        if lsn > Lsn(0)
            && let Some(session) = self.get_mut(queue)
        {
            session.last_queued = lsn;
        }
    }

    /// Counts the messages that the full queue of a session or group has dropped.
    pub(crate) fn count_dropped(&mut self, queue: QueueId, vhost: &Name, count: u64) {
        *self.dropped.entry(vhost.clone()).or_default() += count;
        if let Some(session) = self.get_mut(queue) {
            session.dropped += count;
        }
    }

    pub(crate) fn dropped(&self) -> &BTreeMap<Name, u64> {
        &self.dropped
    }

    /// Schedules a session's will or end, after a change that may affect them.
    pub(crate) fn schedule(&mut self, queue: QueueId, ctx: &mut Context) {
        let Some(session) = self.by_queue.get_mut(&queue) else { return };
        let due_ms = session.expires_at_ms().into_iter().chain(session.will_due_ms()).min();
        if let Some(earlier) = std::mem::replace(&mut session.due_ms, due_ms.filter(|due| *due != u64::MAX)) {
            self.deadlines.remove(&(earlier, queue));
        }
        self.deadlines.extend(session.due_ms.map(|due_ms| (due_ms, queue)));
        self.arm(ctx);
    }

    /// Takes at most `max` sessions whose will or end is due. The caller must end or schedule each.
    pub(crate) fn take_due(&mut self, max: usize, ctx: &mut Context) -> Vec<QueueId> {
        let now = ctx.served();
        self.timer.take_due(now.mono_ms);
        let due = self.deadlines.iter().take_while(|(due_ms, _)| *due_ms <= now.wall_ms).take(max);
        let queues: Vec<_> = due.map(|(_, queue)| *queue).collect();
        for _ in &queues {
            self.deadlines.pop_first();
        }
        self.arm(ctx);
        queues
    }

    fn arm(&mut self, ctx: &mut Context) {
        if let Some((due_ms, _)) = self.deadlines.first() {
            // At least a millisecond ahead, so that each batch has a pass of its own.
            let now = ctx.served();
            let due_ms = now.mono_ms.saturating_add(due_ms.saturating_sub(now.wall_ms).max(1));
            self.timer.arm(due_ms, Timer::Sessions, &mut ctx.timers);
        }
    }

    /// Starts a replay after the session's other ones, or restarts that of the same pattern.
    pub(crate) fn add_replay(&mut self, queue: QueueId, new: Replay) {
        self.clear_overtaken(queue, &new.pattern);
        let replays = self.replays.entry(queue).or_insert_with(|| {
            self.runnable.push_back(queue);
            VecDeque::new()
        });
        match replays.iter_mut().find(|replay| replay.pattern == new.pattern) {
            Some(replay) => *replay = new,
            None => replays.push_back(new),
        }
    }

    #[inline]
    pub(crate) fn has_replays(&self, queue: QueueId) -> bool {
        !self.replays.is_empty() && self.replays.contains_key(&queue)
    }

    pub(crate) fn replays(&self, queue: QueueId) -> impl Iterator<Item = &Replay> {
        self.replays.get(&queue).into_iter().flatten()
    }

    /// Makes a replay skip a key. Returns `false` if it already does, or if too many keys are marked.
    pub(crate) fn mark_overtaken(&mut self, queue: QueueId, pattern: &Name, key: &Name) -> bool {
        let is_new = self.overtaken_count < OVERTAKEN_MAX
            && self.overtaken.entry((queue, pattern.clone())).or_default().insert(key.clone());
        if is_new {
            self.overtaken_count += 1;
            self.resize(queue, 0, footprint::of_overtaken_key(key));
        }
        is_new
    }

    pub(crate) fn is_overtaken(&self, queue: QueueId, pattern: &Name, key: &str) -> bool {
        self.overtaken.get(&(queue, pattern.clone())).is_some_and(|keys| keys.contains(key))
    }

    /// Returns whether the replay of a queued retained message has yet to reach its key.
    pub(crate) fn can_replay(&self, queue: QueueId, envelope: &Envelope) -> bool {
        let Some(pattern) = envelope.retained_for() else { return false };
        self.replays(queue).any(|replay| replay.pattern == *pattern && replay.is_before(&envelope.keys[0]))
    }

    /// Makes a replay stop skipping a key, if the dropped message is the retained one that was queued for it.
    pub(crate) fn on_dropped(&mut self, queue: QueueId, envelope: &Envelope) {
        if let Some(pattern) = envelope.retained_for()
            && let Some(keys) = self.overtaken.get_mut(&(queue, pattern.clone()))
            && keys.remove(&envelope.keys[0])
        {
            self.overtaken_count -= 1;
            self.resize(queue, footprint::of_overtaken_key(&envelope.keys[0]), 0);
        }
    }

    pub(crate) fn clear_overtaken(&mut self, queue: QueueId, pattern: &Name) {
        let Some(keys) = self.overtaken.remove(&(queue, pattern.clone())) else { return };
        self.overtaken_count -= keys.len();
        self.resize(queue, keys.iter().map(|key| footprint::of_overtaken_key(key)).sum(), 0);
    }

    pub(crate) fn has_runnable_replays(&self) -> bool {
        !self.runnable.is_empty()
    }

    /// Takes the replays of the next session that can continue. Return them with `put_replays`.
    pub(crate) fn next_replays(&mut self) -> Option<(QueueId, VecDeque<Replay>)> {
        let queue = self.runnable.pop_front()?;
        Some((queue, self.replays.remove(&queue).unwrap_or_default()))
    }

    /// Keeps unfinished replays. Blocked ones continue after the next dispatch of their queue.
    pub(crate) fn put_replays(&mut self, queue: QueueId, replays: VecDeque<Replay>, is_blocked: bool) {
        if replays.is_empty() {
            return;
        }
        self.replays.insert(queue, replays);
        if is_blocked {
            self.parked.insert(queue);
        } else {
            self.runnable.push_back(queue);
        }
    }

    #[inline]
    pub(crate) fn on_dispatched(&mut self, queue: QueueId) {
        if !self.parked.is_empty() && self.parked.remove(&queue) {
            self.runnable.push_back(queue);
        }
    }
}
