//! T1 and T3: offsets, replay, retention and resuming from a cursor.

use std::time::Duration;

use framegate_broker::feed::From;
use framegate_broker::{
    Broker, Define, FeedItem, Offset, Publish, Query, Reply, Request, Subscribe, Subscription, TopicInfo,
    TopicSpec,
};

use crate::fixture::Fixture;
use crate::support::{Client, anyone, frame, name, text};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) topic: String,
    pub(crate) offset: u64,
    pub(crate) time_ms: u64,
    pub(crate) cursor: String,
    pub(crate) text: String,
}

/// Publishes an event, waits until it is durable and returns its offset.
pub(crate) async fn publish_event(client: &mut Client, topic: &str, body: &str) -> u64 {
    let publish = Publish::to_topic(name(topic), frame(body));
    match client.call(Request::Publish(publish)).await {
        Ok(Reply::Published(published)) => published.offset.expect("missing offset").0,
        other => panic!("{topic}: {other:?}"),
    }
}

pub(crate) async fn topic(client: &mut Client, topic: &str) -> TopicInfo {
    match client.call(Request::Query(Query::Topic(name(topic)))).await {
        Ok(Reply::Topic(info)) => info,
        other => panic!("{topic}: {other:?}"),
    }
}

async fn subscribe(broker: &Broker, pattern: &str, from: From) -> Subscription {
    let request = Subscribe { patterns: vec![name(pattern)], from };
    broker.subscribe(&anyone(), &name("/"), request).await.expect("subscribe failed")
}

/// Reads at least `n` events. Also returns the number of loss notices.
async fn receive(subscription: &mut Subscription, n: usize) -> (Vec<Event>, usize) {
    let mut events = Vec::new();
    let mut lost = 0;
    let mut items = Vec::new();
    while events.len() < n {
        assert!(subscription.next(&mut items, 64).await, "broker stopped");
        for item in items.drain(..) {
            match item {
                FeedItem::Event(event) => events.push(Event {
                    topic: event.topic.to_string(),
                    offset: event.kept.map(|(_, offset)| offset.0).expect("the event should be retained"),
                    time_ms: event.envelope.time_ms,
                    cursor: event.cursor.to_string(),
                    text: text(&event.frame),
                }),
                FeedItem::Lost { .. } => lost += 1,
            }
        }
    }
    (events, lost)
}

/// Asserts that a subscription starting at `from` receives `expected` and `lost` loss notices.
async fn assert_replay(broker: &Broker, pattern: &str, from: From, expected: &[Event], lost: usize) {
    let context = format!("{pattern} from {from:?}");
    let mut subscription = subscribe(broker, pattern, from).await;
    assert_eq!(subscription.resumed_exactly(), lost == 0, "{context}");
    let (received, losses) = receive(&mut subscription, expected.len()).await;
    assert_eq!(received, expected, "{context}");
    if !expected.is_empty() {
        assert_eq!(losses, lost, "{context}");
    }
}

/// Returns the `n` retained events that match `pattern`.
pub(crate) async fn replay(broker: &Broker, pattern: &str, n: usize) -> Vec<Event> {
    receive(&mut subscribe(broker, pattern, From::Earliest).await, n).await.0
}

async fn declare(client: &mut Client, topic: &str, age_ms_max: Option<u64>, bytes_max: Option<u64>) {
    let spec = TopicSpec { name: name(topic), age_ms_max, bytes_max };
    client.call(Request::Define(Define::Topic(spec))).await.expect("declare failed");
}

/// Polls a topic until `condition` holds.
async fn wait_for_topic(
    client: &mut Client,
    topic_name: &str,
    context: &str,
    condition: impl Fn(&TopicInfo) -> bool,
) -> TopicInfo {
    let mut interval = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..1500 {
        let info = topic(client, topic_name).await;
        if condition(&info) {
            return info;
        }
        interval.tick().await;
    }
    panic!("gave up waiting until {context}");
}

pub(crate) async fn t1_offsets_and_retention(fixture: &mut Fixture) -> String {
    let mut broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    for n in 0..60 {
        assert_eq!(publish_event(&mut client, "t", &format!("t {n}")).await, n, "offsets are contiguous");
        if n % 4 == 0 {
            assert_eq!(
                publish_event(&mut client, "other", &format!("other {n}")).await,
                n / 4,
                "offsets are per topic"
            );
        }
    }
    let events = replay(&broker, "t", 60).await;
    assert_eq!(events.iter().map(|event| event.text.clone()).collect::<Vec<_>>(), texts("t", 0..60));
    for run in 0..2 {
        for offset in 0..60 {
            assert_replay(&broker, "t", From::Offset(Offset(offset)), &events[offset as usize..], 0).await;
        }
        let times = events.iter().flat_map(|event| [event.time_ms - 1, event.time_ms, event.time_ms + 1]);
        for time in times.step_by(5).chain([0]) {
            let first = events.iter().position(|event| event.time_ms >= time).unwrap_or(60);
            assert_replay(&broker, "t", From::Time(time), &events[first..], 0).await;
        }
        assert_replay(&broker, "t", From::Last(7), &events[53..], 0).await;
        if run == 0 {
            drop(client);
            broker = fixture.crash().await;
            client = Client::new(&broker);
        }
    }
    assert_eq!(publish_event(&mut client, "t", "t 60").await, 60, "offsets continue after a kill");
    check_size_retention(fixture).await;
    check_age_retention(fixture).await;
    String::new()
}

