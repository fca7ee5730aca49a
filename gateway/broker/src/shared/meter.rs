//! Counts messages by protocol and path. Client tasks do the counting, so it costs the shard nothing.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use foldhash::HashMap;

use crate::lock::LockExt as _;
use crate::types::ids::{ConnectionId, QueueId, TopicId};
use crate::types::message::Keys;
use crate::types::name::Name;
use crate::types::transfer::TransferPath;

/// Connections are spread over this many locks.
const STRIPES: usize = 8;
/// The paths that one stripe, or the table of subscriptions, tells apart between two reads.
const PATHS_MAX: usize = 16_384;

/// A [`TransferPath`] whose destination may still be an id, as routing yields it.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) enum Path {
    Named(TransferPath),
    /// The exchange and the queue.
    ToQueue(Name, QueueId),
    /// The exchange and the topic.
    ToTopic(Name, TopicId, KeyHint),
}

/// The routing keys of the first message on a path, which name its topic unless a binding led there. All hints
/// are equal, so that they do not split a path.
#[derive(Debug)]
pub(crate) struct KeyHint(pub(crate) Keys);

impl PartialEq for KeyHint {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KeyHint {}

impl Hash for KeyHint {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A vhost and a protocol.
pub(crate) type Scope = (Name, &'static str);

#[derive(Default)]
pub(crate) struct Meter {
    stripes: [Mutex<Stripe>; STRIPES],
    subscriptions: Mutex<HashMap<(Scope, TransferPath), Arc<AtomicU64>>>,
    /// The topics that the shard has read for statistics and lists.
    pub(crate) topics_inspected: AtomicU64,
    /// The publishes that matched no target: those that were not mandatory, and those that were.
    pub(crate) unroutable: [AtomicU64; 2],
}

#[derive(Default)]
struct Stripe {
    scopes: HashMap<Scope, HashMap<Path, u64>>,
    paths: usize,
}

/// The counts of one scope.
pub(crate) struct Tally<'a> {
    counts: &'a mut HashMap<Path, u64>,
    paths: &'a mut usize,
}

impl Tally<'_> {
    /// Counts messages. In a full table, a new path adds only to the protocol's totals.
    pub(crate) fn add(&mut self, path: Path, messages: usize) {
        let path = match path {
            path if *self.paths < PATHS_MAX || self.counts.contains_key(&path) => path,
            Path::Named(TransferPath::Published(_)) => Path::Named(TransferPath::Published(Name::default())),
            Path::Named(
                TransferPath::FromJobQueue(_)
                | TransferPath::ToConsumer { .. }
                | TransferPath::FromSubscription(_)
                | TransferPath::FromOther,
            ) => Path::Named(TransferPath::FromOther),
            path @ Path::Named(TransferPath::FromSessions) => path,
            _ => return,
        };
        let count = self.counts.entry(path).or_default();
        *self.paths += usize::from(*count == 0);
        *count += messages as u64;
    }
}

impl Meter {
    /// Counts a batch of a connection under one lock.
    pub(crate) fn count(&self, connection: ConnectionId, scope: Scope, count: impl FnOnce(&mut Tally<'_>)) {
        let mut stripe = self.stripes[connection.0 as usize % STRIPES].locked();
        let Stripe { scopes, paths } = &mut *stripe;
        count(&mut Tally { counts: scopes.entry(scope).or_default(), paths });
    }

    /// Returns the counter that the subscriptions to `patterns` share.
    pub(crate) fn subscription(&self, scope: Scope, patterns: &[Name]) -> Arc<AtomicU64> {
        self.counter(scope, TransferPath::FromSubscription(patterns.into()))
    }

    /// Returns a counter whose path is reported for as long as it is held, even without messages.
    pub(crate) fn counter(&self, scope: Scope, path: TransferPath) -> Arc<AtomicU64> {
        let mut key = (scope, path);
        let mut counters = self.subscriptions.locked();
        if counters.len() >= PATHS_MAX && !counters.contains_key(&key) {
            key.1 = TransferPath::FromOther;
        }
        Arc::clone(counters.entry(key).or_default())
    }

    /// Returns the number of paths that have counters.
    pub(crate) fn paths(&self) -> usize {
        let counted: usize = self.stripes.iter().map(|stripe| stripe.locked().paths).sum();
        counted + self.subscriptions.locked().len()
    }

    /// Passes the counts to `visit` and resets them. A path can occur more than once.
    pub(crate) fn take(&self, visit: &mut dyn FnMut(Scope, Path, u64)) {
        for stripe in &self.stripes {
            let stripe = std::mem::take(&mut *stripe.locked());
            for (scope, counts) in stripe.scopes {
                counts.into_iter().for_each(|(path, messages)| visit(scope.clone(), path, messages));
            }
        }
        let mut subscriptions = self.subscriptions.locked();
        subscriptions.retain(|(scope, path), counter| {
            // Checked first, so that a subscription that is just ending loses no count.
            let is_live = Arc::get_mut(counter).is_none();
            let messages = counter.swap(0, Ordering::Relaxed);
            if is_live || messages > 0 {
                visit(scope.clone(), Path::Named(path.clone()), messages);
            }
            is_live
        });
        let capacity = 2 * subscriptions.len();
        subscriptions.shrink_to(capacity);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(meter: &Meter) -> Vec<(Scope, Path, u64)> {
        let mut taken = Vec::new();
        meter.take(&mut |scope, path, messages| taken.push((scope, path, messages)));
        taken
    }

    fn scope() -> Scope {
        (Name::from_static("/"), "test")
    }

    #[test]
    fn full_table_keeps_the_total_of_deliveries() {
        let meter = Meter::default();
        meter.count(ConnectionId(1), scope(), |tally| {
            for index in 0..PATHS_MAX + 10 {
                tally.add(Path::Named(TransferPath::FromJobQueue(Name::new(&index.to_string()).unwrap())), 2);
            }
        });
        let taken = take(&meter);
        assert_eq!(taken.len(), PATHS_MAX + 1);
        assert!(taken.contains(&(scope(), Path::Named(TransferPath::FromOther), 20)));
        assert_eq!(take(&meter), []);
    }

    #[test]
    fn ended_subscription_is_reported_once_more() {
        let meter = Meter::default();
        let counts = || take(&meter).into_iter().map(|(_, _, messages)| messages).collect::<Vec<_>>();
        let counter = meter.subscription(scope(), &[Name::from_static("orders.*")]);
        assert_eq!(counts(), [0]);
        counter.fetch_add(3, Ordering::Relaxed);
        drop(counter);
        assert_eq!(counts(), [3]);
        assert!(counts().is_empty());
    }
}
