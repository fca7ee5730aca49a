//! Models the settlement, retry and dead-lettering of a group's events.

use super::{Group, GroupKey, RetryWindow};
use crate::limits::UNDELIVERABLE_MAX;
use crate::tests::model::Model;
use crate::tests::model::consumer::LeasedDelivery;
use crate::types::ids::{ConnectionId, ConsumerId, Seq};
use crate::types::message::DeathReason;
use crate::types::request::{Lease, Outcome};

impl Model {
    /// Resolves a lease to a group and offsets. Returns `None` if it does not belong to a group.
    pub(crate) fn resolve_group_lease(
        &self,
        id: ConnectionId,
        lease: &Lease,
    ) -> Option<(GroupKey, Vec<u64>)> {
        match lease {
            Lease::Token(token) => self.state.groups.iter().find_map(|(key, group)| {
                let (offset, _) = group.leases.iter().find(|(_, lease)| lease.token == Some(*token))?;
                Some((key.clone(), vec![*offset]))
            }),
            Lease::Positions(consumer, seqs) => {
                let holder = self.connections.get(&id)?.consumers.get(consumer)?;
                let key = self.group_of(holder.instance_id)?;
                let mut offsets: Vec<u64> = seqs.iter().map(|s| s.0).collect();
                offsets.sort_unstable();
                offsets.dedup();
                Some((key, offsets))
            }
        }
    }

