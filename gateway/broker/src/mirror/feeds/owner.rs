//! The owner's end of the feeds channel.

mod sharing;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use framegate_storage::Lsn;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{MissedTickBehavior, interval};

use super::messages::{Change, Joined, Notice, Order, Output, PageOrder};
use super::ready::{Key, ReadyQueue};
use crate::access::Principal;
use crate::destination::AuthorizedSubscribe;
use crate::feed::{
    Cursor, FeedItem, From, Page, PageQuery, Plan, Replay, RetainedQuery, Start, Subscribe, Subscription,
    SubscriptionParts, TopicAuthorizer,
};
use crate::handle::Broker;
use crate::mirror::principals::Principals;
use crate::mirror::wire::Reader;
use crate::mirror::{Channel, error};
use crate::presence::{PresenceGuard, PresenceWatcher};
use crate::shard::command::Command;
use crate::topology::WatchIndex;
use crate::types::error::BrokerError;
use crate::types::history::RemovedEvents;
use crate::types::ids::WatchId;
use crate::types::name::Name;

/// How often idle cursors are renewed, and the plans of finished replays are freed.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The events that one upstream subscription or presence watcher sends before the next has its turn.
const BATCH_MAX: usize = 256;

/// Serves the subscriptions of one mirror until the channel ends, or the broker loses its shard.
pub async fn serve_feeds(broker: &Broker, channel: Channel) {
    let Channel { mut incoming, outgoing } = channel;
    let mut server = Server::new(broker.clone());
    let ready = Arc::clone(&server.ready);
    let mut removals = broker.shared().removed_events.subscribe();
    let mut upkeep = interval(UPKEEP_INTERVAL);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let has_room = !server.output.is_full();
        let has_due = !server.due.is_empty();
        let readable = async {
            if has_due {
                yield_now().await;
            } else {
                ready.wait().await;
            }
        };
        // Starts and pages are answers of the shard too, so they pass the fence.
        let writable = async { broker.fence().opened().await.ok().and(outgoing.reserve().await.ok()) };
        tokio::select! {
            message = incoming.recv() => {
                let Some(message) = message else { return };
                if server.receive(&message).is_none() {
                    return tracing::warn!("a gateway sent a malformed subscription request");
                }
            }
            permit = writable, if !server.output.is_empty() => {
                let Some(permit) = permit else { return };
                permit.send(server.output.take());
            }
            () = readable, if has_room => {
                if server.read_ready().is_none() {
                    return;
                }
            }
            Some(outcome) = server.tasks.join_next(), if has_room => {
                if outcome.ok().and_then(|outcome| server.finish(outcome)).is_none() {
                    return;
                }
            }
            removed = removals.recv(), if has_room => {
                if let Ok(removed) = removed {
                    server.report_removal(&removed);
                }
            }
            _ = upkeep.tick(), if has_room => server.keep_up(),
        }
    }
}

/// Counts as one subscriber of a watch on the shard, until it is dropped.
struct Membership {
    watch: WatchId,
    on_drop: Option<Box<dyn FnOnce(WatchId) + Send>>,
}

impl Drop for Membership {
    fn drop(&mut self) {
        if let Some(on_drop) = self.on_drop.take() {
            on_drop(self.watch);
        }
    }
}

/// The shard's answer to a subscription.
type Started = Result<(SubscriptionParts, Membership), BrokerError>;

/// The result of a request to the shard.
enum Outcome {
    Watch { watch: u32, after: Option<Cursor>, started: Started },
    Join { id: u64, principal: Principal, started: Started },
    Page { id: u64, page: Result<Page, BrokerError> },
}

struct Upstream {
    vhost: Name,
    patterns: Vec<Name>,
    /// `None` until the shard has answered.
    subscription: Option<Subscription>,
    waker: Waker,
    /// The position of the latest cursor that was sent.
    sent_to: Lsn,
    /// The number of remote subscriptions with a membership. The upstream one needs none while there is one.
    members: usize,
    spare: Option<Membership>,
    /// The starts to report after the events that precede them.
    joined: Vec<Joined>,
}

