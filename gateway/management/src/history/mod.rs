//! The last hour of samples: totals and protocols per vhost, and a bounded selection of objects.

mod series;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Name, TransferPath};

use self::series::Series;
use crate::rates::{INTERVAL, MessageCounts, Object, Sample, round};
use crate::{History, ProtocolHistory, Rates};

const RETENTION_MS: u64 = 60 * 60 * 1000;
const SAMPLES_MAX: usize = (RETENTION_MS / (INTERVAL.as_secs() * 1000)) as usize;
/// The objects that a shard follows. Each needs at most 56 KiB.
const FOLLOWED_MAX: usize = 256;
/// This many of the busiest objects, and of the deepest, are followed without a request.
const LEADERS: usize = 50;
/// A larger difference between the system clock and the elapsed time is a step of that clock.
const CLOCK_STEP_MS: u64 = 1000;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Point {
    backlog: MessageCounts,
    published: f64,
    delivered: f64,
    acked: f64,
    redelivered: f64,
}

impl Point {
    fn of(sample: &Sample, object: &Object) -> Self {
        let mut point = Self { backlog: sample.backlog(object), ..Self::default() };
        point.add(sample.rates(object));
        point
    }

    fn add(&mut self, rates: Rates) {
        self.published += rates.published;
        self.delivered += rates.delivered + rates.fetched;
        self.acked += rates.acked;
        self.redelivered += rates.redelivered;
    }
}

/// The rates of one protocol's clients.
#[derive(Clone, Copy, Default, PartialEq)]
struct ProtocolPoint {
    published: f64,
    delivered: f64,
}

#[derive(Default)]
struct VhostSeries {
    totals: Series<Point>,
    protocols: BTreeMap<&'static str, Series<ProtocolPoint>>,
}

#[derive(Default)]
struct Followed {
    series: Series<Point>,
    /// Orders the objects by when they were last requested or among the leaders.
    wanted_at: u64,
}

/// The history of one shard.
#[derive(Default)]
pub(crate) struct HistoryTable(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The times of the retained samples, in Unix ms.
    times: VecDeque<u64>,
    /// The number of the oldest of them.
    oldest: u64,
    vhosts: HashMap<Name, VhostSeries>,
    objects: HashMap<Object, Followed>,
    last_wanted_at: u64,
}

impl HistoryTable {
    /// Appends a sample, and forgets the vhosts that are not in `vhosts`.
    pub(crate) fn record(&self, sample: &Sample, vhosts: &[Name], elapsed: Duration, time_ms: u64) {
        let mut totals = totals(sample);
        let leaders = leaders(sample);
        let table = &mut *self.0.locked();
        let number = table.push_time(elapsed, time_ms);
        let served: HashSet<_> = vhosts.iter().collect();
        table.vhosts.retain(|vhost, _| served.contains(vhost));
        table.objects.retain(|object, _| served.contains(object.vhost()));
        for vhost in vhosts {
            let mut total = totals.remove(vhost).unwrap_or_default();
            let mut protocols = BTreeMap::new();
            add_paths(sample, vhost, &mut total, &mut protocols);
            let series = table.vhosts.entry(vhost.clone()).or_default();
            series.totals.push(number, total, table.oldest);
            for protocol in protocols.keys() {
                series.protocols.entry(protocol).or_default();
            }
            series.protocols.retain(|protocol, series| {
                series.push(number, protocols.get(protocol).copied().unwrap_or_default(), table.oldest);
                !series.is_blank()
            });
        }
        leaders.into_iter().for_each(|object| table.follow(object));
        for (object, followed) in &mut table.objects {
            followed.series.push(number, Point::of(sample, object), table.oldest);
        }
    }

    /// Returns the samples of a vhost after `since_ms`.
    pub(crate) fn of_vhost(&self, vhost: &Name, since_ms: u64) -> History {
        let table = self.0.locked();
        let Some(series) = table.vhosts.get(vhost) else { return History::default() };
        let (mut history, numbers) = table.read(&series.totals, since_ms);
        for (name, series) in &series.protocols {
            let points = numbers.iter().map(|number| series.get(*number).unwrap_or_default());
            let (published, delivered) =
                points.map(|point| (round(point.published), round(point.delivered))).unzip();
            history.protocols.push(ProtocolHistory { name: (*name).to_owned(), published, delivered });
        }
        history
    }

