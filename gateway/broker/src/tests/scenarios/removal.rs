//! Message removal: per-reason counters, skipped messages, dead-letter retries and declared topics.

use super::rig::{
    Peer, Rig, consumer, dead_letter_to, info, message, name, pull, queue, seq, settlement, text,
};
use crate::types::definition::{Overflow, PriorityMode, QueueProperties, TopicSpec};
use crate::types::ids::{ConsumerId, PoolId};
use crate::types::message::Delivery;
use crate::types::request::{Consume, Credit, Define, Outcome, Publish, Query, Reply, Request};

const DAY_MS: u64 = 24 * 3600 * 1000;

struct Scenario {
    rig: Rig,
    peer: Peer,
}

impl Scenario {
    /// Starts with the queue `q`.
    fn new(properties: QueueProperties) -> Self {
        let mut rig = Rig::new();
        let mut scenario = Self { peer: rig.connect(), rig };
        scenario.call(queue("q", properties));
        scenario
    }

    fn restart(&mut self) {
        self.rig = Rig::on(&self.rig.store, self.rig.now);
        self.peer = self.rig.connect();
    }

    fn call(&mut self, request: Request) -> Reply {
        self.rig.call(&mut self.peer, request).expect("accepted")
    }

    fn put(&mut self, queue: &str, bodies: &[&str]) {
        for body in bodies {
            self.rig.put(&mut self.peer, message(queue, body));
        }
    }

    fn wait(&mut self, ms: u64) {
        self.rig.wait(ms);
        self.rig.settle();
    }

    fn settle(&mut self, delivery: &Delivery, outcome: Outcome) {
        self.call(Request::Settle(settlement(delivery.consumer.0, &[seq(delivery)], outcome)));
    }

    /// Pulls the head of `q` and settles it.
    fn settle_head(&mut self, outcome: Outcome) {
        self.rig.send(&mut self.peer, vec![pull(9, "q", 1, 0, false)]);
        let head = self.rig.wait_for_fetch(&mut self.peer).remove(0);
        self.settle(&head, outcome);
    }

    /// Consumes everything that is ready, on another connection.
    fn drain(&mut self, queue: &str) -> Vec<String> {
        let mut other = self.rig.connect();
        let consume = Consume { auto_ack: true, ..consumer(1, queue, None) };
        self.rig.call(&mut other, Request::Consume(consume)).expect("consuming");
        let texts = other.texts();
        self.rig.disconnect(other);
        texts
    }

    fn removed(&self) -> Vec<(&'static str, u64)> {
        self.rig.shared().messages.removed().filter(|(_, count)| *count > 0).collect()
    }
}

fn bounded(length: u64) -> QueueProperties {
    QueueProperties { length_max: Some(length), overflow: Overflow::RejectPublish, ..Default::default() }
}

fn at_least_once(properties: QueueProperties) -> QueueProperties {
    let arguments = vec![(name("x-dead-letter-strategy"), "at-least-once".to_owned())];
    QueueProperties { arguments, ..properties }
}

#[test]
fn each_removal_is_counted_under_its_reason() {
    type Action = fn(&mut Scenario);
    let plain = QueueProperties::default;
    let reject: Action = |s| s.settle_head(Outcome::Reject);
    let wait: Action = |s| s.wait(10);
    let cases: [(&str, QueueProperties, Action); 12] = [
        ("acked", plain(), |s| s.settle_head(Outcome::Ack)),
        ("rejected", plain(), reject),
        ("expired", QueueProperties { message_ttl_ms: Some(5), ..plain() }, wait),
        ("max_length", QueueProperties { length_max: Some(1), ..plain() }, |s| s.put("q", &["b"])),
        ("delivery_limit", QueueProperties { delivery_limit: Some(0), ..plain() }, |s| {
            s.settle_head(Outcome::Requeue { delay_ms: 0 });
        }),
        ("dead_lettered", dead_letter_to("q"), reject),
        ("no_route", dead_letter_to("missing"), reject),
        ("target_full", dead_letter_to("full"), reject),
        ("dead_letter_cycle", QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("q") }, wait),
        ("purged", plain(), |s| drop(s.call(Request::Define(Define::Purge(name("q")))))),
        ("queue_deleted", plain(), |s| {
            s.call(Request::Define(Define::DeleteQueue {
                name: name("q"),
                if_unused: false,
                if_empty: false,
            }));
        }),
        ("queue_auto_deleted", QueueProperties { expires_ms: Some(5), ..plain() }, wait),
    ];
    for (reason, properties, action) in cases {
        let mut s = Scenario::new(properties);
        s.call(queue("full", bounded(0)));
        s.put("q", &["a"]);
        action(&mut s);
        assert_eq!(s.removed(), [(reason, 1)]);
    }
}

#[test]
fn undeliverable_message_keeps_its_place_when_no_target_accepts_it() {
    let ranked = QueueProperties { priority: PriorityMode::Full, ..Default::default() };
    let limited = QueueProperties { delivery_limit: Some(0), ..Default::default() };
    for properties in
        [ranked, limited, dead_letter_to("missing"), dead_letter_to("full"), dead_letter_to("q")]
    {
        let mut s = Scenario::new(properties);
        s.call(queue("full", bounded(0)));
        s.put("q", &["large 1", "a", "large 2", "b", "c"]);
        s.restart();
        let mut received = Vec::new();
        for id in [1, 2] {
            s.call(Request::Consume(consumer(id, "q", Some(1))));
            while let Some(delivery) = s.peer.deliveries().pop() {
                match text(&delivery).starts_with("large") {
                    true => s.settle(&delivery, Outcome::Undeliverable),
                    false => received.push(text(&delivery)),
                }
            }
        }
        assert_eq!(received, ["a", "b"]);
        assert_eq!(info(&mut s.rig, &mut s.peer, "q").ready, 3);
        s.call(Request::Cancel(ConsumerId(2)));
        assert_eq!(s.drain("q"), ["large 1", "large 2", "c"]);
    }
}