struct RemoteSubscription {
    watch: u32,
    /// `None` until the shard has answered.
    joined: Option<(Membership, Arc<dyn Replay>, PresenceGuard)>,
    /// The plan of a replay, and whether it has been used since the last upkeep.
    plan: Option<(Arc<Mutex<Option<Plan>>>, bool)>,
    presence: Option<Box<Presence>>,
}

struct Presence {
    watcher: PresenceWatcher,
    waker: Waker,
    is_requested: bool,
}

struct Server {
    broker: Broker,
    upstreams: HashMap<u32, Upstream>,
    /// The upstream subscriptions that have started.
    opened: WatchIndex,
    /// The upstream subscriptions with a live event to send, by the age of that event.
    due: BTreeSet<(u64, u32)>,
    subscriptions: HashMap<u64, RemoteSubscription>,
    principals: Principals,
    ready: Arc<ReadyQueue>,
    /// At most one for each upstream subscription and remote subscription.
    tasks: JoinSet<Outcome>,
    output: Output,
    has_sent_runs: bool,
}

impl Drop for Server {
    /// Lets the tasks finish, because cancelling one could leak its subscription on the shard.
    fn drop(&mut self) {
        self.tasks.detach_all();
    }
}

impl Server {
    fn new(broker: Broker) -> Self {
        Self {
            broker,
            upstreams: HashMap::new(),
            opened: WatchIndex::default(),
            due: BTreeSet::new(),
            subscriptions: HashMap::new(),
            principals: Principals::default(),
            ready: Arc::default(),
            tasks: JoinSet::new(),
            output: Output::default(),
            has_sent_runs: false,
        }
    }

    /// Handles a message of the mirror. Returns `None` if it is malformed.
    fn receive(&mut self, message: &Bytes) -> Option<()> {
        let mut reader = Reader::new(message);
        while !reader.is_empty() {
            match reader.json()? {
                Order::Watch { watch, vhost, patterns, after, .. } => {
                    self.watch(watch, &vhost, &patterns, after)?;
                }
                Order::Unwatch { watch } => self.unwatch(watch),
                Order::Join { id, watch, principal, from, checks_time } => {
                    let from = if checks_time { from.decode().with_loss_notice() } else { from.decode() };
                    let principal = self.principals.decode(principal)?;
                    self.join(id, watch, principal, from);
                }
                Order::Leave { id } => self.leave(id),
                Order::Page(order) => self.read_page(order)?,
                Order::Presence { id, is_new } => self.request_presence(id, is_new),
            }
        }
        Some(())
    }

    fn watch(&mut self, watch: u32, vhost: &str, patterns: &[String], after: Option<String>) -> Option<()> {
        let vhost = Name::new(vhost).ok()?;
        let patterns: Vec<_> =
            patterns.iter().map(|pattern| Name::new(pattern).ok()).collect::<Option<_>>()?;
        // It reads every topic, but only the remote subscriptions may create one.
        let reader = Principal::reader(Name::from_static("gateway"), vhost.clone(), "").anonymous_reader();
        let cursor = after.as_deref().map(str::parse).transpose().ok()?;
        let request = Subscribe::new(patterns.clone(), after.map_or(From::Latest, From::After));
        let started = subscribe(&self.broker, &reader, &vhost, request);
        self.tasks.spawn(async move { Outcome::Watch { watch, after: cursor, started: started.await } });
        let upstream = Upstream {
            vhost,
            patterns,
            subscription: None,
            waker: self.ready.waker(Key::Upstream(watch)),
            sent_to: Lsn(0),
            members: 0,
            spare: None,
            joined: Vec::new(),
        };
        self.upstreams.insert(watch, upstream);
        Some(())
    }

    fn unwatch(&mut self, watch: u32) {
        if let Some(upstream) = self.upstreams.remove(&watch) {
            self.opened.remove(WatchId(watch), &upstream.vhost, &upstream.patterns);
        }
    }

