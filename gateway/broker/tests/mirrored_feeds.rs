//! Subscriptions on a mirror, while its channel breaks, stalls and moves to another owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use framegate_broker::feed::From;
use framegate_broker::limits::RING_FRAMES_MAX;
use framegate_broker::mirror::{Channel, Mirror, serve_feeds};
use framegate_broker::{
    Broker, BrokerError, Config, Define, FeedItem, Limits, PresenceChange, PresenceWatcher, Principal,
    Publish, PublishKind, Query, Reply, Request, Subscribe, Subscription,
};
use framegate_storage_memory::MemoryStore;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::{anyone, frame, name, start, start_on, text};

/// Stands for a loss notice among the bodies of events.
const LOST: &str = "lost";

fn start_mirror_with(is_current: impl Fn() -> bool + Send + Sync + 'static) -> Mirror {
    let store = Arc::new(MemoryStore::new());
    Mirror::start(store, Config::default(), Box::new(is_current)).expect("the mirror starts")
}

pub(crate) fn start_mirror() -> Mirror {
    start_mirror_with(|| true)
}

/// A channel whose messages to the mirror can be held back.
struct Link {
    tasks: JoinSet<()>,
    is_stalled: watch::Sender<bool>,
}

impl Link {
    fn open(mirror: &Mirror, owner: &Broker) -> Self {
        let (at_mirror, mut down) = Channel::pair();
        let (at_owner, mut up) = Channel::pair();
        std::mem::swap(&mut down.outgoing, &mut up.outgoing);
        let mirror = mirror.clone();
        let owner = owner.clone();
        let mut tasks = JoinSet::new();
        let (is_stalled, stalls) = watch::channel(false);
        tasks.spawn(async move { mirror.run_feeds(at_mirror).await });
        tasks.spawn(async move { serve_feeds(&owner, at_owner).await });
        tasks.spawn(pass_on(down, watch::channel(false).1));
        tasks.spawn(pass_on(up, stalls));
        Self { tasks, is_stalled }
    }

