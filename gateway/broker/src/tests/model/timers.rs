//! Models deadlines, and what happens when they pass.

use std::rc::Rc;

use super::overflow::Woken;
use super::{Message, MessageStatus, Model};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

impl Model {
    /// Returns the monotonic time of the next lease, delay, expiry or pull deadline.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let now = self.now;
        let deadline = |m: &Message| match &m.status {
            MessageStatus::Ready => None,
            MessageStatus::Leased(lease) => lease.deadline_ms,
            MessageStatus::Delayed(due) => Some(*due),
        };
        let expiry = |m: &Message| {
            let due_ms = m.envelope.expires_at_ms;
            (due_ms > now.wall_ms).then(|| now.mono_ms + due_ms - now.wall_ms)
        };
        let messages = self.state.queues.values().flat_map(|q| &q.messages);
        let due = messages.flat_map(|m| [deadline(m), expiry(m)]).flatten();
        let delayed = self.delayed_deadlines().filter(|due_ms| *due_ms > now.wall_ms);
        due.chain(delayed.map(|due_ms| now.mono_ms + due_ms - now.wall_ms))
            .chain(self.group_deadlines())
            .chain(self.waiters.iter().map(|w| w.due_ms()))
            .chain(self.next_job_due())
            .filter(|due| *due > now.mono_ms)
            .min()
    }

    /// Returns whether a lease of a queue with a delivery limit can expire before or after another lease, or
    /// the queue itself. That order determines the dead letters.
    pub(crate) fn has_competing_leases(&self) -> bool {
        let can_expire = |m: &&Message| m.lease().is_some_and(|lease| lease.deadline_ms.is_some());
        // A lease also postpones the expiry of a quorum queue.
        let mut limited = self.state.queues.values().filter(|queue| {
            let properties = &queue.spec.properties;
            properties.delivery_limit.is_some() || (properties.is_quorum() && properties.expires_ms.is_some())
        });
        limited.any(|queue| {
            let leases = queue.messages.iter().filter(can_expire).count();
            leases + usize::from(queue.spec.properties.expires_ms.is_some()) > 1
        })
    }

    /// Processes everything that has become due.
    pub(crate) fn tick(&mut self) {
        // A lease that exists now ends no earlier, so this also covers the use at its end.
        for name in self.queue_names() {
            if self.state.queues[&name].is_kept_by_leases() {
                self.touch(&name);
            }
        }
        self.close_past_minutes();
        self.fire_job_timers();
        self.run_due_schedules(false);
        let mono_ms = self.now.mono_ms;
        let names: Vec<Name> = self.state.queues.keys().cloned().collect();
        for name in &names {
            let is_due = |m: &Message| match &m.status {
                MessageStatus::Ready => false,
                MessageStatus::Leased(lease) => lease.deadline_ms.is_some_and(|d| d <= mono_ms),
                MessageStatus::Delayed(due) => *due <= mono_ms,
            };
            if !self.state.queues.get(name).is_some_and(|q| q.messages.iter().any(is_due)) {
                continue;
            }
            let Some(queue) = self.state.queues.get_mut(name).map(Rc::make_mut) else { continue };
            let mut failed = Vec::new();
            for message in queue.messages.iter_mut().filter(|m| is_due(m)) {
                self.woken.push(Woken::new(name, message));
                let is_leased = message.lease().is_some();
                *self
                    .coverage
                    .entry(if is_leased { "lease expired" } else { "delay elapsed" })
                    .or_default() += 1;
                if is_leased {
                    failed.push(message.uid);
                } else {
                    message.status = MessageStatus::Ready;
                }
            }
            self.fail_deliveries(name, &failed, 0);
        }
        // Group timers that were due before the retention sweep fire first.
        self.expire_group_leases(self.next_retention_ms);
        self.remove_idle_consumers();
        for name in &names {
            self.delete_if_unused(name);
        }
        self.apply_topic_retention(&self.limits.clone());
        self.expire_group_leases(u64::MAX);
        self.remove_idle_consumers();
        for name in &names {
            self.expire(name);
        }
    }

    /// Deletes a queue if its idle time has elapsed.
    fn delete_if_unused(&mut self, name: &Name) {
        let Some(queue) = self.state.queues.get(name) else { return };
        let Some(expires_ms) = queue.spec.properties.expires_ms else { return };
        let has_waiters = self.waiters.iter().any(|w| w.is_for(queue));
        if has_waiters {
            self.touch(name);
        } else if self.consumer_count(queue) == 0
            && queue.used_ms.max(queue.kept_until_ms) + expires_ms <= self.now.mono_ms
        {
            if queue.is_kept_by_leases() {
                return self.touch(name);
            }
            self.record_policy_effect(name, "queue expired by a policy", |p| p.expires_ms);
            self.drop_queue(name, RemovalReason::QueueAutoDeleted);
            self.record_coverage("unused queue expired");
        }
    }
}