#[test]
fn skipped_message_is_subject_to_ttl_length_limit_and_purge() {
    for reason in ["expired", "max_length", "purged"] {
        let mut s = Scenario::new(QueueProperties {
            message_ttl_ms: Some(50),
            length_max: Some(1),
            ..Default::default()
        });
        s.put("q", &["large"]);
        s.settle_head(Outcome::Undeliverable);
        match reason {
            "expired" => s.wait(50),
            "purged" => drop(s.call(Request::Define(Define::Purge(name("q"))))),
            _ => {}
        }
        s.put("q", &["next"]);
        assert_eq!(s.removed(), [(reason, 1)]);
        assert_eq!(s.drain("q"), ["next"]);
    }
}

#[test]
fn at_least_once_retries_only_the_targets_that_refused() {
    let mut s = Scenario::new(at_least_once(QueueProperties {
        dead_letter_exchange: Some(name("amq.fanout")),
        ..bounded(1)
    }));
    s.put("q", &["a"]);
    s.settle_head(Outcome::Reject);
    s.put("q", &["refused, because the dead letter fills the queue"]);
    for (target, length) in [("free", 9), ("full", 1)] {
        s.call(queue(target, bounded(length)));
        let (exchange, target) = (name("amq.fanout"), crate::BindTarget::Queue(name(target)));
        let binding = crate::BindingSpec { exchange, target, key: name(""), arguments: Vec::new() };
        s.call(Request::Define(Define::Bind(binding)));
    }
    s.put("full", &["filler"]);
    s.wait(1000);
    s.wait(1000);
    assert_eq!(s.removed(), []);
    assert_eq!(s.drain("full"), ["filler"]);
    s.wait(1000);
    assert_eq!([s.drain("free"), s.drain("full")], [["a"], ["a"]]);
    assert_eq!(s.rig.shard.log().stored_messages(), 0);
}

#[test]
fn redeclaring_enables_at_least_once_durably_and_a_backlog_drains_at_once() {
    let properties = QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("target") };
    let mut s = Scenario::new(properties.clone());
    s.call(queue("q", at_least_once(properties)));
    s.put("q", &["a"; 200]);
    s.wait(5);
    s.restart();
    s.call(queue("target", QueueProperties { bytes_max: Some(1000), ..Default::default() }));
    s.wait(1000);
    assert_eq!(s.removed(), [("dead_lettered", 200)]);
    assert_eq!(s.drain("target").len(), 200);
}

#[test]
fn purge_removes_dead_letters_that_await_a_retry() {
    let mut s = Scenario::new(at_least_once(dead_letter_to("missing")));
    s.put("q", &["a", "b"]);
    s.settle_head(Outcome::Reject);
    s.call(Request::Define(Define::Purge(name("q"))));
    s.wait(1000);
    s.put("q", &["c"]);
    assert_eq!(s.removed(), [("purged", 2)]);
    assert_eq!(info(&mut s.rig, &mut s.peer, "q").ready, 1);
}

#[test]
fn declared_topics_outlive_the_idle_limit_and_streams_the_default_retention() {
    let mut s = Scenario::new(QueueProperties::default());
    for topic in ["implicit", "adopted", "stream"] {
        s.call(Request::Publish(Publish::to_topic(name(topic), super::rig::frame("event"))));
    }
    let plain = |topic| TopicSpec { name: name(topic), age_ms_max: None, bytes_max: None };
    for spec in [plain("adopted"), plain("empty"), TopicSpec::stream(name("stream"), None, None)] {
        s.call(Request::Define(Define::Topic(spec)));
    }
    s.restart();
    for _ in 0..3 {
        s.wait(2 * DAY_MS);
    }
    let Reply::Topics(topics) = s.call(Request::Query(Query::Topics)) else { panic!("no topics") };
    let mut remaining: Vec<_> =
        topics.iter().map(|topic| (topic.name.as_str(), topic.next.0 - topic.first.0)).collect();
    remaining.sort_unstable();
    assert_eq!(remaining, [("adopted", 0), ("empty", 0), ("stream", 1)]);
    s.call(Request::Define(Define::DeleteTopic(name("stream"))));
    assert_eq!(s.removed(), [("retention", 2), ("topic_deleted", 1)]);
}

#[test]
fn pooled_consumers_are_served_fairly_during_publishes() {
    let mut s = Scenario::new(QueueProperties::default());
    s.call(Request::Credit(Credit::Pool(PoolId(1), Some(1))));
    for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
        s.call(queue(name, QueueProperties::default()));
        s.put(name, &[name; 4]);
        s.call(Request::Consume(Consume { pool: Some(PoolId(1)), ..consumer(id, name, None) }));
    }
    let mut order = String::new();
    for _ in 0..9 {
        let delivery = s.peer.deliveries().remove(0);
        order += &text(&delivery);
        s.rig.send(&mut s.peer, vec![Request::Publish(message("a", "a"))]);
        s.settle(&delivery, Outcome::Ack);
    }
    assert_eq!(order, "abcabcabc");
}