    fn join(&mut self, id: u64, watch: u32, principal: Principal, from: From) {
        // Without it, a notice that the watch has closed is on its way.
        let Some(Upstream { vhost, patterns, .. }) = self.upstreams.get(&watch) else { return };
        let started = subscribe(&self.broker, &principal, vhost, Subscribe::new(patterns.clone(), from));
        self.tasks.spawn(async move { Outcome::Join { id, principal, started: started.await } });
        self.subscriptions.insert(id, RemoteSubscription { watch, joined: None, plan: None, presence: None });
    }

    fn leave(&mut self, id: u64) {
        let Some(RemoteSubscription { watch, joined: Some((membership, ..)), .. }) =
            self.subscriptions.remove(&id)
        else {
            return;
        };
        let Some(upstream) = self.upstreams.get_mut(&watch) else { return };
        upstream.members -= 1;
        if upstream.members == 0 {
            upstream.spare = Some(membership);
        }
    }

    fn read_page(&mut self, order: PageOrder) -> Option<()> {
        let retained_after = order.retained_after.as_deref().map(Name::new).transpose().ok()?;
        let PageOrder {
            id,
            after,
            reported_to,
            last_events_at,
            events_max,
            bytes_max,
            principal,
            is_new,
            ..
        } = order;
        let principal = match principal {
            Some(json) => Some(self.principals.decode(json)?),
            None => None,
        };
        let Some(RemoteSubscription { watch, joined: Some((membership, replay, _)), plan, .. }) =
            self.subscriptions.get_mut(&id)
        else {
            return Some(());
        };
        let Some(Upstream { vhost, .. }) = self.upstreams.get(watch) else { return Some(()) };
        let kept = plan.take().filter(|_| !is_new).unwrap_or_default().0;
        *plan = Some((Arc::clone(&kept), true));
        let page = replay.page(PageQuery {
            watch: membership.watch,
            after: Lsn(after),
            reported_to: Lsn(reported_to),
            last_events_at: last_events_at.map(Lsn),
            events_max,
            bytes_max,
            authorizer: principal.map(|principal| Box::new(TopicAuthorizer::new(principal, vhost.clone()))),
            plan: kept,
            retained: retained_after.map(RetainedQuery::of_watch),
        });
        self.tasks.spawn(async move { Outcome::Page { id, page: page.await } });
        Some(())
    }

    fn request_presence(&mut self, id: u64, is_new: bool) {
        let Some(RemoteSubscription { joined: Some((.., presence_guard)), presence, .. }) =
            self.subscriptions.get_mut(&id)
        else {
            return;
        };
        presence.take_if(|_| is_new);
        let presence = presence.get_or_insert_with(|| {
            let waker = self.ready.waker(Key::Presence(id));
            Box::new(Presence { watcher: presence_guard.watch(), waker, is_requested: false })
        });
        presence.is_requested = true;
        presence.waker.wake_by_ref();
    }

    /// Reports the result of a request. Returns `None` if the broker has stopped, so that the mirror repeats
    /// the request with the next owner.
    fn finish(&mut self, outcome: Outcome) -> Option<()> {
        match outcome {
            Outcome::Watch { started: Err(error), .. }
            | Outcome::Join { started: Err(error), .. }
            | Outcome::Page { page: Err(error), .. }
                if matches!(error, BrokerError::Stopping | BrokerError::StorageFailed) =>
            {
                return None;
            }
            Outcome::Watch { watch, after, started } => self.open(watch, after, started),
            Outcome::Join { id, principal, started: Ok((parts, membership)) } => {
                self.complete_join(id, &principal, parts, membership);
            }
            Outcome::Join { id, started: Err(error), .. } | Outcome::Page { id, page: Err(error) } => {
                self.output.notice(&Notice::Failed { id, error: error::encode(&error) });
            }
            Outcome::Page { id, page: Ok(page) } => {
                page.events.iter().for_each(|event| self.output.event(event));
                self.output.notice(&Notice::Page {
                    id,
                    complete_to: page.complete_to.0,
                    trimmed_to: page.trimmed_to.map(|position| position.0),
                    reported_to: page.reported_to.0,
                    retained_after: page.retained_after.as_ref().map(Name::to_string),
                });
            }
        }
        Some(())
    }