    /// Returns the samples of an object after `since_ms`, and follows it from now on.
    pub(crate) fn of_object(&self, object: &Object, since_ms: u64) -> History {
        let mut table = self.0.locked();
        table.follow(object);
        table.objects.get(object).map(|followed| table.read(&followed.series, since_ms).0).unwrap_or_default()
    }

    /// Returns the names of a vhost's topics that are followed.
    pub(crate) fn followed_topics(&self, vhost: &Name) -> Vec<Name> {
        let name = |object: &Object| match object {
            Object::Topic(of, name) if of == vhost => Some(name.clone()),
            _ => None,
        };
        self.0.locked().objects.keys().filter_map(name).collect()
    }
}

impl Table {
    /// Adds the time of a sample and returns its number.
    fn push_time(&mut self, elapsed: Duration, time_ms: u64) -> u64 {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        if let Some(expected) = self.times.back().map(|last| last.saturating_add(elapsed_ms))
            && expected.abs_diff(time_ms) > CLOCK_STEP_MS
        {
            // Move the earlier samples with the clock, so that times keep increasing and keep their distance.
            self.times.iter_mut().for_each(|time| *time = time_ms.saturating_sub(expected - *time));
        }
        self.times.push_back(time_ms);
        while self.times.len() > SAMPLES_MAX || self.times[0] + RETENTION_MS <= time_ms {
            self.times.pop_front();
            self.oldest += 1;
        }
        self.oldest + self.times.len() as u64 - 1
    }

    /// Follows an object, if necessary in place of the one that was wanted least recently.
    fn follow(&mut self, object: &Object) {
        self.last_wanted_at += 1;
        self.objects.entry(object.clone()).or_default().wanted_at = self.last_wanted_at;
        if self.objects.len() > FOLLOWED_MAX {
            let oldest = self.objects.values().map(|followed| followed.wanted_at).min();
            self.objects.retain(|_, followed| Some(followed.wanted_at) != oldest);
        }
    }

    /// Returns the points after `since_ms`, and the numbers of their samples.
    fn read(&self, series: &Series<Point>, since_ms: u64) -> (History, Vec<u64>) {
        let mut history = History::default();
        let mut numbers = Vec::new();
        for (number, &time_ms) in (self.oldest..).zip(&self.times) {
            let Some(point) = series.get(number).filter(|_| time_ms > since_ms) else { continue };
            numbers.push(number);
            history.time_ms.push(time_ms);
            history.ready.push(point.backlog.ready);
            history.unacked.push(point.backlog.unacked);
            history.published.push(round(point.published));
            history.delivered.push(round(point.delivered));
            history.acked.push(round(point.acked));
            history.redelivered.push(round(point.redelivered));
        }
        (history, numbers)
    }
}

/// Sums the objects of each vhost.
fn totals(sample: &Sample) -> HashMap<&Name, Point> {
    let mut totals: HashMap<_, Point> = HashMap::new();
    for (object, &rates) in &sample.rates {
        let total = totals.entry(object.vhost()).or_default();
        match object {
            Object::Topic(vhost, _) if sample.rates.contains_key(&Object::AllTopics(vhost.clone())) => {}
            Object::Queue(..) | Object::Topic(..) | Object::AllTopics(_) => total.add(rates),
            // The group's topic has counted these publishes.
            Object::Group(..) => total.add(Rates { published: 0.0, ..rates }),
            Object::Route(..) => {}
        }
    }
    // Retained topic events are not a backlog, because no consumer has to settle them.
    for (object, backlog) in sample.backlogs.iter().filter(|(object, _)| !matches!(object, Object::Topic(..)))
    {
        let total = &mut totals.entry(object.vhost()).or_default().backlog;
        total.ready += backlog.ready;
        total.unacked += backlog.unacked;
    }
    totals
}

