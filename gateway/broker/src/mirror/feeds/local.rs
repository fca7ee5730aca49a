//! The mirror's end of the feeds channel: the rings, and the subscriptions that it has or wants at the owner.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use framegate_storage::{Generation, Lsn};
use tokio::sync::{Notify, oneshot};

use super::handle::{PresenceInbox, RemoteSubscriptionHandle};
use super::messages::{Change, Item, Joined, Notice, Order, PageOrder, Position};
use crate::access::Principal;
use crate::feed::{
    Cursor, FeedSource, From, Hub, Page, Plan, RingBudget, Run, Runs, Subscribe, SubscribeFuture,
    Subscription, SubscriptionParts, TopicAuthorizer, Watch,
};
use crate::invariant::Invariant as _;
use crate::lock::LockExt as _;
use crate::mirror::wire::{Reader, Writer};
use crate::mirror::{Channel, error};
use crate::topology::WatchIndex;
use crate::types::error::BrokerError;
use crate::types::fence::Fence;
use crate::types::history::RemovedEvents;
use crate::types::ids::{TopicId, WatchId};
use crate::types::message::SharedEvent;
use crate::types::name::Name;

/// A message ends with the order that takes it to this size.
const MESSAGE_BYTES: usize = 64 * 1024;
/// Subscriptions are refused while this many orders are unsent, besides the two that register each of them.
const UNSENT_ORDERS_MAX: usize = 16_384;

/// The subscriptions of a mirror.
pub(crate) struct MirroredFeeds {
    table: Mutex<Table>,
    has_orders: Notify,
    budget: Arc<RingBudget>,
    hub: Hub,
    pub(super) fence: Fence,
}

#[derive(Default)]
pub(super) struct Table {
    feeds: HashMap<WatchId, Feed>,
    by_patterns: HashMap<Arc<Patterns>, WatchId>,
    /// The feeds that the current owner has opened.
    opened: WatchIndex,
    pub(super) subscriptions: BTreeMap<u64, RemoteSubscription>,
    last_watch: u32,
    last_subscription: u64,
    /// The runs of the log, according to the latest owner.
    pub(super) runs: Option<Runs>,
    /// The orders to send. `None` without a channel, because the next one starts from the table.
    orders: Option<VecDeque<Order>>,
    is_closed: bool,
}

/// A vhost and its sorted patterns.
type Patterns = (Name, Vec<Name>);

type PageReply = oneshot::Sender<Result<Page, BrokerError>>;

/// The mirror's side of an upstream subscription.
struct Feed {
    patterns: Arc<Patterns>,
    subscriptions: usize,
    /// The ring, and the cursor from which the next owner continues it. `None` until an owner has answered.
    ring: Option<(Arc<Watch>, Cursor)>,
    /// The position to which idle subscriptions advance.
    renewed_to: Arc<AtomicU64>,
}

pub(super) struct RemoteSubscription {
    watch: WatchId,
    principal: Principal,
    /// Whether the current owner has confirmed the remote subscription. Until then, its requests are held back.
    pub(super) is_joined: bool,
    starting: Option<Box<Starting>>,
    pub(super) page: Option<Box<(PageOrder, PageReply)>>,
    /// Identifies the replay that asked for the previous page.
    pub(super) plan: Weak<Mutex<Option<Plan>>>,
    pub(super) presence: Option<Arc<PresenceInbox>>,
}

/// A subscription that waits for its start.
struct Starting {
    from: From,
    authorizer: Option<TopicAuthorizer>,
    handle: Weak<RemoteSubscriptionHandle>,
    reply: oneshot::Sender<Result<Subscription, BrokerError>>,
}

impl FeedSource for Arc<MirroredFeeds> {
    fn subscribe(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Subscribe,
        authorizer: Option<TopicAuthorizer>,
    ) -> SubscribeFuture {
        let Subscribe { mut patterns, from } = request;
        patterns.sort();
        let (reply, started) = oneshot::channel();
        let mut table = self.table();
        if table.is_closed {
            return Box::pin(std::future::ready(Err(BrokerError::Stopping)));
        }
        if table.orders.as_ref().map_or(0, VecDeque::len) >= UNSENT_ORDERS_MAX + 2 * table.subscriptions.len()
        {
            let what = "unsent requests to the shard's owner";
            let max = UNSENT_ORDERS_MAX as u64;
            return Box::pin(std::future::ready(Err(BrokerError::Limit { what, max })));
        }
        let (watch, renewed_to) = table.add_to_feed((vhost.clone(), patterns));
        table.last_subscription += 1;
        let id = table.last_subscription;
        let handle = Arc::new(RemoteSubscriptionHandle { feeds: Self::clone(self), id, renewed_to });
        let remote = RemoteSubscription {
            watch,
            principal: principal.clone(),
            is_joined: false,
            starting: Some(Box::new(Starting { from, authorizer, handle: Arc::downgrade(&handle), reply })),
            page: None,
            plan: Weak::new(),
            presence: None,
        };
        self.send(&mut table, remote.join(id));
        table.subscriptions.insert(id, remote);
        Box::pin(async move {
            // Dropping the future gives up the remote subscription.
            let _handle = handle;
            started.await.unwrap_or(Err(BrokerError::Stopping))
        })
    }
}

