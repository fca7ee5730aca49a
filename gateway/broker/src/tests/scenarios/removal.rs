//! Message removal: per-reason counters, skipped messages, dead-letter retries and declared topics.
//!
//! A *skipped* message is one that a consumer settled as undeliverable, and that stays in its queue for other
//! consumers.

use framegate_storage::ShardId;

use super::jobs;
use super::rig::{
    Peer, Rig, consumer, dead_letter_to, info, message, name, pull, queue, seq, settlement, text,
};
use crate::types::definition::{Overflow, QueueProperties, TopicSpec};
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, PoolId};
use crate::types::job::JobOptions;
use crate::types::message::Delivery;
use crate::types::request::{
    Consume, Credit, Define, JobFail, JobRequest, NewJob, Outcome, Publish, Query, Reply, Request,
};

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
        self.rig.call(&mut self.peer, request).expect("request failed")
    }

    fn put(&mut self, queue: &str, bodies: &[&str]) {
        for body in bodies {
            self.rig.put(&mut self.peer, message(queue, body));
        }
    }

    fn wait(&mut self, ms: u64) {
        self.rig.wait(ms);
        self.rig.run_until_idle();
    }

    fn settle(&mut self, delivery: &Delivery, outcome: Outcome) {
        self.call(Request::Settle(settlement(delivery.consumer.0, &[seq(delivery)], outcome)));
    }

    fn delete_if_empty(&mut self) -> Result<Reply, BrokerError> {
        let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: true };
        self.rig.call(&mut self.peer, Request::Define(delete))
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
        self.rig.call(&mut other, Request::Consume(consume)).expect("consume failed");
        let texts = other.texts();
        self.rig.disconnect(other);
        texts
    }

    /// Returns the non-zero removal counters, by reason.
    fn removed(&self) -> Vec<(&'static str, u64)> {
        self.rig.shared().messages.removed().filter(|(_, count)| *count > 0).collect()
    }
}

/// Returns the properties of a queue that rejects publishes once it has `length` messages.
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
    let reject: Action = |scenario| scenario.settle_head(Outcome::Reject);
    let wait: Action = |scenario| scenario.wait(10);
    let cases: [(&str, QueueProperties, Action); 12] = [
        ("acked", plain(), |scenario| scenario.settle_head(Outcome::Ack)),
        ("rejected", plain(), reject),
        ("expired", QueueProperties { message_ttl_ms: Some(5), ..plain() }, wait),
        ("max_length", QueueProperties { length_max: Some(1), ..plain() }, |scenario| {
            scenario.put("q", &["b"]);
        }),
        ("delivery_limit", QueueProperties { delivery_limit: Some(0), ..plain() }, |scenario| {
            scenario.settle_head(Outcome::Requeue { delay_ms: 0 });
        }),
        ("dead_lettered", dead_letter_to("q"), reject),
        ("no_route", dead_letter_to("missing"), reject),
        ("target_full", dead_letter_to("full"), reject),
        ("dead_letter_cycle", QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("q") }, wait),
        ("purged", plain(), |scenario| drop(scenario.call(Request::Define(Define::Purge(name("q")))))),
        ("queue_deleted", plain(), |scenario| {
            scenario.call(Request::Define(Define::DeleteQueue {
                name: name("q"),
                if_unused: false,
                if_empty: false,
            }));
        }),
        ("queue_auto_deleted", QueueProperties { expires_ms: Some(5), ..plain() }, wait),
    ];
    for (reason, properties, action) in cases {
        let mut scenario = Scenario::new(properties);
        scenario.call(queue("full", bounded(0)));
        scenario.put("q", &["a"]);
        action(&mut scenario);
        assert_eq!(scenario.removed(), [(reason, 1)]);
    }
}

