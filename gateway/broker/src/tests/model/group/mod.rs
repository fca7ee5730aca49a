//! The reference model of consumer groups. It tracks which offsets are settled and the state of all others.
//! The `reconcile` module checks what the broker is free to choose, such as retry jitter and when to drop an
//! expired event.

mod age_limit;
mod delivery;
mod ordering;
mod reconcile;
mod settle;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub(super) use age_limit::AgedOut;
pub(crate) use reconcile::StoredGroup;

use super::topic::Topic;
use super::{ExpectedReply, Gate, Lease, Model, Waiter};
use crate::shard::queue::Recipient;
use crate::types::definition::TopicSpec;
use crate::types::group::{Distribution, Filter, GroupCounts, GroupSpec, GroupStart, KeySource, Member};
use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
use crate::types::message::DeathReason;
use crate::types::name::Name;
use crate::types::request::{Consume, Fetch};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    pub(crate) topic: Name,
    pub(crate) group: Name,
}

/// Identifies a consumer or a pull.
pub(super) type MemberKey = (ConnectionId, ConsumerId);

#[derive(Clone)]
pub(crate) struct ModelMember {
    pub(super) filter: Option<std::sync::Arc<dyn Filter>>,
    /// The member's position in join order.
    pub(super) join_index: u64,
}

impl std::fmt::Debug for ModelMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {}", self.join_index)
    }
}

/// A failed event's attempt count, and the range in which its retry must fall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetryWindow {
    pub(super) attempts: u32,
    /// Wall time in ms, or 0 for an immediate retry.
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

/// The member that last received a sticky key.
#[derive(Debug, Clone)]
struct StickyOwner {
    member: MemberKey,
    /// The group's join count at that delivery.
    join_count: u64,
    pass: usize,
}

/// The expected state of one group.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    pub(crate) spec: GroupSpec,
    /// Distinguishes this group from earlier ones with the same name.
    pub(super) instance_id: u64,
    /// When the group's definition becomes durable.
    pub(super) gate: Gate,
    /// The lowest unsettled offset.
    pub(crate) floor: u64,
    /// Settled offsets at or above the floor.
    pub(crate) settled: BTreeSet<u64>,
    pub(crate) failed: BTreeMap<u64, RetryWindow>,
    pub(crate) counts: GroupCounts,
    /// The filter of a filtered group's first member. It is empty if that member had none.
    filter: Option<String>,
    /// No offset at or above this has ever been delivered, expired or skipped.
    high_water_mark: u64,
    /// One past the highest offset delivered since the last restart.
    delivered_below: u64,

    // The remaining fields are reset on restart.
    pub(crate) leases: BTreeMap<u64, Lease>,
    /// Events that are dead-lettered once the broker has read their bodies.
    pub(crate) dead_letters: BTreeMap<u64, DeathReason>,
    /// How often each event was settled as undeliverable.
    undeliverable: BTreeMap<u64, u32>,
    /// The recipients that refused each event as undeliverable, in a group without a dead-letter topic.
    refusals: BTreeSet<(u64, Recipient)>,
    pub(crate) members: BTreeMap<MemberKey, ModelMember>,
    /// Every consumer that was a member at some point in this pass.
    members_during_pass: BTreeMap<MemberKey, ModelMember>,
    /// The number of times that a member has joined.
    join_count: u64,
    /// The number of joins before this pass.
    join_count_before_pass: u64,
    /// The last recipient of each sticky key.
    sticky_owners: BTreeMap<String, StickyOwner>,
    /// Deliveries below this offset must be flagged as redelivered.
    redelivered_below: u64,
}

