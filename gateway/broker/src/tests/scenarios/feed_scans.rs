//! Last events, positions and the cost of subscriptions among many topics.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use framegate_frame::{Frame, Limits};

use super::rig::{Peer, Rig, frame, name};
use crate::access::{Grant, Principal};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{Cursor, FeedItem, From, SlowConsumerPolicy, Subscribe, Subscription};
use crate::record::{FeedRecord, Record};
use crate::shard::command::Command;
use crate::shard::{STEPS_MAX, TOPICS_VISITED};
use crate::types::definition::TopicSpec;
use crate::types::request::{Define, Publish, Request};

/// More topics than one pass looks at.
const MANY: usize = 2 * STEPS_MAX + 100;

struct ChannelWaker(Sender<()>);

impl Wake for ChannelWaker {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

struct Fixture {
    rig: Rig,
    peer: Peer,
    user: Principal,
}

impl Fixture {
    fn new() -> Self {
        let mut rig = Rig::new();
        Self { peer: rig.connect(), rig, user: Principal::unrestricted(name("test")) }
    }

    fn restart(self) -> Self {
        let mut rig = Rig::on(&self.rig.store, self.rig.now);
        Self { peer: rig.connect(), rig, user: self.user }
    }

    /// Publishes each `topic=value` to its topic, with that text as its body.
    fn publish(&mut self, events: &[impl AsRef<str>]) {
        let requests = events.iter().map(|event| {
            let (topic, _) = event.as_ref().split_once('=').expect("no value");
            Request::Publish(Publish::to_topic(name(topic), frame(event.as_ref())))
        });
        self.rig.send(&mut self.peer, requests.collect());
        self.rig.run_until_idle();
    }

    fn declare_short_lived(&mut self, topic: &str) {
        let spec = TopicSpec { name: name(topic), age_ms_max: Some(1000), bytes_max: None };
        self.rig.call(&mut self.peer, Request::Define(Define::Topic(spec))).expect("declare failed");
    }

    fn expire_short_lived(&mut self) {
        self.rig.wait(3000);
        self.rig.run_until_idle();
    }

    /// Runs passes until no scan is left, and checks that each is short.
    fn run_scans(&mut self) {
        loop {
            let before = TOPICS_VISITED.get();
            self.rig.pass();
            // A page first tries to do without a scan.
            assert!(TOPICS_VISITED.get() - before <= 2 * STEPS_MAX);
            if !self.rig.shard.topics().has_scans() {
                return;
            }
        }
    }

    fn subscribe(&mut self, patterns: &[&str], from: From) -> Subscription {
        let (reply, mut response) = tokio::sync::oneshot::channel();
        let request = Subscribe::new(patterns.iter().map(|pattern| name(pattern)), from);
        let request = AuthorizedSubscribe::new(&self.user, &name("/"), request).expect("refused");
        let before = TOPICS_VISITED.get();
        self.rig.shard.handle(Command::Subscribe { vhost: name("/"), request, reply }, self.rig.now);
        assert!(TOPICS_VISITED.get() - before <= STEPS_MAX);
        self.run_scans();
        Subscription::new(response.try_recv().expect("no reply").expect("subscribe failed"))
    }

    /// Reads up to `max` available items. Returns the bodies, with `lost` for each loss notice.
    fn read(&mut self, subscription: &mut Subscription, max: usize) -> Vec<String> {
        let (sender, wakeups) = channel();
        let waker = Waker::from(Arc::new(ChannelWaker(sender)));
        let mut items = Vec::new();
        while items.len() < max {
            match subscription.poll_next(&mut Context::from_waker(&waker), &mut items, 1) {
                Poll::Ready(is_open) => assert!(is_open),
                Poll::Pending if subscription.is_replaying() => {
                    self.run_scans();
                    wakeups.recv().expect("reader wakeup");
                }
                Poll::Pending => break,
            }
        }
        let text = |item| match item {
            FeedItem::Event(event) => String::from_utf8_lossy(event.frame.data()).into_owned(),
            FeedItem::Lost { .. } => "lost".to_owned(),
        };
        items.into_iter().map(text).collect()
    }

