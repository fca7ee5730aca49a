//! Topic subscriptions: live fan-out, replay of retained events, and retention.
//!
//! Subscriptions with the same patterns share a *watch*, which buffers live events. An event becomes
//! visible to subscribers when its record is durable.
//!
//! An *unretained* event goes to live subscribers but is stored in no topic, so it cannot be replayed.

mod cursors;
mod page_client;
mod replay;
mod retention;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use framegate_frame::Frame;
use framegate_storage::Lsn;
use smallvec::SmallVec;

use self::cursors::Cursors;
use self::page_client::PageClient;
use self::replay::ReplayPlanner;
pub(crate) use self::retention::excess_offsets;
use self::retention::{Retention, RetentionPlan};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{RingBudget, Start, SubscriptionParts, Watch};
use crate::metrics::Metrics;
use crate::routing::{Targets, TopologyEditor};
use crate::shard::command::{Command, CommandSender};
use crate::shard::context::Context;
use crate::shard::ids::IdSet;
use crate::shard::log::ShardLog;
use crate::shared::Shared;
use crate::state::TopicState;
use crate::types::cursor::Cursor;
use crate::types::feed_event::FeedEvent;
use crate::types::ids::{Offset, TopicId, WatchId};
use crate::types::message::{Envelope, Origin};
use crate::types::name::Name;

pub(crate) use replay::offset_at;

/// An event that becomes visible once `gate` is durable.
struct GatedEvent {
    gate: Lsn,
    vhost: Name,
    /// The name that patterns match: the topic's, or the routing key of an unretained event.
    name: Name,
    /// Set if a topic retains the event. `gate` is then the LSN of its record.
    retained: Option<(TopicId, Offset)>,
    envelope: Envelope,
    frame: Frame,
}

/// The subscriptions of all topics, and the events that are not visible to them yet.
pub(crate) struct Topics {
    watches: BTreeMap<WatchId, Arc<Watch>>,
    /// The memory budget that the event buffers of all watches share.
    ring_budget: Arc<RingBudget>,
    gated: VecDeque<GatedEvent>,
    cursors: Cursors,
    /// A reusable buffer for the watches that received events in this pass.
    to_wake: Vec<Arc<Watch>>,
    retention: Retention,
    commands: CommandSender,
}

impl Topics {
    pub(crate) fn start(log: &mut ShardLog, commands: CommandSender, ctx: &mut Context) -> Self {
        Self {
            watches: BTreeMap::new(),
            ring_budget: Arc::default(),
            gated: VecDeque::new(),
            cursors: Cursors::start_run(log, ctx),
            to_wake: Vec::new(),
            retention: Retention::start(log.logged(), ctx),
            commands,
        }
    }

    /// Returns the cursor of the event whose record has this LSN.
    pub(crate) fn cursor(&self, position: Lsn) -> Cursor {
        self.cursors.at(position)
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
        let (vhost, name) = (topic.vhost.clone(), topic.spec.name.clone());
        let retained = Some((topic.id, offset));
        self.gated.push_back(GatedEvent { gate: lsn, vhost, name, retained, envelope, frame });
    }