impl Group {
    fn new(spec: GroupSpec, instance_id: u64, floor: u64, gate: Gate) -> Self {
        Self {
            spec,
            instance_id,
            gate,
            floor,
            settled: BTreeSet::new(),
            failed: BTreeMap::new(),
            counts: GroupCounts::default(),
            filter: None,
            high_water_mark: floor,
            delivered_below: 0,
            leases: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            undeliverable: BTreeMap::new(),
            refusals: BTreeSet::new(),
            members: BTreeMap::new(),
            members_during_pass: BTreeMap::new(),
            join_count: 0,
            join_count_before_pass: 0,
            sticky_owners: BTreeMap::new(),
            redelivered_below: 0,
        }
    }

    pub(super) fn is_unsettled(&self, offset: u64) -> bool {
        offset >= self.floor && !self.settled.contains(&offset)
    }

    /// Whether an event can be delivered as soon as a member is available.
    fn is_ready(&self, offset: u64, wall_ms: u64) -> bool {
        self.is_unsettled(offset)
            && !self.leases.contains_key(&offset)
            && !self.dead_letters.contains_key(&offset)
            && self.failed.get(&offset).is_none_or(|retry| retry.earliest_ms <= wall_ms)
    }

    fn attempts(&self, offset: u64) -> u32 {
        self.failed.get(&offset).map_or(0, |retry| retry.attempts)
    }

    /// Counts the failed events that wait for their retry.
    pub(crate) fn awaiting_retry(&self, wall_ms: u64) -> u64 {
        self.failed.values().filter(|retry| retry.latest_ms > wall_ms).count() as u64
    }

    /// Settles offsets and returns how many were unsettled before.
    fn settle(&mut self, offsets: &[u64]) -> u64 {
        let mut count = 0;
        for offset in offsets {
            if self.is_unsettled(*offset) {
                self.settled.insert(*offset);
                count += 1;
            }
            self.failed.remove(offset);
            self.undeliverable.remove(offset);
        }
        while self.settled.remove(&self.floor) {
            self.floor += 1;
        }
        count
    }

    /// Applies the removal of all events below `first`.
    fn apply_retention(&mut self, first: u64) {
        if first <= self.floor {
            return;
        }
        let retained = self.settled.split_off(&first);
        let settled = std::mem::replace(&mut self.settled, retained).len() as u64;
        self.counts.lost += first - self.floor - settled;
        self.floor = first;
        while self.settled.remove(&self.floor) {
            self.floor += 1;
        }
        self.failed = self.failed.split_off(&self.floor);
        self.dead_letters = self.dead_letters.split_off(&self.floor);
    }

    /// Resets the volatile state. Only a `clean` shutdown guarantees the redelivered flag of earlier
    /// deliveries.
    pub(super) fn restart(&mut self, clean: bool) {
        self.redelivered_below = if clean { self.redelivered_below.max(self.delivered_below) } else { 0 };
        self.delivered_below = 0;
        self.gate = Gate::Immediate;
        self.leases.clear();
        self.dead_letters.clear();
        self.undeliverable.clear();
        self.refusals.clear();
        self.members.clear();
        self.members_during_pass.clear();
        self.sticky_owners.clear();
    }

    /// Whether any member has refused the event as undeliverable.
    fn is_refused(&self, offset: u64) -> bool {
        self.refusals.iter().any(|(refused, _)| *refused == offset)
    }

    fn is_load_balanced(&self) -> bool {
        self.spec.distribution == Distribution::LoadBalance || self.is_ordered()
    }

    fn is_ordered(&self) -> bool {
        self.spec.distribution == Distribution::Ordered
    }

    /// Whether the members share a filter, and the group skips what it rejects.
    fn is_filtered(&self) -> bool {
        self.spec.distribution == Distribution::Filtered || self.is_ordered()
    }

    /// Returns the attribute that holds the key, if the group is sticky by attribute.
    fn sticky_attribute(&self) -> Option<&Name> {
        match &self.spec.distribution {
            Distribution::Sticky(KeySource::Attribute(name)) => Some(name),
            _ => None,
        }
    }
}