/// Sums the paths of a vhost by protocol, and adds live subscriptions and sessions to `total`, as no object counts
/// them.
fn add_paths(
    sample: &Sample,
    vhost: &Name,
    total: &mut Point,
    protocols: &mut BTreeMap<&'static str, ProtocolPoint>,
) {
    for path in sample.paths(vhost) {
        let protocol = protocols.entry(path.protocol).or_default();
        match path.path {
            TransferPath::Published(_) => protocol.published += path.rate,
            TransferPath::ToSessions(_) => total.published += path.rate,
            TransferPath::FromSubscription(_) | TransferPath::FromSessions => {
                protocol.delivered += path.rate;
                total.delivered += path.rate;
            }
            TransferPath::FromJobQueue(_) | TransferPath::ToConsumer { .. } | TransferPath::FromOther => {
                protocol.delivered += path.rate;
            }
            _ => {}
        }
    }
}

/// Returns the busiest and the deepest objects.
fn leaders(sample: &Sample) -> Vec<&Object> {
    let rate = |rates: &Rates| ((rates.published + rates.delivered + rates.fetched) * 100.0) as u64;
    let busy =
        sample.rates.iter().filter(|(object, _)| !matches!(object, Object::Route(..) | Object::AllTopics(_)));
    let busy = busy.map(|(object, rates)| (Reverse(rate(rates)), object)).collect();
    let deep =
        sample.backlogs.iter().map(|(object, backlog)| (Reverse(backlog.ready + backlog.unacked), object));
    let mut leaders = Vec::new();
    for mut ranked in [busy, deep.collect::<Vec<_>>()] {
        if ranked.len() > LEADERS {
            ranked.select_nth_unstable(LEADERS);
        }
        leaders.extend(ranked.into_iter().take(LEADERS).map(|(_, object)| object));
    }
    leaders
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const START_MS: u64 = 1_000_000_000;

    fn vhost() -> Name {
        Name::from_static("/")
    }

    fn queue(index: u64) -> Object {
        Object::Queue(vhost(), Name::new(&index.to_string()).unwrap())
    }

    /// Records a sample in which each of `queues` has as many messages as its name says.
    fn record(table: &HistoryTable, queues: impl IntoIterator<Item = u64>, time_ms: u64) {
        let backlogs = queues.into_iter().map(|ready| (queue(ready), MessageCounts { ready, unacked: 0 }));
        let sample = Sample { backlogs: Arc::new(backlogs.collect()), ..Sample::default() };
        table.record(&sample, &[vhost()], INTERVAL, time_ms);
    }

    #[test]
    fn samples_are_kept_for_one_hour() {
        let table = HistoryTable::default();
        (1..=1000).for_each(|index| record(&table, [index], START_MS + index * 5000));
        let history = table.of_vhost(&vhost(), 0);
        assert_eq!(history.ready, (281..=1000).collect::<Vec<_>>());
        assert_eq!(history.time_ms[0], START_MS + 281 * 5000);
        assert_eq!(table.of_vhost(&vhost(), START_MS + 998 * 5000).ready, [999, 1000]);
        assert_eq!(table.0.locked().objects.len(), FOLLOWED_MAX);
    }

    #[test]
    fn samples_keep_their_distance_when_the_clock_steps() {
        for stepped in [START_MS / 2, START_MS * 2] {
            let table = HistoryTable::default();
            [START_MS, START_MS + 5000, stepped].into_iter().for_each(|time_ms| record(&table, [], time_ms));
            assert_eq!(table.of_vhost(&vhost(), 0).time_ms, [stepped - 10_000, stepped - 5000, stepped]);
        }
    }

    #[test]
    fn deepest_and_requested_objects_are_followed() {
        let table = HistoryTable::default();
        record(&table, 1..=10_000, START_MS);
        assert_eq!(table.0.locked().objects.len(), LEADERS);
        assert!(table.of_object(&queue(7), 0).ready.is_empty());
        record(&table, 1..=10_000, START_MS + 5000);
        assert_eq!(table.of_object(&queue(7), 0).ready, [7]);
        assert_eq!(table.of_object(&queue(10_000), 0).ready, [10_000, 10_000]);
    }

    #[test]
    fn deleted_vhost_is_forgotten() {
        let table = HistoryTable::default();
        record(&table, [1], START_MS);
        table.record(&Sample::default(), &[], INTERVAL, START_MS + 5000);
        record(&table, [], START_MS + 10_000);
        assert_eq!(table.of_vhost(&vhost(), 0).ready, [0]);
        assert!(table.of_object(&queue(1), 0).ready.is_empty());
    }
}
