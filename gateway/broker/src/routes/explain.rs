//! The dry run of a publish. It authorizes, validates and routes the message with the code of a real publish, asks the
//! shard about each destination, and follows the routes that would forward the message.

use std::pin::Pin;

use framegate_frame::Frame;

use super::similar::similar_key;
use super::supervisor::{Command, QueueReader};
use super::{RouteError, Routes};
use crate::access::Principal;
use crate::destination::{RoutedPublish, Validation, resolve_publish};
use crate::handle::Broker;
use crate::limits::{EXPLANATION_ROUTES_MAX, EXPLANATION_STEPS_MAX};
use crate::shard::command::{self, MonitorRequest};
use crate::types::callback::contain;
use crate::types::error::{BrokerError, Kind};
use crate::types::explanation::StepOutcome::{Passes, Receives, Stops};
use crate::types::explanation::{DryRun, Explanation, Step, StepKind, Verdict};
use crate::types::ids::{ConsumerId, Seq};
use crate::types::message::{Delivery, Envelope, Origin, Position};
use crate::types::name::Name;
use crate::types::problem::Reason;
use crate::types::request::{Publish, PublishKind};
use crate::types::route::Endpoint;
use crate::types::schema::{Schema, Violation};

impl Routes {
    /// Returns what would happen if `principal` published a message now. Nothing is stored, delivered or counted.
    ///
    /// The steps name objects that `principal` may not see, so show them only to an administrator.
    ///
    /// # Errors
    /// Fails if the vhost does not exist, or if the broker has stopped.
    pub async fn explain(
        &self,
        principal: &Principal,
        vhost: &Name,
        publish: Publish,
    ) -> Result<Explanation, RouteError> {
        let internal = Principal::internal(Name::from_static("explain"));
        let readers = self.call(&internal, vhost, Command::Readers).await?;
        let broker = self.broker.as_ref().ok_or(BrokerError::Stopping)?;
        let mut run = Explainer { routes: self, broker, vhost, internal, readers, steps: Vec::new() };
        let mut explanation = Box::pin(run.publish(principal, publish)).await?;
        explanation.is_truncated = run.steps.len() > EXPLANATION_STEPS_MAX;
        run.steps.truncate(EXPLANATION_STEPS_MAX);
        Ok(Explanation { steps: run.steps, ..explanation })
    }
}

struct Explainer<'a> {
    routes: &'a Routes,
    broker: &'a Broker,
    vhost: &'a Name,
    /// Routes forward with the gateway's rights.
    internal: Principal,
    readers: Vec<QueueReader>,
    steps: Vec<Step>,
}

