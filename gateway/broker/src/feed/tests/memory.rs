//! The memory of rings and replay pages.

use bytes::Bytes;

use super::*;
use crate::feed::{RingBudget, SlowConsumerPolicy};
use crate::limits::RINGS_BYTES_MAX;

fn ring_bytes(feed: &Fixture) -> usize {
    feed.watch.state().ring.budget().bytes()
}

/// Creates watches that each have a subscriber who never reads.
fn stalled_watches(count: u32, budget: &Arc<RingBudget>) -> Vec<Arc<Watch>> {
    let watches: Vec<_> = (0..count).map(|id| Watch::new(WatchId(id), Lsn(0), budget)).collect();
    watches.iter().for_each(|watch| _ = watch.state().ring.add_reader());
    watches
}

#[test]
fn event_leaves_the_ring_when_its_last_subscriber_has_read_it_or_left() {
    let mut feed = Fixture::new();
    let [mut fast, mut slow, leaving] = [(); 3].map(|()| feed.subscribe(Start::Live));
    feed.publish(true);
    let one_event = ring_bytes(&feed);
    assert!(one_event > FRAME_BYTES + size_of::<FeedEvent>());
    feed.publish(false);
    fast.read_all();
    assert!(slow.poll(1));
    assert_eq!(ring_bytes(&feed), 2 * one_event);
    drop(leaving);
    assert_eq!(ring_bytes(&feed), one_event);
    slow.read_all();
    assert_eq!((ring_bytes(&feed), fast.seqs, slow.seqs), (0, vec![1, 2], vec![1, 2]));
    assert!(feed.watch.state().ring.budget().rings().is_empty());
}

#[test]
fn event_is_charged_once_with_the_capacity_of_its_encodings() {
    let budget = Arc::new(RingBudget::default());
    let watches = stalled_watches(10, &budget);
    let shared = Arc::new(event(1, true));
    watches.iter().for_each(|watch| watch.push(Arc::clone(&shared)));
    let before = budget.bytes();
    assert!((FRAME_BYTES..FRAME_BYTES + 4096).contains(&before), "{before}");
    let mut encoding = Vec::with_capacity(50_000);
    encoding.push(b'x');
    assert_eq!(shared.encoded("test", |_| Bytes::from(encoding)), "x");
    assert!((50_000..50_100).contains(&(budget.bytes() - before)), "{}", budget.bytes() - before);
}

#[test]
fn budget_evicts_the_oldest_events_and_looks_at_no_other_ring() {
    let budget = Arc::new(RingBudget::default());
    let watches = stalled_watches(10_000, &budget);
    let lookups = std::cell::Cell::new(0);
    for (position, watch) in (1..).zip(&watches[..1000]) {
        watch.push(Arc::new(event(position, true)));
        budget.enforce(|id| {
            lookups.set(lookups.get() + 1);
            Some(&*watches[id.0 as usize])
        });
        assert!(budget.bytes() <= RINGS_BYTES_MAX, "{}", budget.bytes());
    }
    let evicted: Vec<_> = (0..1000).filter(|index| watches[*index].state().ring.first() == 1).collect();
    assert_eq!(evicted, (0..1000 - RINGS_BYTES_MAX / FRAME_BYTES).collect::<Vec<_>>());
    assert_eq!(lookups.get(), evicted.len());
}

#[test]
fn small_budget_keeps_the_newest_event_that_exceeds_it() {
    let budget = Arc::new(RingBudget::new(FRAME_BYTES / 4));
    let watches = stalled_watches(1, &budget);
    for position in 1..=3 {
        watches[0].push(Arc::new(event(position, false)));
        budget.enforce(|id| Some(&*watches[id.0 as usize]));
        assert_eq!(watches[0].state().ring.first(), position - 1);
    }
}

#[test]
fn eviction_by_the_budget_replays_retained_events_and_reports_live_only_ones() {
    let budget = Arc::new(RingBudget::default());
    let mut watches = stalled_watches(100, &budget);
    let mut feed = Fixture { watch: Watch::new(WatchId(1), Lsn(0), &budget), ..Fixture::new() };
    watches[1] = Arc::clone(&feed.watch);
    let mut reader = feed.subscribe(Start::Live);
    for retained in [true, false] {
        feed.publish(retained);
        watches[2..].iter().for_each(|watch| watch.push(Arc::new(event(feed.position, true))));
        budget.enforce(|id| Some(&*watches[id.0 as usize]));
        reader.read_all();
        assert_eq!((reader.seqs.as_slice(), reader.lost.len()), (&[1][..], usize::from(!retained)));
    }
    assert_eq!(feed.store.with(|store| store.pages), 1);
}

#[test]
fn other_readers_do_not_release_events_that_a_resumed_subscriber_reads_from_the_ring() {
    let mut feed = Fixture::new();
    let mut other = feed.subscribe(Start::Live);
    feed.publish_retained(3);
    let mut resumed = feed.subscribe(Start::After(Lsn(0)));
    resumed.subscription.set_slow_consumer_policy(SlowConsumerPolicy::DropsOldest(1));
    assert!(resumed.poll(1));
    other.read_all();
    resumed.read_all();
    assert_eq!((resumed.seqs, resumed.lost), (vec![1, 2, 3], Vec::new()));
}

#[test]
fn replay_continues_in_small_pages_while_their_budget_is_used_up() {
    let mut feed = Fixture::new();
    feed.publish_retained(20);
    let pool = Arc::clone(&feed.watch.state().ring.budget().pages);
    let pages_of_a_replay = || {
        let mut reader = feed.subscribe(Start::After(Lsn(0)));
        reader.read_all();
        assert_eq!(reader.positions, feed.retained_after(0));
        feed.store.with(|store| std::mem::take(&mut store.pages))
    };
    let others = pool.exhaust();
    assert_eq!(pages_of_a_replay(), 3);
    drop(others);
    assert_eq!(pages_of_a_replay(), 1);
}
