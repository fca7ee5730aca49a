//! Measures the memory that a flood of unroutable messages adds, and how a search delays another queue.

use std::io;
use std::ops::Range;

use serde_json::Value;
use tokio::runtime::Runtime;

use super::flow::{self, Load, Pace};
use super::print_metric;
use super::wire::{Connection, publish, publish_text};
use crate::report::{median, percentile};
use crate::servers::{Server, get};

const ADDED_KIB_TARGET: f64 = 2048.0;
const P99_RATIO_TARGET: f64 = 2.0;
/// The messages that are sent before the server must answer.
const BATCH: u64 = 1000;
/// The searches, each of which is paired with an equally long run without one.
const PAIRS: usize = 5;
/// The messages of one run of the other queue, at one per millisecond.
const RUN_MESSAGES: u64 = 250;

pub(crate) fn run(runtime: &Runtime, quick: bool) -> io::Result<()> {
    let count = if quick { 50_000 } else { 1_000_000 };
    runtime.block_on(measure_flood(&Server::framegate()?, count))?;
    runtime.block_on(measure_search(&Server::framegate()?, count))
}

async fn measure_flood(server: &Server, count: u64) -> io::Result<()> {
    let mut connection = Connection::open(&server.amqp).await?;
    // One key warms up the buffers, so that only the distinct keys are measured.
    send(&mut connection, 0..count / 10, |_| publish_text("lost", b"body")).await?;
    let before_kib = server.tree().rss_kib();
    send(&mut connection, 0..count, |number| publish_text(&format!("lost.{number}"), b"body")).await?;
    let added_kib = server.tree().rss_kib().saturating_sub(before_kib) as f64;
    let last_key = format!("lost.{}", count - 1);
    if !get(&server.http, "/admin/v1/problems")?.contains(&last_key) {
        return Err(io::Error::other(format!("the list of problems lacks the key {last_key}")));
    }
    let name = format!("{count} unroutable messages with distinct keys");
    print_metric(
        &name,
        "KiB added",
        added_kib,
        None,
        Some((ADDED_KIB_TARGET, added_kib <= ADDED_KIB_TARGET)),
    );
    Ok(())
}

async fn measure_search(server: &Server, count: u64) -> io::Result<()> {
    let mut connection = Connection::open(&server.amqp).await?;
    connection.declare("deep", true, false).await?;
    let order = |number| publish("deep", true, format!("{:256}", format!("order-{number}-end")).as_bytes());
    send(&mut connection, 0..count, order).await?;
    server.tree().wait_until_idle();

    let load = Load {
        queue: "bench".to_owned(),
        consumer_tag: "consumer",
        count: RUN_MESSAGES,
        body_bytes: 256,
        persistent: false,
        pace: Pace::Steady { per_ms: 1 },
    };
    let mut quiet_p99s = Vec::new();
    let mut searched_p99s = Vec::new();
    for _ in 0..PAIRS {
        let address = server.http.clone();
        let searcher =
            tokio::task::spawn_blocking(move || search(&address, &format!("order-{}-end", count - 1)));
        let mut searched = Vec::new();
        while searched.is_empty() || !searcher.is_finished() {
            searched.extend(flow::run(&server.amqp, load.clone()).await?);
        }
        searcher.await.map_err(io::Error::other)??;
        let mut quiet = Vec::new();
        while quiet.len() < searched.len() {
            quiet.extend(flow::run(&server.amqp, load.clone()).await?);
        }
        searched_p99s.extend(percentile(&mut searched, 0.99));
        quiet_p99s.extend(percentile(&mut quiet, 0.99));
    }
    let quiet = median(quiet_p99s).unwrap_or(f64::NAN);
    let searched = median(searched_p99s).unwrap_or(f64::NAN);
    let ratio = searched / quiet;
    let name = format!("amqp 1,000/s beside a search of {count} messages");
    print_metric(&name, "p99 us, without a search", quiet, None, None);
    print_metric(&name, "p99 us, during a search", searched, None, None);
    print_metric(&name, "p99 ratio", ratio, None, Some((P99_RATIO_TARGET, ratio <= P99_RATIO_TARGET)));
    Ok(())
}

/// Publishes a message for each number, and returns once the server has handled them.
async fn send(
    connection: &mut Connection,
    numbers: Range<u64>,
    encode: impl Fn(u64) -> Vec<u8>,
) -> io::Result<()> {
    for first in numbers.clone().step_by(BATCH as usize) {
        let batch: Vec<u8> = (first..numbers.end.min(first + BATCH)).flat_map(&encode).collect();
        connection.write(&batch).await?;
        connection.declare("barrier", false, false).await?;
    }
    Ok(())
}

/// Searches the queue `deep` page by page, until it finds `text`.
fn search(address: &str, text: &str) -> io::Result<()> {
    let mut after = String::new();
    loop {
        let response = get(address, &format!("/admin/v1/queues/deep/messages?search={text}{after}"))?;
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let page: Value = serde_json::from_str(body)?;
        if page["messages"][0].is_object() {
            return Ok(());
        }
        let next =
            page["next"].as_u64().ok_or_else(|| io::Error::other(format!("the search missed {text}")))?;
        after = format!("&after={next}");
    }
}
