//! Models topics and subscriptions as one list of events with a read position per subscriber.
//!
//! A *live-only* event reaches current subscribers but is not retained by any topic.

use std::collections::{BTreeSet, VecDeque};

use framegate_frame::Frame;

use super::driver::text;
use super::route::without_moves;
use super::routing::matches;
use super::{Gate, Model};
use crate::feed::{Cursor, FeedEvent, FeedItem, From};
use crate::limits::Limits;
use crate::types::definition::{BindTarget, TopicSpec};
use crate::types::ids::TopicId;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

#[derive(Debug, Clone)]
pub(crate) struct Event {
    pub(super) key: Name,
    /// The event's position in its topic, or `None` for a live-only event.
    pub(super) retained: Option<TopicPosition>,
    pub(super) envelope: Envelope,
    pub(super) frame: Frame,
    pub(super) gate: Gate,
    /// The cursor, once it has been observed.
    pub(crate) cursor: Option<Cursor>,
    /// Whether the subscriptions that were running when a client removed the event must skip it.
    is_withdrawn: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Topic {
    pub(crate) spec: TopicSpec,
    /// Distinguishes this topic from earlier ones with the same name.
    pub(super) instance_id: u64,
    /// The broker's id for the topic, once it has been observed.
    pub(super) id: Option<TopicId>,
    /// The retained events, as indices into `Model::events`.
    pub(super) events: VecDeque<usize>,
    /// The offset of each of them.
    pub(crate) offsets: VecDeque<u64>,
    /// The offsets that clients have removed.
    pub(super) removed: BTreeSet<u64>,
    /// The offset of the next event.
    pub(crate) next: u64,
    /// The index of the newest event removed by retention.
    pub(super) trimmed: Option<usize>,
    /// Whether a client declared the topic. A declared topic is never removed for being idle.
    pub(super) declared: bool,
    /// The monotonic time since which the topic has been empty and unused.
    pub(super) idle_ms: Option<u64>,
}

/// Where a topic retains an event.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicPosition {
    instance_id: u64,
    offset: u64,
}

impl Topic {
    pub(super) fn new(spec: TopicSpec, instance_id: u64) -> Self {
        Self {
            spec,
            instance_id,
            id: None,
            events: VecDeque::new(),
            offsets: VecDeque::new(),
            removed: BTreeSet::new(),
            next: 0,
            trimmed: None,
            declared: false,
            idle_ms: None,
        }
    }

    /// Returns the offset of the oldest retained event.
    pub(crate) fn first(&self) -> u64 {
        self.offsets.front().copied().unwrap_or(self.next)
    }

    /// Returns the offset of the retained event at `position`, or of the next event.
    pub(super) fn offset_at(&self, position: usize) -> u64 {
        self.offsets.get(position).copied().unwrap_or(self.next)
    }
}

/// Events that cannot be replayed: unretained ones, or those of a deleted topic.
#[derive(Debug)]
pub(super) struct Gap {
    key: Name,
    /// The gap's position in `Model::events`. A subscriber that resumes from an earlier event has missed it.
    /// `None` after a restart, when the broker may report the gap for any cursor.
    pub(super) before: Option<usize>,
    /// Whether the gap results from deleting a topic.
    is_deletion: bool,
}

/// A subscription and the items it has yet to receive.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(super) patterns: Vec<Name>,
    /// Whether the first item must be a loss notice.
    pub(super) expects_loss: bool,
    /// Whether a loss notice is acceptable even if it is not required.
    allows_loss: bool,
    /// The indices of the retained events to replay.
    pub(super) replay: VecDeque<usize>,
    /// The index from which all matching events are delivered.
    pub(super) next: usize,
}

impl Subscriber {
    fn matches_key(&self, key: &str) -> bool {
        self.patterns.iter().any(|p| matches(p, key))
    }

    fn wants(&self, event: &Event) -> bool {
        self.matches_key(&event.key) && !event.is_withdrawn
    }
}

