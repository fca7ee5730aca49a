//! The order and content of broker events.

use std::sync::atomic::Ordering;

use super::rig::{Peer, Rig, consumer, frame, message, name, pull, queue, settlement, text};
use crate::destination::AuthorizedSubscribe;
use crate::feed::{From, Subscribe};
use crate::limits::EVENTS_KEPT_MAX;
use crate::shard::command::Command;
use crate::types::connection::ConnectionCommand;
use crate::types::definition::{
    BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, QueueProperties, QueueSpec,
};
use crate::types::event::{AMQ_EVENT, ConnectionEvent, EventKind, SettleDetails, SettleVerb};
use crate::types::ids::Seq;
use crate::types::request::{Answer, Define, Effect, Outcome, Publish, Query, Reply, Request, Settle};

fn binding(exchange: &str, queue: &str, key: &str) -> BindingSpec {
    let target = BindTarget::Queue(name(queue));
    BindingSpec { exchange: name(exchange), target, key: name(key), arguments: Vec::new() }
}

fn define(rig: &mut Rig, peer: &mut Peer, define: Define) {
    rig.call(peer, Request::Define(define)).expect("define failed");
}

/// Binds the transient queue `events` to the broker events that match `pattern`, and returns its connection.
fn watch(rig: &mut Rig, pattern: &str) -> Peer {
    let mut peer = rig.connect();
    let spec = QueueSpec { name: name("events"), ..QueueSpec::default() };
    define(rig, &mut peer, Define::Queue(spec));
    define(rig, &mut peer, Define::Bind(binding(AMQ_EVENT, "events", pattern)));
    peer
}

#[derive(Debug)]
struct Event {
    key: String,
    subject: String,
    body: String,
}

/// Consumes the queued events.
fn drain_events(rig: &mut Rig, watcher: &mut Peer) -> Vec<Event> {
    rig.run_until_idle();
    match rig.call(watcher, pull(900, "events", 1000, 0, true)) {
        Ok(Reply::Fetched { messages, .. }) => messages
            .iter()
            .map(|delivery| {
                assert_eq!(
                    (delivery.envelope.exchange.as_str(), delivery.envelope.persistent),
                    (AMQ_EVENT, false)
                );
                assert_eq!(delivery.frame.attr("type"), Some(delivery.envelope.key()));
                assert_eq!(delivery.frame.attr("datacontenttype"), Some("application/json"));
                let subject = delivery.frame.attr("subject").unwrap_or_default();
                Event {
                    key: delivery.envelope.key().to_owned(),
                    subject: subject.to_owned(),
                    body: text(delivery),
                }
            })
            .collect(),
        other => panic!("unexpected result: {other:?}"),
    }
}

fn keys(events: &[Event]) -> Vec<&str> {
    events.iter().map(|event| event.key.as_str()).collect()
}

/// Returns the number of broker events generated so far.
fn event_count(rig: &Rig) -> u64 {
    rig.shared().metrics.events.load(Ordering::Relaxed)
}

/// Runs a workload that triggers most event types.
fn run_workload(rig: &mut Rig) {
    let mut peer = rig.connect();
    let properties = QueueProperties::default();
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    define(rig, &mut peer, Define::Bind(binding("amq.direct", "q", "k")));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    for body in ["a", "b", "c"] {
        rig.put(&mut peer, message("q", body));
    }
    let seqs: Vec<Seq> = peer.deliveries().iter().map(super::rig::seq).collect();
    for (seq, outcome) in seqs.iter().zip([Outcome::Ack, Outcome::Reject, Outcome::Requeue { delay_ms: 0 }]) {
        rig.call(&mut peer, Request::Settle(settlement(1, &[*seq], outcome))).expect("settle failed");
    }
    let unroutable =
        Publish { mandatory: true, ..Publish::new(name("amq.direct"), name("none"), frame("m")) };
    rig.put(&mut peer, unroutable);
    define(rig, &mut peer, Define::Purge(name("q")));
    define(rig, &mut peer, Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false });
    rig.disconnect(peer);
}