    async fn cut(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn pass_on(mut channel: Channel, mut is_stalled: watch::Receiver<bool>) {
    while let Some(message) = channel.incoming.recv().await {
        drop(is_stalled.wait_for(|is_stalled| !is_stalled).await);
        drop(channel.outgoing.send(message).await);
    }
}

async fn subscribe_as(user: &Principal, broker: &Broker, pattern: &str, from: From) -> Subscription {
    broker.subscribe(user, &name("/"), Subscribe::new([name(pattern)], from)).await.expect("subscribed")
}

async fn subscribe(broker: &Broker, pattern: &str, from: From) -> Subscription {
    subscribe_as(&anyone(), broker, pattern, from).await
}

async fn send(owner: &Broker, topic: &str, body: &str, is_retained: bool) {
    let kind = if is_retained { PublishKind::Topic } else { PublishKind::Routed };
    let publish = Publish { kind, ..Publish::to_topic(name(topic), frame(body)) };
    owner.call(&anyone(), &name("/"), Request::Publish(publish)).await.expect("published");
}

async fn publish(owner: &Broker, topic: &str, body: &str) {
    send(owner, topic, body, true).await;
}

/// Reads up to and including the event `last`.
async fn read_to(feed: &mut Subscription, last: &str) -> Vec<String> {
    let mut texts = Vec::<String>::new();
    let mut items = Vec::new();
    while texts.last().is_none_or(|text| text != last) {
        assert!(feed.next(&mut items, 1).await, "the subscription ended after {texts:?}");
        texts.extend(items.drain(..).map(|item| match item {
            FeedItem::Event(event) => text(&event.frame),
            FeedItem::Lost { .. } => LOST.to_owned(),
        }));
    }
    texts
}

async fn restart(owner: Broker, store: &MemoryStore) -> Broker {
    owner.stop().await.expect("stopped");
    drop(owner);
    start_on(store, Limits::default())
}

async fn wait_for_subscribers(owner: &Broker, topic: &str, expected: u64) {
    loop {
        let reply = owner.call(&anyone(), &name("/"), Request::Query(Query::Presence(name(topic)))).await;
        if matches!(reply, Ok(Reply::Presence(presence)) if u64::from(presence.subscribers) == expected) {
            return;
        }
        tokio::task::yield_now().await;
    }
}

async fn next_change(watcher: &mut PresenceWatcher) -> PresenceChange {
    std::future::poll_fn(|context| watcher.poll_next(context)).await.change
}

#[tokio::test]
async fn every_start_gives_the_same_events_and_cursors_as_on_the_owner() {
    let (owner, _store) = start();
    let mirror = start_mirror();
    let _link = Link::open(&mirror, &owner);
    for n in 0..600 {
        publish(&owner, &format!("t.{}", n % 3), &n.to_string()).await;
    }
    let mut first = subscribe(&owner, "t.*", From::Earliest).await;
    read_to(&mut first, "300").await;
    let restricted = Principal::reader(name("ann"), name("/"), "^t\\.[01]$");
    let starts = [
        From::Latest,
        From::Earliest,
        From::Last(5),
        From::Ago(3_600_000),
        From::LastPerTopic,
        From::After(first.cursor().to_string()),
        From::After("malformed".to_owned()),
    ];
    for (n, from) in starts.into_iter().enumerate() {
        for user in [anyone(), restricted.clone()] {
            let mut direct = subscribe_as(&user, &owner, "t.*", from.clone()).await;
            let mut mirrored = subscribe_as(&user, mirror.broker(), "t.*", from.clone()).await;
            assert_eq!(mirrored.resumed_exactly(), direct.resumed_exactly(), "{from:?}");
            let last = format!("end {n} of {}", user.name());
            publish(&owner, "t.2", "hidden from ann").await;
            publish(&owner, "t.0", &last).await;
            assert_eq!(read_to(&mut mirrored, &last).await, read_to(&mut direct, &last).await, "{from:?}");
            assert_eq!(mirrored.cursor(), direct.cursor(), "{from:?}");
        }
    }
}

#[tokio::test]
async fn readable_retained_messages_precede_the_last_events_through_a_change_of_owner() {
    let (owner, store) = start();
    let mirror = start_mirror();
    let link = Link::open(&mirror, &owner);
    let mut topics: Vec<_> = (100..400).map(|n| format!("t.{n}")).collect();
    for topic in topics.iter().map(String::as_str).chain(["t.secret"]) {
        let publish = Publish::to_topic(name(topic), frame(topic)).into_retained();
        for request in [Request::Publish(publish), Request::Define(Define::DeleteTopic(name(topic)))] {
            owner.call(&anyone(), &name("/"), request).await.expect("accepted");
        }
    }
    publish(&owner, &topics.remove(0), "stored").await;
    topics.push("stored".to_owned());
    let ann = Principal::reader(name("ann"), name("/"), "^t\\.[0-9]+$");
    let mut feed = subscribe_as(&ann, mirror.broker(), "t.*", From::LastPerTopic).await;
    let from_start = From::After(feed.position().to_string());

    link.cut().await;
    let owner = restart(owner, &store).await;
    let _link = Link::open(&mirror, &owner);
    assert_eq!(read_to(&mut feed, "stored").await, topics);
    let mut resumed = subscribe_as(&ann, mirror.broker(), "t.*", from_start).await;
    // This cursor has no position in the log, so starting again may skip events.
    topics.insert(0, "lost".to_owned());
    assert_eq!(read_to(&mut resumed, "stored").await, topics);
}

#[tokio::test]
async fn streams_equal_their_topic_through_cut_channels_and_new_owners() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut owner, store) = start();
        let mirror = start_mirror();
        let mut link = Link::open(&mirror, &owner);
        let mut published = Vec::new();
        let mut streams = Vec::new();
        for step in 0..300 {
            match random.random_range(0..20) {
                0 => {
                    link.cut().await;
                    owner = restart(owner, &store).await;
                    published.push(format!("while away {step}"));
                    publish(&owner, "t", &published[published.len() - 1]).await;
                    link = Link::open(&mirror, &owner);
                }
                1 => {
                    link.cut().await;
                    link = Link::open(&mirror, &owner);
                }
                2 => streams.push((0, subscribe(mirror.broker(), "t", From::Earliest).await)),
                3 => streams.push((published.len(), subscribe(mirror.broker(), "t", From::Latest).await)),
                4 if !streams.is_empty() => drop(streams.swap_remove(random.random_range(0..streams.len()))),
                5..=8 if !streams.is_empty() => {
                    let index = random.random_range(0..streams.len());
                    let (next, stream) = &mut streams[index];
                    let Some(expected) = published.get(*next) else { continue };
                    assert_eq!(read_to(stream, expected).await, [expected.as_str()], "seed {seed}");
                    *next += 1;
                    // Its cursor is valid on the owner, whichever owner it came from.
                    let resumed = subscribe(&owner, "t", From::After(stream.cursor().to_string())).await;
                    assert!(resumed.resumed_exactly(), "seed {seed}");
                }
                _ => {
                    published.push(step.to_string());
                    publish(&owner, "t", &step.to_string()).await;
                }
            }
        }
        published.push("end".to_owned());
        publish(&owner, "t", "end").await;
        wait_for_subscribers(&owner, "t", streams.len() as u64).await;
        for (next, mut stream) in streams {
            assert_eq!(read_to(&mut stream, "end").await, published[next..], "seed {seed}");
        }
        wait_for_subscribers(&owner, "t", 0).await;
        assert_eq!(mirror.subscriptions(), 0);
    }
}

#[tokio::test]
async fn stalled_mirror_delays_no_other_and_catches_up_from_the_log() {
    let (owner, _store) = start();
    let slow = start_mirror();
    let fast = start_mirror();
    let link = Link::open(&slow, &owner);
    let _other = Link::open(&fast, &owner);
    let mut behind = subscribe(slow.broker(), "t", From::Latest).await;
    let mut current = subscribe(fast.broker(), "t", From::Latest).await;
    link.is_stalled.send_replace(true);
    let bodies: Vec<_> = (0..2 * RING_FRAMES_MAX).map(|n| format!("{n:200}")).collect();
    for body in &bodies {
        publish(&owner, "t", body).await;
        assert_eq!(read_to(&mut current, body).await, [body.as_str()]);
    }
    link.is_stalled.send_replace(false);
    assert!(read_to(&mut behind, &bodies[bodies.len() - 1]).await == bodies);
}

