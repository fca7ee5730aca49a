//! Reads the objects of a vhost, joining their definitions with statistics, rates and policies.

use std::collections::HashMap;

use framegate_broker::internal::{Losses, Place};
use framegate_broker::policy::{Policies, PolicyKind};
use framegate_broker::{
    Define, ExchangeInfo, GroupInfo, Name, QueueInfo, QueueStats, Reply, Request, Statistics, TopicStats,
};

use super::VhostAdmin;
use crate::rates::{Object, RateTable};
use crate::{Binding, Error, Exchange, Group, PolicyEntry, Queue, Rates, Topic};

impl VhostAdmin {
    /// Returns a queue.
    pub async fn queue(&self, name: &Name) -> Result<Queue, Error> {
        let info = self.client.queries().queue(name).await?;
        Ok(self.complete_queue(info).await)
    }

    /// Returns an exchange.
    pub async fn exchange(&self, name: &Name) -> Result<Exchange, Error> {
        match self.client.call(Request::Define(Define::ExchangePassive(name.clone()))).await? {
            Reply::Exchange(info) => Ok(self.describe_exchange(info, &self.policy_store())),
            other => Err(Error::unexpected(&other)),
        }
    }

    /// Returns a topic or stream.
    pub async fn topic(&self, name: &Name) -> Result<Topic, Error> {
        // The query fails if the topic is missing or hidden.
        self.client.queries().topic(name).await?;
        let topic = self.named_topics(std::slice::from_ref(name)).await?.pop();
        topic.ok_or_else(|| {
            Error::not_found(format!("topic '{name}' does not exist in vhost '{}'", self.name()))
        })
    }

    /// Returns a consumer group.
    pub async fn group(&self, topic: &Name, name: &Name) -> Result<Group, Error> {
        let info = self.client.queries().group(topic, name).await?;
        Ok(self.describe_groups(vec![*info]).await?.remove(0))
    }

    /// Lists the consumer groups of one topic, or of all.
    pub async fn groups(&self, topic: Option<Name>) -> Result<Vec<Group>, Error> {
        let infos = self.client.queries().groups(topic).await?;
        self.describe_groups(infos).await
    }

    /// Lists the bindings, optionally only those of one source exchange or destination queue.
    pub async fn bindings(&self, exchange: Option<Name>, queue: Option<Name>) -> Result<Vec<Binding>, Error> {
        let infos = self.client.queries().bindings(exchange, queue).await?;
        Ok(infos.into_iter().map(|info| Binding::new(self.name(), info)).collect())
    }

    /// Returns a policy.
    pub fn policy(&self, kind: PolicyKind, name: &str) -> Result<PolicyEntry, Error> {
        let policy = self.policy_store().get(kind, name).ok_or_else(|| self.unknown_policy(name))?;
        Ok(PolicyEntry::new(self.name(), &policy))
    }

    /// Returns the maximum number of queues in the vhost.
    #[must_use]
    pub fn queues_max(&self) -> Option<u64> {
        self.policy_store().max_queues()
    }

    pub(crate) async fn queues(&self) -> Result<Vec<Queue>, Error> {
        let infos = self.client.queries().queues().await?;
        let statistics = self.summary().await?;
        let by_name: HashMap<_, _> = statistics.queues.iter().map(|stats| (&stats.name, stats)).collect();
        let describe = |info: QueueInfo| {
            let stats = by_name.get(&info.name).copied();
            self.describe_queue(info, stats)
        };
        Ok(infos.into_iter().map(describe).collect())
    }

    pub(crate) async fn exchanges(&self) -> Result<Vec<Exchange>, Error> {
        let infos = self.client.queries().exchanges().await?;
        let policies = self.policy_store();
        Ok(infos.into_iter().map(|info| self.describe_exchange(info, &policies)).collect())
    }

    pub(crate) async fn topics(&self) -> Result<Vec<Topic>, Error> {
        let statistics =
            self.client.broker.admin().statistics(&self.client.principal, Some(self.name())).await?;
        Ok(self.describe_topics(&statistics.topics))
    }

