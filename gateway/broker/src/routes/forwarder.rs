//! The task that forwards the messages of one route.
//!
//! A route from a topic reads from its *backlog*, an internal queue bound to the pattern. After deletion,
//! such a route is *draining*: it forwards the remaining backlog and then removes itself.
//!
//! The publisher's confirm does not wait for the route. An error in evaluating the filter counts as a
//! mismatch. A message stays in its source once it has expired or overflowed in one queue 16 times more often
//! than it was rejected or moved, which ends a loop of routes and dead letters.

use std::sync::Arc;
use std::time::Duration;

use framegate_frame::Frame;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::cycle::{Graph, is_dead_letter_loop};
use super::error::RouteError;
use super::hooks::{Predicate, RouteHooks};
use super::session::Session;
use super::spec::RouteSpec;
use super::status::{ForwardError, Progress};
use super::store::{RouteStore, StoredRoute};
use crate::rate_limit::LogLimit;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::message::Delivery;
use crate::types::problem::{Incident, Place, Reason};
use crate::types::request::JobError;
use crate::types::route::RouteAction;

const BATCH_MAX: u32 = 256;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Controls a forwarder. Dropping the handle stops it.
pub(super) struct ForwarderHandle {
    pub(super) stop: oneshot::Sender<()>,
    pub(super) task: JoinHandle<()>,
    pub(super) progress: watch::Receiver<Progress>,
}

