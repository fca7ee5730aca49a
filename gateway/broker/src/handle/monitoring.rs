//! Reads statistics, consumers, alarms and latencies.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use super::Admin;
use super::pending_call::PendingCall;
use crate::access::Principal;
use crate::histogram::Latencies;
use crate::metrics::Metrics;
use crate::shard::command::{Command, MonitorRequest, Records};
use crate::types::churn::Churn;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::refusals::LimitRefusals;
use crate::types::removal::MessageCounters;
use crate::types::statistics::{Alarms, ConsumerInfo, QueueStats, Statistics, TopicStats, TopicSummary};

impl<'a> Admin<'a> {
    /// Returns the broker's counters and gauges.
    #[must_use]
    pub fn metrics(self) -> &'a Metrics {
        let shared = self.broker.shared();
        shared.metrics.admission_bytes.store(shared.admission.reserved_bytes(), Ordering::Relaxed);
        &shared.metrics
    }

    /// Returns the counts of messages added and removed since startup.
    #[must_use]
    pub fn message_counters(self) -> &'a MessageCounters {
        &self.broker.shared().messages
    }

    /// Returns the estimated memory of exchanges, bindings and queue arguments, and the limit for new ones.
    #[must_use]
    pub fn definition_bytes(self) -> (u64, u64) {
        let shared = self.broker.shared();
        (shared.definition_bytes.load(Ordering::Relaxed), shared.limits.definition_bytes_max())
    }

    /// Returns the memory of the deliveries that consumers have not read yet.
    #[must_use]
    pub fn unread_bytes(self) -> usize {
        self.broker.shared().unread.used()
    }

    /// Returns the free space below which publishers are blocked, under the quota that is in force.
    #[must_use]
    pub fn disk_free_min_bytes(self) -> u64 {
        let space = &self.broker.shared().space;
        space.reserve_bytes(self.broker.limits(), space.quota())
    }

    /// Returns the counts of the clients that a limit has refused since startup.
    #[must_use]
    pub fn limit_refusals(self) -> &'a LimitRefusals {
        &self.broker.shared().refusals
    }

    /// Returns how many unroutable publishes have been dropped since startup, and how many have been returned.
    #[must_use]
    pub fn unroutable_publishes(self) -> [u64; 2] {
        self.broker.shared().meter.unroutable.each_ref().map(|count| count.load(Ordering::Relaxed))
    }

    /// Returns whether an exchange exists.
    #[must_use]
    pub fn has_exchange(self, vhost: &str, name: &str) -> bool {
        self.broker.shared().topology.load().exchange(vhost, name).is_some()
    }

    /// Returns how many connections, channels and queues have been opened and closed since startup.
    #[must_use]
    pub fn churn(self) -> Churn {
        self.broker.shared().churn.read()
    }

    /// Returns the statistics of the queues, topics and groups that the principal may see, in one vhost or in
    /// all that it may access. The cost does not depend on the number of messages. Topics are read in slices,
    /// between which the shard serves other requests.
    ///
    /// # Errors
    /// `NotFound` if the vhost does not exist, and `Forbidden` if the principal has no access to it.
    pub async fn statistics(
        self,
        principal: &Principal,
        vhost: Option<&Name>,
    ) -> Result<Statistics, BrokerError> {
        self.read_statistics(principal, vhost, true).await
    }

    /// Like [`statistics`](Self::statistics), at a cost that does not grow with a [large](TopicSummary::is_large)
    /// vhost. Of such a vhost, it lists at most 1,000 topics: those that are declared or have groups.
    ///
    /// # Errors
    /// As for [`statistics`](Self::statistics).
    pub async fn summary(
        self,
        principal: &Principal,
        vhost: Option<&Name>,
    ) -> Result<Statistics, BrokerError> {
        self.read_statistics(principal, vhost, false).await
    }

    fn read_statistics(
        self,
        principal: &'a Principal,
        vhost: Option<&'a Name>,
        lists_all: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Statistics, BrokerError>> + Send + 'a>> {
        Box::pin(async move {
            let vhosts = self.select_vhosts(principal, vhost)?;
            let request = |reply| Command::Monitor(MonitorRequest::Statistics { vhosts, reply });
            let (mut stats, mut remaining) = self.broker.ask(request).await?;
            for summary in stats.topic_summaries.iter().filter(|summary| summary.is_large && lists_all) {
                stats.topics.retain(|topic| topic.vhost != summary.vhost);
                remaining.push(summary.vhost.clone());
            }
            stats.queues.retain(|queue| principal.may_see(Kind::Queue, &queue.name, &queue.vhost));
            stats.topics.retain(|topic| principal.may_see(Kind::Topic, &topic.name, &topic.vhost));
            stats.groups.retain(|group| principal.may_see(Kind::Group, &group.topic, &group.vhost));
            for vhost in &remaining {
                stats.topics.append(&mut self.read_topic_range(principal, vhost, 0..usize::MAX).await?);
            }
            stats.topics.retain(|topic| principal.may_list(&topic.name));
            stats.queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
            stats.topics.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
            stats.groups.sort_by(|a, b| (&a.vhost, &a.topic, &a.name).cmp(&(&b.vhost, &b.topic, &b.name)));
            for summary in &mut stats.topic_summaries {
                summary.is_unrestricted = principal.may_see_all_topics(&summary.vhost);
                if !summary.is_unrestricted || !summary.is_large {
                    sum_listed(summary, &stats.topics);
                }
            }
            Ok(stats)
        })
    }

    /// Returns whether any queue or topic of a vhost has messages, including the internal queues that no list shows.
    /// Permissions are not checked.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn has_messages(self, vhost: &Name) -> Result<bool, BrokerError> {
        let vhost = vhost.clone();
        self.broker.ask(|reply| Command::Monitor(MonitorRequest::HasMessages { vhost, reply })).await
    }

    /// Waits until a crash can no longer undo the statistics, policies or schemas that the caller has read. Returns at
    /// once while the disk is full.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn wait_until_durable(self) -> Result<(), BrokerError> {
        let (reply, response) = oneshot::channel();
        self.broker.executor.send(Command::AwaitDurable(Records::All, reply));
        PendingCall::new(&self.broker.executor, response).wait().await.map(drop)
    }

    /// Returns the statistics of one queue.
    ///
    /// # Errors
    /// `NotFound` if the vhost or queue does not exist, and `Forbidden` if the principal may not see it.
    pub async fn queue_statistics(
        self,
        principal: &Principal,
        vhost: &Name,
        queue: &Name,
    ) -> Result<QueueStats, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        if !principal.may_see(Kind::Queue, queue, vhost) {
            return Err(principal.forbidden(Access::Read, Kind::Queue, queue, vhost));
        }
        let vhost = vhost.clone();
        let name = queue.clone();
        self.broker.ask(|reply| Command::Monitor(MonitorRequest::Queue { vhost, name, reply })).await
    }

    /// Lists the consumers of the queues and groups that the principal may see, by connection and id. A
    /// principal that may not monitor the broker gets only the consumers of its own user.
    ///
    /// # Errors
    /// As for [`statistics`](Self::statistics).
    pub async fn consumers(
        self,
        principal: &Principal,
        vhost: Option<&Name>,
    ) -> Result<Vec<ConsumerInfo>, BrokerError> {
        let vhosts = self.select_vhosts(principal, vhost)?;
        let mut consumers =
            self.broker.ask(|reply| Command::Monitor(MonitorRequest::Consumers { vhosts, reply })).await?;
        consumers.retain(|consumer| {
            let kind = if consumer.group.is_some() { Kind::Group } else { Kind::Queue };
            (principal.may_monitor() || principal.is_owner(&consumer.user, Some(consumer.account)))
                && principal.may_see(kind, &consumer.queue, &consumer.vhost)
        });
        consumers.sort_by_key(|consumer| (consumer.connection, consumer.consumer));
        Ok(consumers)
    }

    /// Returns the state of the alarms, without waiting for the shard.
    #[must_use]
    pub fn alarms(self) -> Alarms {
        let shared = self.broker.shared();
        let is_set = |gauge: &AtomicU64| gauge.load(Ordering::Relaxed) != 0;
        Alarms {
            disk_full: is_set(&shared.metrics.held_disk_full),
            disk_low: is_set(&shared.metrics.held_disk_low),
            memory: is_set(&shared.metrics.held_index_memory),
            write_backlog: is_set(&shared.metrics.held_log_queue),
            storage_failed: shared.has_failed(),
            unreadable: shared.read_alarm.count() as u64,
        }
    }

    /// Returns the latency histograms.
    #[must_use]
    pub fn latencies(self) -> &'a Latencies {
        &self.broker.shared().latencies
    }

    fn select_vhosts(
        self,
        principal: &Principal,
        vhost: Option<&Name>,
    ) -> Result<BTreeSet<Name>, BrokerError> {
        if let Some(vhost) = vhost {
            self.broker.check_vhost(principal, vhost)?;
            return Ok(BTreeSet::from([vhost.clone()]));
        }
        let served = self.broker.shared().served_vhosts.all();
        Ok(served.into_iter().filter(|vhost| principal.may_enter(vhost)).collect())
    }
}

/// Sets the totals to those of the vhost's entries in `topics`, which is sorted by vhost.
fn sum_listed(summary: &mut TopicSummary, topics: &[TopicStats]) {
    let topics = &topics[topics.partition_point(|topic| topic.vhost < summary.vhost)..];
    let topics = &topics[..topics.partition_point(|topic| topic.vhost == summary.vhost)];
    summary.topics = topics.len() as u64;
    summary.events = topics.iter().map(|topic| topic.events).sum();
    summary.published = topics.iter().map(|topic| topic.published).sum();
}
