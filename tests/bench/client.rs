//! `framegate-client` benchmark: the same requests, one at a time and pipelined on one connection.
//!
//! A run fails if a request fails or a queue does not end up with every job and message.

use std::io;
use std::time::Instant;

use framegate_client::bunqueue::{self, NewJob};
use framegate_client::messagex::{self, Message, QueueOptions};
use framegate_client::{Options, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;

use crate::report::Measurement;
use crate::servers::Server;

/// The client's default number of requests in flight per connection.
const WINDOW: usize = 100;
const SPEEDUP_MIN: f64 = 5.0;

pub(crate) async fn run(quick: bool) -> io::Result<()> {
    let count = if quick { 5_000 } else { 100_000 };
    let server = &Server::framegate()?;
    let options = Options::new().pool_size(1);
    let body = "x".repeat(256);

    let client = bunqueue::Client::connect_with(&server.native_address, options.clone()).await;
    let client = client.map_err(io::Error::other)?;
    let job = NewJob::new("bench", &body);
    let sent = compare(server, "client push", count, || client.push("jobs", &job)).await?;
    check_count(client.counts("jobs").await.map(|counts| counts.waiting), sent)?;

    let client = messagex::Client::connect_with(&server.messagex, options).await;
    let client = client.map_err(io::Error::other)?;
    let message = Message::new(&body);
    client.declare_queue("messages", &QueueOptions::new()).await.map_err(io::Error::other)?;
    let sent = compare(server, "client publish", count, || client.publish("", "messages", &message)).await?;
    check_count(client.queue_info("messages").await.map(|queue| queue.message_count), sent)
}

/// Prints the sequential and pipelined rates and their ratio. Returns the number of requests.
async fn compare<T, F>(server: &Server, name: &str, count: u64, send: impl Fn() -> F) -> io::Result<u64>
where
    F: Future<Output = Result<T>>,
{
    let sequential = measure(server, name, 1, count / 10, &send).await?;
    let pipelined = measure(server, name, WINDOW, count, &send).await?;
    let speedup = pipelined.rate() / sequential.rate();
    let target_met = speedup >= SPEEDUP_MIN;
    println!(
        "{}",
        json!({ "path": name, "speedup": speedup, "speedup_min": SPEEDUP_MIN, "target_met": target_met })
    );
    Ok(sequential.count + pipelined.count)
}

async fn measure<T, F>(
    server: &Server,
    name: &str,
    window: usize,
    count: u64,
    send: &impl Fn() -> F,
) -> io::Result<Measurement>
where
    F: Future<Output = Result<T>>,
{
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    let timed = |_| async {
        let sent = Instant::now();
        send().await.map(|_| sent.elapsed().as_micros() as u32)
    };
    let requests = stream::iter(0..count).map(timed).buffer_unordered(window);
    let latencies_us = requests.try_collect().await.map_err(io::Error::other)?;
    let measurement = Measurement {
        path: format!("{name}, window {window}"),
        server: server.name,
        count,
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: server.tree().cpu_seconds() - cpu_before,
        peak_kib: server.tree().peak_kib(),
        latencies_us,
        ..Measurement::default()
    };
    measurement.print();
    Ok(measurement)
}

fn check_count(stored: Result<u64>, sent: u64) -> io::Result<()> {
    match stored.map_err(io::Error::other)? {
        stored if stored == sent => Ok(()),
        stored => Err(io::Error::other(format!("the queue holds {stored} of {sent} messages"))),
    }
}
