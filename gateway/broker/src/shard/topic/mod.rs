//! Topic subscriptions: live fan-out, replay of retained events, and retention.
//!
//! Subscriptions with the same patterns share a *watch*, which buffers live events. An event becomes
//! visible to subscribers when its record is durable.
//!
//! An *unretained* event goes to live subscribers but is stored in no topic, so it cannot be replayed.
//! A subscriber that misses one gets a loss notice, unless it was published as *ephemeral*.

mod cursors;
mod deletions;
mod matching;
mod page_client;
mod replay;
mod retention;
mod start;
mod time_loss;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_frame::Frame;
use framegate_storage::Lsn;
use smallvec::SmallVec;

use self::cursors::Cursors;
use self::deletions::Deletions;
#[cfg(test)]
pub(crate) use self::matching::{STEPS_MAX, TOPICS_VISITED};
use self::page_client::PageClient;
pub(crate) use self::replay::PageSelection;
use self::replay::{PageScan, ReplayPlanner};
pub(crate) use self::retention::{Kept, excess_offsets};
use self::retention::{Retention, RetentionPlan};
use self::start::{StartPosition, StartSearch};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{PageQuery, Pool, Replay, RingBudget, SubscriptionParts, Watch};
use crate::metrics::Metrics;
use crate::shard::command::{CommandSender, PageRequest, ReplyTo};
use crate::shard::context::Context;
use crate::shard::log::ShardLog;
use crate::shared::Shared;
use crate::state::TopicState;
use crate::topology::{Targets, TopologyEditor};
use crate::types::cursor::Cursor;
use crate::types::feed_event::{FeedEvent, detach};
use crate::types::group::GroupStart;
use crate::types::history::RemovedEvents;
use crate::types::ids::{Offset, TopicId, WatchId};
use crate::types::message::{Envelope, Origin};
use crate::types::name::Name;

/// The memory of all plans for replays over many topics.
const PLANS_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A subscription whose start is being searched.
pub(crate) struct PendingSubscription {
    pub(crate) vhost: Name,
    pub(crate) request: AuthorizedSubscribe,
    pub(crate) search: StartSearch,
}

/// A request that looks at more topics than one pass allows.
pub(crate) enum Scan {
    Start(Box<PendingSubscription>, ReplyTo<SubscriptionParts>),
    Page(Box<PageScan>, PageRequest),
}

struct WatchEntry {
    watch: Arc<Watch>,
    /// Whether the watch is in `Topics::to_wake`.
    has_new_events: bool,
}

/// An event that becomes visible once `gate` is durable.
struct GatedEvent {
    gate: Lsn,
    vhost: Name,
    /// The name that patterns match: the topic's, or the routing key of an unretained event.
    name: Name,
    /// Set if a topic retains the event. `gate` is then the LSN of its record.
    retained: Option<(TopicId, Offset)>,
    envelope: Envelope,
    /// `None` if the event has been removed meanwhile.
    frame: Option<Frame>,
}

/// The subscriptions of all topics, and the events that are not visible to them yet.
pub(crate) struct Topics {
    watches: BTreeMap<WatchId, WatchEntry>,
    /// The memory budget that the event buffers of all watches share.
    ring_budget: Arc<RingBudget>,
    gated: VecDeque<GatedEvent>,
    cursors: Cursors,
    deletions: Deletions,
    /// A reusable buffer for the watches that received events in this pass.
    to_wake: Vec<WatchId>,
    /// While set, collects those watches instead of waking their subscribers.
    pub(crate) held: Option<Vec<Arc<Watch>>>,
    /// The scans take turns, one per pass. A subscription has at most one.
    scans: VecDeque<Scan>,
    plan_pool: Arc<Pool>,
    retention: Retention,
    client: Arc<PageClient>,
}