#[test]
fn undeliverable_message_returns_from_a_retry_queue_and_then_stays() {
    let mut scenario = Scenario::new(dead_letter_to("retry"));
    scenario.call(queue("retry", QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("q") }));
    scenario.put("q", &["large"]);
    scenario.call(Request::Consume(consumer(1, "q", Some(1))));
    for _ in 0..4 {
        while let Some(delivery) = scenario.peer.deliveries().pop() {
            scenario.settle(&delivery, Outcome::Undeliverable);
        }
        scenario.wait(10);
    }
    assert_eq!(scenario.removed(), [("dead_lettered", 2)]);
    assert_eq!(scenario.drain("q"), ["large"]);
}

#[test]
fn undeliverable_attempts_never_exceed_the_delivery_limit() {
    for limit in [0, 1, 5] {
        let mut scenario =
            Scenario::new(QueueProperties { delivery_limit: Some(limit), ..dead_letter_to("retry") });
        scenario.call(queue("retry", QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("q") }));
        scenario.put("q", &["large"]);
        for id in 1..=8 {
            scenario.call(Request::Consume(consumer(id, "q", Some(1))));
            while let Some(delivery) = scenario.peer.deliveries().pop() {
                scenario.settle(&delivery, Outcome::Undeliverable);
            }
            scenario.wait(10);
        }
        assert_eq!(scenario.removed(), [("dead_lettered", 2)], "limit {limit}");
        assert_eq!(scenario.drain("q"), ["large"]);
    }
}

#[test]
fn undeliverable_message_keeps_its_place_when_no_target_accepts_it() {
    let prioritized = QueueProperties { is_job_queue: true, ..Default::default() };
    let limited = QueueProperties { delivery_limit: Some(0), ..Default::default() };
    for properties in
        [prioritized, limited, dead_letter_to("missing"), dead_letter_to("full"), dead_letter_to("q")]
    {
        let mut scenario = Scenario::new(properties);
        scenario.call(queue("full", bounded(0)));
        scenario.put("q", &["large 1", "a", "large 2", "b", "c"]);
        scenario.restart();
        let mut received = Vec::new();
        for id in [1, 2] {
            scenario.call(Request::Consume(consumer(id, "q", Some(1))));
            while let Some(delivery) = scenario.peer.deliveries().pop() {
                match text(&delivery).starts_with("large") {
                    true => scenario.settle(&delivery, Outcome::Undeliverable),
                    false => received.push(text(&delivery)),
                }
            }
        }
        assert_eq!(received, ["a", "b"]);
        assert_eq!(info(&mut scenario.rig, &mut scenario.peer, "q").ready, 3);
        scenario.call(Request::Cancel(ConsumerId(2)));
        assert_eq!(scenario.drain("q"), ["large 1", "large 2", "c"]);
    }
}

#[test]
fn skipped_message_is_subject_to_ttl_length_limit_and_purge() {
    for reason in ["expired", "max_length", "purged"] {
        let mut scenario = Scenario::new(QueueProperties {
            message_ttl_ms: Some(50),
            length_max: Some(1),
            ..Default::default()
        });
        scenario.put("q", &["large"]);
        scenario.settle_head(Outcome::Undeliverable);
        match reason {
            "expired" => scenario.wait(50),
            "purged" => drop(scenario.call(Request::Define(Define::Purge(name("q"))))),
            _ => {}
        }
        scenario.put("q", &["next"]);
        assert_eq!(scenario.removed(), [(reason, 1)]);
        assert_eq!(scenario.drain("q"), ["next"]);
    }
}

