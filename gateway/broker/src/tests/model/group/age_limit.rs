//! Predicts the dead letters of groups whose events reach their topic's age limit.

use std::collections::BTreeMap;

use framegate_frame::Frame;

use super::{GroupKey, ModelMember, StoredGroup};
use crate::limits::Limits;
use crate::tests::model::Model;
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;

/// An event that a sweep has taken from its group, and that must arrive in the dead-letter topic in the same pass.
pub(crate) struct AgedOut {
    key: GroupKey,
    /// The dead letter. One that was pending already may have left just before the sweep, with its own reason.
    letters: Vec<(Envelope, Frame)>,
    /// Whether the filter of a member rejects the event, so that the group may skip it instead.
    may_skip: bool,
    /// Whether the event, or one before it, cannot be read back because it is not durable.
    may_be_lost: bool,
}

impl Model {
    /// Settles the expired events of a topic in its groups that have a dead-letter topic. Returns the offset from which
    /// the topic keeps its events for now: a sweep stops at the first such event whose body it must read.
    pub(crate) fn age_out_events(&mut self, name: &Name, limits: &Limits) -> u64 {
        let Some(topic) = self.state.topics.get(name) else { return u64::MAX };
        let oldest_ms =
            self.now.wall_ms.saturating_sub(topic.spec.age_ms_max.unwrap_or(limits.topic_age_ms_max));
        let expired =
            topic.events.iter().take_while(|index| self.events[**index].envelope.time_ms < oldest_ms);
        let end = topic.offset_at(expired.count());
        let observed = self.observed_topic_starts.get(name).copied().unwrap_or(end).min(end);
        let mut kept_from = u64::MAX;
        for key in self.group_keys().into_iter().filter(|key| key.topic == *name) {
            let group = std::rc::Rc::clone(&self.state.groups[&key]);
            if group.spec.dead_letter_topic.is_none() {
                continue;
            }
            if observed < end && group.is_unsettled(observed) {
                kept_from = observed;
            }
            let mut may_be_lost = false;
            for offset in (group.floor..end.min(kept_from)).filter(|offset| group.is_unsettled(*offset)) {
                let reasons =
                    [DeathReason::Expired].into_iter().chain(group.dead_letters.get(&offset).copied());
                let letters =
                    reasons.filter_map(|reason| self.dead_letter_of(&key, offset, reason)).collect();
                let rejects =
                    |member: &ModelMember| !self.matches_any_filter(&group, offset, std::iter::once(member));
                let may_skip = group.members_during_pass.values().any(rejects);
                let gate = self.event_index(name, offset).map(|index| self.events[index].gate);
                may_be_lost |= gate.is_some_and(|gate| self.latest_lsn(gate) > self.durable);
                self.aged_out.push(AgedOut { key: key.clone(), letters, may_skip, may_be_lost });
                if let Some(group) = self.group_mut(&key) {
                    group.dead_letters.remove(&offset);
                    group.settle(&[offset]);
                }
            }
        }
        kept_from
    }

    /// Returns the expected form of a dead letter that has arrived, if a sweep has caused it.
    pub(super) fn take_aged_out(&mut self, arrived: &Envelope) -> Option<(Envelope, Frame)> {
        let is_match =
            |letter: &Envelope| Envelope { time_ms: self.now.wall_ms, ..letter.clone() } == *arrived;
        let index =
            self.aged_out.iter().position(|aged| aged.letters.iter().any(|(letter, _)| is_match(letter)))?;
        let AgedOut { key, letters, .. } = self.aged_out.remove(index);
        let letter = letters.into_iter().find(|(letter, _)| is_match(letter));
        self.group_mut(&key)?.counts.dead_lettered += 1;
        self.record_coverage("event dead-lettered at the age limit");
        letter
    }

    /// Checks that each event of a sweep that has not arrived was allowed to be skipped or lost.
    pub(super) fn check_aged_out(&mut self, actual: &BTreeMap<GroupKey, StoredGroup>) -> Result<(), String> {
        for AgedOut { key, letters, may_skip, may_be_lost } in std::mem::take(&mut self.aged_out) {
            let (Some(group), Some(actual)) = (self.group_mut(&key), actual.get(&key)) else { continue };
            if may_skip && group.counts.skipped < actual.counts.skipped {
                group.counts.skipped += 1;
            } else if may_be_lost {
                group.counts.lost += 1;
            } else {
                return Err(format!("group {key:?} has not dead-lettered {letters:?} at the age limit"));
            }
        }
        Ok(())
    }
}