impl Topics {
    pub(crate) fn start(log: &mut ShardLog, commands: CommandSender, ctx: &mut Context) -> Self {
        Self {
            watches: BTreeMap::new(),
            ring_budget: Arc::new(RingBudget::new(ctx.shared.limits.ring_bytes_max)),
            gated: VecDeque::new(),
            cursors: Cursors::start_run(log, ctx),
            deletions: Deletions::new(log),
            to_wake: Vec::new(),
            held: None,
            scans: VecDeque::new(),
            plan_pool: Pool::new(PLANS_BYTES_MAX),
            retention: Retention::start(log.logged(), ctx),
            client: Arc::new(PageClient::new(Arc::clone(&ctx.shared), commands)),
        }
    }

    /// Returns the cursor of the event whose record has this LSN.
    pub(crate) fn cursor(&self, position: Lsn) -> Cursor {
        self.cursors.at(position)
    }

    /// Returns the offset at which `start` lies in a topic, and whether events from `start` on may be missing.
    pub(crate) fn locate(&self, topic: &TopicState, start: GroupStart, log: &ShardLog) -> (u64, bool) {
        self.cursors.locate(topic, start, log)
    }

    /// Queues an event that was appended to `topic` at `lsn`.
    pub(crate) fn push_retained(
        &mut self,
        topic: &TopicState,
        offset: Offset,
        lsn: Lsn,
        envelope: Envelope,
        frame: Frame,
    ) {
        let vhost = topic.vhost.clone();
        let name = topic.spec.name.clone();
        let retained = Some((topic.id, offset));
        self.gated.push_back(GatedEvent { gate: lsn, vhost, name, retained, envelope, frame: Some(frame) });
    }

    /// Queues an event for live subscribers only. It stays behind events that are not visible yet.
    pub(crate) fn push_unretained(&mut self, vhost: Name, envelope: Envelope, frame: Frame, log: &ShardLog) {
        let gate = if self.gated.is_empty() { Lsn(0) } else { log.last_lsn() };
        let name = envelope.keys.first().cloned().unwrap_or_default();
        self.gated.push_back(GatedEvent { gate, vhost, name, retained: None, envelope, frame: Some(frame) });
    }

    /// Makes an ephemeral event visible at once. Nothing slows its publisher, so it must not wait behind events
    /// that are not durable yet. The next `release` wakes the subscribers.
    pub(crate) fn push_ephemeral(
        &mut self,
        vhost: Name,
        envelope: Envelope,
        frame: Frame,
        topology: &TopologyEditor,
        shared: &Shared,
    ) {
        let name = envelope.keys.first().cloned().unwrap_or_default();
        let mut matches = SmallVec::new();
        topology.current().watches(&vhost, &name, &mut matches);
        if matches.is_empty() {
            return;
        }
        let cursor = self.cursors.advance_ephemeral();
        let origin = Origin { vhost, name: name.clone(), id: 0, seq: cursor.generation.0 };
        let event = FeedEvent::new(name, None, cursor, envelope, detach(frame), origin).into_ephemeral();
        self.push_to_watches(&Arc::new(event), &matches, shared);
    }

    /// Records a gap if subscribers could receive this message but cannot replay it.
    pub(crate) fn note_unretained(
        &mut self,
        vhost: &Name,
        envelope: &Envelope,
        targets: &Targets,
        log: &mut ShardLog,
    ) {
        let Some(name) = envelope.keys.first().filter(|_| targets.via_amq_topic) else { return };
        let retains = |id: &TopicId| log.logged().topic(*id).is_some_and(|topic| topic.spec.name == *name);
        if !targets.topics.iter().any(retains) {
            let pending = self.gated.back().map(|event| event.gate).unwrap_or_default();
            self.cursors.record_gap(vhost, name, pending, envelope.time_ms, log);
        }
    }

