//! Persistent messages of which a tenth stay queued, so that compaction must relocate them to free each segment.

use std::io;
use std::time::Instant;

use tokio::runtime::Runtime;

use super::RUN_TIMEOUT;
use super::flow::{self, Load, Pace, publish_confirmed};
use super::wire::Connection;
use crate::growth::metric;
use crate::load::body_bytes;
use crate::options::Options;
use crate::report::Measurement;
use crate::runner::within;
use crate::servers::{Server, poll_until};

const KEPT_PER_ROUND: u64 = 200;
const MESSAGES_PER_ROUND: u64 = 2000;
const WINDOW: u64 = 500;
/// Small segments and frequent snapshots start compaction within a short run.
const SETTINGS: [(&str, &str); 2] =
    [("FRAMEGATE_STORAGE__SEGMENT_BYTES", "2097152"), ("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "300")];

/// `--count` is the number of messages. The run fails unless compaction relocates some of them.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let count = options.count.unwrap_or(if options.quick { 100_000 } else { 1_000_000 });
    let rounds = count.div_ceil(MESSAGES_PER_ROUND);
    let server = Server::framegate_with(&SETTINGS)?;
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    runtime.block_on(within(RUN_TIMEOUT, publish_rounds(&server.amqp, rounds)))?;
    let seconds = started.elapsed().as_secs_f64();
    server.tree().wait_until_idle();
    let relocated =
        || runtime.block_on(metric(&server, "framegate_survivors_total")).ok().filter(|count| *count > 0);
    let relocated = poll_until(relocated).ok_or_else(|| io::Error::other("no message was relocated"))?;
    let measurement = Measurement {
        path: "compact".to_owned(),
        figures: vec![("relocated", relocated as f64)],
        ..server.measurement(rounds * MESSAGES_PER_ROUND, seconds, cpu)
    };
    measurement.print();
    Ok(())
}

async fn publish_rounds(address: &str, rounds: u64) -> io::Result<()> {
    let load = |queue: &str, count: u64| Load {
        queue: queue.to_owned(),
        consumer_tag: "consumer",
        count,
        body_bytes: body_bytes(),
        persistent: true,
        pace: Pace::Confirmed { window: WINDOW },
    };
    let kept = load("kept", KEPT_PER_ROUND);
    for _ in 0..rounds {
        let mut publisher = Connection::open(address).await?;
        publisher.declare(&kept.queue, true, false).await?;
        publisher.select_confirms().await?;
        publish_confirmed(&mut publisher, &kept, WINDOW).await?;
        flow::run(address, load("consumed", MESSAGES_PER_ROUND - KEPT_PER_ROUND)).await?;
    }
    Ok(())
}
