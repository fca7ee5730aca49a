//! Finds the objects for which policies tie.
//!
//! RabbitMQ's choice among policies of equal priority is undefined, so the same definitions could give a queue a
//! lower limit here, or an exchange no alternate exchange.

use std::collections::HashSet;

use framegate_broker::policy::Policy;
use framegate_broker::{Name, QueueType};

use super::findings::Findings;

/// The policies of one vhost in the imported file.
#[derive(Default)]
pub(super) struct Ties {
    policies: Vec<Policy>,
    /// The policies that are not added if they tie.
    refusable: Vec<Policy>,
    reported: HashSet<String>,
}

impl Ties {
    pub(super) fn add(&mut self, policy: &Policy, is_refusable: bool) {
        self.policies.push(policy.clone());
        if is_refusable {
            self.refusable.push(policy.clone());
        }
    }

    /// Checks a queue of this type, or an exchange for `None`. Each pair of policies is reported once.
    pub(super) fn check(
        &mut self,
        vhost: &Name,
        name: &Name,
        queue_type: Option<QueueType>,
        findings: &mut Findings,
    ) {
        let Some([first, second]) = Policy::find_tie(&self.policies, name, queue_type) else { return };
        let noun = if queue_type.is_some() { "queue" } else { "exchange" };
        let subject = format!("{noun} '{name}' in vhost '{vhost}'");
        let pair = format!("'{}' and '{}'", first.name(), second.name());
        if self.reported.insert(format!("{:?} {pair}", first.kind())) {
            let is_refused = self.refusable.contains(first) || self.refusable.contains(second);
            let messages = if is_refused { &mut findings.errors } else { &mut findings.warnings };
            messages.push(format_args!(
                "{subject}: the policies {pair} both match with priority {}, and RabbitMQ may choose another than \
                 framegate; raise the priority of the one that RabbitMQ applies",
                first.priority()
            ));
        }
        findings.kept.push(subject);
    }
}
