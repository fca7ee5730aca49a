//! Compares the broker's groups with the model after each pass. Choices that the broker is free to make are
//! checked and then copied into the model.

use std::collections::BTreeMap;

use framegate_frame::Frame;
use framegate_storage::BodyRef;

use super::{GroupKey, ModelMember};
use crate::limits::DEATHS_MAX;
use crate::tests::model::{Gate, Model, QueueTimer};
use crate::types::definition::TopicSpec;
use crate::types::group::GroupCounts;
use crate::types::message::{Death, DeathReason, Envelope};
use crate::types::name::Name;

/// A group's durable state in the broker.
#[derive(Debug)]
pub(crate) struct StoredGroup {
    pub(crate) floor: u64,
    pub(crate) settled: Vec<u64>,
    /// The offset, attempt count and retry time (wall clock) of each failed event.
    pub(crate) failed: Vec<(u64, u32, u64)>,
    pub(crate) counts: GroupCounts,
}

impl StoredGroup {
    fn is_settled(&self, offset: u64) -> bool {
        offset < self.floor || self.settled.contains(&offset)
    }
}

impl Model {
    /// Checks the events that `arrived` in dead-letter topics, in log order. Each must be a pending dead
    /// letter whose original is now settled. Each comes with the timers of this pass that preceded it.
    ///
    /// `actual` is the broker's state of each group, and `bodies` has the body locations of the originals, by
    /// group and offset.
    pub(crate) fn reconcile_dead_letters(
        &mut self,
        arrived: Vec<(Name, Envelope, BodyRef, Vec<QueueTimer>)>,
        actual: &BTreeMap<GroupKey, StoredGroup>,
        bodies: &BTreeMap<(GroupKey, u64), BodyRef>,
    ) -> Result<(), String> {
        for (topic, envelope, body, earlier_timers) in arrived {
            let matching = self.group_keys().into_iter().find_map(|key| {
                let group = &self.state.groups[&key];
                let targets_topic = group.spec.dead_letter_topic.as_ref() == Some(&topic);
                let is_settled =
                    |offset: &u64| actual.get(&key).is_some_and(|actual| actual.is_settled(*offset));
                let mut dead_letters =
                    group.dead_letters.keys().filter(|offset| targets_topic && is_settled(offset));
                dead_letters.find_map(|offset| {
                    // A dead letter shares the original's body, which distinguishes otherwise identical
                    // events.
                    if bodies.get(&(key.clone(), *offset)).is_some_and(|expected| *expected != body) {
                        return None;
                    }
                    let (expected, frame) = self.dead_letter_of(&key, *offset, group.dead_letters[offset])?;
                    // The timestamp is the time of arrival in the dead-letter topic.
                    let stored = Envelope { time_ms: self.now.wall_ms, ..expected.clone() };
                    (stored == envelope).then(|| (key.clone(), *offset, expected, frame))
                })
            });
            let (envelope, frame) = match matching {
                Some((key, offset, envelope, frame)) => {
                    if let Some(group) = self.group_mut(&key) {
                        group.dead_letters.remove(&offset);
                        group.counts.dead_lettered += group.settle(&[offset]);
                    }
                    (envelope, frame)
                }
                None => self
                    .take_aged_out(&envelope)
                    .ok_or_else(|| format!("unexpected dead letter in '{topic}': {envelope:?}"))?,
            };
            if !self.state.topics.contains_key(&topic) {
                self.create_topic(TopicSpec { name: topic.clone(), age_ms_max: None, bytes_max: None });
            }
            for queue in self.queues_of(&envelope, &frame) {
                self.offer_dead_letter(queue, &envelope, &frame, &earlier_timers);
            }
            let mut topics = self.topics_of(&envelope, &frame);
            if !topics.contains(&topic) {
                topics.insert(0, topic);
            }
            for topic in topics {
                self.append(Some(topic), envelope.clone(), frame.clone(), Gate::Logged(self.pass()));
            }
            self.record_coverage("event dead-lettered");
        }
        self.check_aged_out(actual)
    }

