//! Background task that turns a vhost's job events and periodic statistics into dashboard events.

use std::collections::HashSet;
use std::sync::Arc;

use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::lock::LockExt as _;
use framegate_broker::{
    BrokerError, Effect, JobEvent, JobEventKind, JobReply, JobRequest, JobWatch, Name, Principal, Reply,
    Request, RequestId, Role,
};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::audience::Audience;
use super::event::DashboardEvent;
use super::hub::Hub;
use super::job;
use super::stats::{IdleTracker, counts, health, snapshot, storage};
use crate::codec::JobCodec;
use crate::limits::{
    COUNTS_DEBOUNCE, EVENTS_LINGER, RECONNECT_DELAY, SNAPSHOT_INTERVAL, SNAPSHOTS_PER_STATUS,
};
use crate::shutdown::stopped;

/// The task's principal and connection name. Operators see it in the list of connections.
const NAME: &str = "bunqueue-news";

struct Watcher<'a> {
    hub: &'a Hub,
    client: Client,
    codec: JobCodec,
    /// Queues whose counts may have changed.
    changed: HashSet<Name>,
    /// Queues on which a pull returned no job since the last check.
    empty_pulls: HashSet<Name>,
    idle: IdleTracker,
    /// The number of `stats:snapshot` events published on this connection.
    snapshots: u32,
    /// When the hub was first seen without subscribers.
    unused_since: Option<Instant>,
}

/// Runs until the hub has had no subscribers for `EVENTS_LINGER`, or until shutdown.
pub(super) async fn run(hub: Arc<Hub>, context: HttpContext) {
    let mut last_event = None;
    loop {
        let client = Client {
            broker: context.broker.clone(),
            principal: Principal::unrestricted(Name::from_static(NAME)),
            vhost: hub.vhost().clone(),
        };
        let changed = HashSet::new();
        let empty_pulls = HashSet::new();
        let idle = IdleTracker::default();
        let mut watcher = Watcher {
            hub: &hub,
            client,
            codec: JobCodec::new(&context.adaptors, &context.state),
            changed,
            empty_pulls,
            idle,
            snapshots: 0,
            unused_since: None,
        };
        tokio::select! {
            () = stopped(context.stopping.clone()) => return,
            result = watcher.serve(&mut last_event) => match result {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "job event watcher failed; reconnecting"),
            }
        }
        sleep(RECONNECT_DELAY).await;
    }
}

