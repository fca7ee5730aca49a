//! The members of a group, and the events assigned to them.
//!
//! Sticky and filtered groups assign each event to a member before that member has credit for it.
//! Load-balanced groups assign nothing: the next member with credit takes the next event.
//!
//! A named member of a sticky group is *away* between its pulls. It is still assigned the events of its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_frame::Frame;

use super::sticky;
use crate::clock::Now;
use crate::limits::{GROUP_ASSIGNED_MAX, MEMBER_AWAY_MS, MEMBERS_AWAY_MAX, SLOW_MEMBER_MS};
use crate::shard::consumer::Consumers;
use crate::shard::ids::ConsumerKey;
use crate::shard::outbox::Outboxes;
use crate::types::callback::contain;
use crate::types::group::{Distribution, Filter, Member, MemberInfo, MemberState};
use crate::types::headers::HeaderTable;
use crate::types::message::Envelope;
use crate::types::name::Name;

pub(super) struct Membership {
    name: Option<Name>,
    filter: Option<Arc<dyn Filter>>,
    /// When the member joined, in broker time.
    joined_ms: u64,
    /// The monotonic time since which the member has been out of credit.
    blocked_since_ms: Option<u64>,
    /// The monotonic time at which a member that is away leaves.
    away_until_ms: Option<u64>,
    pub(super) assigned: BTreeSet<u64>,
    /// The value of `Members::assignments` when this member was last selected.
    last_assignment: u64,
}

impl Membership {
    /// Applies the filter. An event that it rejects is skipped for good, so a filter that panics accepts the event.
    fn accepts(&self, envelope: &Envelope, frame: &Frame) -> bool {
        let Some(filter) = &self.filter else { return true };
        contain("group filter", || filter.matches(envelope, frame)).unwrap_or(true)
    }
}

/// The members of one group.
#[derive(Default)]
pub(crate) struct Members {
    by_key: BTreeMap<ConsumerKey, Membership>,
    /// The number of assignments so far. It makes equally loaded members take turns.
    assignments: u64,
    /// The number of offsets that are currently assigned.
    backlog: usize,
    /// The members that are away, by `away_until_ms`.
    away: BTreeSet<(u64, ConsumerKey)>,
    /// The deadline of the last timer that was set for them.
    timer_ms: u64,
}

impl Members {
    /// Returns false if the consumer is already a member.
    pub(super) fn insert(&mut self, key: ConsumerKey, member: Member, now: Now) -> bool {
        if self.by_key.contains_key(&key) {
            return false;
        }
        let membership = Membership {
            name: member.name,
            filter: member.filter,
            joined_ms: now.wall_ms,
            blocked_since_ms: None,
            away_until_ms: None,
            assigned: BTreeSet::new(),
            last_assignment: self.assignments,
        };
        self.by_key.insert(key, membership);
        true
    }

    pub(super) fn remove(&mut self, key: ConsumerKey) -> Option<Membership> {
        let member = self.by_key.remove(&key)?;
        self.backlog -= member.assigned.len();
        if let Some(until_ms) = member.away_until_ms {
            self.away.remove(&(until_ms, key));
        }
        Some(member)
    }

    /// Keeps a member until its next pull, and moves its assigned offsets into `ready`, because some may have no key.
    /// Returns false if it has no name, or if another member has the same one and so takes its keys.
    pub(super) fn mark_away(&mut self, key: ConsumerKey, now: Now, ready: &mut BTreeSet<u64>) -> bool {
        let Some(name) = self.by_key.get(&key).and_then(|member| member.name.as_ref()) else { return false };
        if self.by_key.iter().any(|(other, member)| *other != key && member.name.as_ref() == Some(name)) {
            return false;
        }
        if let Some(member) = self.by_key.get_mut(&key) {
            self.backlog -= member.assigned.len();
            ready.extend(std::mem::take(&mut member.assigned));
        }
        self.renew(key, now);
        true
    }