impl Model {
    /// Returns whether any subscription matches the key.
    pub(super) fn is_watched(&self, key: &str) -> bool {
        self.subscribers.values().any(|r| r.matches_key(key))
    }

    /// Counts the subscriptions that match a topic.
    pub(crate) fn subscriber_count(&self, topic: &str) -> u32 {
        self.subscribers.values().filter(|r| r.matches_key(topic)).count() as u32
    }

    /// Makes durable events visible, in order.
    pub(super) fn advance_visible(&mut self) {
        self.visible_before = self.visible;
        while self.events.get(self.visible).is_some_and(|e| self.latest_lsn(e.gate) <= self.durable) {
            self.visible += 1;
        }
    }

    /// Advances `visible` to match the number of events still `waiting` in the shard, which decides when
    /// live-only events appear.
    pub(crate) fn adopt_pending_events(&mut self, waiting: usize) {
        let first_invisible = self.events.len().saturating_sub(waiting);
        while self.visible < first_invisible
            && self
                .events
                .get(self.visible)
                .is_some_and(|e| e.retained.is_none() || self.earliest_lsn(e.gate) <= self.synced)
        {
            self.visible += 1;
        }
    }

    /// Returns whether an event is visible to subscribers.
    pub(crate) fn is_visible(&self, index: usize) -> bool {
        index < self.visible
    }

    /// Starts a subscription.
    pub(crate) fn subscribe(&mut self, id: u32, patterns: &[Name], from: &From) {
        for name in patterns.iter().filter(|p| !p.contains(['*', '#'])) {
            if !self.state.topics.contains_key(name) {
                self.create_topic(TopicSpec { name: name.clone(), age_ms_max: None, bytes_max: None });
            }
        }
        let visible = self.visible;
        let mut subscriber = Subscriber {
            patterns: patterns.to_vec(),
            expects_loss: false,
            allows_loss: false,
            replay: VecDeque::new(),
            next: visible,
        };
        let topics: Vec<_> =
            self.state.topics.values().filter(|t| subscriber.matches_key(&t.spec.name)).cloned().collect();
        let mut retained: Vec<usize> =
            topics.iter().flat_map(|t| t.events.iter().copied()).filter(|index| *index < visible).collect();
        retained.sort_unstable();
        let trimmed = topics.iter().filter_map(|t| t.trimmed).max();
        match from {
            From::Latest => retained.clear(),
            From::Earliest => {}
            From::Time(time) => retained.retain(|index| self.events[*index].envelope.time_ms >= *time),
            From::Ago(ms) => {
                let time = self.now.wall_ms.saturating_sub(*ms);
                retained.retain(|index| self.events[*index].envelope.time_ms >= time);
            }
            From::Last(count) => drop(retained.drain(..retained.len().saturating_sub(*count as usize))),
            From::Offset(offset) => {
                retained.retain(|index| {
                    self.events[*index].retained.is_some_and(|position| position.offset >= offset.0)
                });
            }
            From::CheckedOffset(_) | From::CheckedTime(_) | From::LastPerTopicAfter(_) => {
                panic!("the driver does not start at {from:?}")
            }
            From::LastPerTopic => {
                let last = |topic: &Topic| topic.events.iter().copied().rfind(|index| *index < visible);
                retained.retain(|index| topics.iter().any(|topic| last(topic) == Some(*index)));
            }
            From::After(text) => {
                let cursor_index = self
                    .events
                    .iter()
                    .position(|e| e.retained.is_some() && e.cursor.is_some_and(|c| c.to_string() == *text));
                subscriber.expects_loss = match cursor_index {
                    Some(cursor_index) => trimmed.is_some_and(|trimmed| trimmed > cursor_index),
                    None => true,
                };
                for gap in self.gaps.iter().filter(|gap| gap.before.is_none() || gap.before > cursor_index) {
                    for pattern in patterns.iter().filter(|pattern| matches(pattern, &gap.key)) {
                        subscriber.allows_loss = true;
                        subscriber.expects_loss |=
                            gap.before.is_some() && (gap.is_deletion || pattern.contains(['*', '#']));
                    }
                }
                retained.retain(|index| cursor_index.is_none_or(|cursor_index| *index > cursor_index));
            }
        }
        subscriber.replay = retained.into();
        self.subscribers.insert(id, subscriber);
    }

