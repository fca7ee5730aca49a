//! Measures the delivery latency of a queue, and then of an SSE subscriber, at 1,000 messages per second
//! while another queue is flooded.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::RUN_TIMEOUT;
use super::flow::{self, Load, PREFETCH, Pace, Progress, consume, publish_unconfirmed};
use super::wire::Connection;
use crate::load::bodies;
use crate::publisher::{self, Publisher};
use crate::pubsub::{Format, ServerKind, Transport};
use crate::report::{Measurement, percentile};
use crate::runner::within;
use crate::servers::{Binary, Server};
use crate::subscriber;

const SSE_P50: &str = "sse_p50_us";
pub(super) const SSE_P99: &str = "sse_p99_us";

/// The time that the flood has to build up a backlog before the measurement starts.
const HEAD_START: Duration = Duration::from_millis(500);
/// Bounds the flood. No server accepts this many messages per second.
const FLOOD_RATE_MAX: u64 = 5_000_000;

/// Runs `steady` beside the flood. The latencies are its own; the rate and CPU time cover both queues.
pub(super) fn measure(runtime: &Runtime, server: &Server, steady: &Load) -> io::Result<Measurement> {
    let flood = Load {
        queue: "flooded".to_owned(),
        count: 2 * (steady.count / 1000 + 1) * FLOOD_RATE_MAX,
        pace: Pace::Flood,
        ..steady.clone()
    };
    let progress = Arc::new(Progress::start(0));
    let mut tasks = runtime.block_on(within(RUN_TIMEOUT, start(server, &flood, &progress)))?;
    let consumed = || progress.consumed.load(Ordering::Acquire);
    let consumed_before = consumed();
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    // A runtime of its own keeps the flood's tasks from delaying the measured client.
    let own_runtime = Builder::new_current_thread().enable_all().build()?;
    let latencies_us = own_runtime.block_on(within(RUN_TIMEOUT, flow::run(&server.amqp, steady.clone())));
    let count = steady.count + consumed() - consumed_before;
    let measurement = server.measurement(count, started.elapsed().as_secs_f64(), cpu);
    let figures = match server.http.as_str() {
        "" => Ok(Vec::new()),
        address => own_runtime.block_on(within(RUN_TIMEOUT, measure_sse(address, steady.count))),
    };
    let ended_early = tasks.try_join_next();
    runtime.block_on(within(RUN_TIMEOUT, async {
        tasks.shutdown().await;
        Connection::open(&server.amqp).await?.delete(&flood.queue).await
    }))?;
    if let Some(result) = ended_early {
        return Err(io::Error::other(format!("the flood ended early: {result:?}")));
    }
    Ok(Measurement { latencies_us: latencies_us?, figures: figures?, ..measurement })
}

/// Posts stored events to one SSE subscriber, and returns the percentiles of their latency.
async fn measure_sse(address: &str, count: u64) -> io::Result<Vec<(&'static str, f64)>> {
    const TOPIC: &str = "chat";
    let kind = ServerKind::Framegate(Binary::UNDER_TEST);
    let progress = Arc::new(publisher::Progress::new(1, count));
    let bodies = bodies(count);
    let handshake = Arc::new(kind.handshake(Transport::Sse, TOPIC, ""));
    let socket = handshake.connect(address).await?;
    let reading = subscriber::read(socket, handshake, Arc::clone(&progress), Arc::clone(&bodies), true);
    let publishing = async {
        progress.ready(1).await?;
        let mut publisher = Publisher::http(address, kind.post(TOPIC, Format::Text, false, "")).await?;
        publisher
            .run(&progress, publisher::Pace::PerSecond(1000), Duration::from_millis(count), &bodies)
            .await
    };
    let ((mut latencies_us, _socket), ()) = tokio::try_join!(reading, publishing)?;
    let figures = [(SSE_P50, 0.5), (SSE_P99, 0.99)];
    Ok(figures.map(|(key, quantile)| (key, percentile(&mut latencies_us, quantile).unwrap_or(0.0))).to_vec())
}

async fn start(
    server: &Server,
    load: &Load,
    progress: &Arc<Progress>,
) -> io::Result<JoinSet<io::Result<()>>> {
    let mut consumer = Connection::open(&server.amqp).await?;
    consumer.declare(&load.queue, false, false).await?;
    consumer.consume(&load.queue, load.consumer_tag, Some(PREFETCH)).await?;
    let mut publisher = Connection::open(&server.amqp).await?;
    let mut tasks = JoinSet::new();
    let consumer = consume(consumer, load.clone(), Arc::clone(progress));
    tasks.spawn(async move { consumer.await.map(drop) });
    let load = load.clone();
    let progress = Arc::clone(progress);
    tasks.spawn(async move { publish_unconfirmed(&mut publisher, &load, &progress).await.map(drop) });
    tokio::time::sleep(HEAD_START).await;
    Ok(tasks)
}