#[test]
fn events_are_generated_only_for_matching_bindings() {
    let mut rig = Rig::new();
    run_workload(&mut rig);
    assert_eq!(event_count(&rig), 0);
    // This binding matches none of the workload's events.
    let mut watcher = watch(&mut rig, "channel.*");
    run_workload(&mut rig);
    assert_eq!((event_count(&rig), drain_events(&mut rig, &mut watcher).len()), (0, 0));
    define(&mut rig, &mut watcher, Define::Bind(binding(AMQ_EVENT, "events", "queue.purged")));
    run_workload(&mut rig);
    assert_eq!(event_count(&rig), 1);
    assert_eq!(keys(&drain_events(&mut rig, &mut watcher)), ["queue.purged"]);
    define(&mut rig, &mut watcher, Define::Unbind(binding(AMQ_EVENT, "events", "queue.purged")));
    run_workload(&mut rig);
    assert_eq!(event_count(&rig), 1);
}

#[test]
fn events_are_emitted_in_order() {
    let mut rig = Rig::new();
    let mut watcher = watch(&mut rig, "#");
    drain_events(&mut rig, &mut watcher);
    run_workload(&mut rig);
    let events = drain_events(&mut rig, &mut watcher);
    let per_message = ["message.published", "message.routed", "message.delivered"];
    let mut expected = vec!["connection.open", "queue.created", "binding.created", "consumer.created"];
    expected.extend(per_message.iter().chain(&per_message).chain(&per_message));
    expected.extend(["message.acked", "message.rejected", "message.nacked", "message.delivered"]);
    expected.extend(["message.published", "message.returned", "queue.purged", "consumer.cancelled"]);
    expected.extend(["binding.deleted", "queue.deleted", "connection.close"]);
    assert_eq!(keys(&events), expected);
    let body = |key: &str| events.iter().find(|event| event.key == key).map(|event| event.body.as_str());
    let subject =
        |key: &str| events.iter().find(|event| event.key == key).map(|event| event.subject.as_str());
    assert_eq!(
        body("queue.created"),
        Some(r#"{"queue":"q","durable":true,"exclusive":false,"auto_delete":false}"#)
    );
    assert_eq!(subject("queue.created"), Some("q"));
    assert_eq!(body("binding.created"), Some(r#"{"exchange":"amq.direct","queue":"q","routing_key":"k"}"#));
    assert_eq!(
        body("message.published"),
        Some(r#"{"message":null,"exchange":"","routing_key":"q","bytes":1}"#)
    );
    assert_eq!(
        body("message.routed"),
        Some(r#"{"message":null,"exchange":"","routing_key":"q","queues":["q"],"topic":null}"#)
    );
    assert_eq!(
        body("message.delivered"),
        Some(r#"{"message":null,"queue":"q","tag":1,"connection":2,"consumer":1,"redelivered":false}"#)
    );
    assert_eq!(
        body("message.acked"),
        Some(r#"{"queue":"q","tag":1,"count":1,"connection":2,"consumer":1,"multiple":false}"#)
    );
    assert_eq!(
        body("message.nacked"),
        Some(
            r#"{"queue":"q","tag":3,"count":1,"connection":2,"consumer":1,"multiple":false,"requeue":true}"#
        )
    );
    assert_eq!(
        body("message.returned"),
        Some(r#"{"message":null,"exchange":"amq.direct","routing_key":"none","code":312,"text":"NO_ROUTE"}"#)
    );
    assert_eq!(
        body("connection.close"),
        Some(r#"{"connection":2,"label":"test","user":"test","reason":"the connection ended"}"#)
    );
}

#[test]
fn protocol_reports_and_settlement_details_appear_in_events() {
    let mut rig = Rig::new();
    let mut watcher = watch(&mut rig, "#");
    let mut peer = rig.connect();
    drain_events(&mut rig, &mut watcher);
    let reports = [
        ConnectionEvent::ChannelOpened(3),
        ConnectionEvent::ChannelFlow { channel: 3, active: false },
        ConnectionEvent::ChannelClosed(3),
        ConnectionEvent::Closing("bye".to_owned()),
    ];
    rig.send(&mut peer, reports.into_iter().map(Request::Report).collect());
    rig.run_until_idle();
    assert!(!peer.effects().iter().any(|e| matches!(e, Effect::Reply(..))), "a report is not answered");
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "a"));
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "q", None))]);
    rig.run_until_idle();
    let details = SettleDetails { word: SettleVerb::Nack, channel: Some(3), tag: Some(77), multiple: true };
    let nack = Settle { details: Some(details), ..settlement(1, &[Seq(1)], Outcome::Reject) };
    rig.call(&mut peer, Request::Settle(nack)).expect("settle failed");
    rig.disconnect(peer);
    let failing = rig.connect();
    rig.shard.handle(
        Command::Connection(
            failing.id,
            ConnectionCommand::Report(ConnectionEvent::Failed("odd byte".to_owned())),
        ),
        rig.now,
    );
    rig.disconnect(failing);
    let events = drain_events(&mut rig, &mut watcher);
    let body = |key: &str| {
        let event = events.iter().rev().find(|event| event.key == key);
        event.map_or_else(|| panic!("no {key} in {events:?}"), |event| event.body.clone())
    };
    assert_eq!(keys(&events)[..3], ["channel.open", "channel.flow", "channel.close"]);
    assert!(body("channel.flow").ends_with(r#""channel":3,"active":false}"#));
    assert!(body("message.nacked").ends_with(
        r#""tag":77,"count":1,"connection":2,"consumer":1,"channel":3,"multiple":true,"requeue":false}"#
    ));
    assert!(
        events
            .iter()
            .any(|Event { key, body, .. }| key == "connection.close" && body.contains(r#""reason":"bye""#))
    );
    assert!(body("connection.error").contains(r#""error":"odd byte""#));
    assert!(body("connection.close").contains(r#""reason":"odd byte""#));
}

#[test]
fn events_do_not_trigger_further_events() {
    let mut rig = Rig::new();
    let mut watcher = watch(&mut rig, "#");
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        message_ttl_ms: Some(10),
        ..QueueProperties::default()
    };
    rig.call(&mut watcher, queue("second", properties)).expect("declare failed");
    rig.call(&mut watcher, queue("dead", QueueProperties::default())).expect("declare failed");
    define(&mut rig, &mut watcher, Define::Bind(binding(AMQ_EVENT, "second", "#")));
    rig.call(&mut watcher, queue("more", QueueProperties::default())).expect("declare failed");
    rig.send(&mut watcher, vec![Request::Consume(consumer(1, "second", Some(1)))]);
    rig.run_until_idle();
    let before = event_count(&rig);
    // Delivering, settling and expiring event messages must not generate events.
    for outcome in [Outcome::Ack, Outcome::Reject, Outcome::Requeue { delay_ms: 0 }] {
        let seq = super::rig::seq(&watcher.deliveries()[0]);
        rig.call(&mut watcher, Request::Settle(settlement(1, &[seq], outcome))).expect("settle failed");
    }
    rig.wait(20);
    rig.run_until_idle();
    rig.call(&mut watcher, pull(901, "dead", 100, 0, true)).expect("pull failed");
    rig.run_until_idle();
    assert_eq!(event_count(&rig), before);
    let events = drain_events(&mut rig, &mut watcher);
    assert!(keys(&events).iter().all(|key| !key.starts_with("message.")), "{:?}", keys(&events));
}

#[test]
fn expiry_emits_an_event_and_recent_events_can_be_queried() {
    let mut rig = Rig::new();
    let mut watcher = watch(&mut rig, "message.expired");
    rig.call(&mut watcher, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut watcher, Publish { ttl_ms: Some(5), ..message("q", "a") });
    rig.wait(5);
    let events = drain_events(&mut rig, &mut watcher);
    assert_eq!(events[0].body, r#"{"message":null,"queue":"q","tag":1}"#);
    let query = |after, max| Request::Query(Query::Events { after, max });
    let Ok(Reply::Events(recent)) = rig.call(&mut watcher, query(0, 10)) else {
        panic!("expected a list of events")
    };
    assert_eq!(recent.iter().map(|e| (e.seq, e.kind)).collect::<Vec<_>>(), [(1, EventKind::MessageExpired)]);
    assert_eq!((recent[0].time_ms, &recent[0].body), (rig.now.wall_ms, &events[0].body));
    define(&mut rig, &mut watcher, Define::Bind(binding(AMQ_EVENT, "events", "channel.flow")));
    let count = EVENTS_KEPT_MAX as u32 + 5;
    for first in (0..count).step_by(500) {
        let reports = (first..count.min(first + 500))
            .map(|channel| Request::Report(ConnectionEvent::ChannelFlow { channel, active: true }));
        rig.send(&mut watcher, reports.collect());
        rig.run_until_idle();
    }
    let Ok(Reply::Events(recent)) = rig.call(&mut watcher, query(0, u32::MAX)) else {
        panic!("expected a list of events")
    };
    assert_eq!((recent.len(), recent[0].seq), (1000, 7), "the oldest events were evicted");
    let Ok(Reply::Events(recent)) = rig.call(&mut watcher, query(10_003, 2)) else {
        panic!("expected a list of events")
    };
    assert_eq!(recent.iter().map(|e| e.seq).collect::<Vec<_>>(), [10_004, 10_005]);
}

#[test]
fn start_and_stop_emit_events_and_the_stop_event_is_durable() {
    let mut rig = Rig::new();
    let mut watcher = rig.connect();
    rig.call(&mut watcher, queue("log", QueueProperties::default())).expect("declare failed");
    define(&mut rig, &mut watcher, Define::Bind(binding(AMQ_EVENT, "log", "broker.*")));
    let listeners = vec![("http".to_owned(), "127.0.0.1:1".to_owned())];
    rig.shard.handle(Command::Started(listeners), rig.now);
    rig.run_until_idle();
    let Ok(Reply::Fetched { messages, .. }) = rig.call(&mut watcher, pull(1, "log", 9, 0, true)) else {
        panic!("expected a fetch reply")
    };
    assert_eq!(messages.iter().map(text).collect::<Vec<_>>(), [r#"{"listeners":{"http":"127.0.0.1:1"}}"#]);
    rig.shard.finish();
    while rig.store.release(usize::MAX) > 0 {}
    rig = Rig::on(&rig.store, rig.now);
    let mut peer = rig.connect();
    rig.send(&mut peer, vec![Request::Consume(consumer(1, "log", None))]);
    rig.pass();
    let last = rig.wait_for_deliveries(&mut peer);
    assert_eq!(
        last.iter().map(|delivery| delivery.envelope.key().to_owned()).collect::<Vec<_>>(),
        ["broker.stopped"]
    );
}

#[test]
fn a_topic_subscriber_sees_events_when_their_exchange_is_bound_to_the_topics() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let (reply, mut response) = tokio::sync::oneshot::channel();
    let request = Subscribe { patterns: vec![name("queue.*"), name("queue.deleted")], from: From::Latest };
    let request = AuthorizedSubscribe::unchecked(request);
    rig.shard.handle(Command::Subscribe { vhost: name("/"), request, reply }, rig.now);
    rig.run_until_idle();
    let _subscription = response.try_recv().expect("no reply").expect("subscribe failed");
    let bridge = BindingSpec {
        exchange: name(AMQ_EVENT),
        target: BindTarget::Exchange(name("amq.topic")),
        key: name("#"),
        arguments: Vec::new(),
    };
    define(&mut rig, &mut peer, Define::Bind(bridge));
    let feed_events = |rig: &Rig| rig.shared().metrics.feed_events.load(Ordering::Relaxed);
    let before = feed_events(&rig);
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    define(&mut rig, &mut peer, Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false });
    rig.run_until_idle();
    assert_eq!(feed_events(&rig), before + 2);
    let Ok(Reply::Topic(topic)) = rig.call(&mut peer, Request::Query(Query::Topic(name("queue.deleted"))))
    else {
        panic!("expected a topic")
    };
    assert_eq!(topic.next.0, 0, "topics do not retain broker events");
    rig.assert_log_matches_state();
}

#[test]
fn clients_cannot_publish_events() {
    let mut rig = Rig::new();
    let mut peer = rig.connect();
    let forged =
        Publish { answer: Answer::Reply, ..Publish::new(name(AMQ_EVENT), name("queue.created"), frame("x")) };
    assert!(rig.call(&mut peer, Request::Publish(forged)).is_err());
    let spec = ExchangeSpec {
        name: name("amq.framegate.other"),
        kind: ExchangeKind::Topic,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    assert!(rig.call(&mut peer, Request::Define(Define::Exchange(spec))).is_err());
}
