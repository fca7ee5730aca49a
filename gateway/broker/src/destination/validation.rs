//! Checks payloads against the schemas of their destinations.
//!
//! A message is checked once, when a client publishes it, against the schemas of all topics and queues that it
//! reaches through exchanges. What the server then does with it is not checked, because a refusal could only lose or
//! block a confirmed message. That covers routes, dead letters, moves, imports and the records of a topic engine.

use framegate_frame::Frame;
use smallvec::SmallVec;

use super::publish::RoutedPublish;
use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::shared::Shared;
use crate::topology::{RoutingInput, Targets, Topology, pattern_matches};
use crate::types::callback::contain;
use crate::types::definition::HeaderValue;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::internal::{OUTBOUND_QUEUE_PREFIX, QueueRole};
use crate::types::name::Name;
use crate::types::problem::{Refusal, Subject};
use crate::types::request::{JobChange, JobRequest, Publish};
use crate::types::schema::{Payload, Schema, Violation};
use crate::types::session::Retain;

/// The outcome of each queue schema for a job's new data. Only the shard knows which queue the job is in.
pub(crate) type Verdicts = Vec<(Schema, Result<(), Violation>)>;

/// Decides what follows from a schema's outcome for a destination. A schema for other types has no outcome.
type Judge<'a> = dyn FnMut(&Name, &Schema, Option<Result<(), Violation>>) -> Result<(), BrokerError> + 'a;

type Names<'a> = SmallVec<[&'a Name; 4]>;

impl Schema {
    /// Returns whether the name of a topic or queue matches the pattern.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        pattern_matches(self.pattern(), name)
    }
}

/// The schema checks of one user in one vhost.
#[derive(Clone, Copy)]
pub(crate) struct Validation<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) principal: &'a Principal,
    pub(crate) vhost: &'a Name,
}

