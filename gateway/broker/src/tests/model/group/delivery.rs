//! Checks a group's deliveries: recipient, order and attempt count, and that no available member is left
//! idle.
//!
//! A member *refuses* an event by settling it as undeliverable. A group's *floor* is its lowest unsettled
//! offset.

use std::rc::Rc;

use super::{Group, GroupKey, MemberKey, StickyOwner};
use crate::limits::GROUP_GAP_MAX;
use crate::tests::model::consumer::{DeliveryOptions, options_of};
use crate::tests::model::driver::text;
use crate::tests::model::{Lease, Model, Waiter};
use crate::types::group::Distribution;
use crate::types::ids::ConnectionId;
use crate::types::message::{Delivery, Envelope, Position};
use crate::types::name::Name;

impl Model {
    /// Returns an event's index in `Model::events`.
    pub(super) fn event_index(&self, topic: &Name, offset: u64) -> Option<usize> {
        let topic = self.state.topics.get(topic)?;
        topic.events.get(topic.offsets.binary_search(&offset).ok()?).copied()
    }

    /// Whether an event has outlived its own TTL or the group's.
    pub(super) fn is_event_expired(&self, group: &Group, offset: u64) -> bool {
        let Some(index) = self.event_index(&group.spec.topic, offset) else { return false };
        let event = &self.events[index].envelope;
        let now = self.now.wall_ms;
        let group_ttl_elapsed = group.spec.ttl_ms.is_some_and(|ttl| event.time_ms + ttl <= now);
        group_ttl_elapsed || (event.expires_at_ms != 0 && event.expires_at_ms <= now)
    }

    fn has_refused(&self, group: &Group, (connection, consumer): MemberKey, offset: u64) -> bool {
        group.refusals.contains(&(offset, self.recipient(connection, consumer)))
    }

    /// Returns the attribute value by which a sticky group assigns an event to a member.
    fn sticky_key_of(&self, group: &Group, offset: u64) -> Option<String> {
        let index = self.event_index(&group.spec.topic, offset)?;
        self.events[index].frame.attr(group.sticky_attribute()?).map(str::to_owned)
    }