    fn open(&mut self, watch: u32, after: Option<Cursor>, started: Started) {
        let Some(upstream) = self.upstreams.get_mut(&watch) else { return };
        let (parts, membership) = match started {
            // In another log, such as a restored backup, the positions in the mirror's ring mean nothing.
            Ok((parts, _)) if after.is_some_and(|cursor| parts.runs.resolve(cursor).is_none()) => {
                return self.close(watch, &BrokerError::Stopping);
            }
            Ok(started) => started,
            Err(error) => return self.close(watch, &error),
        };
        if !std::mem::replace(&mut self.has_sent_runs, true) {
            let runs = parts.runs.all().iter().map(|run| (run.id.0, run.first.0));
            self.output.notice(&Notice::Runs(runs.collect()));
        }
        let subscription = Subscription::new(SubscriptionParts { authorizer: None, ..parts });
        let cursor = subscription.cursor();
        self.output.notice(&Notice::Opened { watch, cursor: cursor.to_string() });
        self.opened.insert(WatchId(watch), &upstream.vhost, &upstream.patterns);
        upstream.subscription = Some(subscription.with_fence(self.broker.fence().clone()));
        upstream.spare = (upstream.members == 0).then_some(membership);
        upstream.sent_to = cursor.position;
        upstream.waker.wake_by_ref();
    }

    fn close(&mut self, watch: u32, error: &BrokerError) {
        self.unwatch(watch);
        self.output.notice(&Notice::Closed { watch, error: error::encode(error) });
    }

    fn complete_join(
        &mut self,
        id: u64,
        principal: &Principal,
        parts: SubscriptionParts,
        membership: Membership,
    ) {
        let Some(remote) = self.subscriptions.get_mut(&id) else { return };
        let Some(upstream) = self.upstreams.get_mut(&remote.watch) else { return };
        let (position, last_events_at) = match parts.start {
            Start::Live => (parts.watch.head(), None),
            Start::After(after) => (after, None),
            Start::LastEvents { after, at } => (after, Some(at.0)),
        };
        upstream.joined.push(Joined {
            id,
            generation: parts.generation.0,
            position: position.0,
            is_live: parts.start == Start::Live,
            last_events_at,
            lost: parts.lost.map(|(requested, cursor)| (requested, cursor.to_string())),
            reported_to: parts.reported_to.0,
        });
        upstream.members += 1;
        upstream.spare = None;
        upstream.waker.wake_by_ref();
        let topics = upstream.patterns.iter().filter(|pattern| !pattern.contains(['*', '#']));
        let presence_guard = self.broker.join_presence(principal, &upstream.vhost, topics.cloned().collect());
        remote.joined = Some((membership, parts.replay, presence_guard));
    }

    /// Reads what has been woken, until there is enough for a message. Returns `None` if the broker has stopped.
    fn read_ready(&mut self) -> Option<()> {
        let mut items = Vec::new();
        for _ in 0..BATCH_MAX {
            match self.ready.pop() {
                Some(Key::Upstream(watch)) => self.schedule(watch, &mut items)?,
                Some(Key::Presence(id)) => self.read_presence(id),
                None => break,
            }
            if self.output.is_full() {
                break;
            }
        }
        self.send_due(&mut items)
    }

