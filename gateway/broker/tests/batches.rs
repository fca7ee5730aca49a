//! Consecutive publishes of one batch share their routing, but each is checked and delivered as if it were alone.

use std::sync::atomic::Ordering;

use framegate_broker::limits::PASS_REQUESTS_MAX;
use framegate_broker::{
    Answer, BindTarget, BindingSpec, Broker, BrokerError, Define, Effect, ExchangeKind, ExchangeSpec, Grant,
    HashOn, HashProperty, Limits, Principal, Publish, Request, RequestId, Role,
};
use framegate_frame::{Frame, FrameKind, names};
use framegate_storage_memory::MemoryStore;

use crate::support::{Client, anyone, frame, name, start, start_on, text};

fn publish(exchange: &str, key: &str, frame: Frame) -> Publish {
    Publish { answer: Answer::Reply, ..Publish::new(name(exchange), name(key), frame) }
}

fn with_attribute(attribute: &str, value: &str) -> Frame {
    Frame::build(FrameKind::Event, [(attribute, value)], value.as_bytes(), &framegate_frame::Limits::GATEWAY)
        .expect("valid frame")
}

/// Submits the publishes as one batch, and returns their errors.
async fn submit(broker: &Broker, user: &Principal, batch: Vec<Publish>) -> Vec<Option<BrokerError>> {
    let (connection, mut outbox) =
        broker.connect(user, &name("/"), "test", Role::Client).expect("connect failed");
    let count = batch.len();
    let requests = (1..).map(RequestId).zip(batch.into_iter().map(Request::Publish)).collect();
    connection.submit(requests).await.expect("submit failed");
    let mut errors = Vec::new();
    while errors.len() < count {
        for effect in outbox.recv().await.expect("the broker stopped") {
            if let Effect::Reply(id, result) = effect {
                assert_eq!(id.0, errors.len() as u64 + 1, "replies are out of order");
                errors.push(result.err());
            }
        }
    }
    errors
}

#[tokio::test]
async fn a_run_of_publishes_is_routed_once_and_keeps_its_order() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("a").await;
    client.declare("b").await;
    let batch = (0..100).map(|n| publish("", if n == 50 { "b" } else { "a" }, frame(&n.to_string())));
    assert!(submit(&broker, &anyone(), batch.collect()).await.iter().all(Option::is_none));
    assert_eq!(broker.admin().metrics().binding_comparisons.load(Ordering::Relaxed), 3);
    client.consume(1, "a", None).await;
    let expected: Vec<_> = (0..100).filter(|n| *n != 50).map(|n| n.to_string()).collect();
    assert_eq!(client.texts(99).await, expected);
    client.consume(2, "b", None).await;
    assert_eq!(client.texts(1).await, ["50"]);
}

#[tokio::test]
async fn a_run_of_events_is_routed_once_but_a_reply_among_them_reaches_its_queue() {
    for is_atomic in [false, true] {
        let (broker, _store) = start();
        let mut client = Client::new(&broker);
        client.declare("caller").await;
        client.declare("copies").await;
        let target = BindTarget::Queue(name("copies"));
        let exchange = name("amq.topic");
        let binding = BindingSpec { exchange, target, key: name("caller"), arguments: Default::default() };
        client.call(Request::Define(Define::Bind(binding))).await.expect("bind failed");
        let event = |n: usize| {
            let attribute = if n == 50 { names::EMCORRELATIONID } else { names::ID };
            Publish::to_topic(name("caller"), with_attribute(attribute, &n.to_string()))
        };
        let comparisons = || broker.admin().metrics().binding_comparisons.load(Ordering::Relaxed);
        client.call(Request::Publish(event(0))).await.expect("publish failed");
        let for_one = comparisons();
        if is_atomic {
            let parts = (1..100).map(|n| Request::Publish(Publish { answer: Answer::Part, ..event(n) }));
            client.call(Request::Atomic(parts.collect())).await.expect("publish failed");
        } else {
            assert!(
                submit(&broker, &anyone(), (1..100).map(event).collect()).await.iter().all(Option::is_none)
            );
        }
        assert!((2 * for_one..10 * for_one).contains(&comparisons()), "{for_one}, {}", comparisons());
        client.consume(1, "copies", None).await;
        assert_eq!(client.texts(100).await, (0..100).map(|n| n.to_string()).collect::<Vec<_>>());
        client.put("caller", "end").await;
        client.consume(2, "caller", None).await;
        assert_eq!(client.texts(2).await, ["50", "end"]);
    }
}