fn texts(topic_name: &str, range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|n| format!("{topic_name} {n}")).collect()
}

async fn check_size_retention(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    let bytes = frame("s 10").as_bytes().len() as u64;
    declare(&mut client, "s", None, Some(3 * bytes + 1)).await;
    for n in 10..30 {
        publish_event(&mut client, "s", &format!("s {n}")).await;
    }
    let info = wait_for_topic(&mut client, "s", "the topic is trimmed", |t| t.bytes <= 3 * bytes + 1).await;
    assert_eq!(
        (info.first, info.next, info.bytes),
        (Offset(17), Offset(20), 3 * bytes),
        "the newest events are retained"
    );
    let retained = replay(&broker, "s", 3).await;
    assert_eq!(retained.iter().map(|event| event.text.clone()).collect::<Vec<_>>(), texts("s", 27..30));
    assert_replay(&broker, "s", From::Offset(Offset(2)), &retained, 0).await;
    assert_replay(&broker, "s", From::Offset(Offset(18)), &retained[1..], 0).await;
    publish_event(&mut client, "s", "s 99").await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    let info =
        wait_for_topic(&mut client, "s", "the topic is trimmed again", |t| t.first == Offset(18)).await;
    assert_eq!((info.next, info.bytes), (Offset(21), 3 * bytes), "after a kill");
}

async fn check_age_retention(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    declare(&mut client, "young", Some(1), None).await;
    declare(&mut client, "old", Some(3_600_000), None).await;
    for n in 0..5 {
        publish_event(&mut client, "young", &format!("young {n}")).await;
        publish_event(&mut client, "old", &format!("old {n}")).await;
    }
    let info = wait_for_topic(&mut client, "young", "all events have expired", |t| t.first == t.next).await;
    assert_eq!((info.next, info.bytes), (Offset(5), 0));
    assert_eq!(topic(&mut client, "old").await.first, Offset(0), "recent events are retained");
    assert_eq!(publish_event(&mut client, "young", "young 5").await, 5, "offsets are not reused");
}

pub(crate) async fn t3_resume(fixture: &mut Fixture) -> String {
    let mut broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    for n in 0..40 {
        publish_event(&mut client, ["a.x", "a.y", "b"][n % 3], &format!("{n}")).await;
    }
    let wildcard_events = replay(&broker, "a.*", 27).await;
    let numbers = (0..40).filter(|n| n % 3 != 2).map(|n| n.to_string()).collect::<Vec<_>>();
    assert_eq!(
        wildcard_events.iter().map(|event| event.text.clone()).collect::<Vec<_>>(),
        numbers,
        "merged by position"
    );
    let exact_events: Vec<_> = wildcard_events.iter().filter(|event| event.topic == "a.x").cloned().collect();
    for run in 0..2 {
        for (n, event) in wildcard_events.iter().enumerate() {
            assert_replay(&broker, "a.*", From::After(event.cursor.clone()), &wildcard_events[n + 1..], 0)
                .await;
            // A cursor is a log position, so it is valid for any pattern.
            let start = exact_events.iter().filter(|exact| wildcard_events[..=n].contains(exact)).count();
            assert_replay(&broker, "a.x", From::After(event.cursor.clone()), &exact_events[start..], 0).await;
        }
        for invalid in ["", "nonsense", "zz.0:1", "1.1:1"] {
            assert_replay(&broker, "a.*", From::After(invalid.to_owned()), &wildcard_events, 1).await;
        }
        if run == 0 {
            drop(client);
            broker = fixture.crash().await;
            client = Client::new(&broker);
        }
    }
    check_replay_then_live(&broker, &mut client, &wildcard_events).await;
    check_expired_cursor(fixture).await;
    String::new()
}

/// A replay continues with live events, without gaps or duplicates.
async fn check_replay_then_live(broker: &Broker, client: &mut Client, wildcard_events: &[Event]) {
    let mut subscription = subscribe(broker, "a.*", From::After(wildcard_events[20].cursor.clone())).await;
    for n in 40..60 {
        publish_event(client, ["a.x", "a.y", "b"][n % 3], &format!("{n}")).await;
    }
    let (received, lost) = receive(&mut subscription, 6 + 13).await;
    let numbers = (0..60).filter(|n| n % 3 != 2).map(|n| n.to_string()).skip(21).collect::<Vec<_>>();
    assert_eq!(received.iter().map(|event| event.text.clone()).collect::<Vec<_>>(), numbers[..19]);
    assert_eq!(lost, 0);
}

async fn check_expired_cursor(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    let bytes = frame("r 10").as_bytes().len() as u64;
    declare(&mut client, "r", None, Some(4 * bytes)).await;
    publish_event(&mut client, "r", "r 10").await;
    let first = replay(&broker, "r", 1).await;
    for n in 11..20 {
        publish_event(&mut client, "r", &format!("r {n}")).await;
    }
    wait_for_topic(&mut client, "r", "the topic is trimmed", |t| t.first == Offset(6)).await;
    let retained = replay(&broker, "r", 4).await;
    assert_replay(&broker, "r", From::After(first[0].cursor.clone()), &retained, 1).await;
    assert_replay(&broker, "r", From::After(retained[1].cursor.clone()), &retained[2..], 0).await;
}
