//! Background task that turns a vhost's job events and periodic statistics into dashboard events.

use std::collections::HashSet;
use std::sync::{Arc, PoisonError};

use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::{
    BrokerError, Effect, JobEvent, JobEventKind, JobReply, JobRequest, JobWatch, Name, Principal, Reply,
    Request, RequestId,
};
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::audience::Audience;
use super::figures::{Idle, counts, health, snapshot, storage};
use super::hub::Hub;
use super::item::News;
use super::job;
use crate::clock::{now_ms, stopped};
use crate::limits::{COUNTS_PAUSE, HOOK_AGAIN, NEWS_LINGER, SNAPSHOT_PAUSE, SNAPSHOTS_A_STATUS};

/// The task's principal and connection name.
const NAME: &str = "bunqueue-news";

struct Engine<'a> {
    hub: &'a Hub,
    client: Client,
    /// Queues whose counts may have changed.
    changed: HashSet<Name>,
    refused: HashSet<Name>,
    idle: Idle,
    snapshots: u32,
    deserted: Option<Instant>,
}

/// Runs until the hub has had no subscribers for `EVENTS_LINGER`, or until shutdown.
pub(super) async fn run(hub: Arc<Hub>, context: HttpContext) {
    let mut seen = None;
    loop {
        let client = Client {
            broker: context.broker.clone(),
            principal: Principal::unrestricted(Name::from_static(NAME)),
            vhost: hub.vhost().clone(),
        };
        let (changed, refused, idle) = (HashSet::new(), HashSet::new(), Idle::default());
        let mut engine = Engine { hub: &hub, client, changed, refused, idle, snapshots: 0, deserted: None };
        tokio::select! {
            () = stopped(context.stopping.clone()) => return,
            ended = engine.serve(&mut seen) => match ended {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "job event watcher failed; reconnecting"),
            }
        }
        sleep(HOOK_AGAIN).await;
    }
}

impl Engine<'_> {
    /// Watches jobs on one connection. `last_event` is the position from which a reconnect resumes.
    async fn serve(&mut self, seen: &mut Option<u64>) -> Result<(), BrokerError> {
        let (connection, mut outbox) = self.client.connect(NAME)?;
        let watch = JobRequest::Watch(Some(JobWatch { queue: None, after: *seen }));
        connection.submit(vec![(RequestId(1), Request::Job(Box::new(watch)))]).await?;
        let mut ticks = interval(SNAPSHOT_PAUSE);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut look_at: Option<Instant> = None;
        loop {
            let looks = !self.changed.is_empty() || !self.refused.is_empty();
            let look = *look_at.get_or_insert_with(|| Instant::now() + COUNTS_PAUSE);
            tokio::select! {
                effects = outbox.recv() => {
                    let mut bytes = 0;
                    for effect in effects.ok_or(BrokerError::Stopping)? {
                        match effect {
                            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => {
                                bytes += event.window_bytes();
                                *seen = Some(event.number);
                                self.tell(&event);
                            }
                            Effect::Reply(_, Err(error)) => return Err(error),
                            _ => {}
                        }
                    }
                    if bytes > 0 {
                        connection.written(bytes);
                    }
                }
                () = self.hub.look.notified() => {
                    let mut refused = self.hub.refused.lock().unwrap_or_else(PoisonError::into_inner);
                    self.refused.extend(refused.drain());
                }
                () = sleep_until(look), if looks => {
                    look_at = None;
                    self.look().await?;
                }
                _ = ticks.tick() => {
                    if self.is_deserted() {
                        return Ok(());
                    }
                    self.snapshot().await?;
                }
            }
            if !looks {
                // The debounce interval starts with the next change.
                look_at = None;
            }
        }
    }

    fn tell(&mut self, event: &JobEvent) {
        if !matches!(event.kind, JobEventKind::Aside(_)) && self.hub.is_new_queue(&event.queue) {
            let data = json!({"queue": event.queue.as_str()});
            self.hub.put(News::new("queue:created", event.at_ms, Some(event.queue.clone()), data));
        }
        job::news(event).into_iter().for_each(|news| self.hub.put(news));
        self.changed.extend(job::changed(event).cloned());
    }

    /// Deactivates the hub and returns `true` if it has been without subscribers for long enough.
    fn is_deserted(&mut self) -> bool {
        if self.hub.listeners() > 0 {
            self.deserted = None;
            return false;
        }
        let since = *self.deserted.get_or_insert_with(Instant::now);
        since.elapsed() >= NEWS_LINGER && self.hub.turn_off()
    }

    async fn ask(&self, request: JobRequest) -> Result<JobReply, BrokerError> {
        match self.client.call(Request::Job(Box::new(request))).await? {
            Reply::Job(reply) => Ok(reply),
            _ => Ok(JobReply::Done),
        }
    }

    /// Publishes the counts of changed queues, and reports empty pulls that were caused by a limit.
    async fn look(&mut self) -> Result<(), BrokerError> {
        let changed = std::mem::take(&mut self.changed);
        let refused = std::mem::take(&mut self.refused);
        for queue in changed.union(&refused) {
            let JobReply::Counts(found) = self.ask(JobRequest::Counts(queue.clone())).await? else {
                continue;
            };
            if changed.contains(queue) {
                self.hub.tell("queue:counts", counts(queue, &found));
            }
            let is_held_back = found.waiting + found.prioritized > 0 && !found.is_paused;
            if refused.contains(queue) && is_held_back {
                let JobReply::Limits(limits) = self.ask(JobRequest::Limits(queue.clone())).await? else {
                    continue;
                };
                let name = match limits.rate {
                    _ if limits.is_maxed => "concurrency:rejected",
                    Some(_) => "ratelimit:rejected",
                    None => continue,
                };
                self.hub.tell(name, json!({"queue": queue.as_str()}));
            }
        }
        Ok(())
    }

    async fn snapshot(&mut self) -> Result<(), BrokerError> {
        let JobReply::Figures(figures) = self.ask(JobRequest::Figures).await? else { return Ok(()) };
        if self.snapshots == 0 {
            let schedules = figures.schedules.iter().map(|schedule| Arc::clone(&schedule.name)).collect();
            self.hub.found(figures.queues.iter().map(|queue| queue.name.clone()).collect(), schedules);
            self.hub.hears.send_replace(true);
        }
        let now_ms = now_ms();
        self.hub.tell_to(Audience::Statistics(figures.clone()), "stats:snapshot", snapshot(&figures, now_ms));
        let (health_every, storage_every) = SNAPSHOTS_A_STATUS;
        if self.snapshots.is_multiple_of(health_every) {
            self.hub.tell("health:status", health(&figures, self.hub.listeners()));
        }
        if self.snapshots.is_multiple_of(storage_every) {
            self.hub.tell("storage:status", storage(&figures));
        }
        for idle in self.idle.look(&figures, now_ms) {
            self.hub.tell("queue:idle", idle);
        }
        self.snapshots = self.snapshots.wrapping_add(1);
        Ok(())
    }
}