/// Resolves a start position to an offset.
pub(super) fn start_offset(topic: &Topic, model: &Model, start: GroupStart) -> u64 {
    let first = topic.first();
    let next = topic.next;
    match start {
        GroupStart::Earliest => first,
        GroupStart::Latest => next,
        GroupStart::Offset(offset) => offset.0.clamp(first, next),
        GroupStart::After(_) => panic!("the driver starts no group at a cursor"),
        GroupStart::Time(time_ms) => {
            let is_at_or_after = |index: &usize| model.events[*index].envelope.time_ms >= time_ms;
            topic.events.iter().position(is_at_or_after).map_or(next, |position| topic.offset_at(position))
        }
    }
}

impl Model {
    pub(super) fn group_mut(&mut self, key: &GroupKey) -> Option<&mut Group> {
        self.state.groups.get_mut(key).map(Rc::make_mut)
    }

    pub(super) fn group_keys(&self) -> Vec<GroupKey> {
        self.state.groups.keys().cloned().collect()
    }

    /// Finds a group by the instance id that a consumer or pull refers to.
    pub(super) fn group_of(&self, instance_id: u64) -> Option<GroupKey> {
        self.state
            .groups
            .iter()
            .find(|(_, group)| group.instance_id == instance_id)
            .map(|(key, _)| key.clone())
    }

    pub(super) fn declare_group(&mut self, spec: &GroupSpec) -> (Gate, ExpectedReply) {
        let key = GroupKey { topic: spec.topic.clone(), group: spec.name.clone() };
        if let Some(group) = self.state.groups.get(&key) {
            return match group.spec.check_equal(spec) {
                Ok(()) => (Gate::Immediate, ExpectedReply::Group),
                Err(_) => (Gate::Immediate, ExpectedReply::Error("inequivalent")),
            };
        }
        if !self.state.topics.contains_key(&spec.topic) {
            self.create_topic(TopicSpec { name: spec.topic.clone(), age_ms_max: None, bytes_max: None });
        }
        let floor =
            self.state.topics.get(&spec.topic).map_or(0, |topic| start_offset(topic, self, spec.start));
        let group = Group::new(spec.clone(), self.allocate_uid(), floor, Gate::Logged(self.pass()));
        self.state.groups.insert(key, Rc::new(group));
        self.skip_removed_events(&spec.topic);
        (Gate::Logged(self.pass()), ExpectedReply::Group)
    }

    pub(super) fn delete_group(&mut self, topic: &Name, name: &Name) -> (Gate, ExpectedReply) {
        let key = GroupKey { topic: topic.clone(), group: name.clone() };
        let Some(lag) = self.state.groups.get(&key).map(|group| self.lag(group)) else {
            return (Gate::Immediate, ExpectedReply::Error("not found"));
        };
        let order_group = self.allocate_uid();
        self.drop_group(&key, order_group);
        (Gate::Logged(self.pass()), ExpectedReply::Removed(lag))
    }

    fn drop_group(&mut self, key: &GroupKey, order_group: u64) {
        let Some(instance_id) = self.state.groups.get(key).map(|group| group.instance_id) else { return };
        self.cancel_consumers_of(instance_id, order_group);
        self.state.groups.remove(key);
        self.remove_idle_consumers();
    }

    /// Removes the groups of a deleted topic.
    pub(super) fn drop_groups_of(&mut self, topic: &Name) {
        let order_group = self.allocate_uid();
        for key in self.group_keys().into_iter().filter(|key| key.topic == *topic) {
            self.drop_group(&key, order_group);
        }
    }

    pub(super) fn seek_group(&mut self, topic: &Name, name: &Name, to: GroupStart) -> (Gate, ExpectedReply) {
        let key = GroupKey { topic: topic.clone(), group: name.clone() };
        let floor = self.state.topics.get(topic).map_or(0, |topic| start_offset(topic, self, to));
        let Some(group) = self.group_mut(&key) else {
            return (Gate::Immediate, ExpectedReply::Error("not found"));
        };
        group.floor = floor;
        group.settled.clear();
        group.failed.clear();
        group.leases.clear();
        group.dead_letters.clear();
        group.undeliverable.clear();
        group.refusals.clear();
        group.sticky_owners.clear();
        group.redelivered_below = group.redelivered_below.max(group.delivered_below);
        self.skip_removed_events(topic);
        self.remove_idle_consumers();
        (Gate::Logged(self.pass()), ExpectedReply::Group)
    }

