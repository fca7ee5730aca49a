//! The job workloads. Each one completes every job exactly once and returns the elapsed seconds.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::wire::{Connection, Request, Stats, decode};
use crate::load::body_bytes;

const QUEUE: &str = "bench";
const WINDOW: u64 = 64;
const BATCH_SIZE: usize = 100;
/// Number of batches in flight, and of worker connections.
const CONCURRENCY: usize = 4;

fn encode_push(number: u64) -> Vec<u8> {
    let mut request = Request::new("PUSH", 3);
    request.text("queue", QUEUE);
    request.text("data", &"x".repeat(body_bytes()));
    request.number("reqId", number as u32);
    request.packet()
}

/// Times pipelined `PUSH` commands.
pub(crate) async fn push(address: &str, count: u64) -> io::Result<f64> {
    let mut connection = Connection::open(address).await?;
    let packets: Vec<Vec<u8>> = (0..count).map(encode_push).collect();
    let started = Instant::now();
    let mut sent = 0;
    let mut replies = 0;
    while replies < count {
        let limit = (replies + WINDOW).min(count);
        if sent < limit {
            connection.send(&packets[sent as usize..limit as usize].concat()).await?;
            sent = limit;
        }
        connection.read().await?;
        while connection.next()?.is_some() {
            replies += 1;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    drain(address, count).await?;
    Ok(seconds)
}

fn encode_push_batch() -> Vec<u8> {
    let mut request = Request::new("PUSHB", 3);
    request.text("queue", QUEUE);
    request.list("jobs", BATCH_SIZE);
    for _ in 0..BATCH_SIZE {
        request.map(1);
        request.text("data", &"x".repeat(body_bytes()));
    }
    request.number("reqId", 1);
    request.packet()
}

/// Long-poll timeout of a batch pull.
const WAIT_MS: u32 = 5000;

fn encode_pull_batch() -> Vec<u8> {
    let mut request = Request::new("PULLB", 5);
    request.text("queue", QUEUE);
    request.text("owner", "bench");
    request.number("count", BATCH_SIZE as u32);
    request.number("timeout", WAIT_MS);
    request.number("reqId", 2);
    request.packet()
}

/// Pulls and completes `count` jobs in batches, over several connections.
async fn drain(address: &str, count: u64) -> io::Result<()> {
    let done = Arc::new(AtomicU64::new(0));
    let mut workers = JoinSet::new();
    (0..CONCURRENCY)
        .for_each(|_| drop(workers.spawn(run_worker(address.to_owned(), Arc::clone(&done), count))));
    // The worker that completes the last job returns first. The others are still polling and get aborted.
    workers.join_next().await.transpose().map_err(io::Error::other)?.unwrap_or(Ok(()))
}

/// Pulls and acknowledges batches until the workers have completed `count` jobs in total.
async fn run_worker(address: String, done: Arc<AtomicU64>, count: u64) -> io::Result<()> {
    let mut connection = Connection::open(&address).await?;
    let pull = encode_pull_batch();
    loop {
        connection.send(&pull).await?;
        let reply = connection.reply().await?;
        let reply = decode(&reply)?;
        let ids: Vec<&str> = reply.job_ids().collect();
        let tokens = reply.tokens;
        if ids.is_empty() || ids.len() != tokens.len() {
            return Err(io::Error::other(format!(
                "invalid batch of {} jobs and {} tokens after {} completions",
                ids.len(),
                tokens.len(),
                done.load(Relaxed)
            )));
        }
        let mut request = Request::new("ACKB", 3);
        for (name, values) in [("ids", &ids), ("tokens", &tokens)] {
            request.list(name, values.len());
            values.iter().for_each(|text| request.put(text));
        }
        request.number("reqId", 3);
        let batch_size = ids.len() as u64;
        connection.send(&request.packet()).await?;
        connection.reply().await?;
        if done.fetch_add(batch_size, Relaxed) + batch_size >= count {
            return Ok(());
        }
    }
}

/// Times `PUSHB` with concurrent `PULLB` and `ACKB`.
pub(crate) async fn batches(address: &str, count: u64) -> io::Result<f64> {
    let mut connection = Connection::open(address).await?;
    let packet = encode_push_batch();
    let batch_count = count as usize / BATCH_SIZE;
    let started = Instant::now();
    let address = address.to_owned();
    let drain_task = tokio::spawn(async move { drain(&address, count).await });
    let mut sent = 0;
    let mut replies = 0;
    while replies < batch_count {
        let limit = (replies + CONCURRENCY).min(batch_count);
        if sent < limit {
            connection.send(&packet.repeat(limit - sent)).await?;
            sent = limit;
        }
        connection.read().await?;
        while connection.next()?.is_some() {
            replies += 1;
        }
    }
    drain_task.await.map_err(io::Error::other)??;
    Ok(started.elapsed().as_secs_f64())
}

/// Pushes 500 jobs per second. Also returns each job's latency from `PUSH` to the `ACK` reply, in
/// microseconds.
pub(crate) async fn steady(address: &str, count: u64) -> io::Result<(f64, Vec<u32>)> {
    let mut producer = Connection::open(address).await?;
    let mut worker = Connection::open(address).await?;
    let (sent, mut sent_at) = tokio::sync::mpsc::unbounded_channel::<Instant>();
    let worker_task = tokio::spawn(async move {
        let mut pull = Request::new("PULL", 4);
        pull.text("queue", QUEUE);
        pull.text("owner", "bench");
        pull.number("timeout", 10_000);
        pull.number("reqId", 1);
        let pull = pull.packet();
        let mut latencies = Vec::with_capacity(count as usize);
        while latencies.len() < count as usize {
            worker.send(&pull).await?;
            let reply = worker.reply().await?;
            let reply = decode(&reply)?;
            let (Some(job), Some(token)) = (reply.job, reply.token) else {
                return Err(io::Error::other("no job within 10 s"));
            };
            let mut ack = Request::new("ACK", 3);
            ack.text("id", job.id);
            ack.text("token", token);
            ack.number("reqId", 2);
            worker.send(&ack.packet()).await?;
            worker.reply().await?;
            // A single worker receives the jobs in push order.
            let pushed_at = sent_at
                .recv()
                .await
                .ok_or_else(|| io::Error::other("received a job that was never pushed"))?;
            latencies.push(pushed_at.elapsed().as_micros() as u32);
        }
        Ok(latencies)
    });
    let started = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(2));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for number in 0..count {
        ticks.tick().await;
        let packet = encode_push(number);
        let _ = sent.send(Instant::now());
        producer.send(&packet).await?;
        producer.reply().await?;
    }
    let latencies = worker_task.await.map_err(io::Error::other)??;
    Ok((started.elapsed().as_secs_f64(), latencies))
}

/// Fails if the server still has unfinished or dead jobs.
pub(crate) async fn check_drained(address: &str) -> io::Result<()> {
    let mut connection = Connection::open(address).await?;
    let mut request = Request::new("Stats", 1);
    request.number("reqId", 1);
    connection.send(&request.packet()).await?;
    let reply = connection.reply().await?;
    match decode(&reply)?.stats {
        Some(Stats { waiting: 0, active: 0, delayed: 0, dlq: 0 }) => Ok(()),
        stats => Err(io::Error::other(format!("jobs remain after the run: {stats:?}"))),
    }
}