    /// Records a gap if a message is routed through `amq.topic` but not retained under its routing key.
    /// `topics` are the topics that will retain the message.
    pub(super) fn record_unretained_gap(&mut self, envelope: &Envelope, frame: &Frame, topics: &[Name]) {
        let key = envelope.keys.first().cloned().unwrap_or_default();
        if !topics.contains(&key) && self.routes_of(envelope, frame).topic_exchange {
            // With a live subscriber, the gap is at the index of the live-only event. The caller appends
            // that event after one retained copy for each of `topics`.
            let copies = if self.has_live_subscriber(envelope, frame) { topics.len() } else { 0 };
            self.gaps.push(Gap { key, before: Some(self.events.len() + copies), is_deletion: false });
        }
    }

    /// Deletes a topic with its events and bindings. Returns whether it existed.
    pub(super) fn drop_topic(&mut self, name: &Name) -> bool {
        let target = BindTarget::Topic(name.clone());
        let before = std::rc::Rc::clone(&self.state.routing);
        std::rc::Rc::make_mut(&mut self.state.routing).unbind(|b| b.target == target);
        self.expect_removal_events(&before);
        self.record_deletion_gap(name);
        self.state.topics.remove(name).is_some()
    }

    /// Removes the events at `offsets`, or else all events. Returns how many the topic has afterwards.
    pub(crate) fn remove_events(&mut self, name: &Name, offsets: Option<&[u64]>) -> Option<usize> {
        let topic = std::rc::Rc::make_mut(self.state.topics.get_mut(name)?);
        let mut count = 0;
        for position in (0..topic.events.len()).rev() {
            if offsets.is_none_or(|offsets| offsets.contains(&topic.offsets[position])) {
                topic.removed.extend(topic.offsets.remove(position));
                self.events[topic.events.remove(position)?].is_withdrawn = true;
                count += 1;
            }
        }
        let remaining = topic.events.len();
        if count > 0 {
            self.count_removed(RemovalReason::Deleted, count);
            self.record_coverage("event removed by a client");
            self.skip_removed_events(name);
        }
        Some(remaining)
    }

    fn record_deletion_gap(&mut self, name: &Name) {
        let before =
            self.state.topics.get(name).and_then(|topic| topic.events.back().copied().or(topic.trimmed));
        if before.is_some() {
            self.gaps.push(Gap { key: name.clone(), before, is_deletion: true });
        }
    }

    pub(crate) fn unsubscribe(&mut self, id: u32) {
        self.subscribers.remove(&id);
    }

    /// Validates an item that a subscription received.
    pub(crate) fn accept_feed_item(&mut self, id: u32, item: &FeedItem) -> Result<(), String> {
        let subscriber = self.subscribers.get(&id).ok_or("unknown subscription")?;
        let event = match item {
            FeedItem::Lost { .. } if subscriber.expects_loss || subscriber.allows_loss => {
                let subscriber = self.subscribers.get_mut(&id).ok_or("unknown subscription")?;
                subscriber.expects_loss = false;
                subscriber.allows_loss = false;
                self.record_coverage("loss notice received");
                return Ok(());
            }
            FeedItem::Lost { .. } => return Err("unexpected loss notice".to_owned()),
            FeedItem::Event(_) if subscriber.expects_loss => {
                return Err("expected a loss notice, got an event".to_owned());
            }
            FeedItem::Event(event) => event.clone(),
        };
        if self.is_past_retention(&event) {
            self.record_coverage("event past retention");
            return Ok(());
        }
        let index = match subscriber.replay.front() {
            Some(index) => *index,
            None => {
                let matches_key = |index: &usize| subscriber.wants(&self.events[*index]);
                (subscriber.next..self.events.len())
                    .find(matches_key)
                    .ok_or("received an event that was never published")?
            }
        };
        self.check_event(index, &event)?;
        let expected = &self.events[index];
        // Live-only events are ordered but need not wait for durability.
        if expected.retained.is_some() && self.earliest_lsn(expected.gate) > self.synced {
            return Err(format!("{} is visible before it is durable", event.topic));
        }
        self.record_cursor(index, event.cursor)?;
        self.record_coverage(if self.events[index].retained.is_some() {
            "retained event received"
        } else {
            "live-only event received"
        });
        let subscriber = self.subscribers.get_mut(&id).ok_or("unknown subscription")?;
        if subscriber.replay.pop_front().is_some() {
            self.record_coverage("event replayed");
        } else {
            subscriber.next = index + 1;
        }
        Ok(())
    }