#[tokio::test]
async fn a_long_run_does_not_hold_the_shard_for_one_pass() {
    let (broker, _store) = start();
    let (connection, mut outbox) =
        broker.connect(&anyone(), &name("/"), "test", Role::Client).expect("connect failed");
    let request = Request::Publish(publish("amq.direct", "unbound", frame("x")));
    let mut missing = 10 * PASS_REQUESTS_MAX;
    let requests = (1..).map(RequestId).zip(vec![request; missing]).collect();
    connection.submit(requests).await.expect("submit failed");
    while missing > 0 {
        let replies_of_one_pass = outbox.recv().await.expect("the broker stopped").len();
        assert!(replies_of_one_pass <= PASS_REQUESTS_MAX, "{replies_of_one_pass}");
        missing -= replies_of_one_pass;
    }
}

#[tokio::test]
async fn each_publish_of_a_run_is_checked() {
    let broker = start_on(&MemoryStore::new(), Limits { message_bytes_max: 1000, ..Limits::default() });
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let grant = Grant::parse(name("/"), "", r"^amq\.default$", "").expect("valid pattern");
    let user = Principal::new(name("ann"), Vec::new(), vec![grant]).with_publisher_identity();
    let batch = vec![
        publish("", "q", frame("first")),
        publish("", "q", with_attribute(names::FRAMEGATEUSER, "bob")),
        publish("", "q", frame(&"x".repeat(1000))),
        publish("", "q", frame("last")),
        publish("amq.direct", "q", frame("forbidden")),
    ];
    let errors = submit(&broker, &user, batch).await;
    assert!(
        matches!(
            errors[..],
            [None, None, Some(BrokerError::TooLarge { .. }), None, Some(BrokerError::Forbidden { .. })]
        ),
        "{errors:?}"
    );
    client.consume(1, "q", None).await;
    for expected in ["first", "bob", "last"] {
        let frame = client.delivery().await.frame;
        assert_eq!((&*text(&frame), frame.attr(names::FRAMEGATEUSER)), (expected, Some("ann")));
    }
}

#[tokio::test]
async fn an_exchange_that_reads_the_content_routes_each_publish() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let spec = ExchangeSpec {
        name: name("spread"),
        kind: ExchangeKind::ConsistentHash(HashOn::Property(HashProperty::MessageId)),
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    client.call(Request::Define(Define::Exchange(spec))).await.expect("declare failed");
    for (consumer, queue) in [(1, "a"), (2, "b")] {
        client.declare(queue).await;
        let exchange = name("spread");
        let target = BindTarget::Queue(name(queue));
        let binding = BindingSpec { exchange, target, key: name("10"), arguments: Default::default() };
        client.call(Request::Define(Define::Bind(binding))).await.expect("bind failed");
        client.consume(consumer, queue, None).await;
    }
    let batch = (0..100).map(|n| publish("spread", "key", with_attribute(names::ID, &n.to_string())));
    submit(&broker, &anyone(), batch.collect()).await;
    let mut in_first_queue = 0;
    for _ in 0..100 {
        in_first_queue += usize::from(client.delivery().await.origin.name == "a");
    }
    assert!((1..100).contains(&in_first_queue), "{in_first_queue} of 100 went to one queue");
}
