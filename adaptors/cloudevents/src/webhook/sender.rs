//! The task of an active subscription, which runs a worker only while there are events.
//!
//! A worker with its connections takes tens of kilobytes, and most subscriptions are idle at any time.

use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::{run_until_idle, task};
use framegate_adaptor_api::webhook::Throttle;
use framegate_broker::internal::DeadLetterStore;
use futures_util::future::{Either, SelectAll, select, select_all};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::delivery::Dispatcher;
use super::history::History;
use super::record::Record;
use crate::http::problem::Problem;
use crate::limits::WEBHOOK_START_TIME;

/// Dropping it stops a sender, once its requests in flight have completed.
pub(super) type Stop = oneshot::Sender<()>;

pub(super) struct Sender {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) record: Arc<Record>,
    pub(super) history: Arc<History>,
    /// Whether an event has been resent. The topic for those exists only from then on.
    pub(super) has_resent: bool,
}

impl Sender {
    pub(super) fn start(self) -> Stop {
        let (stop, mut stopped) = oneshot::channel();
        task::spawn(async move {
            // It outlasts each worker, because it knows for how long the receiver has been failing.
            let mut throttle = None;
            while let Some(has_events) = self.watch_groups() {
                if matches!(select(&mut stopped, has_events).await, Either::Left(_)) {
                    return;
                }
                throttle = Box::pin(self.run_worker(throttle, &mut stopped)).await;
                if throttle.is_none() {
                    return;
                }
            }
        });
        stop
    }

    fn watch_groups(&self) -> Option<SelectAll<oneshot::Receiver<()>>> {
        let http = &self.dispatcher.context.http;
        let group = self.record.group_name().ok()?;
        let resent = DeadLetterStore::of(&group).ok().filter(|_| self.has_resent).map(|store| store.resent);
        let topics = [self.record.topic().ok()?].into_iter().chain(resent);
        Some(select_all(
            topics.map(|topic| http.broker.admin().watch_group(&http.vhost, topic, group.clone())),
        ))
    }

    /// Runs a worker until it has no events, and returns its throttle. Returns `None` if the sender must end.
    async fn run_worker(
        &self,
        throttle: Option<Box<Throttle>>,
        stopped: &mut oneshot::Receiver<()>,
    ) -> Option<Box<Throttle>> {
        let Self { dispatcher, record, history, has_resent } = self;
        let stopping = &dispatcher.context.http.stopping;
        let permit = tokio::select! {
            biased;
            _ = &mut *stopped => return None,
            permit = dispatcher.starting_workers.acquire() => permit,
        };
        if *stopping.borrow() || !dispatcher.is_current() {
            return None;
        }
        let label = format!("webhook {}", record.id());
        let (cancel, cancelled) = watch::channel(false);
        // Boxed, because a sender that waits for its permit must stay small.
        let mut run = {
            let built = dispatcher.worker(record, history, *has_resent, &label);
            let (worker, client) = built.inspect_err(|problem| warn_not_started(record, problem)).ok()?;
            let worker = worker.throttle(throttle.map_or_else(|| Throttle::new(record.rate()), |kept| *kept));
            Box::pin(run_until_idle(
                worker,
                client,
                label,
                cancelled,
                stopping.clone(),
                &dispatcher.idle_workers,
            ))
        };
        let running = async {
            if let Ok(throttle) = timeout(WEBHOOK_START_TIME, &mut run).await {
                return throttle;
            }
            drop(permit);
            (&mut run).await
        };
        tokio::select! {
            throttle = running => return throttle.map(Box::new),
            _ = stopped => drop(cancel),
        }
        run.await;
        None
    }
}

/// Makes a subscription's idle sender start a worker, by replacing its watch.
pub(super) fn wake(http: &HttpContext, record: &Record) {
    if let (Ok(topic), Ok(group)) = (record.topic(), record.group_name()) {
        drop(http.broker.admin().watch_group(&http.vhost, topic, group));
    }
}

pub(super) fn warn_not_started(record: &Record, problem: &Problem) {
    let error = problem.detail.as_str();
    tracing::warn!(
        webhook = record.id(),
        error,
        "webhook not started: the configuration no longer allows it"
    );
}
