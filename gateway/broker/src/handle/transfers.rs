//! Counts the publishes and deliveries of clients that have a protocol.
//!
//! Consecutive messages with the same path are counted together, so most cost only a comparison.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::Admin;
use crate::access::{Action, Principal};
use crate::shard::command::{RoutedPublish, Task};
use crate::shared::{KeyHint, Meter, Path, Tally};
use crate::types::backlog::is_backlog;
use crate::types::error::{Access, Kind};
use crate::types::ids::ConnectionId;
use crate::types::internal::SESSION_QUEUE;
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::request::{Effect, JobReply, JobRequest, Reply, Request};
use crate::types::transfer::{Transfer, TransferPath};

impl Admin<'_> {
    /// Returns what clients have published and received since the previous call, and resets those counts.
    ///
    /// A path can occur more than once. Permissions are not checked, and a server's management service calls
    /// this periodically, so nothing else in a server may.
    #[must_use]
    pub fn take_transfers(self) -> Vec<Transfer> {
        let meter = &self.broker.shared().meter;
        let topology = self.broker.shared().topology.load_full();
        let mut transfers = Vec::with_capacity(meter.paths());
        meter.take(&mut |(vhost, protocol), path, messages| {
            let path = match path {
                Path::Named(path) => Some(path),
                Path::ToQueue(exchange, id) => {
                    let queue = topology.queue_name(&vhost, id);
                    queue.cloned().map(|queue| TransferPath::ToQueue { exchange, queue })
                }
                Path::ToTopic(exchange, id, KeyHint(keys)) => {
                    let named = keys.iter().find(|key| topology.topic(&vhost, key) == Some(id));
                    let topic =
                        named.or_else(|| topology.topic_name(&vhost, id)).filter(|name| !is_backlog(name));
                    topic.cloned().map(|topic| TransferPath::ToTopic { exchange, topic })
                }
            };
            transfers.extend(path.map(|path| Transfer { vhost, protocol, path, messages }));
        });
        transfers
    }

    /// Counts events that a mirror has delivered to the subscribers of `patterns`, or of unrecorded topics if
    /// there are none.
    pub fn count_remote_deliveries(
        self,
        vhost: Name,
        protocol: &'static str,
        patterns: Vec<Name>,
        events: u64,
    ) {
        let path = match patterns.is_empty() {
            true => TransferPath::FromOther,
            false => TransferPath::FromSubscription(patterns.into()),
        };
        let add = |tally: &mut Tally<'_>| tally.add(Path::Named(path), events as usize);
        self.broker.shared().meter.count(ConnectionId(0), (vhost, protocol), add);
    }
}

/// The client whose messages are counted.
#[derive(Clone, Copy)]
pub(super) struct Metered<'a> {
    pub(super) meter: &'a Meter,
    pub(super) principal: &'a Principal,
    pub(super) vhost: &'a Name,
    pub(super) connection: ConnectionId,
}

