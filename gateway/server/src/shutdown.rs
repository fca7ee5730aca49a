//! Graceful shutdown: lets load balancers notice, notifies connections, waits for the grace period, aborts the
//! rest and stops the shards.
//!
//! The closed connections keep their durable auto-delete queues, and their requeued messages count against no delivery
//! limit. A slow consumer notices the close late, so its queue's `x-expires` period starts only after 3 minutes.
//!
//! A consumer with automatic acks must read its acknowledged messages within `shutdown.grace_ms`. Once the shard has
//! passed to another node, it may have only a minute.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use futures_util::future::{join, join_all};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use crate::cluster::probe_standbys;
use crate::config::Backend;
use crate::exit::FatalError;
use crate::listeners::ConnectionLimiter;
use crate::node::{Location, Node};
use crate::otlp::SpanExporter;

/// How long to wait for connections to close after an abort or a storage failure.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the broker may take to stop after a storage failure.
const FAILED_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The causes of requests to stop, such as the names of signals. Closing the channel counts as the first one.
pub(crate) type StopRequests = mpsc::Receiver<&'static str>;

/// One task per shard. It ends with an error if storage fails, and otherwise after it has stopped the shard.
pub(crate) type ShardTasks = JoinSet<Result<(), FatalError>>;

pub(crate) struct Shutdown {
    pub(crate) node: Arc<Node>,
    pub(crate) tasks: ShardTasks,
    pub(crate) limiter: ConnectionLimiter,
    /// Asks connections and background tasks to finish.
    pub(crate) stopping: watch::Sender<bool>,
    /// Drops the connections that remain.
    pub(crate) abort: watch::Sender<bool>,
    /// The time between `stopping` and `abort`.
    pub(crate) grace: Duration,
}

impl Shutdown {
    /// Waits for a stop request or a storage failure, then shuts down. Returns an error if connections were aborted
    /// or storage failed.
    pub(crate) async fn wait(mut self, mut requests: StopRequests) -> Result<(), FatalError> {
        // The export outlasts the shards, which finish spans while they stop.
        let export = self.node.span_exporter.clone().map(SpanExporter::start);
        let result = tokio::select! {
            name = requests.recv() => self.graceful(name.unwrap_or("handle dropped"), requests).await,
            Some(error) = next_error(&mut self.tasks) => self.after_failure(error).await,
        };
        if let Some(export) = export {
            export.finish().await;
        }
        result
    }

    /// Goes on serving for `shutdown.drain_ms` while `/readyz` fails, because load balancers send new clients
    /// until they notice. Another stop request ends the wait.
    async fn drain(&mut self, name: &str, requests: &mut StopRequests) -> Result<(), FatalError> {
        let drain_ms = self.node.config.shutdown.drain_ms;
        self.node.shards.set_leaving();
        if drain_ms == 0 {
            return Ok(());
        }
        tracing::info!("{name}: draining; the listeners stay open for {drain_ms} ms");
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(drain_ms)) => Ok(()),
            Some(_) = requests.recv() => Ok(()),
            Some(error) = next_error(&mut self.tasks) => Err(error),
        }
    }

    async fn graceful(mut self, name: &str, mut requests: StopRequests) -> Result<(), FatalError> {
        if let Err(error) = self.drain(name, &mut requests).await {
            return self.after_failure(error).await;
        }
        let grace_ms = self.grace.as_millis();
        tracing::info!(
            "{name}: stopping; {} connections have {grace_ms} ms to end",
            self.limiter.connections()
        );
        let started = Instant::now();
        let prepared = prepare_release(Arc::clone(&self.node), started + self.grace / 2);
        let is_hurried = tokio::select! {
            () = prepared => false,
            Some(error) = next_error(&mut self.tasks) => return self.after_failure(error).await,
            Some(_) = requests.recv() => true,
        };
        // The rest of the grace period is for the unwritten output and the close.
        self.node.last_events_deadline().set(started + self.grace * 3 / 4);
        self.begin();
        let reason = tokio::select! {
            biased;
            () = self.limiter.all_closed() => "",
            Some(error) = next_error(&mut self.tasks) => return self.after_failure(error).await,
            () = async {}, if is_hurried => "by a second signal",
            () = tokio::time::sleep_until(started + self.grace) => "after the grace period of shutdown.grace_ms",
            Some(_) = requests.recv() => "by a second signal",
        };
        let remaining = self.limiter.connections();
        self.abort_connections().await;
        // Only a remote store can hang here, so only then does a second signal end the wait.
        let is_remote = self.node.config.storage.backend == Backend::JetStream;
        tokio::select! {
            result = self.join_shards() => result?,
            Some(name) = requests.recv(), if is_remote => {
                return Err(FatalError::failed(format!("{name}: exiting before all shards are released")));
            }
        }
        if remaining > 0 {
            let subject = if remaining == 1 { "connection was" } else { "connections were" };
            return Err(FatalError::failed(format!("{remaining} {subject} cut {reason}")));
        }
        tracing::info!("stopped");
        Ok(())
    }

    /// Closes all connections without a grace period, since nothing more can be confirmed.
    async fn after_failure(self, error: FatalError) -> Result<(), FatalError> {
        tracing::error!("{}", error.message);
        self.stop_now().await;
        Err(error)
    }

    /// Stops every shard, ignoring further errors.
    pub(crate) async fn stop_now(mut self) {
        self.begin();
        drop(tokio::time::timeout(ABORT_TIMEOUT, self.limiter.all_closed()).await);
        self.abort_connections().await;
        let stop = async {
            let _ = self.join_shards().await;
            let failed: Vec<_> =
                self.node.shards.local().filter(|shard| !*shard.stopped().borrow()).collect();
            for shard in failed {
                let _ = shard.stop().await;
            }
        };
        drop(tokio::time::timeout(FAILED_STOP_TIMEOUT, stop).await);
    }

    /// Drains the local shards and tells connections and background tasks to finish.
    fn begin(&self) {
        self.node.shards.local().for_each(|shard| shard.drain());
        self.stopping.send_replace(true);
    }

    /// Waits for all shards, and returns the first error.
    async fn join_shards(&mut self) -> Result<(), FatalError> {
        let first = next_error(&mut self.tasks).await;
        while let Some(error) = next_error(&mut self.tasks).await {
            tracing::error!("{}", error.message);
        }
        first.map_or(Ok(()), Err)
    }

    async fn abort_connections(&self) {
        self.abort.send_replace(true);
        drop(tokio::time::timeout(ABORT_TIMEOUT, self.limiter.all_closed()).await);
    }
}

