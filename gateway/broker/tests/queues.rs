//! Queue ordering, requeueing, leases, credit, disconnects, deletion and restart.

use crate::support::{Client, anyone, consumer, name, start, start_on, text};
use framegate_broker::{
    Answer, BrokerError, Consume, ConsumerId, Credit, Define, Effect, Fetch, Lease, Limits, Outcome, PoolId,
    Publish, Query, QueueProperties, QueueSpec, Reply, Request, Seq, Settle,
};
use framegate_storage_memory::MemoryStore;

#[tokio::test]
async fn messages_are_delivered_in_order_and_requeue_keeps_their_position() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..6 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", Some(3)).await;
    let leased = [client.delivery().await, client.delivery().await, client.delivery().await];
    assert_eq!(leased.iter().map(|delivery| text(&delivery.frame)).collect::<Vec<_>>(), ["0", "1", "2"]);
    client.settle(&[&leased[1], &leased[0]], Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    let second = [client.delivery().await, client.delivery().await];
    assert_eq!(
        second
            .iter()
            .map(|delivery| (text(&delivery.frame), delivery.redelivered, delivery.attempt))
            .collect::<Vec<_>>(),
        [("0".to_owned(), true, 2), ("1".to_owned(), true, 2)]
    );
    client.settle(&[&leased[2], &second[0], &second[1]], Outcome::Ack).await.expect("ack failed");
    assert_eq!(client.texts(3).await, ["3", "4", "5"]);
}

#[tokio::test]
async fn settlement_is_atomic_and_rejects_unknown_deliveries() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "a").await;
    client.consume(1, "q", None).await;
    let delivery = client.delivery().await;
    let lease = Lease::Positions(ConsumerId(1), vec![crate::support::seq(&delivery), Seq(99)]);
    let settle = Settle::new(lease, Outcome::Ack).with_reply();
    assert!(matches!(client.call(Request::Settle(settle)).await, Err(BrokerError::UnknownDelivery)));
    client.settle(&[&delivery], Outcome::Ack).await.expect("still leased");
    assert!(matches!(client.settle(&[&delivery], Outcome::Ack).await, Err(BrokerError::UnknownDelivery)));
}

#[tokio::test]
async fn a_lost_connection_returns_its_leases_in_order() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let mut other = Client::new(&broker);
    client.declare("q").await;
    for n in 0..5 {
        client.put("q", &n.to_string()).await;
    }
    other.consume(1, "q", Some(3)).await;
    let leased = [other.delivery().await, other.delivery().await, other.delivery().await];
    other.settle(&[&leased[1]], Outcome::Ack).await.expect("ack failed");
    let _ = other.delivery().await;
    drop(other);
    client.consume(1, "q", None).await;
    let mut received = Vec::new();
    for _ in 0..4 {
        let delivery = client.delivery().await;
        received.push((text(&delivery.frame), delivery.redelivered));
    }
    assert_eq!(received, [("0".into(), true), ("2".into(), true), ("3".into(), true), ("4".into(), false)]);
}

#[tokio::test]
async fn pool_limits_the_combined_prefetch_of_its_consumers() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..6 {
        client.put("q", &n.to_string()).await;
    }
    client.call(Request::Credit(Credit::Pool(PoolId(1), Some(2)))).await.expect("update failed");
    for id in [1, 2] {
        let consume = Consume { pool: Some(PoolId(1)), ..consumer(id, "q", None) };
        client.call(Request::Consume(consume)).await.expect("consume failed");
    }
    let first = client.delivery().await;
    let second = client.delivery().await;
    client.call(Request::Query(Query::Stats)).await.expect("stats query failed");
    assert_eq!(client.pending(), 0, "the pool is used up");
    client.settle(&[&first], Outcome::Ack).await.expect("ack failed");
    assert_eq!(client.texts(1).await, ["2"]);
    client.settle(&[&second], Outcome::Ack).await.expect("ack failed");
    assert_eq!(client.texts(1).await, ["3"]);
}