    fn replay(&mut self, patterns: &[&str], from: From) -> Vec<String> {
        let mut subscription = self.subscribe(patterns, from);
        self.read(&mut subscription, usize::MAX)
    }
}

fn after(cursor: Cursor) -> From {
    From::After(cursor.to_string())
}

/// Returns one event for each of `MANY` topics, in an order that differs from that of their names.
fn round(value: usize) -> Vec<String> {
    (0..MANY).map(|n| format!("t.{}={value}", (n * 7 + value * 500) % MANY)).collect()
}

#[test]
fn last_events_are_those_at_the_start_and_every_later_event_follows() {
    let mut fixture = Fixture::new();
    fixture.publish(&["a.1=1", "a.2=1", "b=1", "a=1", "ab=1", "a.1=2", "c=1"]);
    let mut subscription = fixture.subscribe(&["a.#", "a.*", "a.1", "b", "empty"], From::LastPerTopic);
    assert!(subscription.resumed_exactly() && !subscription.is_caught_up());
    fixture.publish(&["a.2=2", "a.2=3"]);
    let expected = ["a.2=1", "b=1", "a=1", "a.1=2", "a.2=2", "a.2=3"];
    assert_eq!(fixture.read(&mut subscription, usize::MAX), expected);
    assert!(subscription.is_caught_up());
    fixture.publish(&["b=2"]);
    assert_eq!(fixture.read(&mut subscription, usize::MAX), ["b=2"]);
    assert_eq!(fixture.replay(&["none.#"], From::LastPerTopic), [""; 0]);
}

#[test]
fn last_events_ignore_the_ring_of_a_slow_subscriber_and_are_never_skipped() {
    let mut fixture = Fixture::new();
    let _slow = fixture.subscribe(&["#"], From::Latest);
    fixture.publish(&["a=1", "b=1", "b=2", "c=1", "c=2"]);
    for policy in
        [SlowConsumerPolicy::Waits, SlowConsumerPolicy::DropsOldest(1), SlowConsumerPolicy::LatestOnly]
    {
        let mut subscription = fixture.subscribe(&["#"], From::LastPerTopic);
        subscription.set_slow_consumer_policy(policy);
        assert_eq!(fixture.read(&mut subscription, usize::MAX), ["a=1", "b=2", "c=2"], "{policy:?}");
    }
}

#[test]
fn resuming_among_the_last_events_after_a_restart_misses_none() {
    let mut fixture = Fixture::new();
    fixture.publish(&["a=1", "b=1", "a=2", "c=1"]);
    let mut subscription = fixture.subscribe(&["*"], From::LastPerTopic);
    let mut cursors = vec![subscription.cursor()];
    for _ in 0..3 {
        fixture.read(&mut subscription, 1);
        cursors.push(subscription.cursor());
    }
    drop(subscription);
    let mut fixture = fixture.restart();
    let last = ["b=1", "a=2", "c=1"];
    for (index, cursor) in cursors.into_iter().enumerate() {
        assert_eq!(fixture.replay(&["*"], after(cursor)), last[index..]);
    }
    assert_eq!(fixture.replay(&["*"], From::LastPerTopic), last);
}

#[test]
fn wildcard_over_many_topics_looks_at_each_a_few_times_and_in_short_passes() {
    let mut fixture = Fixture::new();
    let rounds = [round(0), round(1), round(2)];
    fixture.publish(&rounds[..2].concat());
    TOPICS_VISITED.set(0);
    let mut subscription = fixture.subscribe(&["t.*"], From::LastPerTopic);
    let mut received = fixture.read(&mut subscription, 300);
    fixture.publish(&rounds[2]);
    received.extend(fixture.read(&mut subscription, usize::MAX));
    assert_eq!(received, rounds[1..].concat());
    assert!(TOPICS_VISITED.replace(0) < 3 * MANY);

    assert_eq!(fixture.replay(&["t.#"], From::Earliest), rounds.concat());
    assert!(TOPICS_VISITED.replace(0) < 3 * MANY);
    assert_eq!(fixture.replay(&["*.*", "t.7"], From::Last(5)), rounds[2][MANY - 5..]);

    TOPICS_VISITED.set(0);
    assert_eq!(fixture.replay(&["t.1.#"], From::LastPerTopic), ["t.1=2"]);
    assert_eq!(fixture.replay(&["#"], From::Latest), [""; 0]);
    assert_eq!(TOPICS_VISITED.get(), 2, "a prefix selects its topics, and a live start needs none");
}

#[test]
fn replay_over_many_topics_is_complete_without_memory_for_its_plan() {
    let mut fixture = Fixture::new();
    let rounds = [round(0), round(1)];
    fixture.publish(&rounds.concat());
    let _others = fixture.rig.shard.topics().plan_pool().exhaust();
    TOPICS_VISITED.set(0);
    assert_eq!(fixture.replay(&["t.*"], From::LastPerTopic), rounds[1]);
    assert!(TOPICS_VISITED.get() > 8 * MANY, "a small plan takes many scans");
    assert_eq!(fixture.replay(&["t.*"], From::Earliest), rounds.concat());
}

#[test]
fn replay_over_many_topics_reports_only_the_events_that_expire_during_it() {
    let mut fixture = Fixture::new();
    fixture.declare_short_lived("t.short");
    let events = round(0);
    fixture.publish(&events[..1500]);
    fixture.publish(&["t.short=1"]);
    fixture.publish(&events[1500..]);
    let [mut unplanned, mut planned] = [(); 2].map(|()| fixture.subscribe(&["t.*"], From::Earliest));
    let first = fixture.read(&mut planned, 1);
    fixture.expire_short_lived();
    for (subscription, mut received) in [(&mut unplanned, Vec::new()), (&mut planned, first)] {
        received.extend(fixture.read(subscription, usize::MAX));
        let notice = received.iter().position(|text| text == "lost").expect("no loss notice");
        assert!(notice <= 1500, "{notice}");
        assert_eq!(received.iter().filter(|text| *text != "lost").cloned().collect::<Vec<_>>(), events);
    }
    fixture.publish(&["t.short=2"]);
    assert_eq!(fixture.replay(&["t.*"], From::Earliest), [events, vec!["t.short=2".to_owned()]].concat());
}

#[test]
fn unreadable_topics_give_neither_last_events_nor_loss_notices() {
    let mut fixture = Fixture::new();
    let grant = Grant::parse(name("/"), "", "", "^ann").expect("valid pattern");
    fixture.user = Principal::new(name("ann"), Vec::new(), vec![grant]);
    fixture.declare_short_lived("bob");
    let cursor = fixture.subscribe(&["#"], From::Latest).cursor();
    fixture.publish(&["ann=1", "bob=1", "ann=2"]);
    assert_eq!(fixture.replay(&["#"], From::LastPerTopic), ["ann=2"]);
    fixture.expire_short_lived();
    assert_eq!(fixture.replay(&["#"], after(cursor)), ["ann=1", "ann=2"]);
}

#[test]
fn position_of_an_idle_subscription_advances_only_when_its_cursor_would_get_a_loss_notice() {
    let mut fixture = Fixture::new();
    let mut idle = fixture.subscribe(&["idle"], From::Latest);
    let start = idle.position();
    fixture.publish(&["other=1"]);
    assert_eq!(idle.position(), start);

    // The table of deleted topics has overflowed, so it no longer knows which of them had that event.
    let log = fixture.rig.shard.log_mut();
    let forgotten = FeedRecord::Deleted(None, log.last_lsn());
    log.append_synced(Record::Feed(forgotten));
    fixture.publish(&["other=2"]);
    let renewed = idle.position();
    assert_eq!(fixture.replay(&["idle"], after(start)), ["lost"]);
    assert_eq!(fixture.replay(&["idle"], after(renewed)), [""; 0]);
    fixture.publish(&["other=3"]);
    assert_eq!(idle.position(), renewed);
}

#[test]
fn events_that_were_read_take_no_memory() {
    let mut fixture = Fixture::new();
    let topics: Vec<_> = (0..100).map(|n| format!("t.{n}")).collect();
    let mut subscriptions: Vec<_> =
        topics.iter().map(|topic| fixture.subscribe(&[topic], From::Latest)).collect();
    let events = |topic: &String| (0..10).map(|n| format!("{topic}={n}")).collect::<Vec<_>>();
    fixture.publish(&topics.iter().flat_map(events).collect::<Vec<_>>());
    assert!(fixture.rig.shard.topics().ring_bytes() > 0);
    for (topic, subscription) in topics.iter().zip(&mut subscriptions) {
        assert_eq!(fixture.read(subscription, usize::MAX), events(topic));
    }
    assert_eq!(fixture.rig.shard.topics().ring_bytes(), 0);
    assert_eq!(fixture.replay(&["t.0"], From::Earliest), events(&topics[0]));
}

#[test]
fn event_does_not_keep_the_buffer_of_its_frame_alive() {
    let mut fixture = Fixture::new();
    let mut subscription = fixture.subscribe(&["t"], From::Latest);
    let original = frame("t=1");
    let buffer = Bytes::from([original.as_bytes().to_vec(), vec![0; 1 << 20]].concat());
    let slice = Frame::parse(buffer.slice(..original.as_bytes().len()), &Limits::GATEWAY).expect("invalid");
    fixture.rig.send(&mut fixture.peer, vec![Request::Publish(Publish::to_topic(name("t"), slice))]);
    fixture.rig.run_until_idle();
    let items = fixture.rig.read(&mut subscription);
    let [FeedItem::Event(event)] = items.as_slice() else { panic!("{items:?}") };
    assert_eq!(event.frame, original);
    assert!(!buffer.as_ptr_range().contains(&event.frame.as_bytes().as_ptr()));
}
