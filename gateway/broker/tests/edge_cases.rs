//! Queue edge cases: sequence numbers after crashes, concurrent pulls, credit pools, reply order and
//! shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Client, anyone, consumer, frame, name, seq, start, start_on, text, wait_until};
use framegate_broker::{
    Answer, BrokerError, Consume, ConsumerId, Credit, Define, Effect, Fetch, Lease, Limits, Outcome, PoolId,
    Publish, Query, QueueProperties, QueueSpec, Reply, Request, Settle,
};
use framegate_storage_memory::MemoryStore;

fn transient(queue: &str, body: &str, answer: Answer) -> Request {
    Request::Publish(Publish { answer, ..Publish::new(name(""), name(queue), frame(body)) })
}

fn fetch(queue: &str, wait_ms: u64, auto_ack: bool) -> Request {
    Request::Fetch(Fetch {
        consumer: ConsumerId(9),
        queue: name(queue),
        max: 1,
        wait_ms,
        auto_ack,
        lease_ms: None,
        tokens: false,
    })
}

#[tokio::test]
async fn delivered_sequence_numbers_are_not_reused_after_repeated_crashes() {
    let (broker, store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    drop((client, broker));
    let mut seen = Vec::new();
    for _ in 0..3 {
        let broker = start_on(&store, Limits::default());
        let mut client = Client::new(&broker);
        client.consume(1, "q", None).await;
        client.send(transient("q", "t", Answer::None)).await;
        seen.push(seq(&client.delivery().await).0);
    }
    assert!(seen[0] < seen[1] && seen[1] < seen[2], "{seen:?}");
}

#[tokio::test]
async fn call_gets_a_reply_in_every_confirm_mode() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    for answer in [Answer::None, Answer::Cumulative, Answer::Reply] {
        let reply = broker.call(&anyone(), &name("/"), transient("q", "m", answer)).await;
        assert!(matches!(reply, Ok(Reply::Published(_))), "{answer:?} {reply:?}");
    }
    broker.refuse_publishes();
    let reply = broker.call(&anyone(), &name("/"), transient("q", "m", Answer::Cumulative)).await;
    assert!(matches!(reply, Err(BrokerError::Stopping)), "{reply:?}");
}

#[tokio::test]
async fn queue_does_not_expire_while_the_broker_stops() {
    let (broker, _store) = start();
    let mut worker = Client::new(&broker);
    let mut observer = Client::new(&broker);
    worker.declare_with("q", QueueProperties { expires_ms: Some(1000), ..Default::default() }).await;
    worker.consume(1, "q", None).await;
    broker.refuse_publishes();
    drop(worker);
    let past_expiry = broker.outage_time() + Duration::from_millis(1500);
    wait_until("the stop to outlast the expiry", || broker.outage_time() > past_expiry).await;
    observer.call(Request::Consume(consumer(1, "q", None))).await.expect("the queue has expired");
}

#[tokio::test]
async fn concurrent_pulls_of_one_consumer_each_get_a_message() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.declare("other").await;
    let first = client.send(fetch("q", 60_000, true)).await;
    let second = client.send(fetch("q", 60_000, true)).await;
    let reply = client.call(fetch("other", 0, true)).await;
    assert!(matches!(reply, Err(BrokerError::ConsumerExists)), "the consumer is pulling from another queue");
    client.put("q", "a").await;
    client.put("q", "b").await;
    for (id, expected) in [(first, "a"), (second, "b")] {
        let Ok(Reply::Fetched { messages, .. }) = client.reply(id).await else {
            panic!("expected a fetch reply")
        };
        assert_eq!(messages.iter().map(|m| text(&m.frame)).collect::<Vec<_>>(), [expected]);
    }
}

#[tokio::test]
async fn pull_does_not_inherit_the_previous_ack_mode() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "held").await;
    client.put("q", "settled at once").await;
    client.call(fetch("q", 0, false)).await.expect("fetch failed");
    client.call(fetch("q", 0, true)).await.expect("fetch failed");
    let Ok(Reply::Queue(info)) = client.call(Request::Query(Query::Queue(name("q")))).await else {
        panic!("expected queue info")
    };
    assert_eq!((info.ready, info.unacked), (0, 1));
}

