//! Broadcasts the dashboard events of one vhost. Publishing never blocks, so slow subscribers miss events.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::util::now_ms;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{BrokerError, Name};
use serde_json::Value;
use tokio::sync::{Notify, broadcast, watch};

use super::audience::Audience;
use super::event::DashboardEvent;
use super::watcher;
use crate::limits::{EVENTS_BUFFERED_MAX, EVENTS_RETAINED_MAX};
use crate::shutdown::stopped;

/// The maximum total size of the `raw` encodings that are kept for slow WebSocket clients. An event's `raw`
/// encoding is its JSON in the format of the TCP protocol, which includes job data and results.
const RAW_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(crate) struct Hub {
    vhost: Name,
    sender: broadcast::Sender<Arc<DashboardEvent>>,
    state: Mutex<HubState>,
    /// Whether the watcher task is running.
    is_active: AtomicBool,
    /// Whether the watcher task has subscribed to the broker's events.
    pub(super) ready: watch::Sender<bool>,
    /// Queues on which a pull returned no job. The watcher checks whether a limit was the cause.
    pub(super) empty_pulls: Mutex<HashSet<Name>>,
    /// Wakes the watcher task when `empty_pulls` has a new entry.
    pub(super) wake: Notify,
}

/// Recent job events, and the known queues and schedules.
#[derive(Default)]
struct HubState {
    jobs: VecDeque<Arc<DashboardEvent>>,
    /// Job events that still hold their `raw` encoding, oldest first.
    with_raw: VecDeque<Arc<DashboardEvent>>,
    raw_bytes: usize,
    last_id: u64,
    queues: HashSet<Name>,
    schedules: HashSet<Arc<str>>,
}

impl HubState {
    /// Accounts for the event's `raw` encoding, and frees the oldest encodings to stay within the limits.
    fn retain_raw(&mut self, event: &Arc<DashboardEvent>) {
        self.raw_bytes += event.raw().as_ref().map_or(0, String::len);
        while (self.raw_bytes > RAW_BYTES_MAX || self.with_raw.len() >= EVENTS_BUFFERED_MAX)
            && let Some(oldest) = self.with_raw.pop_front()
        {
            self.raw_bytes -= oldest.raw().take().map_or(0, |raw| raw.len());
        }
        self.with_raw.push_back(Arc::clone(event));
    }
}

/// A subscription to the hub.
pub(crate) struct Subscription {
    pub(crate) receiver: broadcast::Receiver<Arc<DashboardEvent>>,
    /// Retained job events that follow the subscriber's last event id.
    pub(crate) missed: Vec<Arc<DashboardEvent>>,
}

impl Hub {
    pub(crate) fn new(vhost: Name) -> Self {
        Self {
            vhost,
            sender: broadcast::channel(EVENTS_BUFFERED_MAX).0,
            state: Mutex::default(),
            is_active: AtomicBool::new(false),
            ready: watch::channel(false).0,
            empty_pulls: Mutex::default(),
            wake: Notify::new(),
        }
    }

    /// Subscribes, starting the watcher task if necessary and waiting until it is ready.
    ///
    /// # Errors
    /// If the server shuts down first.
    pub(crate) async fn subscribe(
        self: &Arc<Self>,
        context: &HttpContext,
        after: Option<u64>,
    ) -> Result<Subscription, BrokerError> {
        let mut ready = self.ready.subscribe();
        let subscription = self.join(after);
        if !self.is_active.swap(true, Ordering::AcqRel) {
            task::spawn(watcher::run(Arc::clone(self), context.clone()));
        }
        tokio::select! {
            result = ready.wait_for(|ready| *ready) => result.map(drop).map_err(|_| BrokerError::Stopping)?,
            () = stopped(context.stopping.clone()) => return Err(BrokerError::Stopping),
        }
        Ok(subscription)
    }