#[tokio::test]
async fn consumers_are_served_by_priority_then_round_robin() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.consume(1, "q", None).await;
    client.consume(2, "q", None).await;
    let high = Consume { priority: 5, ..consumer(3, "q", Some(1)) };
    client.call(Request::Consume(high)).await.expect("consume failed");
    for n in 0..5 {
        client.put("q", &n.to_string()).await;
    }
    let mut order = Vec::new();
    for _ in 0..5 {
        order.push(client.delivery().await.consumer.0);
    }
    assert_eq!(order, [3, 1, 2, 1, 2]);
}

#[tokio::test]
async fn pull_returns_immediately_or_waits_for_the_first_message() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let fetch = |max, wait_ms| {
        Request::Fetch(Fetch {
            consumer: ConsumerId(9),
            queue: name("q"),
            max,
            wait_ms,
            auto_ack: true,
            lease_ms: None,
            tokens: false,
        })
    };
    let Ok(Reply::Fetched { messages, .. }) = client.call(fetch(1, 0)).await else {
        panic!("expected a fetch reply")
    };
    assert!(messages.is_empty());
    let waiting = client.send(fetch(5, 60_000)).await;
    client.put("q", "a").await;
    let Ok(Reply::Fetched { messages, remaining }) = client.reply(waiting).await else {
        panic!("expected a fetch reply")
    };
    assert_eq!((messages.len(), remaining), (1, 0));
    let waiting = client.send(fetch(5, 1)).await;
    let Ok(Reply::Fetched { messages, .. }) = client.reply(waiting).await else {
        panic!("expected the pull to time out")
    };
    assert!(messages.is_empty());
}

#[tokio::test]
async fn token_settles_from_any_connection_until_the_lease_expires() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let mut other = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "x").await;
    let consume = Consume { tokens: true, lease_ms: Some(1), ..consumer(1, "q", Some(1)) };
    client.call(Request::Consume(consume)).await.expect("consume failed");
    let first = client.delivery().await;
    let second = client.delivery().await;
    assert_eq!((second.redelivered, second.attempt >= 2), (true, true), "the lease expired");
    client.call(Request::Cancel(ConsumerId(1))).await.expect("cancel failed");
    let fetched = broker
        .call(
            &anyone(),
            &name("/"),
            Request::Fetch(Fetch {
                consumer: ConsumerId(0),
                queue: name("q"),
                max: 1,
                wait_ms: 60_000,
                auto_ack: false,
                lease_ms: None,
                tokens: true,
            }),
        )
        .await;
    let Ok(Reply::Fetched { messages, .. }) = fetched else { panic!("{fetched:?}") };
    let settle = |token| Request::Settle(Settle::new(Lease::Token(token), Outcome::Ack).with_reply());
    other
        .call(settle(messages[0].token.expect("missing token")))
        .await
        .expect("settle from another connection");
    assert!(
        other.call(settle(first.token.expect("missing token"))).await.is_err(),
        "an old token settles nothing"
    );
}

#[tokio::test]
async fn a_rejected_message_is_dead_lettered_with_its_history() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("dead").await;
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    client.declare_with("q", properties).await;
    client.put("q", "poison").await;
    client.consume(1, "q", None).await;
    client.consume(2, "dead", None).await;
    let delivery = client.delivery().await;
    client.settle(&[&delivery], Outcome::Reject).await.expect("reject failed");
    let dead = client.delivery().await;
    assert_eq!((dead.consumer, text(&dead.frame)), (ConsumerId(2), "poison".to_owned()));
    let death = &dead.envelope.deaths[0];
    assert_eq!((death.queue.as_str(), death.count, death.keys[0].as_str()), ("q", 1, "q"));
}

#[tokio::test]
async fn undeliverable_message_is_skipped_and_stays_for_another_consumer() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "odd").await;
    client.put("q", "next").await;
    client.consume(1, "q", Some(1)).await;
    let delivery = client.delivery().await;
    assert_eq!(text(&delivery.frame), "odd");
    client.settle(&[&delivery], Outcome::Undeliverable).await.expect("settle failed");
    assert_eq!(client.texts(1).await, ["next"]);
    client.consume(2, "q", Some(1)).await;
    assert_eq!(client.texts(1).await, ["odd"]);
}