impl Explainer<'_> {
    /// Adds the steps of a client's publish, and returns the rest of its explanation.
    async fn publish(&mut self, principal: &Principal, publish: Publish) -> Result<Explanation, BrokerError> {
        let frame = publish.frame.clone();
        let resolved = principal.check_vhost(self.vhost).and_then(|()| {
            resolve_publish(self.broker.shared(), principal, self.vhost, publish).map_err(BrokerError::from)
        });
        let routed = match resolved {
            Ok(routed) => routed,
            Err(error) => return self.refuse(principal, &error).await,
        };
        self.steps.push(Step::new(StepKind::Permission, principal.name(), Passes, "may publish the message"));
        if !self.check_schemas(principal, &routed) {
            return Ok(conclude(Verdict::Refused, Some(Reason::SchemaViolation), None));
        }
        let dry_run = self.dry_run(Ok(Box::new(routed))).await?;
        let is_routed = !dry_run.destinations.is_empty();
        let is_by_name = dry_run.envelope.exchange.is_empty();
        let is_refused = dry_run.is_refused;
        let suggestion = similar_key(dry_run.envelope.key(), &dry_run.candidates);
        self.add_dry_run(dry_run, &frame, 0).await?;
        let receivers = || self.steps.iter().filter(|step| step.outcome == Receives);
        Ok(if is_refused {
            conclude(Verdict::Refused, Some(Reason::QueueFull), None)
        } else if receivers().any(|step| step.kind != StepKind::Topic) {
            conclude(Verdict::Delivered, None, None)
        } else if receivers().next().is_some() {
            conclude(Verdict::Stored, None, suggestion)
        } else {
            let reason = match (is_routed, is_by_name) {
                (true, _) => Reason::Filtered,
                (false, true) => Reason::NotFound,
                (false, false) => Reason::Unroutable,
            };
            conclude(Verdict::Dropped, Some(reason), suggestion)
        })
    }

    async fn refuse(
        &mut self,
        principal: &Principal,
        error: &BrokerError,
    ) -> Result<Explanation, BrokerError> {
        let mut suggestion = None;
        let (kind, name) = match error {
            BrokerError::Forbidden { .. } => (StepKind::Permission, principal.name().as_str()),
            BrokerError::NotFound { kind, name, .. } => {
                suggestion = similar_key(name, &self.dry_run(Err(*kind)).await?.candidates);
                (if *kind == Kind::Exchange { StepKind::Exchange } else { StepKind::Queue }, name.as_str())
            }
            _ => (StepKind::Message, ""),
        };
        self.steps.push(Step::new(kind, name, Stops, error.to_string()));
        // Only the refusal of a whole vhost has no reason of its own.
        let reason =
            Reason::of_error(error).or((kind == StepKind::Permission).then_some(Reason::WriteForbidden));
        Ok(conclude(Verdict::Refused, reason, suggestion))
    }

    /// Adds a step for each schema that applies, and returns whether the message passes them all.
    fn check_schemas(&mut self, principal: &Principal, routed: &RoutedPublish) -> bool {
        let mut judge = |destination: &Name, schema: &Schema, outcome: Option<Result<(), Violation>>| {
            let (outcome, detail) = match outcome {
                None => (Passes, format!("applies only to the types {}", schema.types().join(", "))),
                Some(Ok(())) => (Passes, format!("accepts the payload for '{destination}'")),
                Some(Err(Violation { pointer, reason })) => {
                    let error =
                        BrokerError::SchemaViolation { schema: schema.name().clone(), pointer, reason };
                    if schema.is_enforced() {
                        (Stops, error.to_string())
                    } else {
                        (Passes, format!("only warns: {error}"))
                    }
                }
            };
            self.steps.push(Step::new(StepKind::Schema, schema.name(), outcome, detail));
            Ok(())
        };
        let validation = Validation { shared: self.broker.shared(), principal, vhost: self.vhost };
        validation.judge_publish(routed, &mut judge).is_ok()
            && self.steps.iter().all(|step| step.outcome != Stops)
    }

    async fn dry_run(&self, publish: Result<Box<RoutedPublish>, Kind>) -> Result<DryRun, BrokerError> {
        let vhost = self.vhost.clone();
        self.broker
            .ask(|reply| command::Command::Monitor(MonitorRequest::DryRun { vhost, publish, reply }))
            .await
    }

    /// Adds the steps of a dry run, each queue followed by the routes that read it.
    fn add_dry_run<'s>(
        &'s mut self,
        dry_run: DryRun,
        frame: &'s Frame,
        depth: usize,
    ) -> Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send + 's>> {
        Box::pin(async move {
            self.steps.extend(dry_run.path.into_iter().map(|step| Step { depth, ..step }));
            for (step, queue) in dry_run.destinations {
                let route_depth = depth + usize::from(step.is_some());
                self.steps.extend(step.map(|step| Step { depth, ..step }));
                for index in 0..self.readers.len() {
                    if Some(&self.readers[index].queue) == queue.as_ref()
                        && self.steps.len() <= EXPLANATION_STEPS_MAX
                    {
                        self.follow_route(index, &dry_run.envelope, frame, route_depth).await?;
                    }
                }
            }
            Ok(())
        })
    }

    async fn follow_route(
        &mut self,
        index: usize,
        envelope: &Envelope,
        frame: &Frame,
        depth: usize,
    ) -> Result<(), BrokerError> {
        let reader = &self.readers[index];
        let spec = &reader.spec;
        let step =
            |outcome, detail| Step { depth, ..Step::new(StepKind::Route, &spec.name(), outcome, detail) };
        if let Some(filter) =
            spec.filter.as_deref().filter(|text| !self.matches(text, reader, envelope, frame))
        {
            self.steps.push(step(Stops, format!("its filter does not match: {filter}")));
            return Ok(());
        }
        let mut detail = format!("forwards to {}", spec.to);
        if let Some(blocker) = &reader.blocker {
            detail += &format!(", but is blocked: {blocker}");
        }
        // A route from a queue adds two levels.
        if spec.is_relay() || depth >= 2 * EXPLANATION_ROUTES_MAX {
            self.steps.push(step(Receives, detail));
            return Ok(());
        }
        self.steps.push(step(Passes, detail));
        let publish = match &spec.to {
            Endpoint::Topic(topic) => Publish::to_topic(topic.clone(), frame.clone()),
            queue => Publish {
                kind: PublishKind::Queue,
                ..Publish::new(Name::default(), queue.name().clone(), frame.clone())
            },
        };
        let routed = resolve_publish(self.broker.shared(), &self.internal, self.vhost, publish)?;
        let dry_run = self.dry_run(Ok(Box::new(routed))).await?;
        self.add_dry_run(dry_run, frame, depth + 1).await
    }

    /// Evaluates a route's filter as its forwarder does.
    fn matches(&self, text: &str, reader: &QueueReader, envelope: &Envelope, frame: &Frame) -> bool {
        let Ok(predicate) = self.routes.transports.hooks.compile_filter(text) else { return false };
        let message = Delivery {
            consumer: ConsumerId(0),
            position: Position::Queue(Seq(0)),
            token: None,
            attempt: 1,
            redelivered: false,
            envelope: envelope.clone(),
            frame: frame.clone(),
            origin: Origin { vhost: self.vhost.clone(), name: reader.queue.clone(), id: 0, seq: 0 },
        };
        contain("route filter", || predicate(&message, self.broker.headers())).unwrap_or(false)
    }
}

fn conclude(verdict: Verdict, reason: Option<Reason>, suggestion: Option<String>) -> Explanation {
    Explanation { verdict, reason, steps: Vec::new(), suggestion, is_truncated: false }
}