impl MirroredFeeds {
    pub(crate) fn new(hub: Hub, fence: Fence, ring_bytes_max: usize) -> Arc<Self> {
        let table = Mutex::default();
        let has_orders = Notify::new();
        let budget = Arc::new(RingBudget::new(ring_bytes_max));
        Arc::new(Self { table, has_orders, budget, hub, fence })
    }

    pub(crate) fn subscriptions(&self) -> usize {
        self.table().subscriptions.len()
    }

    /// Registers all subscriptions with an owner, and then feeds them until the channel ends.
    pub(crate) async fn run(&self, channel: Channel) {
        /// Stops collecting orders.
        struct Linked<'a>(&'a MirroredFeeds);
        impl Drop for Linked<'_> {
            fn drop(&mut self) {
                self.0.table().orders = None;
            }
        }

        let Channel { mut incoming, outgoing } = channel;
        self.table().restart();
        let _linked = Linked(self);
        let send = async {
            while let Ok(permit) = outgoing.reserve().await {
                permit.send(self.next_message().await);
            }
            // The owner's last events may still be queued.
            std::future::pending::<()>().await;
        };
        let receive = async {
            let mut events = Vec::new();
            while let Some(message) = incoming.recv().await {
                if self.receive(&message, &mut events).is_none() {
                    return tracing::warn!("the shard's owner sent a malformed event");
                }
            }
        };
        tokio::select! {
            () = send => {}
            () = receive => {}
        }
    }

    pub(crate) fn close(&self) {
        let mut table = self.table();
        table.is_closed = true;
        let watches: Vec<_> = table.feeds.keys().copied().collect();
        table.close_feeds(&watches, &BrokerError::Stopping);
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.locked()
    }

    pub(super) fn send(&self, table: &mut Table, order: Order) {
        table.order(order);
        self.has_orders.notify_one();
    }

    /// Gives up a remote subscription, and the feed with its last one.
    pub(super) fn leave(&self, id: u64) {
        let mut table = self.table();
        let Some(remote) = table.subscriptions.remove(&id) else { return };
        self.send(&mut table, Order::Leave { id });
        let Some(feed) = table.feeds.get_mut(&remote.watch) else { return };
        feed.subscriptions -= 1;
        if feed.subscriptions == 0 {
            table.remove_feed(remote.watch);
        }
    }

    async fn next_message(&self) -> Bytes {
        loop {
            let mut message = Writer::default();
            while message.len() < MESSAGE_BYTES
                && let Some(order) = self.table().orders.as_mut().and_then(VecDeque::pop_front)
            {
                message.json(&order);
            }
            if !message.is_empty() {
                return message.take();
            }
            self.has_orders.notified().await;
        }
    }

    /// Handles a message of the owner. `events` collects events up to the item that says what they are for.
    /// Returns `None` if the message is malformed.
    fn receive(&self, message: &Bytes, events: &mut Vec<SharedEvent>) -> Option<()> {
        let mut reader = Reader::new(message);
        while !reader.is_empty() {
            match Item::read(&mut reader)? {
                Item::Event(event) => events.push(event),
                Item::Live(watch) => {
                    self.push(watch, events);
                    events.clear();
                }
                Item::Shared { except } => {
                    let event = events.first()?;
                    let matching = self.table().opened.find(&event.origin.vhost, &event.topic);
                    for watch in matching.into_iter().filter(|watch| except.binary_search(watch).is_err()) {
                        self.push(WatchId(watch), events);
                    }
                    events.clear();
                }
                Item::Notice(notice) => self.apply(notice, events)?,
            }
        }
        Some(())
    }

    fn push(&self, id: WatchId, events: &[SharedEvent]) {
        let mut table = self.table();
        // This comes first, because subscribers have had no chance to read the new events.
        self.budget.enforce(|id| Some(&*table.feeds.get(&id)?.ring.as_ref()?.0));
        let Some((watch, cursor)) = table.ring(id) else { return };
        for event in events {
            // After a loss, an upstream subscription can start before its cursor.
            if event.kept.is_none() || event.cursor.position > cursor.position {
                watch.push(Arc::clone(event));
                *cursor = event.cursor;
            }
        }
        let watch = Arc::clone(watch);
        drop(table);
        self.hub.wake(&watch);
    }

    fn apply(&self, notice: Notice, events: &mut Vec<SharedEvent>) -> Option<()> {
        let mut table = self.table();
        match notice {
            Notice::Runs(runs) => {
                let runs: Vec<_> = runs
                    .into_iter()
                    .map(|(id, first)| Run { id: Generation(id), first: Lsn(first) })
                    .collect();
                let (first, restarts) = runs.split_first()?;
                table.runs = Some(Runs::new(first.id, restarts));
            }
            Notice::Opened { watch, cursor } => {
                let id = WatchId(watch);
                let cursor = cursor.parse::<Cursor>().ok()?;
                let Table { feeds, opened, .. } = &mut *table;
                if let Some(feed) = feeds.get_mut(&id) {
                    opened.insert(id, &feed.patterns.0, &feed.patterns.1);
                    feed.ring.get_or_insert_with(|| (Watch::new(id, cursor.position, &self.budget), cursor));
                }
            }
            Notice::Closed { watch, error } => table.close_feeds(&[WatchId(watch)], &error::decode(&error)?),
            Notice::Lost { watch, cursor } => {
                let lost_to = cursor.parse::<Cursor>().ok()?;
                if let Some((watch, cursor)) = table.ring(WatchId(watch)) {
                    watch.skip_to(lost_to.position);
                    if lost_to.position >= cursor.position {
                        *cursor = lost_to;
                    }
                    self.hub.wake(watch);
                }
            }
            Notice::Renewed { watch, cursor } => {
                let renewed = cursor.parse::<Cursor>().ok()?;
                if let Some(Feed { ring: Some((_, cursor)), renewed_to, .. }) =
                    table.feeds.get_mut(&WatchId(watch))
                    && renewed.position > cursor.position
                {
                    *cursor = renewed;
                    renewed_to.store(renewed.position.0, Ordering::Release);
                }
            }
            Notice::Removed { vhost, topic, id, runs } => {
                let vhost = Name::new(&vhost).ok()?;
                let topic = Name::new(&topic).ok()?;
                let removed = Arc::new(RemovedEvents { vhost, topic, id: TopicId(id), runs });
                for id in table.opened.find(&removed.vhost, &removed.topic) {
                    if let Some((watch, _)) = table.ring(WatchId(id)) {
                        watch.withdraw(&removed);
                    }
                }
            }
            Notice::Joined(joined) => return self.complete_join(table, joined),
            Notice::Failed { id, error } => {
                let error = error::decode(&error)?;
                if let Some(remote) = table.subscriptions.get_mut(&id)
                    && !remote.fail(&error)
                {
                    // The owner has refused a running subscription. Its client must subscribe again to learn why.
                    let watch = remote.watch;
                    table.close_feeds(&[watch], &error);
                    self.has_orders.notify_one();
                }
            }
            Notice::Page { id, complete_to, trimmed_to, reported_to, retained_after } => {
                let page = Page {
                    events: std::mem::take(events),
                    complete_to: Lsn(complete_to),
                    trimmed_to: trimmed_to.map(Lsn),
                    reported_to: Lsn(reported_to),
                    retained_after: retained_after.as_deref().map(Name::new).transpose().ok()?,
                };
                if let Some(request) = table.subscriptions.get_mut(&id).and_then(|remote| remote.page.take())
                {
                    drop(request.1.send(Ok(page)));
                }
            }
            Notice::Presence { id, events, infos } => {
                let mut infos = infos.into_iter();
                let events = events
                    .into_iter()
                    .map(|change| Change::decode(change, &mut infos))
                    .collect::<Option<_>>()?;
                if let Some(inbox) = table.subscriptions.get(&id).and_then(|remote| remote.presence.as_ref())
                {
                    inbox.deliver(events);
                }
            }
        }
        Some(())
    }

    /// Starts the subscription, or repeats the requests that the previous owner did not answer.
    fn complete_join(&self, mut table: MutexGuard<'_, Table>, joined: Joined) -> Option<()> {
        let id = joined.id;
        let Some(remote) = table.subscriptions.get_mut(&id) else { return Some(()) };
        remote.is_joined = true;
        let Some(starting) = remote.starting.take() else {
            let page = remote.page.as_ref().map(|request| Order::Page(request.0.clone()));
            let is_waiting = remote.presence.as_ref().is_some_and(|inbox| inbox.is_requested());
            for order in page.into_iter().chain(is_waiting.then_some(Order::Presence { id, is_new: true })) {
                self.send(&mut table, order);
            }
            return Some(());
        };
        let watch = remote.watch;
        let watch = Arc::clone(&table.ring(watch)?.0);
        let runs = table.runs.clone()?;
        // Dropping the handle takes the lock.
        drop(table);
        let Starting { authorizer, handle, reply, .. } = *starting;
        let Some(replay) = handle.upgrade() else { return Some(()) };
        let lost = match &joined.lost {
            Some((requested, cursor)) => Some((requested.clone(), cursor.parse().ok()?)),
            None => None,
        };
        // Here rather than on the subscriber's task, so that it joins the ring before the next event.
        let subscription = Subscription::new(SubscriptionParts {
            start: joined.start(watch.head()),
            watch,
            replay,
            authorizer,
            lost,
            reported_to: Lsn(joined.reported_to),
            runs,
            generation: Generation(joined.generation),
            on_drop: Box::new(drop),
        });
        drop(reply.send(Ok(subscription)));
        Some(())
    }
}