    /// Returns whether an event is past retention but still in a ring shared with another subscriber.
    fn is_past_retention(&self, event: &FeedEvent) -> bool {
        let index = self.events.iter().rposition(|e| e.retained.is_some() && e.cursor == Some(event.cursor));
        let Some((instance_id, index)) =
            index.and_then(|index| Some((self.events[index].retained?.instance_id, index)))
        else {
            return false;
        };
        let topic = self.state.topics.get(&event.topic).filter(|t| t.instance_id == instance_id);
        event.kept.is_some()
            && index < self.visible_before
            && !topic.is_some_and(|t| t.events.contains(&index))
    }

    /// Checks a received event's body, envelope and position against the expected event at `index`.
    fn check_event(&mut self, index: usize, event: &FeedEvent) -> Result<(), String> {
        let expected = &self.events[index];
        let body = text(&expected.frame);
        if event.frame.as_bytes() != expected.frame.as_bytes() {
            return Err(format!("event '{}', expected '{body}'", text(&event.frame)));
        }
        if event.topic != expected.key || event.envelope != expected.envelope {
            return Err(format!(
                "'{body}' has envelope {:?}, expected {:?}",
                event.envelope, expected.envelope
            ));
        }
        match (expected.retained, event.kept) {
            (Some(TopicPosition { instance_id, offset }), Some((id, actual))) if actual.0 == offset => {
                let topic = self.state.topics.get(&expected.key).filter(|t| t.instance_id == instance_id);
                if let Some(before) = topic.and_then(|t| t.id).filter(|before| *before != id) {
                    return Err(format!("id of topic {} changed from {before} to {id}", expected.key));
                }
                let position = (id.0, offset);
                let key = expected.key.clone();
                let uid = (instance_id, offset);
                if self.offsets.insert(position, uid).is_some_and(|before| before != uid) {
                    return Err(format!("offset {offset} of {key} was reused"));
                }
                if let Some(topic) = self.state.topics.get_mut(&key).filter(|t| t.instance_id == instance_id)
                {
                    std::rc::Rc::make_mut(topic).id = Some(id);
                }
                Ok(())
            }
            (None, None) => Ok(()),
            (expected_position, actual) => {
                Err(format!("'{body}' has position {actual:?}, expected {expected_position:?}"))
            }
        }
    }

    /// Records an event's cursor, checking that it is stable and that cursors increase.
    pub(super) fn record_cursor(&mut self, index: usize, cursor: Cursor) -> Result<(), String> {
        if let Some(before) = self.events[index].cursor.filter(|before| *before != cursor) {
            return Err(format!("event cursor changed from {before} to {cursor}"));
        }
        if self.events[index].retained.is_none() {
            return Ok(());
        }
        let before = self.events[..index].iter().rev().find_map(|e| e.retained.and(e.cursor));
        let after = self.events[index + 1..].iter().find_map(|e| e.retained.and(e.cursor));
        if before.is_some_and(|c| c.position >= cursor.position)
            || after.is_some_and(|c| c.position <= cursor.position)
        {
            return Err(format!("cursor {cursor} is not between {before:?} and {after:?}"));
        }
        self.events[index].cursor = Some(cursor);
        Ok(())
    }

