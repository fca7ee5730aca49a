//! Samples the broker in the background, for the current rates and the history.
//!
//! Client tasks count their own publishes and deliveries, outside the shard. The sampler reads those counts and the
//! shard's statistics, and does so less often when the shard has many objects.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::routes::Routes;
use framegate_broker::{
    Broker, BrokerError, ConsumerInfo, Name, Principal, Statistics, TopicStats, Transfer, TransferPath,
};
use tokio::time::{Instant, sleep, timeout};

use crate::history::HistoryTable;
use crate::rates::{INTERVAL, MessageCounts, Object, PathRate, RateTable, Sample, counts, per_second, round};
use crate::{Counts, Management, Rates};

/// The interval grows with every such number of objects, which bounds the share of the shard's time.
const OBJECTS_PER_INTERVAL: usize = 10_000;
/// Routes do not answer while one of them is being stored, which can take long on a full disk.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);

/// The background task of one shard.
pub(crate) struct Sampler {
    broker: Broker,
    principal: Principal,
    connections: Arc<Connections>,
    routes: Arc<Routes>,
    rates: Arc<RateTable>,
    history: Arc<HistoryTable>,
    counts: PreviousCounts,
    route_counts: Vec<(Object, Counts)>,
    activity: Option<u64>,
    /// Whether the latest sample can change without activity, for example because a message expires.
    is_volatile: bool,
    has_groups: bool,
    /// The vhosts that had too many topics to read them all.
    large_vhosts: HashSet<Name>,
    interval: Duration,
}

impl Sampler {
    pub(crate) fn new(shard: &Management) -> Self {
        Self {
            broker: shard.broker().clone(),
            principal: Principal::unrestricted(Name::from_static("management")),
            connections: shard.state().get(),
            routes: shard.state().get(),
            rates: shard.state().get(),
            history: shard.state().get(),
            counts: PreviousCounts::default(),
            route_counts: Vec::new(),
            activity: None,
            is_volatile: false,
            has_groups: false,
            large_vhosts: HashSet::new(),
            interval: INTERVAL,
        }
    }

    /// Keeps the tables current. Returns only if the broker has stopped.
    pub(crate) async fn run(mut self) {
        let mut sampled_at = Instant::now();
        loop {
            sleep(self.interval).await;
            let previous = std::mem::replace(&mut sampled_at, Instant::now());
            if self.sample(sampled_at - previous, now_ms()).await.is_err() {
                return;
            }
        }
    }

    /// Takes the sample that ends at `time_ms`, `elapsed` after the previous one.
    pub(crate) async fn sample(&mut self, elapsed: Duration, time_ms: u64) -> Result<(), BrokerError> {
        let previous = self.rates.latest();
        // The first sample has nothing to compare the recovered backlogs with.
        let earlier = self.activity.map(|_| (Arc::clone(&previous.backlogs), elapsed));
        let activity = Some(read_activity(&self.broker));
        let is_idle = std::mem::replace(&mut self.activity, activity) == activity && !self.is_volatile;
        let (mut rates, backlogs) = match is_idle {
            true => (HashMap::new(), Arc::clone(&previous.backlogs)),
            false => self.read_objects(elapsed).await?,
        };
        self.connections.collect_mirror_traffic().await;
        let transfers = self.broker.admin().take_transfers();
        let routing = previous.routing.after(&self.broker, &transfers, elapsed);
        let paths = self.read_paths(transfers, elapsed).await?;
        self.add_unlisted_topics(&mut rates, &paths);
        let sample = Sample { interval: self.interval, rates, backlogs, earlier, routing, paths };
        self.history.record(&sample, &self.broker.admin().vhosts(), elapsed, time_ms);
        self.rates.replace(sample);
        Ok(())
    }

    async fn read_objects(
        &mut self,
        elapsed: Duration,
    ) -> Result<(HashMap<Object, Rates>, Arc<HashMap<Object, MessageCounts>>), BrokerError> {
        let statistics = self.broker.admin().summary(&self.principal, None).await?;
        let objects = statistics.queues.len() + statistics.topics.len() + statistics.groups.len();
        self.interval = INTERVAL * u32::try_from(objects.div_ceil(OBJECTS_PER_INTERVAL)).unwrap_or(1).max(1);
        let large = statistics.topic_summaries.iter().filter(|summary| summary.is_large);
        let was_large =
            std::mem::replace(&mut self.large_vhosts, large.map(|large| large.vhost.clone()).collect());
        self.is_volatile = !self.large_vhosts.is_empty()
            || statistics.queues.iter().any(|queue| queue.ready + queue.unacked + queue.delayed > 0)
            || statistics.groups.iter().any(|group| group.unacked > 0);
        self.has_groups = !statistics.groups.is_empty();
        let mut backlogs = backlogs(&statistics);
        for vhost in &self.large_vhosts {
            // The vhost may have been deleted meanwhile.
            let names = self.history.followed_topics(vhost);
            let followed = self.broker.admin().named_topics(&self.principal, vhost, &names).await;
            backlogs.extend(followed.unwrap_or_default().iter().map(topic_backlog));
        }
        if let Ok(counts) = timeout(ROUTES_TIMEOUT, self.read_routes()).await {
            self.route_counts = counts;
        }
        let mut rates = HashMap::with_capacity(self.rates.latest().rates.len());
        for (object, counts) in counts(statistics).chain(self.route_counts.iter().cloned()) {
            let is_selected = |vhost| self.large_vhosts.contains(vhost) || was_large.contains(vhost);
            if matches!(&object, Object::Topic(vhost, _) | Object::AllTopics(vhost) if is_selected(vhost)) {
                self.counts.resume(&object, counts);
            }
            if let Some(before) = self.counts.update(&object, counts) {
                rates.insert(object, Rates::between(before, counts, elapsed));
            }
        }
        self.counts.end_sample();
        Ok((rates, Arc::new(backlogs)))
    }