    fn renew(&mut self, key: ConsumerKey, now: Now) {
        let Some(member) = self.by_key.get_mut(&key) else { return };
        let until_ms = now.mono_ms + MEMBER_AWAY_MS;
        if let Some(previous_ms) = member.away_until_ms.replace(until_ms) {
            self.away.remove(&(previous_ms, key));
        }
        self.away.insert((until_ms, key));
    }

    /// Returns the members that are away and that a joining one replaces, because it has their consumer or their name.
    pub(super) fn find_away(&self, key: ConsumerKey, name: Option<&Name>) -> Vec<ConsumerKey> {
        let has_name =
            |away: &ConsumerKey| self.by_key.get(away).is_some_and(|member| member.name.as_ref() == name);
        self.away
            .iter()
            .map(|(_, away)| away)
            .filter(|away| **away == key || has_name(away))
            .copied()
            .collect()
    }

    /// Returns a member that has been away for too long. One that still holds leases is at work, and gets more time.
    pub(super) fn next_expired(&mut self, consumers: &Consumers, now: Now) -> Option<ConsumerKey> {
        loop {
            let (until_ms, key) = *self.away.first()?;
            if self.away.len() > MEMBERS_AWAY_MAX {
                return Some(key);
            } else if until_ms > now.mono_ms {
                return None;
            } else if consumers.lease_count(key) == 0 {
                return Some(key);
            }
            self.renew(key, now);
        }
    }

