//! Measures MessageX latency from publish to delivery at a low, constant rate.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::MissedTickBehavior;

use crate::load::bodies;
use crate::messagex::{Durability, Packets, consume, declare, publish_command, start_consumer, succeeded};
use crate::report::Measurement;
use crate::servers::Server;

/// Publishes per tick, for 2,000 per second.
const PER_TICK: usize = 2;
const TICK: Duration = Duration::from_millis(1);

/// Publishes messages for `duration` and records their delivery latencies.
pub(crate) async fn run(
    server: &Server,
    durability: Durability,
    duration: Duration,
) -> io::Result<Measurement> {
    let count = (duration.as_millis() / TICK.as_millis()) as u64 * PER_TICK as u64;
    declare(&server.messagex, durability).await?;
    let bodies = bodies(count);
    let consumer = start_consumer(&server.messagex, durability).await?;
    let started = Instant::now();
    let sent_ns: Arc<Vec<AtomicU64>> = Arc::new((0..count).map(|_| AtomicU64::new(0)).collect());
    let latencies = Arc::new(Mutex::new(Vec::with_capacity(bodies.len())));
    let sent = Arc::clone(&sent_ns);
    let samples = Arc::clone(&latencies);
    let consumer_task = tokio::spawn(consume(consumer, durability, Arc::clone(&bodies), move |number| {
        let latency_ns = started.elapsed().as_nanos() as u64 - sent[number as usize].load(Ordering::Acquire);
        samples.lock().unwrap_or_else(PoisonError::into_inner).push((latency_ns / 1000) as u32);
    }));
    let cpu_before = server.tree().cpu_seconds();
    let (mut confirms, mut socket) = {
        let socket = TcpStream::connect(&server.messagex).await?;
        socket.set_nodelay(true)?;
        socket.into_split()
    };
    let confirm_task = tokio::spawn(async move {
        let mut packets = Packets::default();
        let mut received = 0;
        let mut failed = false;
        while received < count {
            received += packets.read(&mut confirms, |packet| failed |= !succeeded(packet)).await?;
        }
        if failed { Err(io::Error::other("a publish failed")) } else { Ok(()) }
    });
    let mut ticks = tokio::time::interval(TICK);
    // Catching up on missed ticks would cause bursts that distort the latency.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (tick, chunk) in bodies.chunks(PER_TICK).enumerate() {
        ticks.tick().await;
        let mut out = Vec::new();
        for (n, body) in chunk.iter().enumerate() {
            let number = tick * PER_TICK + n;
            out.extend(publish_command(number as u64 + 1, durability, body));
            sent_ns[number].store(started.elapsed().as_nanos() as u64, Ordering::Release);
        }
        socket.write_all(&out).await?;
    }
    confirm_task.await.map_err(io::Error::other)??;
    consumer_task.await.map_err(io::Error::other)??;
    let latencies_us = std::mem::take(&mut *latencies.lock().unwrap_or_else(PoisonError::into_inner));
    Ok(Measurement { latencies_us, ..server.measurement(count, started.elapsed().as_secs_f64(), cpu_before) })
}
