//! Publishes to an engine's topics.

use std::sync::{Arc, Mutex};

use framegate_broker::external::{EngineFailure, ExternalMessage, ExternalPosition, SendCallback, TopicSink};
use framegate_broker::schema::{Schema, SchemaCompiler};
use framegate_broker::{
    AMQ_TOPIC, Answer, BindTarget, BrokerError, Consume, ConsumerId, Dedup, Define, Effect, Offset, Outbox,
    Publish, Query, QueueSpec, Reply, Request, RequestId, Role, TopicSpec,
};
use framegate_engine::TopicEngine;
use serde_json::{Value, json};

use crate::support::{DEADLINE, Setup, admin, binding, event, frame, name, text};

fn failure(result: Result<Reply, BrokerError>) -> EngineFailure {
    match result {
        Err(BrokerError::Engine { failure, .. }) => failure,
        other => panic!("expected an engine error: {other:?}"),
    }
}

#[tokio::test]
async fn publish_reports_its_position_and_returns_through_the_engine() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    gateway.publish(event("orders.new/7", "first")).await;

    let request =
        Request::Publish(Publish { priority: Some(4), mandatory: true, ..event("orders.new", "second") });
    let reply = gateway.broker.call(&admin(), &name("/"), request).await.unwrap();
    let Reply::Published(published) = reply else { panic!("{reply:?}") };
    assert_eq!((published.routed, published.offset, published.cursor), (true, Some(Offset(1)), None));
    assert_eq!(published.position, Some(ExternalPosition::new(0, 1)));

    let messages = gateway.take("all", 2).await;
    assert_eq!((messages[0].envelope.key(), text(&messages[0])), ("orders.new/7", "first".into()));
    assert_eq!((messages[1].envelope.priority, messages[1].frame.attr("emmqoffset")), (Some(4), Some("1")));
    gateway.wait_for_reads(2).await;
    assert_eq!(gateway.depth("all").await, 0);
}

#[tokio::test]
async fn every_way_into_a_topic_goes_through_the_engine() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    let topic = TopicSpec { name: name("orders.new"), age_ms_max: None, bytes_max: None };
    gateway.call(Request::Define(Define::Topic(topic))).await.unwrap();
    let chained = binding("amq.fanout", BindTarget::Exchange(name(AMQ_TOPIC)), "");
    gateway.call(Request::Define(Define::Bind(chained))).await.unwrap();

    gateway.publish(Publish::new(name("amq.fanout"), name("orders.new"), frame("chained"))).await;
    gateway.publish(Publish::new(name(""), name("orders.new"), frame("by name"))).await;
    assert_eq!(setup.engine.records("orders.new").len(), 2);
    assert_eq!(gateway.take_texts("all", 2).await, ["chained", "by name"]);

    let direct = binding("amq.direct", BindTarget::Topic(name("orders.new")), "key");
    let refused = gateway.call(Request::Define(Define::Bind(direct))).await;
    assert!(matches!(refused, Err(BrokerError::Invalid { what: "topic", .. })), "{refused:?}");
}

#[tokio::test]
async fn first_messages_of_a_new_topic_keep_their_order() {
    let gateway = Setup::new().start();
    gateway.bind("all", "#", Default::default()).await;
    let (connection, _outbox) = gateway.broker.connect(&admin(), &name("/"), "test", Role::Client).unwrap();
    let texts: Vec<_> = (0..500).map(|n| n.to_string()).collect();
    for text in &texts {
        let publish = Publish { answer: Answer::None, ..event("orders.new", text) };
        connection.submit(vec![(RequestId(0), Request::Publish(publish))]).await.unwrap();
    }
    assert_eq!(gateway.take_texts("all", 500).await, texts);
}

#[tokio::test]
async fn refusals_name_their_cause_and_store_nothing() {
    let mut setup = Setup::new();
    setup.settings.create = false;
    setup.engine.create("orders.new", 1).unwrap();
    let gateway = setup.start();
    let publish = async |topic, text: &str| gateway.call(Request::Publish(event(topic, text))).await;

    assert_eq!(failure(publish("orders.missing", "x").await), EngineFailure::UnknownTopic);
    assert_eq!(failure(publish("orders.new", &"x".repeat(2 << 20)).await), EngineFailure::TooLarge);
    setup.engine.set_down(true);
    assert_eq!(failure(publish("orders.new", "x").await), EngineFailure::Unavailable);
    publish("local", "x").await.unwrap();
    assert_eq!(gateway.wait_for(|status| !status.available).await.send_errors, 3);
    assert!(setup.engine.records("orders.new").is_empty());
}

#[tokio::test]
async fn publishing_creates_no_topic_beyond_the_limit() {
    let mut setup = Setup::new();
    setup.settings.topics_max = 1;
    let gateway = setup.start();
    gateway.publish(event("orders.a", "x")).await;
    gateway.wait_for_reads(1).await;
    let refused = gateway.call(Request::Publish(event("orders.b", "x"))).await;
    assert_eq!(failure(refused), EngineFailure::UnknownTopic);
}