#[test]
fn at_least_once_retries_only_the_targets_that_refused() {
    let mut scenario = Scenario::new(at_least_once(QueueProperties {
        dead_letter_exchange: Some(name("amq.fanout")),
        ..bounded(1)
    }));
    scenario.put("q", &["a"]);
    scenario.settle_head(Outcome::Reject);
    scenario.put("q", &["refused, because the dead letter fills the queue"]);
    for (target, length) in [("free", 9), ("full", 1)] {
        scenario.call(queue(target, bounded(length)));
        let exchange = name("amq.fanout");
        let target = crate::BindTarget::Queue(name(target));
        let binding = crate::BindingSpec { exchange, target, key: name(""), arguments: Vec::new() };
        scenario.call(Request::Define(Define::Bind(binding)));
    }
    scenario.put("full", &["filler"]);
    scenario.wait(1000);
    scenario.wait(1000);
    assert_eq!(scenario.removed(), []);
    assert_eq!(scenario.drain("full"), ["filler"]);
    scenario.wait(1000);
    assert_eq!([scenario.drain("free"), scenario.drain("full")], [["a"], ["a"]]);
    assert_eq!(scenario.rig.shard.log().stored_messages(), 0);
}

#[test]
fn at_least_once_dead_letter_waits_for_a_full_target_that_dead_letters_what_it_rejects() {
    let mut scenario = Scenario::new(at_least_once(dead_letter_to("target")));
    let length_max = Some(1);
    let overflow = Overflow::RejectPublishDeadLetter;
    scenario.call(queue("target", QueueProperties { length_max, overflow, ..dead_letter_to("missing") }));
    scenario.put("target", &["filler"]);
    scenario.put("q", &["a"]);
    scenario.settle_head(Outcome::Reject);
    scenario.wait(1000);
    assert_eq!(scenario.drain("target"), ["filler"]);
    scenario.wait(1000);
    assert_eq!(scenario.drain("target"), ["a"]);
}

#[test]
fn dead_letter_that_a_job_worker_failed_stays_parked_after_a_restart() {
    let mut scenario = Scenario::new(at_least_once(dead_letter_to("target")));
    scenario.put("q", &["a"]);
    let Scenario { rig, peer } = &mut scenario;
    let pulled = jobs::pull(rig, peer).remove(0);
    let JobRequest::Fail(failure) = jobs::fail(&pulled.job.id, pulled.token) else { panic!("not a failure") };
    jobs::call(rig, peer, JobRequest::Fail(JobFail { is_final: true, ..failure })).expect("report refused");
    scenario.restart();
    scenario.call(queue("target", QueueProperties::default()));
    scenario.wait(1000);
    assert_eq!(scenario.drain("target"), ["a"]);
}

#[test]
fn redeclaring_enables_at_least_once_durably_and_a_backlog_drains_at_once() {
    let properties = QueueProperties { message_ttl_ms: Some(5), ..dead_letter_to("target") };
    let mut scenario = Scenario::new(properties.clone());
    scenario.call(queue("q", at_least_once(properties)));
    scenario.put("q", &["a"; 200]);
    scenario.wait(5);
    scenario.restart();
    scenario.call(queue("target", QueueProperties { bytes_max: Some(1000), ..Default::default() }));
    scenario.wait(1000);
    assert_eq!(scenario.removed(), [("dead_lettered", 200)]);
    assert_eq!(scenario.drain("target").len(), 200);
}

#[test]
fn purge_keeps_dead_letters_that_await_an_at_least_once_target() {
    let mut scenario = Scenario::new(at_least_once(dead_letter_to("target")));
    scenario.put("q", &["a", "b"]);
    scenario.settle_head(Outcome::Reject);
    let purged = scenario.call(Request::Define(Define::Purge(name("q"))));
    assert!(matches!(purged, Reply::Removed { messages: 1 }), "{purged:?}");
    scenario.call(queue("target", QueueProperties::default()));
    scenario.wait(1000);
    assert_eq!(scenario.drain("target"), ["a"]);
    assert!(scenario.drain("q").is_empty());
}

#[test]
fn queue_with_dead_letters_that_await_their_target_is_not_empty() {
    let mut scenario = Scenario::new(at_least_once(dead_letter_to("missing")));
    scenario.put("q", &["a"]);
    scenario.settle_head(Outcome::Reject);
    let refused = scenario.delete_if_empty();
    assert!(matches!(refused, Err(BrokerError::NotEmpty { messages: 1, .. })), "{refused:?}");
}

