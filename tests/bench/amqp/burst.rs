//! Measures how much a slow consumer delays a burst of confirmed messages. After the burst the consumer speeds
//! up, and the run fails unless it receives every message once and in order.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::RUN_TIMEOUT;
use super::flow::{DIGITS, Load, check_body, publish_confirmed};
use super::wire::{Connection, Incoming, ack_up_to};
use crate::report::{Measurement, median};
use crate::runner::within;
use crate::servers::Server;

/// The duration of a burst with the consumer, divided by that of one without.
pub(super) const SLOWDOWN: &str = "slowdown";

const WINDOW: u64 = 1000;
const PREFETCH: u16 = 200;
const CONSUMED_PER_SECOND: f64 = 2000.0;
const ACK_INTERVAL: Duration = Duration::from_millis(5);

/// Publishes `load` without and with the consumer. The rate and CPU time are those with it.
pub(super) fn measure(runtime: &Runtime, server: &Server, load: &Load) -> io::Result<Measurement> {
    let mut alone = Vec::new();
    let mut consumed = Vec::new();
    // The order is symmetric, so that a drift of the machine's speed cancels out.
    for has_consumer in [false, true, true, false] {
        let burst = runtime.block_on(within(RUN_TIMEOUT, burst(server, load, has_consumer)))?;
        if has_consumer { &mut consumed } else { &mut alone }.push(burst);
        server.tree().wait_until_idle();
    }
    let typical = |bursts: &[Measurement], figure: fn(&Measurement) -> f64| {
        median(bursts.iter().map(figure).collect()).unwrap_or(f64::NAN)
    };
    let [alone_seconds, seconds] = [&alone, &consumed].map(|bursts| typical(bursts, |burst| burst.seconds));
    Ok(Measurement {
        cpu_seconds: typical(&consumed, |burst| burst.cpu_seconds),
        figures: vec![
            ("rate_without_consumer", load.count as f64 / alone_seconds),
            (SLOWDOWN, seconds / alone_seconds),
        ],
        ..server.measurement(load.count, seconds, 0.0)
    })
}

async fn burst(server: &Server, load: &Load, has_consumer: bool) -> io::Result<Measurement> {
    let mut publisher = Connection::open(&server.amqp).await?;
    publisher.declare(&load.queue, true, false).await?;
    publisher.select_confirms().await?;
    let is_slow = Arc::new(AtomicBool::new(true));
    let start_consumer = async || {
        let mut consumer = Connection::open(&server.amqp).await?;
        consumer.consume(&load.queue, load.consumer_tag, Some(PREFETCH)).await?;
        io::Result::Ok(tokio::spawn(consume(consumer, load.clone(), Arc::clone(&is_slow))))
    };
    let consumer = if has_consumer { Some(start_consumer().await?) } else { None };
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    publish_confirmed(&mut publisher, load, WINDOW).await?;
    let measurement = server.measurement(load.count, started.elapsed().as_secs_f64(), cpu);
    is_slow.store(false, Ordering::Release);
    let consumer = match consumer {
        Some(consumer) => consumer,
        None => start_consumer().await?,
    };
    consumer.await??;
    publisher.delete(&load.queue).await?;
    Ok(measurement)
}

async fn consume(mut consumer: Connection, load: Load, is_slow: Arc<AtomicBool>) -> io::Result<()> {
    let padding = vec![b'x'; load.body_bytes - DIGITS];
    let mut received = 0;
    let mut acked = 0;
    let started = Instant::now();
    while acked < load.count {
        while received == acked {
            let read = consumer.read(|incoming| {
                if let Incoming::Body(body) = incoming {
                    check_body(body, received, &padding)?;
                    received += 1;
                }
                Ok(())
            });
            read.await?;
        }
        let mut due = received;
        if is_slow.load(Ordering::Acquire) {
            tokio::time::sleep(ACK_INTERVAL).await;
            due = due.min((started.elapsed().as_secs_f64() * CONSUMED_PER_SECOND) as u64);
        }
        if due > acked {
            acked = due;
            consumer.write(&ack_up_to(acked)).await?;
        }
    }
    Ok(())
}