#[tokio::test]
async fn atomic_request_stores_nothing_if_a_part_is_refused() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("local", "local", Default::default()).await;
    let atomic = |publishes: [Publish; 2]| Request::Atomic(publishes.map(Request::Publish).into());

    let missing = Publish::new(name("missing"), name("key"), frame("x"));
    gateway.call(atomic([event("orders.new", "x"), missing])).await.unwrap_err();
    setup.engine.set_down(true);
    let mixed = || atomic([event("local", "x"), event("orders.new", "x")]);
    assert_eq!(failure(gateway.call(mixed()).await), EngineFailure::Unavailable);
    assert_eq!((gateway.depth("local").await, setup.engine.records("orders.new").len()), (0, 0));

    setup.engine.set_down(false);
    let reply = gateway.call(mixed()).await.unwrap();
    let positions: Vec<_> = reply.published().iter().map(|published| published.position).collect();
    assert_eq!(positions, [None, Some(ExternalPosition::new(0, 0))]);
    assert_eq!(gateway.depth("local").await, 1);
}

#[tokio::test]
async fn duplicate_is_dropped_on_reading_and_a_conflict_is_poisoned() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    for (text, content) in [("a", 1), ("a", 1), ("b", 2)] {
        gateway
            .publish(Publish { dedup: Some(Dedup { key: [7; 16], content }), ..event("orders.new", text) })
            .await;
    }
    assert_eq!(gateway.wait_for_reads(3).await.partitions[0].poisoned, 1);
    let keys: Vec<_> = gateway.take("all", 2).await.iter().map(|m| m.envelope.key().to_owned()).collect();
    assert_eq!(keys, ["orders.new", "framegate.poison"]);
    assert_eq!(gateway.depth("all").await, 0);
}

/// A sink whose answers the test gives.
#[derive(Default)]
struct ManualSink(Mutex<Vec<SendCallback>>);

impl TopicSink for ManualSink {
    fn send(&self, _: &ExternalMessage, done: SendCallback) {
        self.0.lock().expect("not poisoned").push(done);
    }
}

/// Describes the effects up to and including `last`.
async fn effects_until(outbox: &mut Outbox, last: &str) -> Vec<String> {
    let mut seen = Vec::new();
    while !seen.iter().any(|effect| effect == last) {
        let effects = tokio::time::timeout(DEADLINE, outbox.recv()).await.expect("in time").expect("running");
        seen.extend(effects.into_iter().map(|effect| match effect {
            Effect::Confirmed { upto } => format!("confirmed {}", upto.0),
            Effect::Refused { id, .. } => format!("refused {}", id.0),
            Effect::Reply(id, result) => format!("reply {} {}", id.0, result.is_ok()),
            Effect::Delivery(delivery) => format!("delivery {}", text(&delivery)),
            other => format!("{other:?}"),
        }));
    }
    seen
}

#[tokio::test]
async fn confirms_wait_for_the_engine_in_order_while_deliveries_continue() {
    let broker = Setup::new().start_broker();
    let manual = Arc::new(ManualSink::default());
    let sink: Arc<dyn TopicSink> = manual.clone();
    broker.attach_sink(&name("main"), &sink).unwrap();
    let (connection, mut outbox) = broker.connect(&admin(), &name("/"), "test", Role::Client).unwrap();
    let declare = Request::Define(Define::Queue(QueueSpec { name: name("q"), ..QueueSpec::default() }));
    let consume = Request::Consume(Consume::new(ConsumerId(1), name("q")));
    connection.submit(vec![(RequestId(1), declare), (RequestId(2), consume)]).await.unwrap();
    effects_until(&mut outbox, "reply 2 true").await;

    let watermark = |publish| Request::Publish(Publish { answer: Answer::Cumulative, ..publish });
    let requests = [
        watermark(event("orders.new", "fails")),
        watermark(event("orders.new", "succeeds")),
        watermark(Publish::new(name(""), name("q"), frame("local"))),
        Request::Publish(event("orders.new", "fails")),
        Request::Query(Query::Stats),
    ];
    connection.submit((3..).map(RequestId).zip(requests).collect()).await.unwrap();
    assert_eq!(effects_until(&mut outbox, "delivery local").await, ["delivery local"]);

    let error = BrokerError::Engine {
        engine: name("main"),
        failure: EngineFailure::Unavailable,
        cause: "down".into(),
    };
    let answers = [Err(error.clone()), Ok(ExternalPosition::new(0, 0)), Err(error)];
    let callbacks = std::mem::take(&mut *manual.0.lock().unwrap());
    callbacks.into_iter().zip(answers).rev().for_each(|(done, answer)| done(answer));
    let expected = ["refused 3", "confirmed 5", "reply 6 false", "reply 7 true"];
    assert_eq!(effects_until(&mut outbox, "reply 7 true").await, expected);
}

// No payload is JSON to this compiler, so each one that is checked is refused.
const COMPILER: SchemaCompiler = SchemaCompiler {
    compile: |_, _| Ok(Box::new(|_: &Value| Ok(()))),
    read: |_| Err("unreadable".to_owned()),
    event_types: |_| Vec::new(),
};

#[tokio::test]
async fn the_schema_of_a_bound_queue_applies_before_the_engine() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("work", "orders.new", Default::default()).await;
    let schema = Schema::from_json("order", &json!({"pattern": "work", "schema": false}), COMPILER).unwrap();
    gateway.broker.admin().schemas(&name("/")).put(schema).await.unwrap();
    for delay_ms in [0, 1] {
        let result = gateway.call(Request::Publish(Publish { delay_ms, ..event("orders.new", "x") })).await;
        assert!(matches!(result, Err(BrokerError::SchemaViolation { .. })), "{result:?}");
    }
    gateway.publish(event("orders.old", "x")).await;
}