#[test]
fn queue_with_a_message_that_is_not_ready_is_not_empty() {
    let setups: [fn(&mut Scenario); 5] = [
        |scenario| {
            scenario.rig.put(&mut scenario.peer, Publish { delay_ms: DAY_MS, ..message("q", "later") });
        },
        |scenario| {
            scenario.put("q", &["retried"]);
            scenario.settle_head(Outcome::Requeue { delay_ms: DAY_MS });
        },
        |Scenario { rig, peer }| {
            jobs::push(rig, peer, vec![NewJob { delay_ms: DAY_MS, ..jobs::new_job("a") }]);
        },
        |Scenario { rig, peer }| {
            jobs::push(rig, peer, vec![jobs::new_job("active")]);
            jobs::pull(rig, peer);
        },
        |Scenario { rig, peer }| {
            let options = JobOptions { max_attempts: 1, ..jobs::options() };
            jobs::push(rig, peer, vec![NewJob { options, ..jobs::new_job("failed") }]);
            let token = jobs::pull(rig, peer)[0].token;
            jobs::call(rig, peer, jobs::fail("failed", token)).expect("the report was refused");
        },
    ];
    for (index, setup) in setups.iter().enumerate() {
        let mut scenario = Scenario::new(QueueProperties::default());
        setup(&mut scenario);
        let refused = scenario.delete_if_empty();
        assert!(matches!(refused, Err(BrokerError::NotEmpty { messages: 1, .. })), "{index}: {refused:?}");
    }
}

#[test]
fn unacknowledged_message_prevents_deleting_only_a_quorum_queue_as_empty() {
    let mut quorum = QueueProperties::default();
    quorum.set_argument(crate::types::arguments::names::QUEUE_TYPE, "quorum".to_owned());
    for (properties, is_deleted) in [(quorum, false), (QueueProperties::default(), true)] {
        let mut scenario = Scenario::new(properties);
        scenario.put("q", &["a"]);
        scenario.rig.send(&mut scenario.peer, vec![pull(9, "q", 1, 0, false)]);
        scenario.rig.wait_for_fetch(&mut scenario.peer);
        assert_eq!(scenario.delete_if_empty().is_ok(), is_deleted);
    }
}

#[test]
fn dead_letters_await_their_target_through_restarts_and_a_purge() {
    let fifo = QueueProperties { delivery_limit: Some(0), ..dead_letter_to("target") };
    let prioritized = QueueProperties { is_job_queue: true, ..fifo.clone() };
    let limited = QueueProperties { bytes_max: Some(1000), ..fifo.clone() };
    for properties in [fifo, prioritized, limited] {
        let mut scenario = Scenario::new(at_least_once(properties));
        scenario.put("q", &["held", "rejected", "exhausted", "ready"]);
        scenario.rig.send(&mut scenario.peer, vec![pull(8, "q", 1, 0, false)]);
        scenario.rig.wait_for_fetch(&mut scenario.peer);
        scenario.settle_head(Outcome::Reject);
        scenario.settle_head(Outcome::Requeue { delay_ms: 0 });
        scenario.restart();
        // The second start reads the marks from a snapshot.
        scenario.wait(0);
        scenario.rig.shard.start_snapshot();
        scenario.rig.wait_for_snapshot();
        assert!(scenario.rig.store.snapshot(ShardId(0)).expect("read failed").is_some());
        scenario.restart();
        let purged = scenario.call(Request::Define(Define::Purge(name("q"))));
        assert!(matches!(purged, Reply::Removed { messages: 2 }), "{purged:?}");
        scenario.call(queue("target", QueueProperties::default()));
        scenario.wait(1000);
        scenario.rig.send(&mut scenario.peer, vec![pull(9, "target", 9, 0, true)]);
        let received = scenario.rig.wait_for_fetch(&mut scenario.peer);
        let deaths: Vec<_> =
            received.iter().map(|d| (text(d), d.envelope.deaths[0].reason.as_str())).collect();
        assert_eq!(deaths, [("rejected".to_owned(), "rejected"), ("exhausted".to_owned(), "delivery_limit")]);
    }
}

