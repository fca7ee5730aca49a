//! Feed tests against a mock store. Frames are sized so that a ring holds exactly four.
//!
//! A *watch* holds the ring that subscriptions share. A *live-only* event is one that no topic retains.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage::{Generation, Lsn};

use super::{
    Cursor, FeedEvent, FeedItem, Hub, Page, PageFuture, PageQuery, Replay, Start, Subscription,
    SubscriptionParts, Watch,
};
use crate::tests::rng::TestRng;
use crate::types::error::BrokerError;
use crate::types::ids::{Offset, TopicId, WatchId};
use crate::types::message::{Envelope, Origin, SharedEvent};
use crate::types::name::Name;

mod encoding;
mod filtering;
mod memory;

const GENERATION: Generation = Generation(9);
/// Four frames of this size fill a ring.
const FRAME_BYTES: usize = 1_000_000;

/// Builds an event at a log position. `origin.seq` distinguishes events that share a position.
pub(crate) fn event(position: u64, retained: bool) -> FeedEvent {
    numbered(position, position, retained)
}

fn numbered(seq: u64, position: u64, retained: bool) -> FeedEvent {
    static FRAME: LazyLock<Frame> = LazyLock::new(|| {
        Frame::build(FrameKind::Event, [("id", "1")], &vec![7; FRAME_BYTES], &Limits::GATEWAY).unwrap()
    });
    let topic = Name::from_static("t");
    let retained = retained.then_some((TopicId(1), Offset(position)));
    let cursor = Cursor { generation: GENERATION, position: Lsn(position) };
    let origin = Origin { vhost: Name::from_static("/"), name: topic.clone(), id: 1, seq };
    FeedEvent::new(topic, retained, cursor, Envelope::default(), FRAME.clone(), origin)
}

/// The contents and behaviour of the mock store.
#[derive(Default)]
struct StoreState {
    retained: Vec<SharedEvent>,
    /// The position of the newest published event.
    visible: u64,
    trimmed_to: u64,
    /// The number of retention trims so far.
    trim_count: u64,
    /// The maximum page size.
    page: usize,
    /// Whether page reads block until `resume` is called.
    paused: bool,
    wakers: Vec<Waker>,
    /// The number of pages read so far.
    pages: u32,
    fails: bool,
    /// Whether every page is empty.
    returns_empty: bool,
}

#[derive(Clone, Default)]
struct Store(Arc<Mutex<StoreState>>);

impl Store {
    fn with<T>(&self, change: impl FnOnce(&mut StoreState) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    fn resume(&self) {
        let wakers = self.with(|store| {
            store.paused = false;
            std::mem::take(&mut store.wakers)
        });
        wakers.into_iter().for_each(Waker::wake);
    }

    fn read_page(&self, after: Lsn, reported_to: Lsn, events_max: usize) -> Result<Page, BrokerError> {
        self.with(|store| {
            store.pages += 1;
            if store.fails {
                return Err(BrokerError::StorageFailed);
            }
            if store.returns_empty {
                return Ok(Page::default());
            }
            let above =
                store.retained.iter().filter(|event| event.cursor.position.0 > after.0.max(store.trimmed_to));
            let max = if store.page == 0 { events_max } else { store.page };
            let events: Vec<SharedEvent> = above.take(max).cloned().collect();
            let truncated = events.len() == max;
            let last = events.last().map_or(Lsn(0), |event| event.cursor.position);
            let complete_to = if truncated { last } else { Lsn(store.visible.max(after.0)) };
            let is_new = store.trimmed_to > after.0 && store.trim_count > reported_to.0;
            let trimmed_to = is_new.then_some(Lsn(store.trimmed_to));
            Ok(Page {
                events,
                complete_to,
                trimmed_to,
                reported_to: Lsn(store.trim_count),
                retained_after: None,
            })
        })
    }
}

/// A page computed either when requested or when the store resumes, so that some pages are stale.
struct PendingPage {
    store: Store,
    after: Lsn,
    reported_to: Lsn,
    events_max: usize,
    /// The page, if it was computed when requested.
    early: Option<Result<Page, BrokerError>>,
}

impl Future for PendingPage {
    type Output = Result<Page, BrokerError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let paused = self.store.with(|store| {
            if store.paused {
                store.wakers.push(context.waker().clone());
            }
            store.paused
        });
        if paused {
            return Poll::Pending;
        }
        Poll::Ready(
            self.early
                .take()
                .unwrap_or_else(|| self.store.read_page(self.after, self.reported_to, self.events_max)),
        )
    }
}