#[tokio::test]
async fn exclusive_and_auto_delete_queues_are_deleted_automatically() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let mut other = Client::new(&broker);
    let spec = QueueSpec { prefix: "gen-", exclusive: true, ..QueueSpec::default() };
    let Ok(Reply::Queue(info)) = client.call(Request::Define(Define::Queue(spec))).await else {
        panic!("expected a declare reply")
    };
    assert!(info.name.starts_with("gen-"));
    let passive = |n: &str| Request::Define(Define::QueuePassive(name(n)));
    assert!(matches!(other.call(passive(&info.name)).await, Err(BrokerError::Locked { .. })));
    drop(client);
    let auto = QueueSpec { name: name("auto"), auto_delete: true, durable: true, ..QueueSpec::default() };
    other.call(Request::Define(Define::Queue(auto))).await.expect("declare failed");
    other.consume(1, "auto", None).await;
    other.call(Request::Cancel(ConsumerId(1))).await.expect("cancel failed");
    assert!(matches!(other.call(passive("auto")).await, Err(BrokerError::NotFound { .. })));
    assert!(matches!(other.call(passive(&info.name)).await, Err(BrokerError::NotFound { .. })));
}

#[tokio::test]
async fn deleting_and_purging_obey_their_conditions_and_cancel_consumers() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let mut other = Client::new(&broker);
    client.declare("q").await;
    for n in 0..3000 {
        client.publish("q", &n.to_string(), Answer::None).await;
    }
    let delete =
        |if_unused, if_empty| Request::Define(Define::DeleteQueue { name: name("q"), if_unused, if_empty });
    assert!(matches!(
        client.call(delete(false, true)).await,
        Err(BrokerError::NotEmpty { messages: 3000, .. })
    ));
    let purged = client.call(Request::Define(Define::Purge(name("q")))).await;
    assert!(matches!(purged, Ok(Reply::Removed { messages: 3000 })), "{purged:?}");
    other.consume(1, "q", None).await;
    assert!(matches!(client.call(delete(true, false)).await, Err(BrokerError::InUse { .. })));
    client.call(delete(false, false)).await.expect("delete failed");
    assert!(matches!(other.effect().await, Effect::Cancelled { consumer: ConsumerId(1), .. }));
}

/// Makes writes durable in the background while enabled.
struct Flusher(std::sync::Arc<std::sync::atomic::AtomicBool>);

impl Flusher {
    fn start(store: &MemoryStore) -> Self {
        let enabled = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
        let store = store.clone();
        let flag = std::sync::Arc::clone(&enabled);
        std::thread::spawn(move || {
            while std::sync::Arc::strong_count(&flag) > 1 {
                if flag.load(std::sync::atomic::Ordering::Acquire) && store.waiting() > 0 {
                    store.release(1);
                }
                std::thread::yield_now();
            }
        });
        Self(enabled)
    }

    fn set_enabled(&self, enabled: bool) {
        self.0.store(enabled, std::sync::atomic::Ordering::Release);
    }
}

#[tokio::test]
async fn confirms_come_in_order_and_only_when_durable() {
    let store = MemoryStore::paused();
    let flusher = Flusher::start(&store);
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.declare("q").await;
    flusher.set_enabled(false);
    let first = client.publish("q", "a", Answer::Cumulative).await;
    let publish = Publish {
        answer: Answer::Cumulative,
        ..Publish::new(name(""), name("q"), crate::support::frame("transient"))
    };
    let second = client.send(Request::Publish(publish)).await;
    broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await.expect("stats query failed");
    assert_eq!(client.pending(), 0, "the transient publish waits for the persistent one");
    flusher.set_enabled(true);
    let Effect::Confirmed { upto } = client.effect().await else { panic!("expected a confirm") };
    assert!(upto == first || upto == second);
    if upto == first {
        assert!(matches!(client.effect().await, Effect::Confirmed { upto } if upto == second));
    }
}