    /// Whether the filter of any of these members matches an event.
    pub(super) fn matches_any_filter<'a>(
        &self,
        group: &Group,
        offset: u64,
        members: impl Iterator<Item = &'a super::ModelMember>,
    ) -> bool {
        let Some(index) = self.event_index(&group.spec.topic, offset) else { return false };
        let event = &self.events[index];
        let mut members = members;
        members.any(|member| member.filter.as_ref().is_none_or(|f| f.matches(&event.envelope, &event.frame)))
    }

    /// Checks the order and content of a delivery, then applies it.
    pub(in crate::tests::model) fn accept_group_delivery(
        &mut self,
        key: &GroupKey,
        member_key: MemberKey,
        options: DeliveryOptions,
        delivery: &Delivery,
    ) -> Result<(), String> {
        let now = self.now;
        let group = Rc::clone(self.state.groups.get(key).ok_or("the group does not exist")?);
        let Position::Queue(seq) = delivery.position else {
            return Err("expected a queue position".to_owned());
        };
        let offset = seq.0;
        let index = self.event_index(&key.topic, offset).ok_or(format!("event {offset} is not retained"))?;
        let event = &self.events[index];
        if self.earliest_lsn(event.gate) > self.synced || self.earliest_lsn(group.gate) > self.synced {
            return Err(format!("event {offset} is delivered before it is durable"));
        }
        if !group.is_ready(offset, now.wall_ms) {
            return Err(format!("event {offset} is not ready: {group:?}"));
        }
        if self.is_event_expired(&group, offset) {
            return Err(format!("event {offset} has expired"));
        }
        if offset >= group.floor + GROUP_GAP_MAX {
            return Err("delivery exceeds the gap limit".to_owned());
        }
        if event.frame.as_bytes() != delivery.frame.as_bytes() {
            return Err(format!(
                "event {offset} has body '{}', expected '{}'",
                text(&delivery.frame),
                text(&event.frame)
            ));
        }
        let attempts = group.attempts(offset);
        let expected = Envelope { attempts, ..event.envelope.clone() };
        if delivery.envelope != expected || delivery.attempt != attempts + 1 {
            return Err(format!(
                "event {offset} has envelope {:?} and attempt {}, expected {expected:?} and attempt {}",
                delivery.envelope,
                delivery.attempt,
                attempts + 1
            ));
        }
        let must_flag = attempts > 0 || offset < group.redelivered_below;
        let must_not_flag = group.is_load_balanced() && attempts == 0 && offset >= group.high_water_mark;
        if (must_flag && !delivery.redelivered) || (must_not_flag && delivery.redelivered) {
            return Err(format!(
                "unexpected redelivered flag {} (required below {}, high-water mark {})",
                delivery.redelivered, group.redelivered_below, group.high_water_mark
            ));
        }
        if delivery.token.is_some() != (options.tokens && !options.auto_ack) {
            return Err(format!("unexpected token {:?}", delivery.token));
        }
        if delivery.origin.name != key.topic || delivery.origin.seq != offset {
            return Err(format!("unexpected origin {:?}", delivery.origin));
        }
        if !group.members_during_pass.contains_key(&member_key) {
            return Err("the recipient is not a member".to_owned());
        }
        if self.has_refused(&group, member_key, offset) {
            return Err(format!("event {offset} was delivered to a member that refused it"));
        }
        self.check_distribution(&group, member_key, offset)?;
        let sticky_key = self.sticky_key_of(&group, offset);
        let pass = self.pass();
        let deadline_ms = options.lease_ms.map(|lease| now.mono_ms + lease);
        let (connection, consumer) = member_key;
        let lease = Lease { connection, consumer, deadline_ms, token: delivery.token };
        let redelivered = delivery.redelivered;
        let Some(group) = self.group_mut(key) else { return Ok(()) };
        if let Some(sticky_key) = sticky_key.filter(|_| !group.is_refused(offset)) {
            let join_count = group.join_count;
            group.sticky_owners.insert(sticky_key, StickyOwner { member: member_key, join_count, pass });
        }
        group.high_water_mark = group.high_water_mark.max(offset + 1);
        group.delivered_below = group.delivered_below.max(offset + 1);
        if options.auto_ack {
            group.settle(&[offset]);
        } else {
            group.leases.insert(offset, lease);
        }
        self.record_coverage(if redelivered { "group event redelivered" } else { "group event delivered" });
        Ok(())
    }

    /// Checks and applies the events that the broker selected for a pull. `is_uncached` means that bodies may
    /// have to be read first, so the reply may omit ready events.
    pub(crate) fn accept_events(
        &mut self,
        key: &GroupKey,
        id: ConnectionId,
        waiter: &Waiter,
        messages: &[Delivery],
        remaining: u64,
        is_uncached: bool,
    ) -> Result<(), String> {
        let fetch = &waiter.fetch;
        let before = self.state.clone();
        let options = options_of(fetch);
        for delivery in messages {
            if let Err(error) = self.accept_group_delivery(key, (id, fetch.consumer), options, delivery) {
                self.state = before;
                return Err(error);
            }
        }
        let group = &self.state.groups[key];
        let timed_out = messages.is_empty() && waiter.deadline_ms < self.now.mono_ms;
        let is_short = messages.len() < fetch.max as usize && group.is_load_balanced() && !timed_out;
        let error = match self.deliverable_event(group, |member| *member == (id, fetch.consumer)) {
            Some(offset) if is_short && self.is_delivering() && (messages.is_empty() || !is_uncached) => {
                Some(format!("the pull omitted ready event {offset}"))
            }
            _ if messages.len() > fetch.max as usize => Some("more events than requested".to_owned()),
            _ if messages.is_empty() && waiter.deadline_ms > self.now.mono_ms => {
                Some("empty reply before the deadline".to_owned())
            }
            // The count may predate a retention sweep, so only an upper bound is checked.
            _ if remaining > self.state.topics[&key.topic].next => {
                Some(format!("remaining count {remaining} exceeds the topic length"))
            }
            _ => None,
        };
        if let Some(error) = error {
            self.state = before;
            return Err(error);
        }
        self.record_coverage(if messages.is_empty() { "empty group pull" } else { "pulled from a group" });
        Ok(())
    }

    /// Checks that the group's distribution assigns the event to this member, and that no earlier event is
    /// due first.
    fn check_distribution(
        &mut self,
        group: &Group,
        member_key: MemberKey,
        offset: u64,
    ) -> Result<(), String> {
        let is_ready = |other: &u64| {
            group.is_ready(*other, self.now.wall_ms)
                && !self.is_event_expired(group, *other)
                && !self.has_refused(group, member_key, *other)
        };
        match &group.spec.distribution {
            Distribution::LoadBalance | Distribution::Ordered => {
                let mut earlier = (group.floor..offset).filter(is_ready);
                if let Some(first) = earlier.find(|other| self.has_turn(group, *other)) {
                    return Err(format!("event {offset} was delivered before {first}"));
                }
                if group.is_ordered() {
                    self.check_key_order(group, offset)?;
                }
            }
            // A refused event may go to a member that does not own its key.
            Distribution::Sticky(_) if group.is_refused(offset) => {}
            Distribution::Sticky(_) => {
                let Some(key) = self.sticky_key_of(group, offset) else { return Ok(()) };
                let has_same_key =
                    |offset: &u64| self.sticky_key_of(group, *offset).as_deref() == Some(key.as_str());
                if let Some(first) = (group.floor..offset).filter(has_same_key).find(|offset| {
                    group.attempts(*offset) == 0 && is_ready(offset) && !group.is_refused(*offset)
                }) {
                    return Err(format!("event {offset} of key {key} was delivered before {first}"));
                }
                // A pull may have been served before the other deliveries observed in this pass.
                let is_pull = self.waiters.iter().any(|w| (w.connection, w.fetch.consumer) == member_key);
                if let Some(StickyOwner { member: owner, join_count, pass }) = group.sticky_owners.get(&key)
                    && !(is_pull && *pass == self.pass())
                    && let Some(current) = group.members.get(owner)
                    && current.join_index <= *join_count
                    && *owner != member_key
                    && group
                        .members_during_pass
                        .get(&member_key)
                        .is_none_or(|member| member.join_index <= *join_count)
                {
                    return Err(format!(
                        "event {offset} of key {key} went to {member_key:?}, expected owner {owner:?}"
                    ));
                }
                self.record_coverage("sticky event delivered");
            }
            Distribution::Filtered => {
                if !self.matches_any_filter(
                    group,
                    offset,
                    group.members_during_pass.get(&member_key).into_iter(),
                ) {
                    return Err(format!("event {offset} does not match the member's filter"));
                }
                self.record_coverage("filtered event delivered");
            }
        }
        Ok(())
    }

    /// Returns an event that must be delivered now to one of the available members.
    pub(crate) fn deliverable_event(
        &self,
        group: &Group,
        is_available: impl Fn(&MemberKey) -> bool,
    ) -> Option<u64> {
        let topic = self
            .state
            .topics
            .get(&group.spec.topic)
            .filter(|_| self.latest_lsn(group.gate) <= self.durable)?;
        let end = topic.next.min(group.floor + GROUP_GAP_MAX);
        let durable = |offset: &u64| {
            let index = self.event_index(&group.spec.topic, *offset);
            index.is_some_and(|index| self.latest_lsn(self.events[index].gate) <= self.durable)
        };
        let has_recipient = |offset: &u64| {
            let eligible = group
                .members
                .iter()
                .filter(|(key, _)| is_available(key) && !self.has_refused(group, **key, *offset));
            match group.spec.distribution {
                Distribution::Filtered => {
                    self.matches_any_filter(group, *offset, eligible.map(|(_, member)| member))
                }
                _ => eligible.count() > 0,
            }
        };
        let is_ready = |offset: &u64| {
            group.is_ready(*offset, self.now.wall_ms)
                && group.failed.get(offset).is_none_or(|w| w.latest_ms <= self.now.wall_ms)
                && !self.is_event_expired(group, *offset)
                && self.has_turn(group, *offset)
        };
        (group.floor..end).find(|offset| durable(offset) && is_ready(offset) && has_recipient(offset))
    }

    /// Checks that no event is left waiting while members can receive it.
    pub(crate) fn check_groups_drained(&self) -> Result<(), String> {
        if !self.is_delivering() {
            return Ok(());
        }
        for (key, group) in &self.state.groups {
            let has_waiting_pull = |member_key: &MemberKey| {
                let is_member_pull = |w: &Waiter| (w.connection, w.fetch.consumer) == *member_key;
                self.waiters.iter().any(|w| w.instance_id == group.instance_id && is_member_pull(w))
            };
            let is_available = |member_key: &MemberKey| {
                let (connection_id, consumer_id) = *member_key;
                let consumer = self
                    .connections
                    .get(&connection_id)
                    .and_then(|c| Some((c, c.consumers.get(&consumer_id)?)));
                has_waiting_pull(member_key)
                    || consumer.is_some_and(|(connection, consumer)| {
                        self.can_receive(connection_id, consumer_id, consumer)
                            && (!self.is_constrained || !connection.awaits_pulls())
                    })
            };
            let must_deliver = match group.is_load_balanced() {
                true => group.members.keys().any(is_available),
                false => !group.members.is_empty() && group.members.keys().all(is_available),
            };
            if let Some(offset) = must_deliver.then(|| self.deliverable_event(group, is_available)).flatten()
            {
                return Err(format!(
                    "event {offset} of {key:?} was not delivered to an available member: {group:?}"
                ));
            }
        }
        Ok(())
    }
}
