//! Q11: queue counts and pulls match a reference model. They must be exact for sequential commands, and
//! within the feasible bounds under concurrency.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use framegate_broker::{Answer, ConsumerId, Delivery, Fetch, Lease, Outcome, Reply, Request, Seq, Settle};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::fixture::Fixture;
use crate::queues::counts;
use crate::support::{Client, name, seq, text};

const COMMANDS: u64 = 600;
const MESSAGES: u64 = 600;

fn fetch(max: u32, wait_ms: u64) -> Request {
    Request::Fetch(Fetch {
        consumer: ConsumerId(1),
        queue: name("q"),
        max,
        wait_ms,
        auto_ack: false,
        lease_ms: None,
        tokens: false,
    })
}

async fn pull(client: &mut Client, max: u32, wait_ms: u64) -> (Vec<Delivery>, u64) {
    match client.call(fetch(max, wait_ms)).await {
        Ok(Reply::Fetched { messages, remaining }) => {
            for message in &messages {
                client.connection.written(message.window_bytes());
            }
            (messages, remaining)
        }
        other => panic!("unexpected result: {other:?}"),
    }
}

async fn settle(client: &mut Client, positions: Vec<Seq>, outcome: Outcome) {
    let lease = Lease::Positions(ConsumerId(1), positions);
    let settle = Settle::new(lease, outcome).with_reply();
    client.call(Request::Settle(settle)).await.expect("settle failed");
}

pub(crate) async fn q11_counts(fixture: &mut Fixture) -> String {
    check_sequential(fixture).await;
    check_concurrent(fixture).await;
    String::new()
}

async fn check_sequential(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut clients = [Client::new(&broker), Client::new(&broker), Client::new(&broker)];
    clients[0].declare("q").await;
    let mut rng = StdRng::seed_from_u64(11);
    let mut ready: BTreeSet<u64> = BTreeSet::new();
    let mut leases: [BTreeMap<u64, Seq>; 3] = Default::default();
    let mut published = 0;
    for step in 0..COMMANDS {
        let index = rng.random_range(0..3_usize);
        match rng.random_range(0..10) {
            0..4 => {
                clients[index].put("q", &published.to_string()).await;
                ready.insert(published);
                published += 1;
            }
            4..7 => {
                let max = rng.random_range(1..=4);
                let (messages, remaining) = pull(&mut clients[index], max, 0).await;
                for message in &messages {
                    let first = ready.pop_first();
                    assert_eq!(Some(text(&message.frame)), first.map(|n| n.to_string()), "step {step}");
                    leases[index].insert(first.expect("ready message"), seq(message));
                }
                assert!(
                    messages.len() == max as usize || ready.is_empty(),
                    "step {step}: pull left ready messages behind"
                );
                assert_eq!(remaining, ready.len() as u64, "step {step}");
            }
            7..9 => {
                let selected: Vec<u64> =
                    leases[index].keys().copied().filter(|n| n % 3 != 0).take(3).collect();
                if !selected.is_empty() {
                    let positions = selected.iter().filter_map(|n| leases[index].remove(n)).collect();
                    settle(&mut clients[index], positions, Outcome::Ack).await;
                }
            }
            _ => {
                let all = std::mem::take(&mut leases[index]);
                if !all.is_empty() {
                    let positions = all.values().copied().collect();
                    settle(&mut clients[index], positions, Outcome::Requeue { delay_ms: 0 }).await;
                    ready.extend(all.keys());
                }
            }
        }
        let leased = leases.iter().map(|h| h.len() as u64).sum();
        let observer = rng.random_range(0..3_usize);
        assert_eq!(counts(&mut clients[observer], "q").await, (ready.len() as u64, leased), "step {step}");
    }
}

/// Counts of started and completed operations.
#[derive(Default)]
struct Progress {
    publishing: AtomicU64,
    published: AtomicU64,
    acking: AtomicU64,
    acked: AtomicU64,
}

async fn check_concurrent(fixture: &mut Fixture) {
    let broker = fixture.fresh().await;
    let mut observer = Client::new(&broker);
    observer.declare("q").await;
    let progress = std::sync::Arc::new(Progress::default());
    let mut tasks = Vec::new();
    let mut publisher = Client::new(&broker);
    let shared = std::sync::Arc::clone(&progress);
    tasks.push(tokio::spawn(Box::pin(async move {
        for n in 0..MESSAGES {
            shared.publishing.fetch_add(1, Ordering::SeqCst);
            let id = publisher.publish("q", &n.to_string(), Answer::Reply).await;
            publisher.reply(id).await.expect("publish failed");
            shared.published.fetch_add(1, Ordering::SeqCst);
        }
        Vec::new()
    })));
    for _ in 0..2 {
        let mut worker = Client::new(&broker);
        let shared = std::sync::Arc::clone(&progress);
        tasks.push(tokio::spawn(Box::pin(async move {
            let mut received = Vec::new();
            while shared.acked.load(Ordering::SeqCst) < MESSAGES {
                let (messages, _) = pull(&mut worker, 7, 20).await;
                if messages.is_empty() {
                    continue;
                }
                received
                    .extend(messages.iter().map(|m| text(&m.frame).parse::<u64>().expect("invalid number")));
                let n = messages.len() as u64;
                shared.acking.fetch_add(n, Ordering::SeqCst);
                settle(&mut worker, messages.iter().map(seq).collect(), Outcome::Ack).await;
                shared.acked.fetch_add(n, Ordering::SeqCst);
            }
            received
        })));
    }
    let mut samples = 0;
    while progress.acked.load(Ordering::SeqCst) < MESSAGES {
        let published_before = progress.published.load(Ordering::SeqCst);
        let acked_before = progress.acked.load(Ordering::SeqCst);
        let (ready, leased) = counts(&mut observer, "q").await;
        let publishing_after = progress.publishing.load(Ordering::SeqCst);
        let acking_after = progress.acking.load(Ordering::SeqCst);
        let total = ready + leased;
        let min = published_before.saturating_sub(acking_after);
        let max = publishing_after - acked_before;
        assert!((min..=max).contains(&total), "{total} is not in {min}..={max}");
        samples += 1;
    }
    let mut all = Vec::new();
    for task in tasks {
        let received = task.await.expect("join");
        assert!(received.is_sorted(), "each worker receives messages in order");
        all.extend(received);
    }
    all.sort_unstable();
    assert_eq!(all, (0..MESSAGES).collect::<Vec<_>>(), "each message is delivered once");
    assert_eq!(counts(&mut observer, "q").await, (0, 0));
    assert!(samples > 0, "the counts were never sampled");
}