impl Metered<'_> {
    pub(super) fn count_tasks<'t>(self, tasks: impl Iterator<Item = &'t Task> + Clone) {
        if tasks.clone().any(|task| matches!(task, Task::Publish(_) | Task::Atomic(_) | Task::Job(..))) {
            self.count(|tally| self.add_tasks(tally, &mut tasks.clone()));
        }
    }

    /// Reports the path of a long poll while the result is held. Without a connection, the poll is in no
    /// list of consumers.
    pub(super) fn track_poll(self, task: &Task) -> Option<Arc<AtomicU64>> {
        let (Task::Request(request) | Task::RestrictedRead(request, _)) = task else { return None };
        let (Request::Fetch(fetch) | Request::FetchGroup(fetch, _)) = &**request else { return None };
        let protocol = self.principal.protocol().filter(|_| fetch.wait_ms > 0)?;
        let source = fetch.queue.clone();
        let connection = self.connection;
        let path = TransferPath::ToConsumer { source, connection, consumer: fetch.consumer };
        Some(self.meter.counter((self.vhost.clone(), protocol), path))
    }

    pub(super) fn count_effects(self, effects: &[Effect]) {
        let deliveries = effects.iter().filter_map(|effect| match effect {
            Effect::Delivery(delivery) => Some(delivery),
            _ => None,
        });
        self.count_deliveries(deliveries);
        for effect in effects {
            if let Effect::Reply(_, Ok(reply)) = effect {
                self.count_reply(reply);
            }
        }
    }

    pub(super) fn count_reply(self, reply: &Reply) {
        match reply {
            Reply::Fetched { messages, .. } => self.count_deliveries(messages.iter()),
            // A pull names one queue.
            Reply::Job(JobReply::Pulled(jobs)) if !jobs.is_empty() => self.count(|tally| {
                tally.add(Path::Named(TransferPath::FromJobQueue(jobs[0].job.queue.clone())), jobs.len());
            }),
            _ => {}
        }
    }

    fn count(self, count: impl FnOnce(&mut Tally<'_>)) {
        if let Some(protocol) = self.principal.protocol() {
            self.meter.count(self.connection, (self.vhost.clone(), protocol), count);
        }
    }

    fn count_deliveries<'d>(self, deliveries: impl Iterator<Item = &'d Delivery>) {
        let mut deliveries = deliveries.peekable();
        if deliveries.peek().is_none() {
            return;
        }
        self.count(|tally| {
            while let Some(Delivery { consumer, origin, .. }) = deliveries.next() {
                let is_same = |next: &&Delivery| next.consumer == *consumer && next.origin.id == origin.id;
                let messages = 1 + std::iter::from_fn(|| deliveries.next_if(is_same)).count();
                let source = &origin.name;
                let connection = self.connection;
                // One path for each session would fill the meter.
                let path = match *source == SESSION_QUEUE {
                    true => TransferPath::FromSessions,
                    false => {
                        TransferPath::ToConsumer { source: source.clone(), connection, consumer: *consumer }
                    }
                };
                tally.add(Path::Named(path), messages);
            }
        });
    }

    fn add_tasks(self, tally: &mut Tally<'_>, tasks: &mut dyn Iterator<Item = &Task>) {
        let mut tasks = tasks.peekable();
        while let Some(task) = tasks.next() {
            match task {
                Task::Publish(first) => {
                    let is_same =
                        |next: &&Task| matches!(next, Task::Publish(next) if same_path(first, next));
                    add_publishes(tally, first, 1 + std::iter::from_fn(|| tasks.next_if(is_same)).count());
                }
                Task::Atomic(inner) => self.add_tasks(tally, &mut inner.iter()),
                Task::Job(request, ..) => self.add_jobs(tally, request),
                _ => {}
            }
        }
    }

    fn add_jobs(self, tally: &mut Tally<'_>, request: &JobRequest) {
        let (JobRequest::Push(jobs) | JobRequest::PushFlow(jobs)) = request else { return };
        for run in jobs.chunk_by(|a, b| a.queue == b.queue) {
            let queue = run[0].queue.clone();
            // The shard authorizes job requests only later.
            if self.principal.may(Action::Use(Access::Write, Kind::Queue, &queue), self.vhost) {
                tally.add(Path::Named(TransferPath::Published(Name::default())), run.len());
                tally.add(Path::Named(TransferPath::ToQueue { exchange: Name::default(), queue }), run.len());
            }
        }
    }
}

fn same_path(a: &RoutedPublish, b: &RoutedPublish) -> bool {
    a.publish.exchange == b.publish.exchange
        && a.targets.queues == b.targets.queues
        && a.targets.topics == b.targets.topics
        && a.targets.sessions.len() == b.targets.sessions.len()
        && created(a) == created(b)
}

/// Returns the topic or queue that the shard creates for a publish, and that therefore has no id yet.
fn created(RoutedPublish { publish, targets, creation, .. }: &RoutedPublish) -> Option<&Name> {
    let creates = creation.is_topic() || (creation.is_queue() && targets.queues.is_empty());
    publish.keys.first().filter(|_| creates && targets.topics.is_empty())
}

fn add_publishes(tally: &mut Tally<'_>, routed: &RoutedPublish, messages: usize) {
    let exchange = || routed.publish.exchange.clone();
    tally.add(Path::Named(TransferPath::Published(exchange())), messages);
    for &queue in &routed.targets.queues {
        tally.add(Path::ToQueue(exchange(), queue), messages);
    }
    for &topic in &routed.targets.topics {
        tally.add(Path::ToTopic(exchange(), topic, KeyHint(routed.publish.keys.clone())), messages);
    }
    if !routed.targets.sessions.is_empty() {
        tally
            .add(Path::Named(TransferPath::ToSessions(exchange())), messages * routed.targets.sessions.len());
    }
    if let Some(name) = created(routed).cloned() {
        let path = match routed.creation.is_topic() {
            true => TransferPath::ToTopic { exchange: exchange(), topic: name },
            false => TransferPath::ToQueue { exchange: exchange(), queue: name },
        };
        tally.add(Path::Named(path), messages);
    }
}