    /// Settles a group's leases atomically and returns their number.
    pub(crate) fn settle_group_leases(
        &mut self,
        id: ConnectionId,
        lease: &Lease,
        key: &GroupKey,
        offsets: &[u64],
        outcome: Outcome,
    ) -> Result<u64, &'static str> {
        let mono_ms = self.now.mono_ms;
        let Some(group) = self.group_mut(key) else { return Err("unknown delivery") };
        if let Lease::Positions(consumer, _) = lease {
            let is_match = |offset: &u64| {
                group
                    .leases
                    .get(offset)
                    .is_some_and(|lease| lease.connection == id && lease.consumer == *consumer)
            };
            if !offsets.iter().all(is_match) {
                return Err("unknown delivery");
            }
        }
        let count = offsets.len() as u64;
        if let Outcome::Extend { lease_ms } = outcome {
            for offset in offsets {
                if let Some(lease) = group.leases.get_mut(offset) {
                    lease.deadline_ms = Some(mono_ms + lease_ms);
                }
            }
            self.record_coverage("extended in a group");
            return Ok(count);
        }
        match outcome {
            Outcome::Ack => {
                for offset in offsets {
                    group.leases.remove(offset);
                }
                group.settle(offsets);
                self.record_coverage("acked in a group");
            }
            Outcome::Reject => {
                self.dead_letter_events(key, offsets, DeathReason::Rejected);
                self.record_coverage("rejected in a group");
            }
            Outcome::GiveUp(reason) => self.dead_letter_events(key, offsets, reason),
            Outcome::Requeue { delay_ms: 0 } => self.fail_group_deliveries(key, offsets, None),
            Outcome::Requeue { delay_ms } => self.fail_group_deliveries(key, offsets, Some(delay_ms)),
            Outcome::Undeliverable if group.spec.dead_letter_topic.is_none() => {
                offsets.iter().for_each(|offset| self.refuse_event(key, *offset));
            }
            Outcome::Undeliverable => {
                let mut retried = Vec::new();
                let mut exhausted = Vec::new();
                for offset in offsets {
                    let refusals = group.undeliverable.entry(*offset).or_default();
                    *refusals += 1;
                    if *refusals >= UNDELIVERABLE_MAX {
                        group.undeliverable.remove(offset);
                        exhausted.push(*offset);
                    } else {
                        retried.push(*offset);
                    }
                }
                self.dead_letter_events(key, &exhausted, DeathReason::Undeliverable);
                self.fail_group_deliveries(key, &retried, Some(0));
            }
            Outcome::Release => unreachable!("the driver releases no event"),
            Outcome::Extend { .. } => {}
        }
        Ok(count)
    }

    /// Makes a leased event ready for every member except its holder.
    fn refuse_event(&mut self, key: &GroupKey, offset: u64) {
        let lease = &self.state.groups[key].leases[&offset];
        let recipient = self.recipient(lease.connection, lease.consumer);
        let group = self.group_mut(key).expect("group exists");
        group.leases.remove(&offset);
        group.refusals.insert((offset, recipient));
        self.record_coverage("group event refused");
    }

    /// Counts failed deliveries. The events are retried after `wait_ms` or, if it is `None`, after the
    /// group's backoff.
    pub(crate) fn fail_group_deliveries(&mut self, key: &GroupKey, offsets: &[u64], wait_ms: Option<u64>) {
        let wall_ms = self.now.wall_ms;
        let Some(group) = self.group_mut(key) else { return };
        let retry = group.spec.retry;
        let mut exhausted = Vec::new();
        for offset in offsets {
            group.leases.remove(offset);
            if !group.is_unsettled(*offset) {
                continue;
            }
            let attempts = group.attempts(*offset) + 1;
            if retry.attempts_max != 0 && attempts >= retry.attempts_max {
                exhausted.push(*offset);
                continue;
            }
            let (min, max) = match wait_ms {
                Some(ms) => (ms, ms),
                None => {
                    let doublings = attempts.saturating_sub(1).min(40);
                    let backoff_ms = (retry.base_ms << doublings).min(retry.max_ms);
                    let jitter = backoff_ms * u64::from(retry.jitter_percent) / 100;
                    // The broker rounds the delay down, so allow 1 ms below the lower bound.
                    ((backoff_ms - jitter).saturating_sub(1), backoff_ms + jitter)
                }
            };
            let deadline = |ms: u64| if ms == 0 { 0 } else { wall_ms + ms };
            group.failed.insert(
                *offset,
                RetryWindow { attempts, earliest_ms: deadline(min), latest_ms: deadline(max) },
            );
        }
        self.record_coverage("failed in a group");
        self.dead_letter_events(key, &exhausted, DeathReason::DeliveryLimit);
    }

    /// Dead-letters events. They are dropped if the group has no dead-letter topic or they are dead letters
    /// already.
    pub(crate) fn dead_letter_events(&mut self, key: &GroupKey, offsets: &[u64], reason: DeathReason) {
        if offsets.is_empty() {
            return;
        }
        let is_dead_letter_topic =
            self.state.groups.values().any(|group| group.spec.dead_letter_topic.as_ref() == Some(&key.topic));
        for offset in offsets {
            let nested = is_dead_letter_topic
                && self
                    .event_index(&key.topic, *offset)
                    .is_some_and(|index| !self.events[index].envelope.deaths.is_empty());
            let Some(group) = self.group_mut(key) else { return };
            group.leases.remove(offset);
            if !group.is_unsettled(*offset) {
                continue;
            }
            if nested {
                group.counts.dropped_nested += group.settle(&[*offset]);
                self.record_coverage("nested dead letter dropped");
            } else if group.spec.dead_letter_topic.is_none() {
                group.counts.dropped += group.settle(&[*offset]);
                self.record_coverage("event dropped without a dead-letter topic");
            } else {
                group.dead_letters.insert(*offset, reason);
            }
        }
    }

    /// Returns the leases of a connection, or of one of its consumers, to their groups, and counts them.
    pub(crate) fn requeue_group_leases(&mut self, id: ConnectionId, consumer: Option<ConsumerId>) -> u64 {
        let mut count = 0;
        for key in self.group_keys() {
            let leased_offsets = |group: &Group| -> Vec<u64> {
                let matches = |lease: &crate::tests::model::Lease| {
                    lease.connection == id && consumer.is_none_or(|c| c == lease.consumer)
                };
                group.leases.iter().filter(|(_, lease)| matches(lease)).map(|(offset, _)| *offset).collect()
            };
            let offsets = leased_offsets(&self.state.groups[&key]);
            if !offsets.is_empty() {
                count += offsets.len() as u64;
                self.record_coverage("group leases requeued");
                self.fail_group_deliveries(&key, &offsets, Some(0));
            }
        }
        count
    }

    /// Lists the group events that a connection has leased.
    pub(crate) fn group_leases_of(&self, id: ConnectionId) -> Vec<LeasedDelivery> {
        let leases = self.state.groups.values().flat_map(|group| &group.leases);
        let held = leases.filter(|(_, lease)| lease.connection == id);
        held.map(|(offset, lease)| LeasedDelivery {
            consumer: lease.consumer,
            seq: Seq(*offset),
            token: lease.token,
        })
        .collect()
    }
}
