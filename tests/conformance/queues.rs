//! Q1 and Q9: ordering, requeueing, dead-lettering, purge and delete.

use framegate_broker::{
    Answer, BindTarget, BindingSpec, BrokerError, ConsumerId, Death, DeathReason, Define, Delivery, Effect,
    ExchangeKind, ExchangeSpec, Outcome, Publish, Query, QueueInfo, QueueProperties, QueueSpec, Reply,
    Request,
};

use crate::fixture::Fixture;
use crate::support::{Client, frame, name, seq, text};

pub(crate) async fn info(client: &mut Client, queue: &str) -> QueueInfo {
    match client.call(Request::Query(Query::Queue(name(queue)))).await {
        Ok(Reply::Queue(info)) => info,
        other => panic!("{queue}: {other:?}"),
    }
}

/// Returns the numbers of ready and unacked messages.
pub(crate) async fn counts(client: &mut Client, queue: &str) -> (u64, u64) {
    let info = info(client, queue).await;
    (info.ready, info.unacked)
}

/// Waits for the next `n` deliveries.
pub(crate) async fn deliveries(client: &mut Client, n: usize) -> Vec<Delivery> {
    let mut received = Vec::with_capacity(n);
    for _ in 0..n {
        received.push(client.delivery().await);
    }
    received
}

/// Returns the bodies as strings.
pub(crate) fn texts(deliveries: &[Delivery]) -> Vec<String> {
    deliveries.iter().map(|delivery| text(&delivery.frame)).collect()
}

fn numbers(range: impl Iterator<Item = u32>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

async fn declare_with_dlq(client: &mut Client, queue: &str, dlq: &str) {
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name(dlq)),
        ..QueueProperties::default()
    };
    client.declare_with(queue, properties).await;
}

/// A death record without its timing fields.
#[derive(Debug, Clone, PartialEq)]
struct DeathSummary {
    queue: String,
    reason: DeathReason,
    exchange: String,
    keys: Vec<String>,
    count: u64,
}

fn deaths(delivery: &Delivery) -> Vec<DeathSummary> {
    let deaths = delivery.envelope.deaths.iter();
    let keys = |death: &Death| death.keys.iter().map(ToString::to_string).collect();
    deaths
        .map(|death| DeathSummary {
            queue: death.queue.to_string(),
            reason: death.reason,
            exchange: death.exchange.to_string(),
            keys: keys(death),
            count: death.count,
        })
        .collect()
}

