//! Broadcasts the dashboard events of one vhost. Publishing never blocks, so slow subscribers miss events.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use framegate_adaptor_api::HttpContext;
use framegate_broker::{BrokerError, Name};
use serde_json::Value;
use tokio::sync::{Notify, broadcast, watch};

use super::audience::Audience;
use super::engine;
use super::item::News;
use crate::clock::{now_ms, stopped};
use crate::limits::{NEWS_KEPT_MAX, NEWS_WAITING_MAX};

/// Job data and results that are held for slow WebSocket listeners.
const RAW_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(crate) struct Hub {
    vhost: Name,
    out: broadcast::Sender<Arc<News>>,
    kept: Mutex<Kept>,
    /// Whether the watcher task is running.
    is_on: AtomicBool,
    /// Whether the watcher task has subscribed to the broker's events.
    pub(super) hears: watch::Sender<bool>,
    /// Queues with an empty pull that the watcher has yet to examine.
    pub(super) refused: Mutex<HashSet<Name>>,
    pub(super) look: Notify,
}

/// Recent job events, and the known queues and schedules.
#[derive(Default)]
struct Kept {
    jobs: VecDeque<Arc<News>>,
    /// Job events that still have their TCP form, oldest first.
    with_raw: VecDeque<Arc<News>>,
    raw_bytes: usize,
    last: u64,
    queues: HashSet<Name>,
    schedules: HashSet<Arc<str>>,
}

impl Kept {
    fn hold_raw(&mut self, news: &Arc<News>) {
        self.raw_bytes += news.raw().as_ref().map_or(0, String::len);
        while (self.raw_bytes > RAW_BYTES_MAX || self.with_raw.len() >= NEWS_WAITING_MAX)
            && let Some(oldest) = self.with_raw.pop_front()
        {
            self.raw_bytes -= oldest.raw().take().map_or(0, |raw| raw.len());
        }
        self.with_raw.push_back(Arc::clone(news));
    }
}

/// A subscription to the hub.
pub(crate) struct Listener {
    pub(crate) news: broadcast::Receiver<Arc<News>>,
    /// Retained job events that follow the subscriber's last event id.
    pub(crate) missed: Vec<Arc<News>>,
}

impl Hub {
    pub(crate) fn of(vhost: &Name) -> Arc<Self> {
        static ALL: LazyLock<Mutex<HashMap<Name, Arc<Hub>>>> = LazyLock::new(Mutex::default);
        let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry(vhost.clone()).or_insert_with(|| Arc::new(Self::new(vhost.clone()))))
    }

    fn new(vhost: Name) -> Self {
        Self {
            vhost,
            out: broadcast::channel(NEWS_WAITING_MAX).0,
            kept: Mutex::default(),
            is_on: AtomicBool::new(false),
            hears: watch::channel(false).0,
            refused: Mutex::default(),
            look: Notify::new(),
        }
    }

    /// Subscribes, starting the watcher task if necessary and waiting until it is ready.
    ///
    /// # Errors
    /// If the server shuts down first.
    pub(crate) async fn listen(
        self: &Arc<Self>,
        context: &HttpContext,
        after: Option<u64>,
    ) -> Result<Listener, BrokerError> {
        let mut hears = self.hears.subscribe();
        let listener = self.join(after);
        if !self.is_on.swap(true, Ordering::AcqRel) {
            tokio::spawn(engine::run(Arc::clone(self), context.clone()));
        }
        tokio::select! {
            heard = hears.wait_for(|hears| *hears) => heard.map(drop).map_err(|_| BrokerError::Stopping)?,
            () = stopped(context.stopping.clone()) => return Err(BrokerError::Stopping),
        }
        Ok(listener)
    }

    fn join(&self, after: Option<u64>) -> Listener {
        // Publishing takes the same lock, so no event is duplicated or lost.
        let kept = self.lock();
        let missed = kept.jobs.iter().filter(|news| after.is_some_and(|after| news.number > after));
        Listener { missed: missed.cloned().collect(), news: self.out.subscribe() }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Deactivates the hub unless it has a subscriber. Returns whether it did.
    pub(super) fn turn_off(&self) -> bool {
        // New subscribers take the same lock.
        let kept = self.lock();
        let is_deserted = self.out.receiver_count() == 0;
        if is_deserted {
            self.hears.send_replace(false);
            self.is_on.store(false, Ordering::Release);
        }
        drop(kept);
        is_deserted
    }

    pub(super) fn listeners(&self) -> usize {
        self.out.receiver_count()
    }

    /// Publishes an event with the audience `Everyone`.
    pub(crate) fn tell(&self, name: &'static str, data: Value) {
        self.tell_to(Audience::Everyone, name, data);
    }

    /// Publishes an event to the readers of the queue that `data` names, or else to `audience`.
    pub(crate) fn tell_to(&self, audience: Audience, name: &'static str, data: Value) {
        if self.is_on() {
            let queue = data.get("queue").and_then(Value::as_str).and_then(|queue| Name::new(queue).ok());
            let mut news = News::new(name, now_ms(), queue, data);
            news.audience = audience;
            self.put(news);
        }
    }

    pub(super) fn put(&self, mut news: News) {
        let mut kept = self.lock();
        // Ids are based on the time in microseconds, so that they keep increasing after a restart.
        kept.last = (kept.last + 1).max(now_ms().saturating_mul(1000));
        news.number = kept.last;
        let news = Arc::new(news);
        if news.is_of_jobs() {
            if kept.jobs.len() >= NEWS_KEPT_MAX {
                kept.jobs.pop_front();
            }
            kept.hold_raw(&news);
            kept.jobs.push_back(Arc::clone(&news));
        }
        // Sending fails only if there are no subscribers.
        let _ = self.out.send(news);
    }

    /// Asks the watcher to check whether a limit caused an empty pull.
    pub(crate) fn came_back_empty(&self, queue: &str) {
        if let (true, Ok(queue)) = (self.is_on(), Name::new(queue)) {
            self.refused.lock().unwrap_or_else(PoisonError::into_inner).insert(queue);
            self.look.notify_one();
        }
    }

    /// Sets the queues and schedules that already exist.
    pub(super) fn found(&self, queues: HashSet<Name>, schedules: HashSet<Arc<str>>) {
        let mut kept = self.lock();
        (kept.queues, kept.schedules) = (queues, schedules);
    }

    /// Records a queue and returns whether it is new.
    pub(super) fn is_new_queue(&self, queue: &Name) -> bool {
        let mut kept = self.lock();
        !kept.queues.contains(queue) && kept.queues.insert(queue.clone())
    }

    pub(super) fn forget_queue(&self, queue: &str) {
        self.lock().queues.retain(|own| own.as_str() != queue);
    }

    /// Records a schedule and returns whether it is new.
    pub(super) fn is_new_schedule(&self, name: &Arc<str>) -> bool {
        self.lock().schedules.insert(Arc::clone(name))
    }

    pub(super) fn forget_schedule(&self, name: &str) {
        self.lock().schedules.remove(name);
    }

    pub(crate) fn vhost(&self) -> &Name {
        &self.vhost
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_listener_holds_only_the_newest_payloads() {
        let hub = Hub::new(Name::from_static("/"));
        let mut listener = hub.join(None);
        for bytes in [2, 1, RAW_BYTES_MAX - 1] {
            hub.put(News::new("job:completed", 0, None, Value::Null).with_raw(Some("x".repeat(bytes))));
        }
        let held = [(); 3].map(|()| listener.news.try_recv().unwrap().raw().is_some());
        assert_eq!(held, [false, true, true]);
    }
}