#[tokio::test]
async fn restart_recovers_durable_messages_without_reusing_sequence_numbers() {
    let (broker, store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for n in 0..10 {
        client.put("q", &n.to_string()).await;
    }
    client.consume(1, "q", Some(10)).await;
    let mut leased = Vec::new();
    for _ in 0..10 {
        leased.push(client.delivery().await);
    }
    let even: Vec<_> = leased.iter().step_by(2).collect();
    client.settle(&even, Outcome::Ack).await.expect("ack failed");
    client.put("q", "last").await;
    drop(client);
    drop(broker);
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.put("q", "after").await;
    client.consume(1, "q", None).await;
    let mut received = Vec::new();
    for _ in 0..7 {
        received.push(client.delivery().await);
    }
    assert_eq!(
        received.iter().map(|delivery| text(&delivery.frame)).collect::<Vec<_>>(),
        ["1", "3", "5", "7", "9", "last", "after"]
    );
    assert!(crate::support::seq(&received[6]).0 >= 1 << 20, "numbers jump after an unclean stop");
    broker.stop().await.expect("stop failed");
}

#[tokio::test]
async fn bodies_that_do_not_fit_the_cache_are_read_back_in_order() {
    let store = MemoryStore::new();
    let limits = Limits { cache_bytes_max: 64 * 1024, ..Limits::default() };
    let broker = start_on(&store, limits);
    let mut client = Client::new(&broker);
    client.declare("q").await;
    let body = "x".repeat(1000);
    for n in 0..1000 {
        client.put("q", &format!("{n}-{body}")).await;
    }
    assert!(
        broker.admin().metrics().cache_bytes.load(std::sync::atomic::Ordering::Relaxed) <= 64 * 1024 + 2048
    );
    client.consume(1, "q", Some(50)).await;
    for n in 0..1000 {
        let delivery = client.delivery().await;
        assert!(text(&delivery.frame).starts_with(&format!("{n}-")));
        client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
    }
}

#[tokio::test]
async fn transient_messages_spill_to_the_log_but_do_not_survive_a_restart() {
    let store = MemoryStore::new();
    let limits = Limits { cache_bytes_max: 64 * 1024, ..Limits::default() };
    let broker = start_on(&store, limits);
    let mut client = Client::new(&broker);
    client.declare("durable").await;
    let spec = QueueSpec { name: name("volatile"), ..QueueSpec::default() };
    client.call(Request::Define(Define::Queue(spec))).await.expect("declare failed");
    let body = "x".repeat(1000);
    for n in 0..500 {
        for queue in ["durable", "volatile"] {
            let publish = Publish {
                answer: Answer::Reply,
                ..Publish::new(name(""), name(queue), crate::support::frame(&format!("{n}-{body}")))
            };
            client.call(Request::Publish(publish)).await.expect("publish failed");
        }
    }
    // Spilled bodies leave the cache once the store has accepted their block.
    while broker.admin().metrics().cache_bytes.load(std::sync::atomic::Ordering::Relaxed) > 64 * 1024 + 4096 {
        client.call(Request::Query(Query::Stats)).await.expect("stats query failed");
    }
    for (id, queue) in [(1, "durable"), (2, "volatile")] {
        client.consume(id, queue, Some(50)).await;
        for n in 0..500 {
            let delivery = client.delivery().await;
            assert!(text(&delivery.frame).starts_with(&format!("{n}-")));
            if n < 400 {
                client.settle(&[&delivery], Outcome::Ack).await.expect("ack failed");
            } else if n % 50 == 49 {
                client
                    .call(Request::Credit(Credit::Consumer(ConsumerId(id), None)))
                    .await
                    .expect("update failed");
            }
        }
    }
    client.put("durable", "kept").await;
    drop(client);
    drop(broker);
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.consume(1, "durable", None).await;
    assert_eq!(client.texts(1).await, ["kept"]);
}