    /// Takes the rates of the topics that a large vhost does not list from the paths of their publishers.
    fn add_unlisted_topics(&self, rates: &mut HashMap<Object, Rates>, paths: &HashMap<Name, Vec<PathRate>>) {
        let mut published = HashMap::<_, f64>::new();
        for (vhost, paths) in paths.iter().filter(|(vhost, _)| self.large_vhosts.contains(*vhost)) {
            for path in paths {
                if let TransferPath::ToTopic { topic, .. } = &path.path {
                    *published.entry(Object::Topic(vhost.clone(), topic.clone())).or_default() += path.rate;
                }
            }
        }
        for (topic, rate) in published {
            rates.entry(topic).or_insert(Rates { published: round(rate), ..Rates::default() });
        }
    }

    async fn read_routes(&self) -> Vec<(Object, Counts)> {
        let mut counts = Vec::new();
        for vhost in self.broker.admin().vhosts() {
            // The vhost may have been deleted meanwhile.
            for route in self.routes.list(&self.principal, &vhost).await.unwrap_or_default() {
                let traffic = Counts {
                    delivered: route.forwarded,
                    ..Counts::published(route.forwarded + route.skipped)
                };
                counts.push((Object::Route(vhost.clone(), route.spec.name()), traffic));
            }
        }
        counts
    }

    async fn read_paths(
        &self,
        transfers: Vec<Transfer>,
        elapsed: Duration,
    ) -> Result<HashMap<Name, Vec<PathRate>>, BrokerError> {
        let is_delivery = |transfer: &Transfer| {
            transfer.messages > 0 && matches!(transfer.path, TransferPath::ToConsumer { .. })
        };
        let members = match self.has_groups && transfers.iter().any(is_delivery) {
            true => self.broker.admin().consumers(&self.principal, None).await?,
            false => Vec::new(),
        };
        let group_of = |member: ConsumerInfo| Some(((member.connection, member.consumer), member.group?));
        let groups: HashMap<_, _> = members.into_iter().filter_map(group_of).collect();

        let mut lengths = HashMap::<&Name, usize>::new();
        transfers.iter().for_each(|transfer| *lengths.entry(&transfer.vhost).or_default() += 1);
        let mut paths: HashMap<Name, Vec<PathRate>> =
            lengths.into_iter().map(|(vhost, len)| (vhost.clone(), Vec::with_capacity(len))).collect();
        for transfer in transfers {
            let group = match transfer.path {
                // Requests without a connection share one id, which therefore identifies no group.
                TransferPath::ToConsumer { connection, consumer, .. } if connection.0 != 0 => {
                    groups.get(&(connection, consumer)).cloned()
                }
                _ => None,
            };
            let protocol = transfer.protocol;
            let rate = per_second(transfer.messages, elapsed);
            paths.entry(transfer.vhost).or_default().push(PathRate {
                protocol,
                path: transfer.path,
                group,
                rate,
            });
        }
        Ok(paths)
    }
}

/// Returns a number that changes whenever a message moves, so that an idle shard is not woken.
fn read_activity(broker: &Broker) -> u64 {
    let metrics = broker.admin().metrics();
    let counters = [&metrics.published, &metrics.delivered, &metrics.acked, &metrics.records];
    counters.into_iter().map(|counter| counter.load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
}

/// Returns the backlog of every object that has one.
fn backlogs(statistics: &Statistics) -> HashMap<Object, MessageCounts> {
    let queues = statistics
        .queues
        .iter()
        .map(|queue| (Object::Queue(queue.vhost.clone(), queue.name.clone()), queue.ready, queue.unacked));
    let groups = statistics.groups.iter().map(|group| {
        let object = Object::Group(group.vhost.clone(), group.topic.clone(), group.name.clone());
        (object, group.lag.saturating_sub(group.unacked), group.unacked)
    });
    let all = queues.chain(groups).map(|(object, ready, unacked)| (object, MessageCounts { ready, unacked }));
    let all = all.chain(statistics.topics.iter().map(topic_backlog));
    let all = all.filter(|(_, backlog)| *backlog != MessageCounts::default());
    let mut backlogs = HashMap::with_capacity(all.clone().count());
    backlogs.extend(all);
    backlogs
}

fn topic_backlog(topic: &TopicStats) -> (Object, MessageCounts) {
    let ready = topic.events;
    (Object::Topic(topic.vhost.clone(), topic.name.clone()), MessageCounts { ready, unacked: 0 })
}

/// The counts of the previous sample, and whether the current one has replaced them. An object that is missing
/// had none. The table is updated in place, because a second one would cost megabytes with many topics.
#[derive(Default)]
struct PreviousCounts(HashMap<Object, (Counts, bool)>);

impl PreviousCounts {
    /// Keeps a count from appearing as traffic if it was not read last time, or has lost a deleted topic.
    fn resume(&mut self, object: &Object, counts: Counts) {
        let (previous, _) = self.0.entry(object.clone()).or_insert((counts, false));
        previous.published = previous.published.min(counts.published);
    }

    /// Stores an object's counts. Returns the previous ones if there was traffic since.
    fn update(&mut self, object: &Object, counts: Counts) -> Option<Counts> {
        if counts == Counts::default() {
            return None;
        }
        let (before, _) = self.0.insert(object.clone(), (counts, true)).unwrap_or_default();
        (before != counts).then_some(before)
    }

    /// Forgets the objects that the sample did not have.
    fn end_sample(&mut self) {
        self.0.retain(|_, (_, is_current)| std::mem::take(is_current));
        self.0.shrink_to(2 * self.0.len());
    }
}

#[cfg(test)]
mod tests;