    /// Creates a subscription that starts with the retained job events after the id `after`.
    fn join(&self, after: Option<u64>) -> Subscription {
        // Publishing takes the same lock, so no event is duplicated or lost.
        let state = self.state.locked();
        let missed = state.jobs.iter().filter(|event| after.is_some_and(|after| event.number > after));
        Subscription { missed: missed.cloned().collect(), receiver: self.sender.subscribe() }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Deactivates the hub unless it has a subscriber. Returns whether it did.
    pub(super) fn try_deactivate(&self) -> bool {
        // Hold the lock, so that nobody can subscribe between the check and the deactivation.
        let state = self.state.locked();
        let is_unused = self.sender.receiver_count() == 0;
        if is_unused {
            self.ready.send_replace(false);
            self.is_active.store(false, Ordering::Release);
        }
        drop(state);
        is_unused
    }

    pub(super) fn subscriber_count(&self) -> usize {
        self.sender.receiver_count()
    }

    /// Publishes an event with the audience `Everyone`.
    pub(crate) fn emit(&self, name: &'static str, data: Value) {
        self.emit_to(Audience::Everyone, name, data);
    }

    /// Publishes an event to the readers of the queue that `data` names, or else to `audience`.
    pub(crate) fn emit_to(&self, audience: Audience, name: &'static str, data: Value) {
        if self.is_active() {
            let queue =
                data.get("queue").and_then(Value::as_str).and_then(|queue| Name::job_queue(queue).ok());
            let mut event = DashboardEvent::new(name, now_ms(), queue, data);
            event.audience = audience;
            self.publish(event);
        }
    }

    pub(super) fn publish(&self, mut event: DashboardEvent) {
        let mut state = self.state.locked();
        // Ids are based on the time in microseconds, so that they keep increasing after a restart.
        state.last_id = (state.last_id + 1).max(now_ms().saturating_mul(1000));
        event.number = state.last_id;
        let event = Arc::new(event);
        if event.is_job_event() {
            if state.jobs.len() >= EVENTS_RETAINED_MAX {
                state.jobs.pop_front();
            }
            state.retain_raw(&event);
            state.jobs.push_back(Arc::clone(&event));
        }
        // Sending fails only if there are no subscribers.
        let _ = self.sender.send(event);
    }

    /// Asks the watcher to check whether a limit caused an empty pull.
    pub(crate) fn on_empty_pull(&self, queue: &str) {
        if let (true, Ok(queue)) = (self.is_active(), Name::job_queue(queue)) {
            self.empty_pulls.locked().insert(queue);
            self.wake.notify_one();
        }
    }

    /// Sets the queues and schedules that already exist.
    pub(super) fn set_known(&self, queues: HashSet<Name>, schedules: HashSet<Arc<str>>) {
        let mut state = self.state.locked();
        state.queues = queues;
        state.schedules = schedules;
    }

    /// Records a queue and returns whether it is new.
    pub(super) fn is_new_queue(&self, queue: &Name) -> bool {
        let mut state = self.state.locked();
        !state.queues.contains(queue) && state.queues.insert(queue.clone())
    }

    pub(super) fn forget_queue(&self, queue: &str) {
        self.state.locked().queues.retain(|name| name.as_str() != queue);
    }

    /// Records a schedule and returns whether it is new.
    pub(super) fn is_new_schedule(&self, name: &Arc<str>) -> bool {
        self.state.locked().schedules.insert(Arc::clone(name))
    }

    pub(super) fn forget_schedule(&self, name: &str) {
        self.state.locked().schedules.remove(name);
    }

    pub(crate) fn vhost(&self) -> &Name {
        &self.vhost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_listener_holds_only_the_newest_payloads() {
        let hub = Hub::new(Name::from_static("/"));
        let mut subscription = hub.join(None);
        for bytes in [2, 1, RAW_BYTES_MAX - 1] {
            hub.publish(
                DashboardEvent::new("job:completed", 0, None, Value::Null).with_raw(Some("x".repeat(bytes))),
            );
        }
        let held = [(); 3].map(|()| subscription.receiver.try_recv().unwrap().raw().is_some());
        assert_eq!(held, [false, true, true]);
    }
}