#[tokio::test]
async fn deleting_a_queue_releases_its_pool_credit() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.call(Request::Credit(Credit::Pool(PoolId(1), Some(1)))).await.expect("update failed");
    for (id, queue) in [(1, "gone"), (2, "stays")] {
        client.declare(queue).await;
        let consume = Consume { pool: Some(PoolId(1)), ..consumer(id, queue, None) };
        client.call(Request::Consume(consume)).await.expect("consume failed");
    }
    client.put("gone", "a").await;
    let leased = client.delivery().await;
    client.put("stays", "b").await;
    let delete = Define::DeleteQueue { name: name("gone"), if_unused: false, if_empty: false };
    client.call(Request::Define(delete)).await.expect("delete failed");
    assert_eq!(client.texts(1).await, ["b"]);
    assert!(matches!(client.settle(&[&leased], Outcome::Ack).await, Err(BrokerError::UnknownDelivery)));
}

#[tokio::test]
async fn atomic_request_cannot_settle_a_delivery_twice() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "a").await;
    client.consume(1, "q", None).await;
    let delivery = client.delivery().await;
    let ack = || {
        let lease = Lease::Positions(ConsumerId(1), vec![seq(&delivery)]);
        Request::Settle(Settle::new(lease, Outcome::Ack))
    };
    let reply = client.call(Request::Atomic(vec![ack(), ack()])).await;
    assert!(matches!(reply, Err(BrokerError::UnknownDelivery)), "{reply:?}");
    client.settle(&[&delivery], Outcome::Ack).await.expect("the failed request had no effect");
}

#[tokio::test]
async fn uncached_dead_letter_reaches_a_volatile_queue() {
    let store = MemoryStore::new();
    let broker = start_on(&store, Limits { cache_bytes_max: 0, ..Limits::default() });
    let mut client = Client::new(&broker);
    let dead = QueueSpec { name: name("dead"), exclusive: true, ..QueueSpec::default() };
    client.call(Request::Define(Define::Queue(dead))).await.expect("declare failed");
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    client.declare_with("q", properties).await;
    client.put("q", "poison").await;
    client.consume(1, "q", None).await;
    let delivery = client.delivery().await;
    // Run a few passes so that the frame is evicted.
    for _ in 0..3 {
        client.call(Request::Query(Query::Stats)).await.expect("stats query failed");
    }
    client.settle(&[&delivery], Outcome::Reject).await.expect("reject failed");
    client.consume(2, "dead", None).await;
    assert_eq!(client.texts(1).await, ["poison"]);
}

#[tokio::test]
async fn clean_stop_preserves_redelivered_flags_and_sequence_numbers() {
    let (broker, store) = start();
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "seen").await;
    client.put("q", "new").await;
    client.consume(1, "q", Some(1)).await;
    let first = client.delivery().await;
    assert!(!first.redelivered);
    broker.stop().await.expect("stop failed");
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.put("q", "last").await;
    client.consume(1, "q", None).await;
    let mut received = Vec::new();
    for _ in 0..3 {
        let delivery = client.delivery().await;
        received.push((text(&delivery.frame), delivery.redelivered, seq(&delivery).0));
    }
    assert_eq!(received, [("seen".into(), true, 1), ("new".into(), false, 2), ("last".into(), false, 3)]);
}

#[tokio::test]
async fn consume_reply_precedes_the_first_delivery() {
    let store = MemoryStore::paused();
    let enabled = Arc::new(AtomicBool::new(true));
    let finished = Arc::new(AtomicBool::new(false));
    let flusher = {
        let store = store.clone();
        let enabled = Arc::clone(&enabled);
        let finished = Arc::clone(&finished);
        std::thread::spawn(move || {
            while !finished.load(Ordering::Acquire) {
                if enabled.load(Ordering::Acquire) {
                    store.release(1);
                }
                std::thread::yield_now();
            }
        })
    };
    let broker = start_on(&store, Limits::default());
    let mut client = Client::new(&broker);
    client.declare("q").await;
    client.put("q", "there").await;
    enabled.store(false, Ordering::Release);
    client.publish("q", "unsafe", Answer::Cumulative).await;
    let consuming = client.send(Request::Consume(consumer(1, "q", None))).await;
    broker.call(&anyone(), &name("/"), Request::Query(Query::Stats)).await.expect("stats query failed");
    enabled.store(true, Ordering::Release);
    loop {
        match client.effect().await {
            Effect::Reply(id, Ok(Reply::Done)) if id == consuming => break,
            Effect::Confirmed { .. } => {}
            other => panic!("before the reply: {other:?}"),
        }
    }
    assert_eq!(client.texts(2).await, ["there", "unsafe"]);
    finished.store(true, Ordering::Release);
    flusher.join().expect("flusher panicked");
}