impl Drop for Shutdown {
    /// Frees the shards. Their routers refer to the node, which would otherwise keep both alive.
    fn drop(&mut self) {
        for shard in self.node.shards.local() {
            self.node.shards.set(shard.index(), Location::Vacant(shard.broker().epoch()));
        }
    }
}

/// Stops the jobs of all local shards, and finds out which standbys can take the shards. Connections are served as
/// usual meanwhile, so that they can settle jobs.
async fn prepare_release(node: Arc<Node>, deadline: Instant) {
    let shards: Vec<_> = node.shards.local().collect();
    let jobs_stopped = join_all(shards.iter().map(|shard| shard.stop_jobs(deadline)));
    let _ = join(jobs_stopped, tokio::time::timeout_at(deadline, probe_standbys(&node))).await;
}

/// Waits for a task to fail, or returns `None` once all have ended. Cancel-safe.
pub(crate) async fn next_error(tasks: &mut ShardTasks) -> Option<FatalError> {
    loop {
        match tasks.join_next().await? {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Some(error),
            Err(error) => return Some(FatalError::failed(format!("a shard ended early: {error}"))),
        }
    }
}

/// Runs a blocking call on its own thread. Never completes if the runtime shuts down first.
pub(crate) async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    match task::run_blocking(call).await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => std::future::pending().await,
    }
}

/// Waits until the signal is set or its sender is dropped. Cancel-safe.
pub(crate) async fn signalled(signal: &mut watch::Receiver<bool>) {
    drop(signal.wait_for(|is_set| *is_set).await);
}

/// Runs `work` to completion, or returns `None` once the signal is set.
///
/// This is cheaper than `select!` for work that wakes often: the signal is polled only if it or the waker has
/// changed.
pub(crate) async fn until_signalled<F: Future + Unpin>(
    signal: &mut watch::Receiver<bool>,
    mut work: F,
) -> Option<F::Output> {
    let changes = signal.clone();
    // Without `unconstrained`, a task that has exhausted its budget would not register its waker with the
    // signal.
    let mut signalled = pin!(unconstrained(signalled(signal)));
    let mut registered: Option<Waker> = None;
    poll_fn(|context| {
        if let Poll::Ready(output) = Pin::new(&mut work).poll(context) {
            return Poll::Ready(Some(output));
        }
        let is_registered = registered.as_ref().is_some_and(|waker| waker.will_wake(context.waker()));
        if is_registered && matches!(changes.has_changed(), Ok(false)) {
            return Poll::Pending;
        }
        registered = Some(context.waker().clone());
        signalled.as_mut().poll(context).map(|()| None)
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    #[tokio::test]
    async fn signal_cancels_idle_work() {
        let (sender, mut signal) = watch::channel(false);
        let work =
            tokio::spawn(async move { until_signalled(&mut signal, std::future::pending::<()>()).await });
        tokio::task::yield_now().await;
        sender.send_replace(true);
        assert_eq!(work.await.expect("join failed"), None);
    }

    #[tokio::test]
    async fn earlier_signal_or_dropped_sender_cancels_work() {
        let (sender, mut signal) = watch::channel(false);
        sender.send_replace(true);
        assert_eq!(until_signalled(&mut signal, std::future::pending::<()>()).await, None);
        let (sender, mut signal) = watch::channel(false);
        drop(sender);
        assert_eq!(until_signalled(&mut signal, std::future::pending::<()>()).await, None);
    }

    #[tokio::test]
    async fn busy_work_completes_or_is_cancelled() {
        let (sender, mut signal) = watch::channel(false);
        let busy = Box::pin(async {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
            7
        });
        assert_eq!(until_signalled(&mut signal, busy).await, Some(7));
        let endless = Box::pin(async {
            let mut sender = Some(sender);
            for turn in 0.. {
                tokio::task::yield_now().await;
                if turn == 100 {
                    sender.take().expect("sender is taken only once").send_replace(true);
                }
            }
        });
        assert_eq!(until_signalled(&mut signal, endless).await, None);
    }

    #[tokio::test]
    async fn signal_is_seen_after_the_coop_budget_is_exhausted() {
        let (sender, mut signal) = watch::channel(false);
        let (started_tx, started_rx) = oneshot::channel();
        let greedy = Box::pin(async move {
            poll_fn(|context| {
                while has_budget_remaining() {
                    assert!(pin!(consume_budget()).poll(context).is_ready());
                }
                Poll::Ready(())
            })
            .await;
            started_tx.send(()).expect("receiver is alive");
            std::future::pending::<()>().await;
        });
        let work = tokio::spawn(async move { until_signalled(&mut signal, greedy).await });
        started_rx.await.expect("start signal");
        sender.send_replace(true);
        assert_eq!(work.await.expect("join failed"), None);
    }
}
