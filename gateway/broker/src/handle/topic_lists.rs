//! Reads selected topics in slices, between which the shard serves other requests.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::Admin;
use crate::access::Principal;
use crate::limits::TOPIC_SLICE_MAX;
use crate::shard::command::{Command, MonitorRequest, TopicSlice};
use crate::types::error::{BrokerError, Kind};
use crate::types::name::Name;
use crate::types::statistics::TopicStats;

/// A name costs the shard much less than statistics do.
const NAME_SLICE_MAX: usize = 4 * TOPIC_SLICE_MAX;

/// These calls omit the topics that the principal may not see. They fail with `NotFound` if the vhost does not
/// exist, and with `Forbidden` if the principal has no access to it.
impl Admin<'_> {
    /// Returns the topics at these positions among all topics of the vhost, in name order.
    pub async fn topic_range(
        self,
        principal: &Principal,
        vhost: &Name,
        range: Range<usize>,
    ) -> Result<Vec<TopicStats>, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        self.read_topic_range(principal, vhost, range).await
    }

    /// Returns those of the named topics that exist.
    pub async fn named_topics(
        self,
        principal: &Principal,
        vhost: &Name,
        names: &[Name],
    ) -> Result<Vec<TopicStats>, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        let mut topics = Vec::new();
        for names in names.chunks(TOPIC_SLICE_MAX) {
            topics.append(&mut self.read_topics(vhost, TopicSlice::Named(names.to_vec())).await?);
        }
        topics.retain(|topic| principal.may_see(Kind::Topic, &topic.name, vhost));
        Ok(topics)
    }

    /// Returns the first `max` topic names that match, in order. `matches` does not run on the shard.
    pub async fn find_topics(
        self,
        principal: &Principal,
        vhost: &Name,
        matches: &(dyn Fn(&str) -> bool + Sync),
        max: usize,
    ) -> Result<Vec<Name>, BrokerError> {
        self.broker.check_vhost(principal, vhost)?;
        let mut found = Vec::new();
        let mut after = None;
        while found.len() < max {
            let request = |reply| MonitorRequest::TopicNames {
                vhost: vhost.clone(),
                after,
                max: NAME_SLICE_MAX,
                reply,
            };
            let names = self.broker.ask(|reply| Command::Monitor(request(reply))).await?;
            let Some(last) = names.last() else { break };
            after = Some(last.clone());
            found.extend(
                names.into_iter().filter(|name| matches(name) && principal.may_see(Kind::Topic, name, vhost)),
            );
            crate::feed::yield_now().await;
        }
        found.truncate(max);
        Ok(found)
    }

    /// Returns how many topics the shard has read for statistics and lists since startup.
    #[must_use]
    pub fn topics_inspected(self) -> u64 {
        self.broker.shared().meter.topics_inspected.load(Ordering::Relaxed)
    }

    pub(super) async fn read_topic_range(
        self,
        principal: &Principal,
        vhost: &Name,
        range: Range<usize>,
    ) -> Result<Vec<TopicStats>, BrokerError> {
        let mut topics = Vec::new();
        let mut remaining = range.len();
        let mut slice = TopicSlice::Skip(range.start, remaining.min(TOPIC_SLICE_MAX));
        loop {
            let read = self.read_topics(vhost, slice).await?;
            remaining -= read.len();
            let next = read.last().filter(|_| read.len() == TOPIC_SLICE_MAX).map(|last| last.name.clone());
            topics
                .extend(read.into_iter().filter(|topic| principal.may_see(Kind::Topic, &topic.name, vhost)));
            let Some(next) = next else { return Ok(topics) };
            slice = TopicSlice::After(next, remaining.min(TOPIC_SLICE_MAX));
            // An idle shard answers on this thread, without suspending the task.
            crate::feed::yield_now().await;
        }
    }

    async fn read_topics(self, vhost: &Name, slice: TopicSlice) -> Result<Vec<TopicStats>, BrokerError> {
        let vhost = vhost.clone();
        self.broker.ask(|reply| Command::Monitor(MonitorRequest::Topics { vhost, slice, reply })).await
    }
}