    /// Returns the number of events that a group has not settled.
    pub(crate) fn lag(&self, group: &Group) -> u64 {
        let next = self.state.topics.get(&group.spec.topic).map_or(0, |topic| topic.next);
        next.saturating_sub(group.floor).saturating_sub(group.settled.len() as u64)
    }

    /// Settles the events that clients have removed in the groups of their topic, without counting them.
    pub(super) fn skip_removed_events(&mut self, topic: &Name) {
        let removed: Vec<u64> =
            self.state.topics.get(topic).iter().flat_map(|t| &t.removed).copied().collect();
        for key in self.group_keys().into_iter().filter(|key| key.topic == *topic) {
            let Some(group) = self.group_mut(&key) else { continue };
            group.dead_letters.retain(|offset, _| !removed.contains(offset));
            if group.settle(&removed) > 0 {
                self.record_coverage("group skipped a removed event");
            }
        }
    }

    /// Updates a topic's groups after retention has removed the events below `first`.
    pub(super) fn apply_retention_to_groups(&mut self, topic: &Name, first: u64) {
        for key in self.group_keys().into_iter().filter(|key| key.topic == *topic) {
            let Some(group) = self.group_mut(&key) else { continue };
            let lost = group.counts.lost;
            group.apply_retention(first);
            if group.counts.lost > lost {
                self.record_coverage("group lost events to retention");
            }
        }
    }

    pub(super) fn consume_group(
        &mut self,
        id: ConnectionId,
        consume: &Consume,
        member: &Member,
    ) -> ExpectedReply {
        let key = GroupKey { topic: consume.queue.clone(), group: member.group.clone() };
        let Some(group) = self.state.groups.get(&key) else { return ExpectedReply::Error("not found") };
        let instance_id = group.instance_id;
        let lease_ms = group.spec.lease_ms;
        if !self.shares_filter(&key, member) {
            return ExpectedReply::Error("inequivalent");
        }
        let consume = Consume { lease_ms: consume.lease_ms.or(lease_ms), ..consume.clone() };
        let reply = self.start_consumer(id, &consume, instance_id);
        if reply == ExpectedReply::Done {
            self.join_group(&key, (id, consume.consumer), member);
        }
        reply
    }

    /// Returns whether a member has its group's filter, which the first member of a filtered group sets.
    fn shares_filter(&mut self, key: &GroupKey, member: &Member) -> bool {
        let filtered = self.group_mut(key).filter(|group| group.is_filtered());
        let Some(group) = filtered else { return true };
        let given = member.filter.as_ref().map(|filter| filter.describe()).unwrap_or_default();
        *group.filter.get_or_insert_with(|| given.clone()) == given
    }

    fn join_group(&mut self, key: &GroupKey, member_key: MemberKey, member: &Member) {
        let Some(group) = self.group_mut(key) else { return };
        if group.members.contains_key(&member_key) {
            return;
        }
        group.join_count += 1;
        let joined = ModelMember { filter: member.filter.clone(), join_index: group.join_count };
        group.members_during_pass.insert(member_key, joined.clone());
        group.members.insert(member_key, joined);
    }