    /// Returns when the next member expires, unless a timer is pending. A pending timer is never later.
    pub(super) fn next_timer(&mut self, now: Now) -> Option<u64> {
        let (until_ms, _) = self.away.first().filter(|_| self.timer_ms <= now.mono_ms)?;
        self.timer_ms = *until_ms;
        Some(*until_ms)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn any_accepts(&self, envelope: &Envelope, frame: &Frame) -> bool {
        self.by_key.values().any(|member| member.accepts(envelope, frame))
    }

    /// Whether there are members, and their backlog has space for another event.
    pub(crate) fn can_assign(&self) -> bool {
        !self.is_empty() && self.backlog < GROUP_ASSIGNED_MAX
    }

    /// Selects the member for an event, or `None` if no eligible member matches. Without a sticky key, the
    /// least loaded member that is not away wins.
    pub(super) fn select(
        &self,
        distribution: &Distribution,
        envelope: &Envelope,
        frame: &Frame,
        headers: &HeaderTable,
        consumers: &Consumers,
        is_eligible: impl Fn(ConsumerKey) -> bool,
    ) -> Option<ConsumerKey> {
        let candidates =
            self.by_key.iter().map(|(key, member)| (*key, member)).filter(|(key, _)| is_eligible(*key));
        if let Distribution::Sticky(source) = distribution
            && let Some(hash) = sticky::key_hash(source, envelope, frame, headers)
        {
            let weighted = candidates.map(|(key, member)| (sticky::weight(hash, identity(key, member)), key));
            return weighted.max().map(|(_, key)| key);
        }
        let accepts =
            |member: &Membership| *distribution != Distribution::Filtered || member.accepts(envelope, frame);
        candidates
            .filter(|(_, member)| accepts(member))
            .min_by_key(|(key, member)| {
                let load = consumers.lease_count(*key) + member.assigned.len();
                (member.away_until_ms.is_some(), load, member.last_assignment)
            })
            .map(|(key, _)| key)
    }

    pub(super) fn assign(&mut self, key: ConsumerKey, offset: u64) {
        self.assignments += 1;
        if let Some(member) = self.by_key.get_mut(&key) {
            member.assigned.insert(offset);
            member.last_assignment = self.assignments;
            self.backlog += 1;
        }
    }

    pub(super) fn next_assigned(&self, key: ConsumerKey) -> Option<u64> {
        self.by_key.get(&key)?.assigned.first().copied()
    }

    /// Returns the first assigned offset of each member.
    pub(super) fn first_assigned(&self) -> impl Iterator<Item = u64> {
        self.by_key.values().filter_map(|member| member.assigned.first().copied())
    }

    /// Returns the assigned offsets that `first_assigned` omits.
    pub(super) fn remaining_assigned(&self) -> impl Iterator<Item = u64> {
        self.by_key.values().flat_map(|member| member.assigned.iter().skip(1).copied())
    }

    pub(super) fn unassign(&mut self, key: ConsumerKey, offset: u64) {
        if let Some(member) = self.by_key.get_mut(&key) {
            self.backlog -= usize::from(member.assigned.remove(&offset));
        }
    }

    /// Moves all assigned offsets into `ready`.
    pub(super) fn unassign_all(&mut self, ready: &mut BTreeSet<u64>) {
        ready.extend(self.by_key.values_mut().flat_map(|member| std::mem::take(&mut member.assigned)));
        self.backlog = 0;
    }

    /// Removes an offset from whichever member it is assigned to.
    pub(super) fn discard(&mut self, offset: u64) {
        for member in self.by_key.values_mut() {
            self.backlog -= usize::from(member.assigned.remove(&offset));
        }
    }

    pub(super) fn discard_below(&mut self, floor: u64) {
        for member in self.by_key.values_mut() {
            let retained = member.assigned.split_off(&floor);
            self.backlog -= std::mem::replace(&mut member.assigned, retained).len();
        }
    }

    pub(super) fn mark_blocked(&mut self, key: ConsumerKey, now: Now) {
        if let Some(member) = self.by_key.get_mut(&key) {
            member.blocked_since_ms.get_or_insert(now.mono_ms);
        }
    }

    pub(super) fn mark_unblocked(&mut self, key: ConsumerKey) {
        if let Some(member) = self.by_key.get_mut(&key) {
            member.blocked_since_ms = None;
        }
    }

    /// Describes the members, oldest first.
    pub(crate) fn describe(
        &self,
        group: &Name,
        consumers: &Consumers,
        outboxes: &Outboxes,
        now: Now,
    ) -> Vec<MemberInfo> {
        let describe = |(&(connection, consumer), member): (&ConsumerKey, &Membership)| {
            let peer = outboxes.peer(connection);
            let blocked_ms =
                member.blocked_since_ms.map_or(0, |since_ms| now.mono_ms.saturating_sub(since_ms));
            MemberInfo {
                group: group.clone(),
                name: member.name.clone(),
                connection,
                consumer,
                label: peer.map(|peer| peer.label.clone()).unwrap_or_default(),
                user: peer.map(|peer| peer.user.clone()).unwrap_or_default(),
                since_ms: member.joined_ms,
                unacked: consumers.lease_count((connection, consumer)) as u64,
                assigned: member.assigned.len() as u64,
                state: if blocked_ms > SLOW_MEMBER_MS { MemberState::Slow } else { MemberState::Healthy },
            }
        };
        let mut members: Vec<_> = self.by_key.iter().map(describe).collect();
        members.sort_by_key(|member| (member.since_ms, member.connection, member.consumer));
        members
    }

    /// Returns all assigned offsets, after checking their count.
    #[cfg(test)]
    pub(super) fn checked_offsets(&self) -> Vec<u64> {
        let offsets: Vec<_> = self.first_assigned().chain(self.remaining_assigned()).collect();
        assert_eq!(self.backlog, offsets.len());
        offsets
    }
}

/// Hashes a member for rendezvous hashing. A named member keeps its keys when it reconnects.
fn identity((connection, consumer): ConsumerKey, member: &Membership) -> u64 {
    match &member.name {
        Some(name) => sticky::hash_bytes(name.as_bytes()),
        None => sticky::hash_bytes(
            [connection.0.to_le_bytes(), u64::from(consumer.0).to_le_bytes()].as_flattened(),
        ),
    }
}