    /// Pushes the durable events to their watches, in order, and wakes the subscribers.
    pub(crate) fn release(&mut self, log: &ShardLog, topology: &TopologyEditor, shared: &Shared) {
        // This comes first, because subscribers have had no chance to read the new events.
        self.ring_budget.enforce(|id| self.watches.get(&id).map(|entry| &*entry.watch));
        let lsn = log.durable_lsn();
        while let Some(event) = self.gated.pop_front_if(|event| event.gate <= lsn) {
            let GatedEvent { gate, vhost, name, retained, envelope, frame } = event;
            let cursor = match retained {
                Some(_) => self.cursors.advance(gate),
                None => self.cursors.advance_unretained(&vhost, &name, envelope.time_ms),
            };
            // Match again, to include subscriptions that started after the publish was routed.
            let mut matches = SmallVec::new();
            topology.current().watches(&vhost, &name, &mut matches);
            let Some(frame) = frame.filter(|_| !matches.is_empty()) else { continue };
            // An unretained event has no offset. Its cursor's generation is unique, even across restarts.
            let (id, seq) = retained.map_or((0, cursor.generation.0), |(id, offset)| (id.0, offset.0));
            let origin = Origin { vhost, name: name.clone(), id, seq };
            let event = Arc::new(FeedEvent::new(name, retained, cursor, envelope, detach(frame), origin));
            self.push_to_watches(&event, &matches, shared);
        }
        for id in self.to_wake.drain(..) {
            let Some(entry) = self.watches.get_mut(&id) else { continue };
            entry.has_new_events = false;
            match &mut self.held {
                Some(held) => held.push(Arc::clone(&entry.watch)),
                None => shared.hub.wake(&entry.watch),
            }
        }
        if let Some(forgotten_to) = log.logged().feeds.deleted.get(&None) {
            self.client.publish_positions(forgotten_to, self.cursors.visible());
        }
    }

    fn push_to_watches(&mut self, event: &Arc<FeedEvent>, watches: &[WatchId], shared: &Shared) {
        for &id in watches {
            let Some(entry) = self.watches.get_mut(&id) else { continue };
            entry.watch.push(Arc::clone(event));
            Metrics::add(&shared.metrics.feed_events, 1);
            if !std::mem::replace(&mut entry.has_new_events, true) {
                self.to_wake.push(id);
            }
        }
        self.ring_budget.mark_distributed();
    }

    /// Keeps removed events from the subscribers that have not read them yet, also on other nodes.
    pub(crate) fn withdraw(&mut self, removed: RemovedEvents, topology: &TopologyEditor, shared: &Shared) {
        let removed = Arc::new(removed);
        for event in self.gated.iter_mut().filter(|event| removed.contains(event.retained)) {
            event.frame = None;
        }
        let mut matches = SmallVec::new();
        topology.current().watches(&removed.vhost, &removed.topic, &mut matches);
        for entry in matches.iter().filter_map(|id| self.watches.get(id)) {
            entry.watch.withdraw(&removed);
        }
        // This fails only if there is no mirror and no webhook.
        let _ = shared.removed_events.send(removed);
    }

    /// Begins the search for a subscription's start.
    pub(crate) fn prepare(
        &self,
        vhost: Name,
        request: AuthorizedSubscribe,
        log: &ShardLog,
        ctx: &Context,
    ) -> Box<PendingSubscription> {
        let search = StartSearch::new(&vhost, &request, self.cursors.visible(), log, ctx.now.wall_ms);
        Box::new(PendingSubscription { vhost, request, search })
    }