    pub(crate) async fn named_topics(&self, names: &[Name]) -> Result<Vec<Topic>, Error> {
        let topics =
            self.client.broker.admin().named_topics(&self.client.principal, self.name(), names).await?;
        Ok(self.describe_topics(&topics))
    }

    pub(crate) fn policies(&self, kind: PolicyKind) -> Vec<PolicyEntry> {
        self.policy_store().list(kind).iter().map(|policy| PolicyEntry::new(self.name(), policy)).collect()
    }

    /// Returns the result of a read once a crash can no longer undo it. Only the broker's queries wait by themselves.
    pub async fn once_durable<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        self.client.broker.admin().wait_until_durable().await?;
        result
    }

    /// Adds a queue's statistics. A queue that was deleted meanwhile has none.
    pub(super) async fn complete_queue(&self, info: QueueInfo) -> Queue {
        let admin = self.client.broker.admin();
        let stats = admin.queue_statistics(&self.client.principal, self.name(), &info.name).await;
        self.describe_queue(info, stats.ok().as_ref())
    }

    pub(super) fn policy_store(&self) -> Policies {
        self.client.broker.admin().policies(self.name())
    }

    pub(super) fn unknown_policy(&self, name: &str) -> Error {
        Error::not_found(format!("policy {name:?} does not exist in vhost '{}'", self.name()))
    }

    pub(crate) async fn summary(&self) -> Result<Statistics, Error> {
        Ok(self.client.broker.admin().summary(&self.client.principal, Some(self.name())).await?)
    }

    fn rates(&self, object: &Object) -> Rates {
        self.caller.management().state().get::<RateTable>().get(object)
    }

    fn node(&self) -> String {
        self.caller.management().shards().node_name().to_owned()
    }

    fn losses(&self, place: Place, name: &str) -> Losses {
        self.client.broker.admin().losses(self.name(), place, name)
    }

    fn describe_exchange(&self, info: ExchangeInfo, policies: &Policies) -> Exchange {
        let applied = policies.applied_to_exchange(&info.name);
        let losses = self.losses(Place::Exchange, &info.name);
        Exchange::new(self.name(), info, applied, losses)
    }

    fn describe_queue(&self, info: QueueInfo, stats: Option<&QueueStats>) -> Queue {
        let sample = self.caller.management().state().get::<RateTable>().latest();
        let object = Object::Queue(self.name().clone(), info.name.clone());
        let rates = sample.rates(&object);
        let (ready_rate, unacked_rate) = sample.growth(&object);
        let applied = self.policy_store().applied_to_queue(&info.name);
        let losses = self.losses(Place::Queue, &info.name);
        Queue {
            node: self.node(),
            rates,
            ready_rate,
            unacked_rate,
            ..Queue::new(self.name(), info, stats, applied, losses)
        }
    }

    pub(crate) fn describe_topics(&self, topics: &[TopicStats]) -> Vec<Topic> {
        let policies = self.policy_store();
        let sample = self.caller.management().state().get::<RateTable>().latest();
        let describe = |stats: &TopicStats| {
            let object = Object::Topic(self.name().clone(), stats.name.clone());
            let rates = sample.rates(&object);
            let (events_rate, _) = sample.growth(&object);
            Topic {
                node: self.node(),
                rates,
                events_rate,
                ..Topic::new(
                    stats,
                    policies.applied_to_topic(&stats.name),
                    self.losses(Place::Topic, &stats.name),
                )
            }
        };
        topics.iter().map(describe).collect()
    }

    async fn describe_groups(&self, infos: Vec<GroupInfo>) -> Result<Vec<Group>, Error> {
        if infos.is_empty() {
            return Ok(Vec::new());
        }
        let statistics = self.summary().await?;
        let by_name: HashMap<_, _> =
            statistics.groups.iter().map(|stats| ((&stats.topic, &stats.name), stats)).collect();
        let describe = |info: GroupInfo| {
            let topic = info.spec.topic.clone();
            let name = info.spec.name.clone();
            let group = Group::new(self.name(), info, by_name.get(&(&topic, &name)).copied());
            Group { rates: self.rates(&Object::Group(self.name().clone(), topic, name)), ..group }
        };
        Ok(infos.into_iter().map(describe).collect())
    }
}
