//! Models queue policies: which one applies to a queue, and how it combines with the declaration.
//!
//! The model evaluates no pattern. Each policy lists the queues that its pattern matches.

use std::rc::Rc;

use super::{Gate, Model, Queue};
use crate::types::definition::{Overflow, QueueProperties};
use crate::types::name::Name;
use crate::types::policy::{ApplyTo, PolicyKind};

/// Identifies a policy. Among equal priorities, the name that sorts first wins.
pub(crate) type PolicyId = (PolicyKind, &'static str);

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Policy {
    pub(crate) queues: &'static [&'static str],
    pub(crate) apply_to: ApplyTo,
    pub(crate) priority: i64,
    /// Whether the policy is selected as in RabbitMQ: only for queues whose type supports all of its keys.
    pub(crate) is_strict: bool,
    pub(crate) keys: PolicyKeys,
}

/// The definition of a policy.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PolicyKeys {
    pub(crate) length_max: Option<u64>,
    pub(crate) bytes_max: Option<u64>,
    pub(crate) overflow: Option<Overflow>,
    pub(crate) message_ttl_ms: Option<u64>,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) delivery_limit: Option<u32>,
    /// The dead-letter exchange and routing key.
    pub(crate) dead_letter: Option<(Name, Name)>,
}

impl Policy {
    fn applies_to(&self, queue: &Queue) -> bool {
        let is_quorum = queue.declared.is_quorum();
        let covers_type = match self.apply_to {
            ApplyTo::All | ApplyTo::Queues => true,
            ApplyTo::ClassicQueues => !is_quorum,
            ApplyTo::QuorumQueues => is_quorum,
            ApplyTo::Exchanges | ApplyTo::Streams | ApplyTo::Topics => false,
        };
        covers_type && self.queues.contains(&queue.spec.name.as_str())
    }

    fn is_passed_over(&self, queue: &Queue) -> bool {
        self.is_strict && self.keys.delivery_limit.is_some() && !queue.declared.is_quorum()
    }
}

impl PolicyKeys {
    /// Adds the keys to the properties of a queue that was declared with `declared`.
    fn apply(&self, declared: &QueueProperties, properties: &mut QueueProperties) {
        fn lower<T: Ord + Copy>(current: &mut Option<T>, limit: Option<T>) {
            *current = current.iter().copied().chain(limit).min();
        }
        lower(&mut properties.length_max, self.length_max);
        lower(&mut properties.bytes_max, self.bytes_max);
        lower(&mut properties.message_ttl_ms, self.message_ttl_ms);
        lower(&mut properties.expires_ms, self.expires_ms);
        lower(&mut properties.delivery_limit, self.delivery_limit.filter(|_| declared.is_quorum()));
        if let Some(overflow) = self.overflow
            && (declared.is_quorum() || declared.overflow == Overflow::DropHead)
        {
            properties.overflow = overflow;
        }
        if let Some((exchange, key)) = &self.dead_letter {
            properties.dead_letter_exchange.get_or_insert_with(|| exchange.clone());
            properties.dead_letter_key.get_or_insert_with(|| key.clone());
        }
    }
}

impl Model {
    /// Sets or deletes a policy. Returns whether it existed, and the gate of the reply.
    pub(crate) fn change_policy(&mut self, id: PolicyId, policy: Option<Policy>) -> (bool, Gate) {
        let policies = Rc::make_mut(&mut self.state.policies);
        let is_deletion = policy.is_none();
        let existed = match policy {
            Some(policy) => policies.insert(id, policy),
            None => policies.remove(&id),
        }
        .is_some();
        let label = match (existed, is_deletion) {
            (_, true) => "policy deleted",
            (true, false) => "policy changed",
            (false, false) => "policy set",
        };
        for name in self.queue_names() {
            if self.apply_policies(&name) {
                self.record_coverage(label);
            }
        }
        (existed, Gate::Logged(self.pass()))
    }

    /// Derives a queue's properties from its declaration and the policies. Returns whether they changed.
    pub(super) fn apply_policies(&mut self, name: &Name) -> bool {
        let queue = &self.state.queues[name];
        let declared = &queue.declared;
        let old = &queue.spec.properties;
        let mut new = QueueProperties { is_job_queue: old.is_job_queue, ..declared.clone() };
        let matching = || self.state.policies.iter().filter(|(_, policy)| policy.applies_to(queue));
        // The operator policy comes last, because its overflow behaviour wins.
        for kind in [PolicyKind::Regular, PolicyKind::Operator] {
            let policies = matching().filter(|(id, policy)| id.0 == kind && !policy.is_passed_over(queue));
            if let Some((_, policy)) = policies.min_by_key(|(_, policy)| -policy.priority) {
                policy.keys.apply(declared, &mut new);
            }
        }
        let is_unchanged = new == *old;
        if matching().any(|(_, policy)| policy.is_passed_over(queue)) {
            self.record_coverage("strict policy passed over");
        }
        if is_unchanged {
            return false;
        }
        let mono_ms = self.now.mono_ms;
        let queue = self.queue_mut(name).expect("queue not found");
        let old = std::mem::replace(&mut queue.spec.properties, new);
        if queue.spec.properties.expires_ms != old.expires_ms {
            queue.used_ms = mono_ms;
        }
        if queue.spec.properties.bytes_max.is_some() != old.bytes_max.is_some() {
            queue.has_measured_sizes = true;
            queue.forget_refusals();
        }
        true
    }

    /// Counts `label` if `property` of a queue comes from a policy.
    pub(super) fn record_policy_effect<T: PartialEq>(
        &mut self,
        name: &Name,
        label: &'static str,
        property: fn(&QueueProperties) -> T,
    ) {
        if self.state.queues.get(name).is_some_and(|q| property(&q.spec.properties) != property(&q.declared))
        {
            self.record_coverage(label);
        }
    }
}