    /// Takes up to `max` items from an upstream subscription. Returns `None` if the broker has stopped.
    fn read_upstream(&mut self, watch: u32, items: &mut Vec<FeedItem>, max: usize) -> Option<()> {
        let Some(Upstream { subscription: Some(subscription), waker, vhost, .. }) =
            self.upstreams.get_mut(&watch)
        else {
            return Some(());
        };
        match subscription.poll_next(&mut Context::from_waker(waker), items, max) {
            Poll::Ready(true) => waker.wake_by_ref(),
            Poll::Ready(false) => {
                // Unless its vhost was deleted, the subscription has ended with the broker.
                let error = self.broker.shared().served_vhosts.check(vhost).err()?;
                self.close(watch, &error);
            }
            Poll::Pending => {}
        }
        Some(())
    }

    /// Sends the items of one upstream subscription, and then the starts that wait for them.
    fn send_items(&mut self, watch: u32, items: &mut Vec<FeedItem>) {
        let Some(Upstream { subscription: Some(_), sent_to, joined, .. }) = self.upstreams.get_mut(&watch)
        else {
            return;
        };
        let mut has_events = false;
        for item in items.drain(..) {
            match item {
                FeedItem::Event(event) => {
                    self.output.event(&event);
                    *sent_to = event.cursor.position;
                    has_events = true;
                }
                FeedItem::Lost { resumed_from, .. } => {
                    if std::mem::take(&mut has_events) {
                        self.output.live(watch);
                    }
                    self.output.notice(&Notice::Lost { watch, cursor: resumed_from.to_string() });
                    *sent_to = resumed_from.position;
                }
            }
        }
        if has_events {
            self.output.live(watch);
        }
        for joined in std::mem::take(joined) {
            self.output.notice(&Notice::Joined(joined));
        }
    }

    fn read_presence(&mut self, id: u64) {
        let presence = self.subscriptions.get_mut(&id).and_then(|remote| remote.presence.as_deref_mut());
        let Some(Presence { watcher, waker, is_requested: is_requested @ true }) = presence else { return };
        let mut events = Vec::new();
        let mut context = Context::from_waker(waker);
        let mut infos = Vec::new();
        while events.len() < BATCH_MAX
            && let Poll::Ready(event) = watcher.poll_next(&mut context)
        {
            events.push(Change::encode(&event, &mut infos));
            // A list can be long.
            if matches!(events.last(), Some(Change::Sync(..))) {
                break;
            }
        }
        if !events.is_empty() {
            *is_requested = false;
            self.output.notice(&Notice::Presence { id, events, infos });
        }
    }

    fn report_removal(&mut self, removed: &RemovedEvents) {
        let RemovedEvents { vhost, topic, id, runs } = removed;
        if !self.opened.find(vhost, topic).is_empty() {
            let vhost = vhost.to_string();
            let topic = topic.to_string();
            self.output.notice(&Notice::Removed { vhost, topic, id: id.0, runs: runs.clone() });
        }
    }

    fn keep_up(&mut self) {
        for (watch, Upstream { subscription, sent_to, .. }) in &mut self.upstreams {
            let position = subscription.as_mut().map(Subscription::position);
            if let Some(cursor) = position.filter(|cursor| cursor.position > *sent_to) {
                *sent_to = cursor.position;
                self.output.notice(&Notice::Renewed { watch: *watch, cursor: cursor.to_string() });
            }
        }
        for remote in self.subscriptions.values_mut() {
            remote.plan.take_if(|(_, is_used)| !std::mem::take(is_used));
        }
    }
}

/// Authorizes a subscription, and asks the shard where it starts.
fn subscribe(
    broker: &Broker,
    principal: &Principal,
    vhost: &Name,
    request: Subscribe,
) -> impl Future<Output = Started> + use<> {
    let request = AuthorizedSubscribe::new(principal, vhost, request);
    let broker = broker.clone();
    let vhost = vhost.clone();
    async move {
        let request = request?;
        let mut parts = broker.ask(|reply| Command::Subscribe { vhost, request, reply }).await?;
        let on_drop = Some(std::mem::replace(&mut parts.on_drop, Box::new(drop)));
        let membership = Membership { watch: parts.watch.id(), on_drop };
        Ok((parts, membership))
    }
}