    /// Checks that every subscription has received all visible events.
    pub(super) fn check_feeds_drained(&self) -> Result<(), String> {
        let visible = self.visible;
        for (id, subscriber) in &self.subscribers {
            let is_pending = subscriber.expects_loss
                || !subscriber.replay.is_empty()
                || (subscriber.next..visible).any(|index| subscriber.wants(&self.events[index]));
            if is_pending {
                return Err(format!("subscription {id} is missing items: {subscriber:?}, {visible} events"));
            }
        }
        Ok(())
    }

    /// Appends an event and returns its offset, if a topic retains it.
    pub(super) fn append(
        &mut self,
        topic: Option<Name>,
        envelope: Envelope,
        frame: Frame,
        gate: Gate,
    ) -> Option<u64> {
        let index = self.events.len();
        let envelope = without_moves(&envelope);
        let key = topic.clone().or(envelope.keys.first().cloned()).unwrap_or_default();
        let retained = topic.and_then(|name| {
            let topic = std::rc::Rc::make_mut(self.state.topics.get_mut(&name)?);
            topic.events.push_back(index);
            topic.offsets.push_back(topic.next);
            topic.next += 1;
            Some(TopicPosition { instance_id: topic.instance_id, offset: topic.next - 1 })
        });
        let time_ms = if retained.is_some() { self.now.wall_ms } else { envelope.time_ms };
        let envelope = Envelope { time_ms, ..envelope };
        self.events.push(Event { key, retained, envelope, frame, gate, cursor: None, is_withdrawn: false });
        retained.map(|position| position.offset)
    }

    /// Applies retention and deletes idle topics, once per second.
    pub(super) fn apply_topic_retention(&mut self, limits: &Limits) {
        if self.now.mono_ms < self.next_retention_ms {
            return;
        }
        self.next_retention_ms = self.now.mono_ms + 1000;
        let mut idle = Vec::new();
        let names: Vec<Name> = self.state.topics.keys().cloned().collect();
        for name in names {
            let has_subscriber = self.subscribers.values().any(|r| r.patterns.contains(&name));
            let target = BindTarget::Topic(name.clone());
            let is_bound = self.state.routing.bindings.iter().any(|b| b.target == target);
            let kept_from = self.age_out_events(&name, limits);
            let Some(topic) = self.state.topics.get_mut(&name) else { continue };
            let age = topic.spec.age_ms_max.unwrap_or(limits.topic_age_ms_max);
            let bytes_max = topic.spec.bytes_max.unwrap_or(limits.topic_bytes_max);
            let size = |index: &usize| self.events[*index].frame.as_bytes().len() as u64;
            let mut bytes: u64 = topic.events.iter().map(size).sum();
            let mut updated = (**topic).clone();
            while let Some(index) = updated.events.front().copied() {
                let is_expired = self.events[index].envelope.time_ms < self.now.wall_ms.saturating_sub(age);
                if (!is_expired || updated.first() >= kept_from) && bytes <= bytes_max {
                    break;
                }
                bytes -= size(&index);
                updated.events.pop_front();
                updated.offsets.pop_front();
                updated.trimmed = Some(index);
                *self.coverage.entry("event removed by retention").or_default() += 1;
            }
            let first = updated.first();
            let has_groups = self.state.groups.keys().any(|key| key.topic == name);
            let was_empty = topic.events.is_empty() && !has_groups;
            updated.idle_ms = (was_empty && !topic.declared && !has_subscriber && !is_bound)
                .then_some(topic.idle_ms.unwrap_or(self.now.mono_ms));
            if updated.idle_ms.is_some_and(|since| self.now.mono_ms - since >= limits.topic_idle_ms) {
                idle.push(name.clone());
            }
            *topic = updated.into();
            self.apply_retention_to_groups(&name, first);
        }
        for name in idle {
            self.drop_topic(&name);
            self.record_coverage("idle topic deleted");
        }
    }
}