impl Validation<'_> {
    /// Checks a publish. One in a transaction has a second route, which it takes if its targets no longer exist.
    pub(crate) fn check_publish(&self, routed: &RoutedPublish) -> Result<(), BrokerError> {
        self.judge_publish(routed, &mut self.enforce())
    }

    /// Like `check_publish`, but passes the outcome of each schema to `judge`, and counts nothing.
    pub(crate) fn judge_publish(
        &self,
        routed: &RoutedPublish,
        judge: &mut Judge<'_>,
    ) -> Result<(), BrokerError> {
        let RoutedPublish { publish, targets, creation, retain, .. } = routed;
        if *retain == Retain::Clear && publish.frame.data().is_empty() {
            return Ok(());
        }
        let topology = self.shared.topology.load();
        let vhost = self.vhost;
        let later = self.route_later(&topology, publish, targets);
        let mut topics = Names::new();
        let mut queues = Names::new();
        let fallback = publish.routed.as_ref().map(|other| &other.targets);
        for targets in [targets, &later].into_iter().chain(fallback) {
            // Subscribers receive a message by its key, even if no topic stores it.
            if targets.via_amq_topic || !targets.sessions.is_empty() || publish.exchange == AMQ_TOPIC {
                topics.extend(publish.keys.iter());
            }
            topics.extend(targets.external.iter().map(|target| &target.topic));
            topics.extend(targets.topics.iter().filter_map(|id| topology.topic_name(vhost, *id)));
            queues.extend(targets.queues.iter().filter_map(|id| topology.queue_name(vhost, *id)));
        }
        // The default exchange routes by name, also to a queue that does not exist yet.
        for key in publish.keys.iter().filter(|_| publish.exchange.is_empty()) {
            let is_topic = topology.queue(vhost, key).is_none() && topology.topic(vhost, key).is_some();
            if is_topic && !(creation.is_queue() && targets.is_empty()) {
                topics.push(key);
            } else {
                queues.push(key);
            }
        }
        self.check(&publish.frame, &topics, &queues, judge)
    }

    /// Checks the jobs that a request adds. If it replaces a job's data, returns the input of `check_verdicts`.
    pub(crate) fn check_jobs(&self, request: &JobRequest) -> Result<Verdicts, Box<Refusal>> {
        let check = |queue: &Name, frame: &Frame| {
            // The shard checks this too, but a user who may not write must learn nothing about the schema.
            self.principal.check(Access::Write, Kind::Queue, queue, self.vhost)?;
            self.check(frame, &[], &[queue], &mut self.enforce())
        };
        match request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                for job in jobs {
                    check(&job.queue, &job.frame).map_err(|error| Refusal {
                        error: error.at(job.position),
                        subject: Some(Subject::of_job(job)),
                    })?;
                }
            }
            JobRequest::Schedule { what, .. } => check(&what.queue, &what.frame)?,
            JobRequest::Change(_, _, JobChange::Message(frame)) => {
                let set = self.shared.schemas.of(self.vhost).unwrap_or_default();
                let mut payload = Payload::new(frame);
                let schemas = set.values().filter(|schema| schema.applies_to_queues());
                return Ok(schemas
                    .filter_map(|schema| Some((schema.clone(), schema.validate(&mut payload)?)))
                    .collect());
            }
            _ => {}
        }
        Ok(Verdicts::new())
    }

    /// Enforces the verdicts that concern the queue of a job.
    pub(crate) fn check_verdicts(&self, queue: &Name, verdicts: Verdicts) -> Result<(), BrokerError> {
        let Self { shared, principal, vhost } = *self;
        for (schema, outcome) in verdicts.into_iter().filter(|(schema, _)| schema.matches(queue)) {
            principal.authorize(Action::UseUnnamedQueue(Access::Write, queue), vhost)?;
            shared.schemas.enforce(principal, vhost, queue, &schema, outcome)?;
        }
        Ok(())
    }

    fn enforce(&self) -> impl Fn(&Name, &Schema, Option<Result<(), Violation>>) -> Result<(), BrokerError> {
        let Self { shared, principal, vhost } = *self;
        move |destination, schema, outcome| {
            outcome.map_or(Ok(()), |outcome| {
                shared.schemas.enforce(principal, vhost, destination, schema, outcome)
            })
        }
    }

    fn check(
        &self,
        frame: &Frame,
        topics: &[&Name],
        queues: &[&Name],
        judge: &mut Judge<'_>,
    ) -> Result<(), BrokerError> {
        let Some(set) = self.shared.schemas.of(self.vhost) else { return Ok(()) };
        let mut payload = Payload::new(frame);
        for schema in set.values() {
            let topic = topics.iter().find(|name| schema.applies_to_topics() && schema.matches(name));
            let queue = queues.iter().find(|name| {
                schema.applies_to_queues() && schema.matches(name) && QueueRole::of(name) == QueueRole::Client
            });
            if let Some(destination) = topic.or(queue) {
                judge(destination, schema, schema.validate(&mut payload))?;
            }
        }
        Ok(())
    }

    /// Returns what a message would reach with the current bindings, once a delayed exchange releases it or it
    /// returns from a topic engine.
    fn route_later(&self, topology: &Topology, publish: &Publish, targets: &Targets) -> Targets {
        let headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
            contain("header reader", || self.shared.headers.read_for_routing(&publish.frame, visit));
        };
        let property = |property| crate::types::headers::property(&publish.frame, property);
        let input = RoutingInput {
            keys: &publish.keys,
            headers: &headers,
            property: &property,
            delayed: false,
            from_engine: true,
        };
        let mut reached = Targets::default();
        for exchange in &targets.delayed_exchanges[..] {
            // An exchange that has just been deleted reaches nothing.
            let _ = topology.route_message(self.vhost, exchange, &input, &mut reached);
        }
        // A delayed message has only the engine's outbound queue as its target.
        let mut queues = targets.queues.iter().filter_map(|id| topology.queue_name(self.vhost, *id));
        if !targets.external.is_empty() || queues.any(|name| name.starts_with(OUTBOUND_QUEUE_PREFIX)) {
            let _ = topology.route_message(self.vhost, AMQ_TOPIC, &input, &mut reached);
        }
        reached
    }
}
