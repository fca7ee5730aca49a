//! The handle through which policies are read and changed.

use super::{Admin, Broker};
use crate::access::Principal;
use crate::destination::{Forwarding, resolve_publish};
use crate::shard::command::Command;
use crate::shared::{ObjectKind, PolicyTable};
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::policy::{Applied, Policy, PolicyChange, PolicyError, PolicyKind, invalid};
use crate::types::request::{Publish, Reply};

/// The policies and limits of one vhost. Cheap to clone.
///
/// Only [`authorize`](Self::authorize) checks permissions. Reads never block. A change reaches the existing objects one after another,
/// and returns once it is durable and in force for all of them. The messages above a lowered limit may be
/// removed shortly afterwards.
///
/// # Examples
///
/// ```
/// # use framegate_broker::policy::{Policy, PolicyError, PolicyKind};
/// # use framegate_broker::{Broker, Name};
/// # async fn example(broker: &Broker) -> Result<(), PolicyError> {
/// let body = serde_json::json!({ "pattern": "^orders", "definition": { "message-ttl": 60_000 } });
/// let policies = broker.admin().policies(&Name::from_static("/"));
/// policies.put(Policy::from_json(PolicyKind::Regular, "short-lived", &body)?).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Policies {
    broker: Broker,
    vhost: Name,
}

impl Broker {
    /// Checks a user's topic permissions against the places to which a queue forwards its messages. Call it before
    /// publishing to the queue on that user's behalf.
    ///
    /// # Errors
    /// `Forbidden` if one of them does not allow the queue's name as a key.
    pub fn check_forwarding(
        &self,
        principal: &Principal,
        vhost: &Name,
        queue: &Name,
    ) -> Result<(), BrokerError> {
        let shared = self.shared();
        Forwarding { shared, topology: &shared.topology.load(), principal, vhost }
            .check_named(queue, std::slice::from_ref(queue))
    }

    /// Authorizes and routes a publish without sending it. The login may have expired.
    ///
    /// # Errors
    /// Those with which the publish would be refused before it reaches the shard.
    pub fn check_publish(
        &self,
        principal: &Principal,
        vhost: &Name,
        publish: Publish,
    ) -> Result<(), BrokerError> {
        resolve_publish(self.shared(), principal, vhost, publish).map(drop).map_err(BrokerError::from)
    }
}

impl Admin<'_> {
    /// Returns the policies of a vhost.
    #[must_use]
    pub fn policies(self, vhost: &Name) -> Policies {
        Policies { broker: self.broker.clone(), vhost: vhost.clone() }
    }
}

impl Policies {
    /// Returns the policies of one kind, sorted by name.
    #[must_use]
    pub fn list(&self, kind: PolicyKind) -> Vec<Policy> {
        let set = self.table().set(&self.vhost).unwrap_or_default();
        set.policies.values().filter(|policy| policy.kind() == kind).cloned().collect()
    }

    /// Looks up a policy.
    #[must_use]
    pub fn get(&self, kind: PolicyKind, name: &str) -> Option<Policy> {
        self.table().set(&self.vhost)?.policies.get(&(kind, Name::new(name).ok()?)).cloned()
    }

    /// Returns the vhost's limit on the number of queues.
    #[must_use]
    pub fn max_queues(&self) -> Option<u64> {
        self.table().set(&self.vhost)?.max_queues
    }

    /// Returns the policies that apply to an existing queue.
    #[must_use]
    pub fn applied_to_queue(&self, name: &Name) -> Applied {
        self.applied(ObjectKind::Queue, name)
    }

    /// Returns the policies that apply to an existing exchange.
    #[must_use]
    pub fn applied_to_exchange(&self, name: &Name) -> Applied {
        self.applied(ObjectKind::Exchange, name)
    }

    /// Returns the policies that apply to an existing topic or stream.
    #[must_use]
    pub fn applied_to_topic(&self, name: &Name) -> Applied {
        self.applied(ObjectKind::Topic, name)
    }