impl Table {
    fn order(&mut self, order: Order) {
        if let Some(orders) = &mut self.orders {
            orders.push_back(order);
        }
    }

    /// Replaces the orders with those that register everything with a new owner.
    fn restart(&mut self) {
        self.opened = WatchIndex::default();
        let watches = self.feeds.iter().map(|(id, feed)| feed.watch(*id));
        let joins = self.subscriptions.iter_mut().map(|(id, remote)| {
            remote.is_joined = false;
            remote.join(*id)
        });
        self.orders = Some(watches.chain(joins).collect());
    }

    fn ring(&mut self, id: WatchId) -> Option<&mut (Arc<Watch>, Cursor)> {
        self.feeds.get_mut(&id)?.ring.as_mut()
    }

    /// Counts a remote subscription in the feed of these patterns, which is started if it is the first.
    fn add_to_feed(&mut self, patterns: Patterns) -> (WatchId, Arc<AtomicU64>) {
        if let Some(id) = self.by_patterns.get(&patterns)
            && let Some(feed) = self.feeds.get_mut(id)
        {
            feed.subscriptions += 1;
            return (*id, Arc::clone(&feed.renewed_to));
        }
        let id = loop {
            self.last_watch = self.last_watch.wrapping_add(1);
            if !self.feeds.contains_key(&WatchId(self.last_watch)) {
                break WatchId(self.last_watch);
            }
        };
        let patterns = Arc::new(patterns);
        let renewed_to = Arc::<AtomicU64>::default();
        self.by_patterns.insert(Arc::clone(&patterns), id);
        let feed = Feed { patterns, subscriptions: 1, ring: None, renewed_to: Arc::clone(&renewed_to) };
        self.order(feed.watch(id));
        self.feeds.insert(id, feed);
        (id, renewed_to)
    }