impl Replay for Store {
    fn page(&self, query: PageQuery) -> PageFuture {
        let PageQuery { watch, after, reported_to, events_max, .. } = query;
        assert_eq!(watch, WatchId(1));
        let early = self
            .with(|store| store.paused && store.pages % 2 == 0)
            .then(|| self.read_page(after, reported_to, events_max));
        Box::pin(PendingPage { store: self.clone(), after, reported_to, events_max, early })
    }
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A subscriber that is polled only when woken. Pending futures are dropped to test cancel safety.
struct Subscriber {
    subscription: Subscription,
    woken: Arc<Flag>,
    start: u64,
    seqs: Vec<u64>,
    positions: Vec<u64>,
    /// The loss notices received: the requested cursor, and the position at which reading resumed.
    lost: Vec<(Option<String>, u64)>,
    /// The number of events published before the subscriber joined.
    joined_at: u64,
    finished: bool,
}

impl Subscriber {
    /// Polls once for up to `max` items, if woken. Returns whether the subscription was ready.
    fn poll(&mut self, max: usize) -> bool {
        if self.finished || !self.woken.0.swap(false, Ordering::Relaxed) {
            return false;
        }
        let waker = Waker::from(Arc::clone(&self.woken));
        let mut items = Vec::new();
        let polled = pin!(self.subscription.next(&mut items, max)).poll(&mut Context::from_waker(&waker));
        assert!(items.len() <= max);
        match polled {
            Poll::Ready(more) => {
                self.woken.0.store(true, Ordering::Relaxed);
                self.finished = !more;
                assert_eq!(more, !items.is_empty());
            }
            Poll::Pending => assert!(items.is_empty()),
        }
        for item in items {
            match item {
                FeedItem::Event(event) => {
                    self.seqs.push(event.origin.seq);
                    if event.kept.is_some() {
                        self.positions.push(event.cursor.position.0);
                    }
                }
                FeedItem::Lost { requested, resumed_from } => {
                    self.lost.push((requested, resumed_from.position.0));
                }
            }
        }
        polled.is_ready()
    }

    fn read_all(&mut self) {
        while self.poll(3) {}
    }
}

struct Fixture {
    store: Store,
    watch: Arc<Watch>,
    seq: u64,
    position: u64,
    published: Vec<SharedEvent>,
    /// The number of subscriptions dropped.
    ended: Arc<AtomicU32>,
}

impl Fixture {
    fn new() -> Self {
        let store = Store::default();
        let watch = Watch::new(WatchId(1), Lsn(0), &Arc::default());
        Self { store, watch, seq: 0, position: 0, published: Vec::new(), ended: Arc::default() }
    }

    fn publish(&mut self, retained: bool) {
        self.publish_without_wake(retained);
        self.watch.wake();
    }

    fn publish_without_wake(&mut self, retained: bool) {
        self.seq += 1;
        self.position += u64::from(retained) * (1 + self.seq % 3);
        let event = Arc::new(numbered(self.seq, self.position, retained));
        self.store.with(|store| {
            store.visible = self.position;
            store.retained.extend(retained.then(|| Arc::clone(&event)));
        });
        self.watch.push(Arc::clone(&event));
        self.published.push(event);
    }

    fn publish_retained(&mut self, count: u32) {
        (0..count).for_each(|_| self.publish(true));
    }

    fn subscribe(&self, start: Start) -> Subscriber {
        self.subscribe_with(start, None)
    }

    fn subscribe_with(&self, start: Start, lost: Option<(Option<String>, Cursor)>) -> Subscriber {
        let ended = Arc::clone(&self.ended);
        let subscription = Subscription::new(SubscriptionParts {
            watch: Arc::clone(&self.watch),
            replay: Arc::new(self.store.clone()),
            start,
            authorizer: None,
            lost,
            reported_to: Lsn(0),
            runs: super::Runs::new(GENERATION, &[]),
            generation: GENERATION,
            on_drop: Box::new(move |id| {
                assert_eq!(id, WatchId(1));
                ended.fetch_add(1, Ordering::Relaxed);
            }),
        });
        let start = match start {
            Start::Live => self.position,
            Start::After(after) | Start::LastEvents { after, .. } => after.0,
        };
        assert_eq!(subscription.cursor(), Cursor { generation: GENERATION, position: Lsn(start) });
        let woken = Arc::new(Flag(AtomicBool::new(true)));
        let seqs = Vec::new();
        let positions = Vec::new();
        let lost = Vec::new();
        Subscriber { subscription, woken, start, seqs, positions, lost, joined_at: self.seq, finished: false }
    }