    /// Returns a topic's own retention, without policies and defaults. Returns `None` if the topic does not
    /// exist, or was created on first use and never declared.
    #[must_use]
    pub fn declared_retention(&self, topic: &Name) -> Option<TopicSpec> {
        self.table().declared_topic(&self.vhost, topic)
    }

    /// Checks that a user's topic permissions allow storing `policy`, or with `None`, deleting one. They must allow
    /// the keys with which that policy, and the vhost's other policies and queues, forward messages.
    ///
    /// # Errors
    /// `Forbidden` otherwise.
    pub fn authorize(&self, principal: &Principal, policy: Option<&Policy>) -> Result<(), PolicyError> {
        let shared = self.broker.shared();
        let topology = shared.topology.load();
        let forwarding = Forwarding { shared, topology: &topology, principal, vhost: &self.vhost };
        forwarding.check_policy_change()?;
        Ok(policy.map_or(Ok(()), |policy| forwarding.check_policy(policy))?)
    }

    /// Creates or replaces a policy, and returns whether it is new.
    ///
    /// # Errors
    /// `NotFound` if the vhost does not exist, `Limit` if it has too many policies or pending changes, and `Stopping` or
    /// `StorageFailed` if the broker has stopped.
    pub async fn put(&self, policy: Policy) -> Result<bool, PolicyError> {
        self.change(PolicyChange::Put(policy)).await.map(|existed| !existed)
    }

    /// Creates or replaces several policies as one change, so that no object is subject to only some of them.
    /// Of two with the same kind and name, the later one counts.
    ///
    /// # Errors
    /// As for [`put`](Self::put). If they exceed a limit, none is stored.
    pub async fn put_all(&self, policies: Vec<Policy>) -> Result<(), PolicyError> {
        self.change(PolicyChange::PutAll(policies)).await.map(drop)
    }

    /// Deletes a policy, and returns whether it existed.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub async fn delete(&self, kind: PolicyKind, name: &str) -> Result<bool, PolicyError> {
        let Ok(name) = Name::new(name) else { return Ok(false) };
        self.change(PolicyChange::Delete(kind, name)).await
    }

    /// Sets or lifts the limit on the number of queues. Existing queues are kept.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub async fn set_max_queues(&self, max: Option<u64>) -> Result<(), PolicyError> {
        self.change(PolicyChange::MaxQueues(max)).await.map(drop)
    }

    /// Changes a topic's own retention, and marks the topic as declared. For each limit, `None` keeps the
    /// current value and `Some(None)` selects the default.
    ///
    /// # Errors
    /// `NotFound` if the topic does not exist, and `Invalid` for a limit above [`TopicSpec::UNLIMITED`].
    pub async fn set_topic_retention(
        &self,
        topic: &Name,
        age_ms_max: Option<Option<u64>>,
        bytes_max: Option<Option<u64>>,
    ) -> Result<(), PolicyError> {
        for (field, limit) in [("age_ms_max", age_ms_max), ("bytes_max", bytes_max)] {
            if let Some(limit) = limit.flatten().filter(|limit| *limit > TopicSpec::UNLIMITED) {
                return Err(invalid(field, &limit.into(), &format!("at most {}", TopicSpec::UNLIMITED)));
            }
        }
        self.change(PolicyChange::TopicRetention { topic: topic.clone(), age_ms_max, bytes_max })
            .await
            .map(drop)
    }

    fn table(&self) -> &PolicyTable {
        &self.broker.shared().policies
    }

    fn applied(&self, kind: ObjectKind, name: &Name) -> Applied {
        self.table().selection(&self.vhost, kind, name).map(|found| found.describe()).unwrap_or_default()
    }

    /// Returns whether the change replaced or deleted a policy or schema.
    pub(super) async fn change(&self, change: PolicyChange) -> Result<bool, PolicyError> {
        let reply =
            self.broker.ask(|reply| Command::Policy { vhost: self.vhost.clone(), change, reply }).await?;
        Ok(matches!(reply, Reply::Removed { .. }))
    }
}
