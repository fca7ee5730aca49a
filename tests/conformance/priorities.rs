//! Q4: queues with priorities.

use framegate_broker::{
    Answer, Consume, Delivery, Effect, Outcome, Publish, QueueProperties, Request, RequestId,
};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::fixture::Fixture;
use crate::queues::{counts, deliveries, texts};
use crate::support::{Client, consumer, frame, name, text};

/// Messages per priority in the deep queue. Simulated files get fewer, because they keep two copies in
/// memory.
const PER_LEVEL: u64 = 100_000;
const PER_LEVEL_SIMULATED: u64 = 2000;
/// Messages per priority on JetStream: enough to span several NATS messages. Q12 covers a deeper queue.
const PER_LEVEL_JETSTREAM: u64 = 10_000;
const LEVELS: [i32; 3] = [-1_000_000, 0, 1_000_000];
const BATCH: u64 = 500;
/// The first request id of the batches. It is above the ids that `Client` assigns.
const FIRST_REQUEST: u64 = 1_000_000;

async fn declare(client: &mut Client, queue: &str) {
    let properties = QueueProperties { is_job_queue: true, ..QueueProperties::default() };
    client.declare_with(queue, properties).await;
}

fn message(priority: Option<i32>, body: &str, answer: Answer) -> Request {
    let publish = Publish::new(name(""), name("q"), frame(body));
    Request::Publish(Publish { persistent: true, priority, answer, ..publish })
}

pub(crate) async fn q4_priorities(fixture: &mut Fixture) -> String {
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    declare(&mut client, "q").await;
    let mut rng = StdRng::seed_from_u64(4);
    // Sorting by (negated priority, number) gives the delivery order.
    let mut expected = Vec::new();
    for n in 0..200_i64 {
        let priority = match rng.random_range(0..6) {
            0 => None,
            1 => Some([-1_000_000, 1_000_000, i32::MIN, i32::MAX][rng.random_range(0..4_usize)]),
            _ => Some(rng.random_range(-3..=3)),
        };
        client.call(message(priority, &n.to_string(), Answer::Reply)).await.expect("publish failed");
        expected.push((-i64::from(priority.unwrap_or(0)), n));
    }
    expected.sort_unstable();
    let priorities: Vec<i64> = expected.iter().map(|(order, _)| -order).collect();
    let expected: Vec<String> = expected.into_iter().map(|(_, n)| n.to_string()).collect();
    client.consume(1, "q", Some(20)).await;
    let leased = deliveries(&mut client, 20).await;
    assert_eq!(texts(&leased), expected[..20]);
    let requeued: Vec<&Delivery> = [3, 11, 19].iter().map(|index| &leased[*index]).collect();
    client.settle(&requeued, Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    let redelivered = deliveries(&mut client, 3).await;
    assert_eq!(
        texts(&redelivered),
        texts(&requeued.into_iter().cloned().collect::<Vec<_>>()),
        "requeued messages keep their positions"
    );
    // A new message with the highest priority overtakes the backlog.
    client.call(message(Some(i32::MAX), "urgent", Answer::Reply)).await.expect("publish failed");
    client.settle(&[&leased[0]], Outcome::Ack).await.expect("ack failed");
    assert_eq!(text(&client.delivery().await.frame), "urgent");
    client.declare("other").await;
    client.put("other", "makes the ack durable").await;
    drop(client);
    let broker = fixture.crash().await;
    let mut client = Client::new(&broker);
    client.consume(1, "q", None).await;
    let mut recovered = texts(&deliveries(&mut client, expected.len()).await);
    let urgent = recovered.iter().position(|t| t == "urgent").expect("urgent message");
    let highest = priorities.iter().filter(|n| **n == i64::from(i32::MAX)).count() - 1;
    assert_eq!(urgent, highest, "last within its priority");
    recovered.remove(urgent);
    assert_eq!(recovered, expected[1..], "after a kill");
    drop(client);
    deep_queue(fixture).await
}

/// Checks the order of a deep queue with three interleaved priorities.
async fn deep_queue(fixture: &mut Fixture) -> String {
    let per_level = match fixture.backend() {
        "journal-sim" => PER_LEVEL_SIMULATED,
        "jetstream" => PER_LEVEL_JETSTREAM,
        _ => PER_LEVEL,
    };
    let total = per_level * LEVELS.len() as u64;
    let broker = fixture.fresh().await;
    let mut client = Client::new(&broker);
    declare(&mut client, "q").await;
    for from in (0..total).step_by(BATCH as usize) {
        let batch = (from..from + BATCH).map(|n| {
            let priority = Some(LEVELS[(n % 3) as usize]);
            (RequestId(FIRST_REQUEST + n), message(priority, &n.to_string(), Answer::Cumulative))
        });
        client.connection.submit(batch.collect()).await.expect("submit failed");
        client.pending();
    }
    while !matches!(client.effect().await, Effect::Confirmed { upto } if upto.0 == FIRST_REQUEST + total - 1)
    {
    }
    drop(client);
    let broker = fixture.restart().await;
    let mut client = Client::new(&broker);
    assert_eq!(counts(&mut client, "q").await, (total, 0));
    let consume = Consume { auto_ack: true, ..consumer(1, "q", None) };
    client.call(Request::Consume(consume)).await.expect("consume failed");
    for level in (0..3).rev() {
        for index in 0..per_level {
            let expected = index * 3 + level;
            assert_eq!(
                text(&client.delivery().await.frame),
                expected.to_string(),
                "level {level}, message {index}"
            );
        }
    }
    assert_eq!(counts(&mut client, "q").await, (0, 0));
    format!("3 levels of {per_level} after a restart; counts per priority are derived from deliveries")
}