    fn retained_after(&self, position: u64) -> Vec<u64> {
        let retained = self.published.iter().filter(|event| event.kept.is_some());
        retained.map(|event| event.cursor.position.0).filter(|at| *at > position).collect()
    }
}

/// Asserts that the reader saw events in order, and got a loss notice exactly when events could be missing.
fn check(feed: &Fixture, reader: &Subscriber, seed: u64) {
    assert!(reader.seqs.is_sorted_by(|a, b| a < b), "seed {seed}: {:?}", reader.seqs);
    let reported = |position: &u64| reader.lost.iter().any(|(_, resumed_from)| position <= resumed_from);
    let missing = |position: &u64| !reader.positions.contains(position);
    for position in feed.retained_after(reader.start).iter().filter(|position| missing(position)) {
        assert!(reported(position), "seed {seed}: {position} is missing, lost {:?}", reader.lost);
    }
    let live_only =
        feed.published.iter().filter(|event| event.kept.is_none() && event.origin.seq > reader.joined_at);
    let live_missing = live_only.filter(|event| !reader.seqs.contains(&event.origin.seq)).count();
    assert!(live_missing == 0 || !reader.lost.is_empty(), "seed {seed}: {live_missing} live events vanished");
    let trimmed_to = feed.store.with(|store| store.trimmed_to);
    assert!(
        live_missing > 0 || trimmed_to > 0 || reader.lost.is_empty(),
        "seed {seed}: spurious loss notices {:?}",
        reader.lost
    );
    let read = reader.positions.last().copied().max(reader.lost.last().map(|(_, at)| *at)).unwrap_or(0);
    assert!(reader.subscription.cursor().position.0 >= read);
    assert!(reader.subscription.cursor().position.0 <= feed.position.max(reader.start));
}

#[test]
fn random_interleavings_never_drop_duplicate_or_reorder_events() {
    for seed in 1..=3000_u64 {
        let mut rng = TestRng::new(seed);
        let mut feed = Fixture::new();
        let live_only = rng.below(2) == 0;
        let trims = rng.below(3) == 0;
        feed.store.with(|store| store.page = 1 + rng.below(6) as usize);
        let mut readers: Vec<Subscriber> = Vec::new();
        for _ in 0..120 {
            match rng.below(12) {
                0 if readers.len() < 3 => {
                    let start = match rng.below(3) {
                        0 => Start::Live,
                        _ => Start::After(Lsn(rng.below(feed.position + 1))),
                    };
                    readers.push(feed.subscribe(start));
                }
                1 => feed.store.with(|store| store.paused = true),
                2 => feed.store.resume(),
                3 if trims => {
                    let upto = rng.below(feed.position + 1);
                    feed.store.with(|store| {
                        store.trim_count += u64::from(upto > store.trimmed_to);
                        store.trimmed_to = store.trimmed_to.max(upto);
                    });
                }
                4..=7 => {
                    let retained = !live_only || rng.below(3) > 0;
                    (0..1 + rng.below(4)).for_each(|_| feed.publish(retained));
                }
                _ => {
                    if let Some(count) = (readers.len() as u64).checked_sub(1) {
                        let at = rng.below(count + 1) as usize;
                        readers[at].poll(1 + rng.below(4) as usize);
                    }
                }
            }
        }
        feed.store.resume();
        for reader in &mut readers {
            reader.read_all();
            check(&feed, reader, seed);
        }
        feed.publish(false);
        feed.publish(true);
        feed.watch.close();
        for reader in &mut readers {
            reader.read_all();
            assert!(reader.finished, "seed {seed}: closing ends every subscription");
            assert_eq!(
                reader.positions.last(),
                Some(&feed.position),
                "seed {seed}: buffered events are read before the end"
            );
            check(&feed, reader, seed);
        }
        let count = readers.len() as u32;
        drop(readers);
        assert_eq!(feed.ended.load(Ordering::Relaxed), count);
    }
}

#[test]
fn recent_cursor_resumes_from_the_ring_of_a_slow_subscriber() {
    let mut feed = Fixture::new();
    let _slow = feed.subscribe(Start::Live);
    feed.publish_retained(20);
    let cursor = feed.retained_after(0)[17];
    let mut reader = feed.subscribe(Start::After(Lsn(cursor)));
    reader.read_all();
    assert_eq!(reader.positions, feed.retained_after(cursor));
    assert_eq!(feed.store.with(|store| store.pages), 0);
    assert!(reader.lost.is_empty() && reader.subscription.resumed_exactly());
}

#[test]
fn events_published_during_replay_follow_it_exactly_once() {
    let mut feed = Fixture::new();
    feed.publish_retained(10);
    feed.store.with(|store| (store.paused, store.page) = (true, 2));
    let mut reader = feed.subscribe(Start::After(Lsn(0)));
    assert!(!reader.poll(10));
    feed.publish(false);
    feed.publish_retained(2);
    feed.store.resume();
    reader.read_all();
    assert_eq!(reader.seqs, (1..=13).collect::<Vec<_>>());
    let pages = feed.store.with(|store| store.pages);
    feed.publish(true);
    reader.read_all();
    assert_eq!((reader.seqs.len(), feed.store.with(|store| store.pages)), (14, pages));
}

#[test]
fn live_only_events_from_before_joining_are_not_replayed() {
    let mut feed = Fixture::new();
    feed.publish_retained(1);
    feed.publish(false);
    feed.publish_retained(1);
    let mut resumed = feed.subscribe(Start::After(Lsn(0)));
    let mut live = feed.subscribe(Start::Live);
    feed.publish(false);
    resumed.read_all();
    live.read_all();
    assert_eq!((resumed.seqs, live.seqs), (vec![1, 3, 4], vec![4]));
}

#[test]
fn start_beyond_the_head_skips_earlier_events() {
    let mut feed = Fixture::new();
    feed.publish_retained(2);
    let start = feed.position + 4;
    let mut reader = feed.subscribe(Start::After(Lsn(start)));
    feed.publish_retained(4);
    reader.read_all();
    assert_eq!(reader.positions, feed.retained_after(start));
    assert!(!reader.positions.is_empty() && reader.seqs.first() > Some(&3));
}

#[test]
fn a_slow_reader_falls_behind_the_ring_and_catches_up_from_the_store() {
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    assert!(!reader.poll(10));
    feed.publish_retained(30);
    reader.read_all();
    assert_eq!(reader.positions, feed.retained_after(0));
    assert!(reader.lost.is_empty() && feed.store.with(|store| store.pages) > 0);
}

#[test]
fn falling_below_retention_is_reported_once_before_the_next_event() {
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    feed.publish_retained(30);
    let trimmed_to = feed.retained_after(0)[9];
    feed.store.with(|store| (store.trimmed_to, store.trim_count, store.page) = (trimmed_to, 1, 3));
    assert!(reader.poll(1));
    assert_eq!((reader.lost.as_slice(), reader.seqs.as_slice()), (&[(None, trimmed_to)][..], &[][..]));
    assert_eq!(reader.subscription.cursor().position, Lsn(trimmed_to));
    reader.read_all();
    assert_eq!((reader.lost.len(), reader.positions), (1, feed.retained_after(trimmed_to)));
}

#[test]
fn live_only_events_that_were_evicted_unread_are_reported_once() {
    let mut feed = Fixture::new();
    let mut reader = feed.subscribe(Start::Live);
    feed.publish_retained(2);
    reader.read_all();
    for _ in 0..10 {
        feed.publish(false);
        feed.publish(true);
    }
    reader.read_all();
    let position = feed.retained_after(0)[1];
    assert_eq!(reader.lost, [(None, position)]);
    assert_eq!(reader.positions, feed.retained_after(0), "retained events are not lost");
    assert_eq!(reader.seqs[reader.seqs.len() - 4..], [19, 20, 21, 22], "buffered events are not lost");
    feed.publish(false);
    reader.read_all();
    assert_eq!((reader.lost.len(), reader.seqs.last()), (1, Some(&23)));
}

#[test]
fn unavailable_start_is_reported_first() {
    let mut feed = Fixture::new();
    feed.publish_retained(3);
    let from = Cursor { generation: GENERATION, position: Lsn(1) };
    let mut reader = feed.subscribe_with(Start::After(Lsn(1)), Some((Some("x.0:9".to_owned()), from)));
    assert!(!reader.subscription.resumed_exactly());
    assert!(reader.poll(1) && reader.seqs.is_empty());
    reader.read_all();
    assert_eq!(reader.lost, [(Some("x.0:9".to_owned()), 1)]);
    assert_eq!(reader.positions, feed.retained_after(1));
}

#[test]
fn store_error_ends_the_subscription_and_empty_pages_do_not_spin() {
    let mut feed = Fixture::new();
    let _keeps_the_ring_full = feed.subscribe(Start::Live);
    feed.publish_retained(10);
    feed.store.with(|store| store.fails = true);
    let mut reader = feed.subscribe(Start::After(Lsn(0)));
    reader.read_all();
    assert!(reader.finished && reader.seqs.is_empty());
    feed.store.with(|store| (store.fails, store.returns_empty) = (false, true));
    let mut reader = feed.subscribe(Start::After(Lsn(0)));
    reader.read_all();
    assert_eq!((reader.lost.len(), reader.seqs.as_slice()), (1, &[7, 8, 9, 10][..]));
}

#[test]
fn close_wakes_live_and_replaying_subscriptions() {
    let mut feed = Fixture::new();
    feed.publish_retained(10);
    feed.store.with(|store| store.paused = true);
    let mut live = feed.subscribe(Start::Live);
    let mut replaying = feed.subscribe(Start::After(Lsn(0)));
    assert!(!live.poll(1) && !replaying.poll(1));
    feed.watch.wake();
    assert!(!replaying.woken.0.load(Ordering::Relaxed), "new events do not wake a replaying subscriber");
    feed.watch.close();
    live.read_all();
    replaying.read_all();
    assert!(live.finished && replaying.finished);
}

#[test]
fn waiter_slots_are_reused() {
    let mut feed = Fixture::new();
    for _ in 0..100 {
        let mut reader = feed.subscribe(Start::Live);
        assert!(!reader.poll(1));
    }
    let mut reader = feed.subscribe(Start::Live);
    assert!(!reader.poll(1));
    feed.publish(true);
    reader.read_all();
    assert_eq!(reader.seqs, [1]);
    assert_eq!(feed.ended.load(Ordering::Relaxed), 100);
}

#[test]
fn many_tasks_on_threads_read_every_event() {
    const SUBSCRIBERS: usize = 200;
    const EVENTS: u64 = 300;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let mut feed = Fixture::new();
    let read = Arc::new(AtomicU64::new(0));
    let readers: Vec<_> = (0..SUBSCRIBERS).map(|_| feed.subscribe(Start::Live).subscription).collect();
    let tasks: Vec<_> = readers
        .into_iter()
        .enumerate()
        .map(|(i, mut subscription)| {
            let read = Arc::clone(&read);
            runtime.spawn(async move {
                let mut items = Vec::new();
                let mut seqs = Vec::new();
                while subscription.next(&mut items, 1 + i % 7).await {
                    read.fetch_add(items.len() as u64, Ordering::Relaxed);
                    for item in items.drain(..) {
                        let FeedItem::Event(event) = item else { panic!("{item:?}") };
                        seqs.push(event.origin.seq);
                    }
                    if i % 5 == 0 {
                        tokio::task::yield_now().await;
                    }
                }
                seqs
            })
        })
        .collect();
    let hub = Hub::default();
    let mut running = runtime.spawn(hub.clone().run());
    for n in 1..=EVENTS {
        // No wake-up may be lost when the hub is aborted or restarted.
        if n == EVENTS / 3 {
            running.abort();
        } else if n == EVENTS / 2 {
            running = runtime.spawn(hub.clone().run());
        }
        feed.publish_without_wake(true);
        hub.wake(&feed.watch);
    }
    // Closing aborts replays, so wait until every event has been read.
    let started = Instant::now();
    while read.load(Ordering::Relaxed) < SUBSCRIBERS as u64 * EVENTS {
        assert!(started.elapsed() < Duration::from_secs(60), "lost wake-up after {read:?} events");
        std::thread::yield_now();
    }
    feed.watch.close();
    for task in tasks {
        assert!(runtime.block_on(task).unwrap().into_iter().eq(1..=EVENTS));
    }
}