    /// Queues an event for live subscribers only. It stays behind events that are not visible yet.
    pub(crate) fn push_unretained(&mut self, vhost: Name, envelope: Envelope, frame: Frame, log: &ShardLog) {
        let gate = if self.gated.is_empty() { Lsn(0) } else { log.last_lsn() };
        let name = envelope.keys.first().cloned().unwrap_or_default();
        self.gated.push_back(GatedEvent { gate, vhost, name, retained: None, envelope, frame });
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
            self.cursors.record_gap(vhost, name, pending, log);
        }
    }

    /// Pushes the events up to `lsn` to their watches, in order, and wakes the subscribers.
    pub(crate) fn release_up_to(&mut self, lsn: Lsn, topology: &TopologyEditor, shared: &Shared) {
        let mut has_shrunk = false;
        while let Some(event) = self.gated.pop_front_if(|event| event.gate <= lsn) {
            let GatedEvent { gate, vhost, name, retained, envelope, frame } = event;
            let cursor = match retained {
                Some(_) => self.cursors.advance(gate),
                None => self.cursors.advance_unretained(&vhost, &name),
            };
            // Match again, to include subscriptions that started after the publish was routed.
            let mut matches = SmallVec::new();
            topology.current().watches(&vhost, &name, &mut matches);
            if matches.is_empty() {
                continue;
            }
            if !has_shrunk && self.ring_budget.needs_room_for(frame.as_bytes().len()) {
                has_shrunk = true;
                // Subscribers have had no chance to read the events of this pass.
                let unread: IdSet<_> = self.to_wake.iter().map(|watch| watch.id()).collect();
                self.watches
                    .values()
                    .filter(|watch| !unread.contains(&watch.id()))
                    .for_each(|watch| watch.shrink());
            }
            // An unretained event has no offset. Its cursor's generation is unique, even across restarts.
            let (id, seq) = retained.map_or((0, cursor.generation.0), |(id, offset)| (id.0, offset.0));
            let origin = Origin { vhost, name: name.clone(), id, seq };
            let event = Arc::new(FeedEvent::new(name, retained, cursor, envelope, frame, origin));
            for watch in matches.iter().filter_map(|id| self.watches.get(id)) {
                watch.push([Arc::clone(&event)]);
                Metrics::add(&shared.metrics.feed_events, 1);
                if !self.to_wake.iter().any(|other| other.id() == watch.id()) {
                    self.to_wake.push(Arc::clone(watch));
                }
            }
        }
        for watch in self.to_wake.drain(..) {
            shared.hub.wake(&watch);
        }
    }

    /// Starts a subscription, and returns what the subscriber's task needs to read it.
    pub(crate) fn subscribe(
        &mut self,
        vhost: &Name,
        authorized: &AuthorizedSubscribe,
        topology: &mut TopologyEditor,
        log: &ShardLog,
        ctx: &Context,
    ) -> SubscriptionParts {
        let request = authorized.request();
        let (id, _) = topology.add_watch(vhost, &request.patterns);
        let visible = self.cursors.visible();
        let watch =
            Arc::clone(self.watches.entry(id).or_insert_with(|| Watch::new(id, visible, &self.ring_budget)));
        let start = self.replay(log).start_position(&topology.topics_of(id), vhost, request, ctx.now.wall_ms);
        let cursor = start.after.unwrap_or_else(|| self.cursors.live());
        let (shared, commands) = (Arc::clone(&ctx.shared), self.commands.clone());
        shared.subscriptions.fetch_add(1, Ordering::Relaxed);
        SubscriptionParts {
            watch,
            replay: Arc::new(PageClient::new(Arc::clone(&shared), commands.clone())),
            start: start.after.map_or(Start::Live, |cursor| Start::After(cursor.position)),
            authorizer: authorized.authorizer(vhost),
            lost: start.inexact_cursor.map(|requested| (Some(requested), cursor)),
            reported_to: log.last_lsn(),
            runs: self.cursors.runs().clone(),
            generation: cursor.generation,
            on_drop: Box::new(move |id| {
                shared.subscriptions.fetch_sub(1, Ordering::Relaxed);
                commands.send(Command::Unsubscribe(id));
            }),
        }
    }

    /// Ends a subscription, and closes its watch if it was the last one.
    pub(crate) fn unsubscribe(&mut self, id: WatchId, topology: &mut TopologyEditor) {
        if topology.remove_watch(id)
            && let Some(watch) = self.watches.remove(&id)
        {
            watch.close();
        }
    }

    /// Returns a view that selects retained events for subscriptions and history queries.
    pub(crate) fn replay<'a>(&'a self, log: &'a ShardLog) -> ReplayPlanner<'a> {
        ReplayPlanner::new(log, &self.cursors)
    }

    /// Finds the events and topics to remove, and schedules the next run.
    pub(crate) fn plan_retention(
        &mut self,
        log: &mut ShardLog,
        in_use: impl Fn(&TopicState) -> bool,
        keep_from: impl Fn(&ShardLog, &TopicState) -> u64,
        ctx: &mut Context,
    ) -> RetentionPlan {
        self.retention.plan(log, in_use, keep_from, ctx)
    }

    pub(crate) fn retention(&mut self) -> &mut Retention {
        &mut self.retention
    }

    pub(crate) fn on_topic_deleted(&mut self, topic: &TopicState) {
        self.retention.forget(topic);
    }

    /// Ends the subscriptions of a deleted vhost, and discards its pending events.
    pub(crate) fn remove_vhost(&mut self, vhost: &Name, watches: &[WatchId]) {
        self.gated.retain(|event| event.vhost != *vhost);
        for watch in watches.iter().filter_map(|id| self.watches.remove(id)) {
            watch.close();
        }
    }

    /// Ends all subscriptions, and discards pending events.
    pub(crate) fn close(&mut self) {
        self.gated.clear();
        for watch in self.watches.values() {
            watch.close();
        }
    }

    #[cfg(test)]
    pub(crate) fn gated_count(&self) -> usize {
        self.gated.len()
    }
}