#[tokio::test]
async fn unretained_events_arrive_once_or_are_reported_as_lost() {
    let (owner, _store) = start();
    let mirror = start_mirror();
    let link = Link::open(&mirror, &owner);
    let mut stream = subscribe(mirror.broker(), "t.*", From::Latest).await;
    send(&owner, "t.live", "first", false).await;
    assert_eq!(read_to(&mut stream, "first").await, ["first"]);

    link.cut().await;
    let link = Link::open(&mirror, &owner);
    publish(&owner, "t.kept", "nothing missed").await;
    assert_eq!(read_to(&mut stream, "nothing missed").await, ["nothing missed"]);

    link.cut().await;
    send(&owner, "t.live", "missed", false).await;
    publish(&owner, "t.kept", "retained").await;
    let _link = Link::open(&mirror, &owner);
    assert_eq!(read_to(&mut stream, "retained").await, [LOST, "retained"]);
    let mut later = subscribe(mirror.broker(), "t.*", From::Latest).await;
    publish(&owner, "t.kept", "end").await;
    assert_eq!(read_to(&mut later, "end").await, ["end"]);
}

#[tokio::test]
async fn subscription_ends_if_the_new_owner_has_another_log() {
    let (owner, _store) = start();
    let (stranger, _other) = start();
    let mirror = start_mirror();
    let link = Link::open(&mirror, &owner);
    let mut stream = subscribe(mirror.broker(), "t", From::Latest).await;
    link.cut().await;
    publish(&stranger, "t", "unrelated").await;
    let _link = Link::open(&mirror, &stranger);
    let mut items = Vec::new();
    assert!(!stream.next(&mut items, 1).await, "{items:?}");
}

#[tokio::test]
async fn owner_applies_the_topic_limit_to_the_subscribers_of_a_mirror() {
    let owner = start_on(&MemoryStore::new(), Limits { topics_max: 1, ..Limits::default() });
    let mirror = start_mirror();
    let _link = Link::open(&mirror, &owner);
    publish(&owner, "first", "x").await;
    let request = Subscribe::new([name("second")], From::Latest);
    let direct = owner.subscribe(&anyone(), &name("/"), request.clone()).await.err();
    assert!(matches!(direct, Some(BrokerError::Limit { .. })), "{direct:?}");
    assert_eq!(mirror.broker().subscribe(&anyone(), &name("/"), request).await.err(), direct);
    assert_eq!(mirror.subscriptions(), 0);
}

#[tokio::test]
async fn mirror_delivers_nothing_while_it_is_not_current() {
    let is_current = Arc::new(AtomicBool::new(true));
    let condition = Arc::clone(&is_current);
    let (owner, _store) = start();
    let mirror = start_mirror_with(move || condition.load(Ordering::Relaxed));
    let _link = Link::open(&mirror, &owner);
    let mut held = subscribe(mirror.broker(), "t", From::Latest).await;
    let mut witness = subscribe(mirror.broker(), "t", From::Latest).await;
    publish(&owner, "t", "event").await;
    read_to(&mut witness, "event").await;

    is_current.store(false, Ordering::Relaxed);
    assert!(held.poll_next(&mut Context::from_waker(Waker::noop()), &mut Vec::new(), 1).is_pending());
    is_current.store(true, Ordering::Relaxed);
    assert_eq!(read_to(&mut held, "event").await, ["event"]);
}

#[tokio::test]
async fn presence_covers_all_mirrors_and_is_listed_again_by_a_new_owner() {
    let (owner, store) = start();
    let first = start_mirror();
    let second = start_mirror();
    let link = Link::open(&first, &owner);
    let other = Link::open(&second, &owner);
    let [ann, bob] = ["ann", "bob"].map(|user| Principal::unrestricted(name(user)));
    let stream = subscribe_as(&ann, first.broker(), "room", From::Latest).await;
    let mut watcher = stream.watch_presence();
    assert!(matches!(next_change(&mut watcher).await, PresenceChange::Sync(page) if page.total == 1));
    let _visitor = subscribe_as(&bob, second.broker(), "room", From::Latest).await;
    assert!(matches!(next_change(&mut watcher).await, PresenceChange::Join(user) if user.user == "bob"));
    other.cut().await;
    assert!(matches!(next_change(&mut watcher).await, PresenceChange::Leave(user) if user.user == "bob"));

    link.cut().await;
    let owner = restart(owner, &store).await;
    let _link = Link::open(&first, &owner);
    let change = next_change(&mut watcher).await;
    assert!(matches!(&change, PresenceChange::Sync(page) if page.users[0].user == "ann"), "{change:?}");
    let _other = Link::open(&second, &owner);
    assert!(matches!(next_change(&mut watcher).await, PresenceChange::Join(user) if user.user == "bob"));
}