    /// Returns the envelope and frame of the dead letter for an event.
    pub(super) fn dead_letter_of(
        &self,
        key: &GroupKey,
        offset: u64,
        reason: DeathReason,
    ) -> Option<(Envelope, Frame)> {
        let group = &self.state.groups[key];
        let event = &self.events[self.event_index(&key.topic, offset)?];
        let target = group.spec.dead_letter_topic.clone()?;
        let mut envelope = event.envelope.clone();
        let is_same_cause = |death: &Death| death.queue == key.group && death.reason == reason;
        let mut death = envelope.deaths.iter().find(|death| is_same_cause(death)).cloned().unwrap_or(Death {
            queue: key.group.clone(),
            reason,
            exchange: envelope.exchange.clone(),
            keys: envelope.keys.clone(),
            count: 0,
            time_ms: self.now.wall_ms,
            ttl_ms: envelope.ttl_ms,
        });
        death.count += 1;
        envelope.deaths.retain(|death| !is_same_cause(death));
        envelope.deaths.insert(0, death);
        envelope.deaths.truncate(DEATHS_MAX);
        envelope.expires_at_ms = 0;
        envelope.ttl_ms = None;
        envelope.deliver_at_ms = 0;
        envelope.dedup = None;
        envelope.exchange = Name::from_static(crate::AMQ_TOPIC);
        envelope.keys = smallvec::smallvec![target];
        envelope.attempts = group.attempts(offset) + 1;
        Some((envelope, event.frame.clone()))
    }

    /// Checks the broker's state of a group, and copies its expiries, skips and retry times.
    pub(crate) fn reconcile_group(&mut self, key: &GroupKey, actual: &StoredGroup) -> Result<(), String> {
        let mismatch = |reason: String| Err(format!("group {key:?}: {reason}, {actual:?}"));
        let Some(group) = self.state.groups.get(key) else { return mismatch("not in the model".to_owned()) };
        let topic = self.state.topics.get(&key.topic).ok_or("the group's topic does not exist")?;
        let mut expired = Vec::new();
        let mut skipped = Vec::new();
        for offset in group.floor..topic.next.max(actual.floor) {
            match (group.is_unsettled(offset), actual.is_settled(offset)) {
                (true, true) => {
                    if !group.is_ready(offset, self.now.wall_ms) {
                        return mismatch(format!("{offset} was settled while not ready: {group:?}"));
                    }
                    // An event may be skipped if it matches no member that was present for the whole pass,
                    // and at least one member of this pass rejects it.
                    let present = group
                        .members
                        .values()
                        .filter(|member| member.join_index <= group.join_count_before_pass);
                    let rejects = |member: &ModelMember| {
                        !self.matches_any_filter(group, offset, std::iter::once(member))
                    };
                    let may_skip = !self.matches_any_filter(group, offset, present)
                        && group.members_during_pass.values().any(rejects);
                    if group.members_during_pass.is_empty() {
                        return mismatch(format!("{offset} is settled without members"));
                    } else if self.is_event_expired(group, offset) && !(group.is_ordered() && may_skip) {
                        expired.push(offset);
                    } else if group.is_filtered() && may_skip {
                        skipped.push(offset);
                    } else {
                        return mismatch(format!("{offset} was settled without cause: {group:?}"));
                    }
                }
                (false, false) => return mismatch(format!("{offset} is not settled: {group:?}")),
                _ => {}
            }
        }
        if !expired.is_empty() {
            self.record_coverage("group events expired");
        }
        if !skipped.is_empty() {
            self.record_coverage("events matched no filter");
        }
        let last = expired.iter().chain(&skipped).max().copied();
        let Some(group) = self.group_mut(key) else { return Ok(()) };
        group.counts.expired += group.settle(&expired);
        group.counts.skipped += group.settle(&skipped);
        group.high_water_mark = group.high_water_mark.max(last.map_or(0, |last| last + 1));
        let failed: Vec<u64> = group.failed.keys().copied().collect();
        if !failed.iter().eq(actual.failed.iter().map(|(offset, ..)| offset)) {
            return mismatch(format!("expected failed offsets {failed:?}"));
        }
        for (offset, attempts, due_ms) in &actual.failed {
            let Some(retry) = group.failed.get_mut(offset) else { continue };
            let in_range = (retry.earliest_ms..=retry.latest_ms).contains(due_ms);
            if retry.attempts != *attempts || !in_range {
                return mismatch(format!("expected {retry:?} for offset {offset}"));
            }
            retry.earliest_ms = *due_ms;
            retry.latest_ms = *due_ms;
        }
        if group.floor != actual.floor || group.counts != actual.counts {
            return mismatch(format!("expected floor {} and {:?}", group.floor, group.counts));
        }
        Ok(())
    }
}