    /// Starts a subscription whose search is complete, and returns what the subscriber's task needs to read it.
    pub(crate) fn subscribe(
        &mut self,
        pending: PendingSubscription,
        topology: &mut TopologyEditor,
        log: &ShardLog,
        ctx: &Context,
    ) -> SubscriptionParts {
        let PendingSubscription { vhost, request, search } = pending;
        let (id, _) = topology.add_watch(&vhost, &request.request().patterns);
        let entry = self.watches.entry(id).or_insert_with(|| WatchEntry {
            watch: Watch::new(id, self.cursors.visible(), &self.ring_budget),
            has_new_events: false,
        });
        let StartPosition { start, cursor, inexact_cursor, reported_to } =
            search.finish(&vhost, request.request(), &self.cursors, log);
        ctx.shared.subscriptions.fetch_add(1, Ordering::Relaxed);
        let client = Arc::clone(&self.client);
        SubscriptionParts {
            watch: Arc::clone(&entry.watch),
            replay: Arc::clone(&client) as Arc<dyn Replay>,
            start,
            authorizer: request.authorizer(&vhost),
            lost: inexact_cursor.map(|requested| (Some(requested), cursor)),
            reported_to,
            runs: self.cursors.runs().clone(),
            generation: cursor.generation,
            on_drop: Box::new(move |id| client.unsubscribe(id)),
        }
    }

    /// Ends a subscription, and closes its watch if it was the last one.
    pub(crate) fn unsubscribe(&mut self, id: WatchId, topology: &mut TopologyEditor) {
        if topology.remove_watch(id)
            && let Some(entry) = self.watches.remove(&id)
        {
            entry.watch.close();
        }
    }

    /// Selects the next retained events of a subscription. There are none if its vhost has been deleted.
    pub(crate) fn page(&self, query: &PageQuery, topology: &TopologyEditor, log: &ShardLog) -> PageSelection {
        let no_vhost = Name::default();
        let (vhost, patterns) = topology.watch(query.watch).unwrap_or((&no_vhost, &[]));
        self.replay(log).page(vhost, patterns, query, &self.plan_pool)
    }

    /// Queues a scan for a later pass.
    pub(crate) fn push_scan(&mut self, scan: Scan) {
        self.scans.push_back(scan);
    }

    pub(crate) fn pop_scan(&mut self) -> Option<Scan> {
        self.scans.pop_front()
    }

    pub(crate) fn has_scans(&self) -> bool {
        !self.scans.is_empty()
    }

    /// Returns a view that selects retained events for subscriptions and history queries.
    pub(crate) fn replay<'a>(&'a self, log: &'a ShardLog) -> ReplayPlanner<'a> {
        ReplayPlanner::new(log, &self.cursors, &self.deletions)
    }

    /// Finds the events and topics to remove, and schedules the next run.
    pub(crate) fn plan_retention(
        &mut self,
        log: &mut ShardLog,
        in_use: impl Fn(&TopicState) -> bool,
        kept: impl Fn(&ShardLog, &TopicState) -> Kept,
        ctx: &mut Context,
    ) -> RetentionPlan {
        self.retention.plan(log, in_use, kept, ctx)
    }

    pub(crate) fn retention(&mut self) -> &mut Retention {
        &mut self.retention
    }

    pub(crate) fn on_topic_deleted(&mut self, topic: &TopicState, log: &ShardLog) {
        self.deletions.record(topic, log);
        self.cursors.record_deletion(topic);
        self.retention.forget(topic);
    }

    /// Ends the subscriptions of a deleted vhost, and discards its pending events.
    pub(crate) fn remove_vhost(&mut self, vhost: &Name, watches: &[WatchId]) {
        self.gated.retain(|event| event.vhost != *vhost);
        for entry in watches.iter().filter_map(|id| self.watches.remove(id)) {
            entry.watch.close();
        }
    }

    /// Ends all subscriptions, and discards pending events.
    pub(crate) fn close(&mut self) {
        self.gated.clear();
        self.scans.clear();
        for entry in self.watches.values() {
            entry.watch.close();
        }
    }

    #[cfg(test)]
    pub(crate) fn gated_count(&self) -> usize {
        self.gated.len()
    }

    #[cfg(test)]
    pub(crate) fn ring_bytes(&self) -> usize {
        self.ring_budget.bytes()
    }

    #[cfg(test)]
    pub(crate) fn plan_pool(&self) -> &Arc<Pool> {
        &self.plan_pool
    }
}