impl Watcher<'_> {
    /// Subscribes to the broker's job events on one connection and publishes them. `last_event` is the
    /// position from which a reconnect resumes.
    async fn serve(&mut self, last_event: &mut Option<u64>) -> Result<(), BrokerError> {
        let client = &self.client;
        let (connection, mut outbox) =
            client.broker.connect(&client.principal, &client.vhost, NAME, Role::Internal)?;
        let watch = JobRequest::Watch(Some(JobWatch { queue: None, after: *last_event }));
        connection.submit(vec![(RequestId(1), Request::Job(Box::new(watch)))]).await?;
        let mut ticks = interval(SNAPSHOT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut check_at: Option<Instant> = None;
        loop {
            let has_changes = !self.changed.is_empty() || !self.empty_pulls.is_empty();
            let deadline = *check_at.get_or_insert_with(|| Instant::now() + COUNTS_DEBOUNCE);
            tokio::select! {
                effects = outbox.recv() => {
                    let mut bytes = 0;
                    for effect in effects.ok_or(BrokerError::Stopping)? {
                        match effect {
                            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => {
                                bytes += event.window_bytes();
                                *last_event = Some(event.number);
                                self.emit(&event);
                            }
                            Effect::Reply(_, Err(error)) => return Err(error),
                            _ => {}
                        }
                    }
                    if bytes > 0 {
                        connection.written(bytes);
                    }
                }
                () = self.hub.wake.notified() => {
                    let mut empty_pulls = self.hub.empty_pulls.locked();
                    self.empty_pulls.extend(empty_pulls.drain());
                }
                () = sleep_until(deadline), if has_changes => {
                    check_at = None;
                    self.check_queues().await?;
                }
                _ = ticks.tick() => {
                    if self.deactivate_if_unused() {
                        return Ok(());
                    }
                    self.snapshot().await?;
                }
            }
            if !has_changes {
                // The debounce interval starts with the next change.
                check_at = None;
            }
        }
    }

    fn emit(&mut self, event: &JobEvent) {
        if !matches!(event.kind, JobEventKind::Notification(_)) && self.hub.is_new_queue(&event.queue) {
            let data = json!({"queue": event.queue.as_str()});
            self.hub.publish(DashboardEvent::new(
                "queue:created",
                event.at_ms,
                Some(event.queue.clone()),
                data,
            ));
        }
        job::dashboard_events(&self.codec, event).into_iter().for_each(|event| self.hub.publish(event));
        self.changed.extend(job::changed(event).cloned());
    }

    /// Deactivates the hub and returns `true` if it has been without subscribers for long enough.
    fn deactivate_if_unused(&mut self) -> bool {
        if self.hub.subscriber_count() > 0 {
            self.unused_since = None;
            return false;
        }
        let since = *self.unused_since.get_or_insert_with(Instant::now);
        since.elapsed() >= EVENTS_LINGER && self.hub.try_deactivate()
    }

    async fn call(&self, request: JobRequest) -> Result<JobReply, BrokerError> {
        match self.client.call(Request::Job(Box::new(request))).await? {
            Reply::Job(reply) => Ok(reply),
            _ => Ok(JobReply::Done),
        }
    }

    /// Publishes the counts of changed queues, and reports empty pulls that were caused by a limit.
    async fn check_queues(&mut self) -> Result<(), BrokerError> {
        let changed = std::mem::take(&mut self.changed);
        let empty_pulls = std::mem::take(&mut self.empty_pulls);
        for queue in changed.union(&empty_pulls) {
            let JobReply::Counts(job_counts) = self.call(JobRequest::Counts(queue.clone())).await? else {
                continue;
            };
            if changed.contains(queue) {
                self.hub.emit("queue:counts", counts(queue, &job_counts));
            }
            let has_ready_jobs = job_counts.waiting + job_counts.prioritized > 0 && !job_counts.is_paused;
            if empty_pulls.contains(queue) && has_ready_jobs {
                let JobReply::Limits(limits) = self.call(JobRequest::Limits(queue.clone())).await? else {
                    continue;
                };
                let name = match limits.rate {
                    _ if limits.is_maxed => "concurrency:rejected",
                    Some(_) => "ratelimit:rejected",
                    None => continue,
                };
                self.hub.emit(name, json!({"queue": queue.as_str()}));
            }
        }
        Ok(())
    }

    /// Publishes the periodic statistics events. The first call also marks the hub as ready.
    async fn snapshot(&mut self) -> Result<(), BrokerError> {
        let JobReply::Stats(stats) = self.call(JobRequest::Stats).await? else { return Ok(()) };
        if self.snapshots == 0 {
            let schedules = stats.schedules.iter().map(|schedule| Arc::clone(&schedule.name)).collect();
            self.hub.set_known(stats.queues.iter().map(|queue| queue.name.clone()).collect(), schedules);
            self.hub.ready.send_replace(true);
        }
        let now_ms = now_ms();
        self.hub.emit_to(Audience::Statistics(stats.clone()), "stats:snapshot", snapshot(&stats, now_ms));
        let (health_every, storage_every) = SNAPSHOTS_PER_STATUS;
        if self.snapshots.is_multiple_of(health_every) {
            self.hub.emit("health:status", health(&stats, self.hub.subscriber_count()));
        }
        if self.snapshots.is_multiple_of(storage_every) {
            self.hub.emit("storage:status", storage(&stats));
        }
        for idle in self.idle.update(&stats, now_ms) {
            self.hub.emit("queue:idle", idle);
        }
        self.snapshots = self.snapshots.wrapping_add(1);
        Ok(())
    }
}