impl ForwarderHandle {
    /// Returns the handle of a route that forwards nothing, because it is held or cannot start.
    pub(super) fn idle(error: Option<String>) -> Self {
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let _ = stopped.await;
        });
        let progress = Progress { error: error.map(ForwardError::Other), ..Progress::default() };
        Self { stop, task, progress: watch::channel(progress).1 }
    }

    pub(super) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.task.is_finished()
    }

    /// Waits until the forwarder has stopped and holds no message.
    pub(super) async fn stop(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

pub(super) struct Forwarder {
    route: StoredRoute,
    filter: Option<Predicate>,
    session: Session,
    store: RouteStore,
    /// The vhost's routes that accept new messages.
    active: watch::Receiver<Arc<[RouteSpec]>>,
    progress: watch::Sender<Progress>,
    /// The number of messages per pull. It shrinks when the target is full, to avoid needless requeues.
    batch_size: u32,
    warnings: LogLimit,
}

impl Forwarder {
    pub(super) fn spawn(
        route: StoredRoute,
        session: Session,
        store: RouteStore,
        active: watch::Receiver<Arc<[RouteSpec]>>,
        hooks: &RouteHooks,
    ) -> Result<ForwarderHandle, RouteError> {
        let filter = route.spec.filter.as_deref().map(|text| hooks.compile_filter(text)).transpose()?;
        let (progress, reported) = watch::channel(Progress::default());
        let (stop, stopped) = oneshot::channel();
        let mut forwarder = Self {
            route,
            filter,
            session,
            store,
            active,
            progress,
            batch_size: BATCH_MAX,
            warnings: LogLimit::new(WARNING_INTERVAL, 1),
        };
        let task = tokio::spawn(async move {
            // The shard applies each step atomically, so the loop can be cancelled anywhere.
            tokio::select! {
                () = forwarder.run() => {}
                _ = stopped => {}
            }
            forwarder.session.close().await;
        });
        Ok(ForwarderHandle { stop, task, progress: reported })
    }

    /// Runs until the broker stops or a deleted route has drained.
    async fn run(&mut self) {
        let mut retry_delay = RETRY_DELAY_MIN;
        loop {
            if self.route.draining && self.store.is_drained(&self.route).await == Ok(true) {
                // If the broker has stopped, the next start deletes the route.
                let _ = self.store.delete(&self.route).await;
                return;
            }
            match self.forward_batch().await {
                Ok(()) => retry_delay = RETRY_DELAY_MIN,
                Err(RouteError::Broker(BrokerError::Stopping | BrokerError::StorageFailed)) => return,
                Err(error) => {
                    self.warn(&error.to_string());
                    self.progress.send_modify(|progress| {
                        progress.error = Some(ForwardError::Other(error.to_string()));
                    });
                    self.batch_size = 1;
                    tokio::time::sleep(retry_delay).await;
                    retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
                }
            }
        }
    }

    async fn forward_batch(&mut self) -> Result<(), RouteError> {
        let messages = match self.session.pull(self.route.queue(), self.batch_size).await {
            Err(BrokerError::NotFound { .. }) => {
                self.session.create_endpoints(&self.route.spec).await?;
                return Ok(self.store.bind_backlog(&self.route).await?);
            }
            result => result?,
        };
        let mut batch = Vec::with_capacity(messages.len());
        let mut result = Ok(());
        let mut filtered = Vec::new();
        for message in messages {
            let action = contain("route filter or header reader", || self.choose_action(&message));
            match action.unwrap_or(Ok(Some(RouteAction::Skip))) {
                Ok(Some(action)) => batch.push((action, message)),
                Ok(None) => {
                    filtered.push((
                        batch.len(),
                        message.envelope.keys.first().cloned(),
                        message.frame.clone(),
                    ));
                    let action =
                        if self.route.has_backlog() { RouteAction::Discard } else { RouteAction::Skip };
                    batch.push((action, message));
                }
                Err(cycle) => {
                    result = Err(cycle);
                    break;
                }
            }
            if self.filter.is_some() {
                // A filter can be slow on a large message, so let other tasks run.
                tokio::task::yield_now().await;
            }
        }
        let actions: Vec<RouteAction> = batch.iter().map(|(action, _)| *action).collect();
        let applied = match self.session.settle(self.route.spec.to.clone(), batch).await {
            // The shard has skipped the job, so the route can continue.
            Err(BrokerError::Job(error @ JobError::Needed(_))) => {
                self.warn(&format!("{error}, so it stays in the source for a worker"));
                self.progress.send_modify(|progress| progress.skipped += 1);
                self.batch_size = 1;
                return Ok(());
            }
            result => result?,
        };
        // The others are examined again.
        for (_, key, frame) in filtered.iter().filter(|(index, ..)| *index < applied) {
            self.report_filtered(key.as_deref().unwrap_or_default(), frame);
        }
        self.batch_size = if applied < actions.len() { 1 } else { (self.batch_size * 2).min(BATCH_MAX) };
        let forwarded =
            actions.iter().take(applied).filter(|action| **action == RouteAction::Forward).count();
        self.progress.send_modify(|progress| {
            progress.forwarded += forwarded as u64;
            progress.skipped += (applied - forwarded) as u64;
            progress.error = result.as_ref().err().map(|error| ForwardError::Other(error.to_string()));
        });
        result
    }

    fn report_filtered(&self, key: &str, frame: &Frame) {
        let name = self.route.spec.name();
        let incident = Incident::new(self.session.vhost(), Reason::Filtered, Place::Route, &name);
        let detail = self.route.spec.filter.as_deref().unwrap_or_default();
        self.session.shared().report(&Incident { detail, ..incident.of_message(key, Some(frame)) });
    }

    /// Decides whether a message is forwarded or left in the source. Returns `None` if the filter does not match
    /// it, and fails if it would form a cycle.
    fn choose_action(&mut self, message: &Delivery) -> Result<Option<RouteAction>, RouteError> {
        let shared = self.session.shared();
        if self.filter.as_ref().is_some_and(|matches| !matches(message, &shared.headers)) {
            return Ok(None);
        }
        if is_dead_letter_loop(&message.envelope.deaths) {
            self.warn("the message is in a dead-letter loop, and stays in the source");
            return Ok(Some(RouteAction::Skip));
        }
        // A binding may have closed a cycle since the route was added. A draining route receives no new
        // messages, so it cannot be part of one.
        if !self.route.draining {
            let topology = shared.topology.load();
            let routes = Arc::clone(&self.active.borrow());
            Graph::new(&topology, &routes)
                .check(&self.route.spec, Some((&message.frame, &shared.headers)))?;
        }
        Ok(Some(RouteAction::Forward))
    }

    fn warn(&self, reason: &str) {
        if self.warnings.acquire().is_some() {
            let spec = &self.route.spec;
            tracing::warn!(vhost = spec.vhost(), route = spec.name(), reason, "cannot forward a message");
        }
    }
}