    fn remove_feed(&mut self, id: WatchId) {
        let Some(feed) = self.feeds.remove(&id) else { return };
        self.by_patterns.remove(&feed.patterns);
        self.opened.remove(id, &feed.patterns.0, &feed.patterns.1);
        self.order(Order::Unwatch { watch: id.0 });
        if let Some((watch, _)) = feed.ring {
            watch.close();
        }
    }

    /// Ends the subscriptions of some feeds.
    fn close_feeds(&mut self, watches: &[WatchId], error: &BrokerError) {
        watches.iter().for_each(|id| self.remove_feed(*id));
        let closed = self.subscriptions.extract_if(.., |_, remote| !self.feeds.contains_key(&remote.watch));
        for (id, mut remote) in closed.collect::<Vec<_>>() {
            remote.fail(error);
            self.order(Order::Leave { id });
        }
    }
}

impl Feed {
    fn watch(&self, id: WatchId) -> Order {
        let (vhost, patterns) = &*self.patterns;
        Order::Watch {
            watch: id.0,
            vhost: vhost.to_string(),
            patterns: patterns.iter().map(Name::to_string).collect(),
            after: self.ring.as_ref().map(|(_, cursor)| cursor.to_string()),
            shares_events: true,
        }
    }
}

impl RemoteSubscription {
    fn join(&self, id: u64) -> Order {
        let from =
            self.starting.as_ref().map_or(Position::Latest, |starting| Position::encode(&starting.from));
        let checks_time =
            self.starting.as_ref().is_some_and(|starting| matches!(starting.from, From::CheckedTime(_)));
        Order::Join {
            id,
            watch: self.watch.0,
            principal: encode_principal(&self.principal),
            from,
            checks_time,
        }
    }

    /// Fails the start or the page that the remote subscription waits for. Returns whether there was one.
    fn fail(&mut self, error: &BrokerError) -> bool {
        let start = self.starting.take().map(|starting| drop(starting.reply.send(Err(error.clone()))));
        start.or_else(|| self.page.take().map(|request| drop(request.1.send(Err(error.clone()))))).is_some()
    }
}

pub(super) fn encode_principal(principal: &Principal) -> String {
    serde_json::to_string(principal).ok().invariant("a principal is valid JSON").unwrap_or_default()
}