pub(crate) async fn q1_order_and_dead_letters(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..40 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", Some(10)).await;
    let leased = deliveries(&mut client, 10).await;
    assert_eq!(texts(&leased), numbers(0..10));
    assert!(leased.iter().all(|delivery| !delivery.redelivered && delivery.attempt == 1), "first deliveries");
    let requeued: Vec<&Delivery> = [7, 2, 5].iter().map(|n| &leased[*n]).collect();
    client.settle(&requeued, Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    let redelivered = deliveries(&mut client, 3).await;
    assert_eq!(texts(&redelivered), ["2", "5", "7"], "requeued messages keep their positions");
    assert!(
        redelivered.iter().all(|delivery| delivery.redelivered && delivery.attempt == 2),
        "marked as redelivered"
    );
    assert_eq!(seq(&redelivered[0]), seq(&leased[2]), "the same position");
    let rest: Vec<&Delivery> = (0..10).filter(|n| ![2, 5, 7].contains(n)).map(|n| &leased[n]).collect();
    client.settle(&rest, Outcome::Ack).await.expect("ack failed");
    assert_eq!(client.texts(7).await, numbers(10..17));
    let _ = client.call(Request::Cancel(ConsumerId(1))).await;
    drop(client);
    // A confirmed publish makes the earlier acks durable.
    let mut client = Client::new(&broker);
    client.put("q", "40").await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    client.consume(1, "q", None).await;
    let all = deliveries(&mut client, 34).await;
    assert_eq!(texts(&all), numbers([2, 5, 7].into_iter().chain(10..=40)), "after a kill");
    drop(client);
    check_dead_letters(fixture).await;
    String::new()
}

async fn check_dead_letters(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    let exchange = ExchangeSpec {
        name: name("orders"),
        kind: ExchangeKind::Direct,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    client.call(Request::Define(Define::Exchange(exchange))).await.expect("declare failed");
    declare_with_dlq(&mut client, "q", "dead").await;
    declare_with_dlq(&mut client, "dead", "q").await;
    let exchange = name("orders");
    let target = BindTarget::Queue(name("q"));
    let binding = BindingSpec { exchange, target, key: name("new"), arguments: Vec::new() };
    client.call(Request::Define(Define::Bind(binding))).await.expect("bind failed");
    let answer = Answer::Reply;
    let publish =
        Publish { persistent: true, answer, ..Publish::new(name("orders"), name("new"), frame("poison")) };
    client.call(Request::Publish(publish)).await.expect("publish failed");
    client.consume(1, "q", None).await;
    client.consume(2, "dead", None).await;
    let first_death = |count| DeathSummary {
        queue: "q".to_owned(),
        reason: DeathReason::Rejected,
        exchange: "orders".to_owned(),
        keys: vec!["new".to_owned()],
        count,
    };
    let delivery = client.delivery().await;
    client.settle(&[&delivery], Outcome::Reject).await.expect("reject failed");
    let delivery = client.delivery().await;
    assert_eq!((delivery.consumer, deaths(&delivery)), (ConsumerId(2), vec![first_death(1)]));
    client.settle(&[&delivery], Outcome::Reject).await.expect("reject failed");
    let delivery = client.delivery().await;
    let second_death = DeathSummary {
        queue: "dead".to_owned(),
        reason: DeathReason::Rejected,
        exchange: String::new(),
        keys: vec!["dead".to_owned()],
        count: 1,
    };
    assert_eq!(
        (delivery.consumer, deaths(&delivery)),
        (ConsumerId(1), vec![second_death.clone(), first_death(1)])
    );
    client.settle(&[&delivery], Outcome::Reject).await.expect("reject failed");
    let delivery = client.delivery().await;
    let history = deaths(&delivery);
    assert_eq!(
        (history[0].queue.as_str(), history[0].count, history.len()),
        ("q", 2, 2),
        "the count grows: {history:?}"
    );
    client.put("q", "safe").await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    client.consume(2, "dead", None).await;
    let delivery = client.delivery().await;
    assert_eq!((text(&delivery.frame), deaths(&delivery)), ("poison".to_owned(), history), "after a kill");
}

pub(crate) async fn q9_purge_and_delete(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut admin = Client::new(&broker);
    let mut consumer = Client::new(&broker);
    admin.declare("q").await;
    for n in 0..1500 {
        admin.publish("q", &n.to_string(), Answer::None).await;
    }
    admin.put("q", "1500").await;
    consumer.consume(1, "q", Some(3)).await;
    let leased = deliveries(&mut consumer, 3).await;
    let purge = Request::Define(Define::Purge(name("q")));
    let purged = admin.call(purge.clone()).await;
    assert!(
        matches!(purged, Ok(Reply::Removed { messages: 1498 })),
        "only ready messages are purged: {purged:?}"
    );
    assert_eq!(counts(&mut admin, "q").await, (0, 3));
    let delete =
        |if_unused, if_empty| Request::Define(Define::DeleteQueue { name: name("q"), if_unused, if_empty });
    assert!(matches!(admin.call(delete(true, false)).await, Err(BrokerError::InUse { .. })));
    consumer.settle(&[&leased[0], &leased[1]], Outcome::Ack).await.expect("ack failed");
    consumer.settle(&[&leased[2]], Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    consumer.call(Request::Cancel(ConsumerId(1))).await.expect("cancel failed");
    drop(consumer);
    let mut consumer = Client::new(&broker);
    while counts(&mut admin, "q").await != (1, 0) {}
    let refused = admin.call(delete(false, true)).await;
    assert!(matches!(refused, Err(BrokerError::NotEmpty { messages: 1, .. })), "{refused:?}");
    let purged = admin.call(purge).await;
    assert!(matches!(purged, Ok(Reply::Removed { messages: 1 })), "{purged:?}");
    admin.put("q", "after the purge").await;
    drop(admin);
    drop(consumer);
    let broker = fixture.crash().await;
    admin = Client::new(&broker);
    consumer = Client::new(&broker);
    assert_eq!(counts(&mut admin, "q").await, (1, 0), "the purge survives a kill");
    consumer.consume(7, "q", None).await;
    assert_eq!(consumer.texts(1).await, ["after the purge"]);
    admin.call(delete(false, false)).await.expect("delete failed");
    assert!(matches!(consumer.effect().await, Effect::Cancelled { consumer: ConsumerId(7), .. }));
    let spec = QueueSpec { name: name("empty"), durable: true, ..QueueSpec::default() };
    admin.call(Request::Define(Define::Queue(spec))).await.expect("declare failed");
    let delete = Define::DeleteQueue { name: name("empty"), if_unused: true, if_empty: true };
    admin.call(Request::Define(delete)).await.expect("empty and unused");
    drop(admin);
    drop(consumer);
    let broker = fixture.crash().await;
    let mut admin = Client::new(&broker);
    for deleted in ["q", "empty"] {
        let passive = Request::Define(Define::QueuePassive(name(deleted)));
        assert!(
            matches!(admin.call(passive).await, Err(BrokerError::NotFound { .. })),
            "{deleted} reappeared"
        );
    }
    drop(admin);
    crate::job_queues::q9_job_queue_operations(fixture).await;
    String::new()
}
