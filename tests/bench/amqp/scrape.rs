//! Measures the throughput that is lost to scraping `/metrics` of a server with many queues.
//!
//! Windows with and without a scrape alternate under the same load, so that drift affects both alike.

use std::io;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::flow::{self, Load, Pace};
use super::print_metric;
use super::wire::{Connection, publish};
use crate::servers::{Server, get};

const QUEUES: usize = 10_000;
/// The connections that declare the queues. Concurrent declarations share a sync.
const DECLARERS: usize = 100;
/// The length of a window, which is the scrape interval.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pairs of windows per workload.
const PAIRS: usize = 8;
/// The messages of one run. A window consists of whole runs.
const RUN_MESSAGES: u64 = 50_000;
const LOSS_PERCENT_TARGET: f64 = 5.0;

pub(crate) fn run(runtime: &Runtime, quick: bool) -> io::Result<()> {
    let server = Server::framegate_with(&[("FRAMEGATE_LIMITS__QUEUES_MAX", "20000")])?;
    runtime.block_on(declare_queues(&server))?;
    for (name, persistent, pace) in [
        ("scrape of 10,000 queues every 5 s, persistent", true, Pace::Confirmed { window: 1000 }),
        ("scrape of 10,000 queues every 5 s, transient", false, Pace::Unconfirmed),
    ] {
        let queue = "bench".to_owned();
        let load =
            Load { queue, consumer_tag: "consumer", count: RUN_MESSAGES, body_bytes: 256, persistent, pace };
        runtime.block_on(measure(&server, name, &load, if quick { 1 } else { PAIRS }))?;
    }
    Ok(())
}

/// Declares the queues with one message each, so that every series has a value to compute.
async fn declare_queues(server: &Server) -> io::Result<()> {
    let mut tasks = JoinSet::new();
    for first in 0..DECLARERS {
        let mut connection = Connection::open(&server.amqp).await?;
        tasks.spawn(async move {
            for number in (first..QUEUES).step_by(DECLARERS) {
                let queue = format!("orders.region-{number:05}");
                connection.declare(&queue, true, false).await?;
                connection.write(&publish(&queue, true, b"body")).await?;
            }
            Ok::<_, io::Error>(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result.map_err(io::Error::other)??;
    }
    Ok(())
}

async fn measure(server: &Server, name: &str, load: &Load, pairs: usize) -> io::Result<()> {
    // The first window only warms up the server.
    run_window(server, load).await?;
    let mut plain = Vec::new();
    let mut scraped = Vec::new();
    let mut scrape_ms = Vec::new();
    for window in 0..2 * pairs {
        // The order is plain, scraped, scraped, plain, and so on.
        if matches!(window % 4, 0 | 3) {
            plain.push(run_window(server, load).await?);
        } else {
            let address = server.http.clone();
            let scraper = tokio::task::spawn_blocking(move || scrape(&address));
            scraped.push(run_window(server, load).await?);
            scrape_ms.push(scraper.await.map_err(io::Error::other)??.as_secs_f64() * 1000.0);
        }
    }
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let loss = 100.0 * (1.0 - mean(&scraped) / mean(&plain));
    print_metric(name, "rate per second, not scraped", mean(&plain), None, None);
    print_metric(name, "rate per second, scraped", mean(&scraped), None, None);
    print_metric(name, "ms per scrape", mean(&scrape_ms), None, None);
    print_metric(name, "percent lost", loss, None, Some((LOSS_PERCENT_TARGET, loss <= LOSS_PERCENT_TARGET)));
    Ok(())
}

/// Runs the load for one interval, and returns its rate in messages per second.
async fn run_window(server: &Server, load: &Load) -> io::Result<f64> {
    let started = Instant::now();
    let mut messages = 0;
    while started.elapsed() < INTERVAL {
        flow::run(&server.amqp, load.clone()).await?;
        messages += load.count;
    }
    Ok(messages as f64 / started.elapsed().as_secs_f64())
}

/// Scrapes once, checks that the page is complete, and returns how long the request took.
fn scrape(address: &str) -> io::Result<Duration> {
    let started = Instant::now();
    let page = get(address, "/metrics")?;
    let elapsed = started.elapsed();
    match page.matches("\nframegate_queue_messages_ready{").count() {
        QUEUES => Ok(elapsed),
        found => Err(io::Error::other(format!("the scrape has {found} queues: expected {QUEUES}"))),
    }
}