#[test]
fn retained_exhausted_message_stays_parked_after_a_restart() {
    let mut properties = QueueProperties { delivery_limit: Some(0), ..Default::default() };
    properties.retain_exhausted();
    let mut scenario = Scenario::new(properties);
    scenario.put("q", &["a", "b"]);
    scenario.settle_head(Outcome::Requeue { delay_ms: 0 });
    scenario.restart();
    assert_eq!(scenario.drain("q"), ["b"]);
    assert_eq!(scenario.rig.shard.log().stored_messages(), 1);
}

#[test]
fn purge_removes_retained_exhausted_messages() {
    let mut properties = QueueProperties { delivery_limit: Some(0), ..Default::default() };
    properties.retain_exhausted();
    let mut scenario = Scenario::new(properties);
    scenario.put("q", &["a", "b"]);
    scenario.settle_head(Outcome::Requeue { delay_ms: 0 });
    assert!(scenario.removed().is_empty(), "the exhausted message must be parked");
    scenario.call(Request::Define(Define::Purge(name("q"))));
    scenario.wait(1000);
    scenario.put("q", &["c"]);
    assert_eq!(scenario.removed(), [("purged", 2)]);
    assert_eq!(info(&mut scenario.rig, &mut scenario.peer, "q").ready, 1);
}

#[test]
fn declared_topics_outlive_the_idle_limit_and_streams_the_default_retention() {
    let mut scenario = Scenario::new(QueueProperties::default());
    for topic in ["implicit", "adopted", "stream"] {
        scenario.call(Request::Publish(Publish::to_topic(name(topic), super::rig::frame("event"))));
    }
    let plain = |topic| TopicSpec { name: name(topic), age_ms_max: None, bytes_max: None };
    for spec in [plain("adopted"), plain("empty"), TopicSpec::stream(name("stream"), None, None)] {
        scenario.call(Request::Define(Define::Topic(spec)));
    }
    scenario.restart();
    for _ in 0..3 {
        scenario.wait(2 * DAY_MS);
    }
    let Reply::Topics(topics) = scenario.call(Request::Query(Query::Topics)) else {
        panic!("expected a list of topics")
    };
    let mut remaining: Vec<_> =
        topics.iter().map(|topic| (topic.name.as_str(), topic.next.0 - topic.first.0)).collect();
    remaining.sort_unstable();
    assert_eq!(remaining, [("adopted", 0), ("empty", 0), ("stream", 1)]);
    scenario.call(Request::Define(Define::DeleteTopic(name("stream"))));
    assert_eq!(scenario.removed(), [("retention", 2), ("topic_deleted", 1)]);
}

#[test]
fn pooled_consumers_are_served_fairly_during_publishes() {
    let mut scenario = Scenario::new(QueueProperties::default());
    scenario.call(Request::Credit(Credit::Pool(PoolId(1), Some(1))));
    for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
        scenario.call(queue(name, QueueProperties::default()));
        scenario.put(name, &[name; 4]);
        scenario.call(Request::Consume(Consume { pool: Some(PoolId(1)), ..consumer(id, name, None) }));
    }
    let mut order = String::new();
    for _ in 0..9 {
        let delivery = scenario.peer.deliveries().remove(0);
        order += &text(&delivery);
        scenario.rig.send(&mut scenario.peer, vec![Request::Publish(message("a", "a"))]);
        scenario.settle(&delivery, Outcome::Ack);
    }
    assert_eq!(order, "abcabcabc");
}