    pub(super) fn fetch_group(
        &mut self,
        id: ConnectionId,
        request: RequestId,
        fetch: &Fetch,
        member: &Member,
    ) {
        let key = GroupKey { topic: fetch.queue.clone(), group: member.group.clone() };
        let Some(group) = self.state.groups.get(&key) else {
            let reply = super::ExpectedEffect::Reply(request, ExpectedReply::Error("not found"), None);
            return self.expect(id, Gate::Immediate, reply);
        };
        let instance_id = group.instance_id;
        let lease_ms = group.spec.lease_ms;
        if !self.shares_filter(&key, member) {
            let reply = super::ExpectedEffect::Reply(request, ExpectedReply::Error("inequivalent"), None);
            return self.expect(id, Gate::Immediate, reply);
        }
        let fetch = Fetch { lease_ms: fetch.lease_ms.or(lease_ms), ..fetch.clone() };
        if self.start_pull(id, request, &fetch, instance_id) {
            self.join_group(&key, (id, fetch.consumer), member);
        }
    }

    /// Removes the members that have neither an active consumer nor a waiting pull.
    pub(super) fn remove_idle_members(&mut self) {
        let mut departed = Vec::new();
        for (key, group) in &self.state.groups {
            for &(connection_id, consumer_id) in group.members.keys() {
                let consumer =
                    self.connections.get(&connection_id).and_then(|c| c.consumers.get(&consumer_id));
                let active = consumer.is_some_and(|c| c.active && c.instance_id == group.instance_id);
                let is_member_pull = |w: &&Waiter| {
                    w.connection == connection_id
                        && w.fetch.consumer == consumer_id
                        && w.instance_id == group.instance_id
                        && !w.source_deleted
                };
                if !active && !self.waiters.iter().any(|w| is_member_pull(&w)) {
                    departed.push((key.clone(), (connection_id, consumer_id)));
                }
            }
        }
        for (key, member_key) in departed {
            if let Some(group) = self.group_mut(&key) {
                group.members.remove(&member_key);
            }
        }
    }

    pub(super) fn forget_group_refusals(&mut self, recipient: Recipient) {
        for group in self.state.groups.values_mut().filter(|group| !group.refusals.is_empty()) {
            Rc::make_mut(group).refusals.retain(|(_, other)| *other != recipient);
        }
    }

    /// Resets the per-pass membership history.
    pub(super) fn end_group_pass(&mut self) {
        for key in self.group_keys() {
            if let Some(group) = self.group_mut(&key) {
                group.members_during_pass = group.members.clone();
                group.join_count_before_pass = group.join_count;
            }
        }
    }

    /// Expires the leases that are due by `until_ms`.
    pub(super) fn expire_group_leases(&mut self, until_ms: u64) {
        let mono_ms = self.now.mono_ms.min(until_ms);
        for key in self.group_keys() {
            let due: Vec<u64> = self.state.groups[&key]
                .leases
                .iter()
                .filter(|(_, lease)| lease.deadline_ms.is_some_and(|due| due <= mono_ms))
                .map(|(offset, _)| *offset)
                .collect();
            if !due.is_empty() {
                self.record_coverage("group lease expired");
                self.fail_group_deliveries(&key, &due, Some(0));
            }
        }
    }

    /// Returns the monotonic times of all pending lease expiries, retries and TTLs.
    pub(super) fn group_deadlines(&self) -> impl Iterator<Item = u64> + '_ {
        let now = self.now;
        self.state.groups.values().flat_map(move |group| {
            let retries = group.failed.values().map(|w| w.latest_ms).filter(move |due| *due > now.wall_ms);
            let retries = retries.map(move |due| now.mono_ms + due - now.wall_ms);
            let topic = self.state.topics.get(&group.spec.topic);
            let events =
                topic.into_iter().flat_map(|topic| &topic.events).map(|index| &self.events[*index].envelope);
            let expiries = events
                .flat_map(move |e| [e.expires_at_ms, group.spec.ttl_ms.map_or(0, |ttl| e.time_ms + ttl)]);
            let expiries = expiries
                .filter(move |end| *end > now.wall_ms)
                .map(move |end| now.mono_ms + end - now.wall_ms);
            group.leases.values().filter_map(|lease| lease.deadline_ms).chain(retries).chain(expiries)
        })
    }
}
