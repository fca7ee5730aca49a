//! Kafka benchmarks: confirmed AMQP publishes beside a direct producer, and memory while catching up.

use std::io;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::flow::{Encoder, publish_encoded};
use super::wire::{Connection, publish_to_topic};
use super::{RUN_TIMEOUT, print_metric};
use crate::kafka::{DirectProducer, Kafka, PARTITIONS};
use crate::options::Options;
use crate::servers::{Server, get, poll_until};

const BODY_BYTES: usize = 256;
const WINDOW: u64 = 1000;
/// Minimum throughput relative to the direct producer.
const RATE_RATIO_TARGET: f64 = 0.5;
/// Maximum resident memory in the second half of a catch-up, relative to the first half.
const MEMORY_RATIO_TARGET: f64 = 1.2;
/// Local retention per record of the backlog. It keeps a small share of the records, whatever their number.
const SHORT_RETENTION_BYTES_PER_RECORD: u64 = 32;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    if let Some(peer) = &options.peer {
        return Err(io::Error::other(format!("invalid peer {peer:?}: this group has its own")));
    }
    let only = options.only.as_deref().unwrap_or_default();
    let [with_throughput, with_catch_up] = ["throughput", "catch-up"].map(|name| name.contains(only));
    if !with_throughput && !with_catch_up {
        return Err(io::Error::other(format!("invalid workload {only:?}: expected throughput or catch-up")));
    }
    let repetitions = options.runs();
    let scale = if options.quick { 20 } else { 1 };
    let kafka = Kafka::start()?;
    if with_throughput {
        throughput(runtime, &kafka, options.count.unwrap_or(500_000 / scale), repetitions)?;
    }
    if with_catch_up {
        catch_up(runtime, &kafka, options.count.unwrap_or(1_000_000 / scale))?;
    }
    Ok(())
}

fn throughput(runtime: &Runtime, kafka: &Kafka, count: u64, repetitions: usize) -> io::Result<()> {
    let path = "kafka throughput";
    let topic = "throughput";
    let gateway = start_gateway(kafka, topic, &[])?;
    let producer = DirectProducer::connect(kafka)?;
    let mut ours = Vec::new();
    let mut direct = Vec::new();
    let mut cpu_us = Vec::new();
    // The first round creates the topics and warms up the broker's JVM.
    for round in 0..=repetitions {
        for is_ours in [round % 2 == 0, round % 2 == 1] {
            let cpu = gateway.tree().cpu_seconds();
            let started = Instant::now();
            if is_ours {
                runtime.block_on(publish(&gateway, topic, count))?;
                ours.push(count as f64 / started.elapsed().as_secs_f64());
                // The gateway reads its records back, which must not slow the direct producer.
                runtime.block_on(sample_memory(&gateway, count * ours.len() as u64))?;
                cpu_us.push((gateway.tree().cpu_seconds() - cpu) * 1e6 / count as f64);
            } else {
                producer.send("direct", &[b'x'; BODY_BYTES], count, WINDOW)?;
                direct.push(count as f64 / started.elapsed().as_secs_f64());
            }
        }
    }
    let [ours, direct, cpu_us] = [ours, direct, cpu_us].map(|mut rounds| {
        let measured = &mut rounds[1..];
        measured.sort_by(f64::total_cmp);
        measured[measured.len() / 2]
    });
    let target = (RATE_RATIO_TARGET, ours / direct >= RATE_RATIO_TARGET);
    print_metric(path, "confirmed per second", ours, Some(direct), Some(target));
    print_metric(path, "gateway cpu us, including the read", cpu_us, None, None);
    Ok(())
}

/// Lets new gateways read a backlog, first with a short local retention and then with the default one.
fn catch_up(runtime: &Runtime, kafka: &Kafka, count: u64) -> io::Result<()> {
    let topic = "backlog";
    runtime.block_on(publish(&start_gateway(kafka, topic, &[])?, topic, count))?;

    let retention = (count * SHORT_RETENTION_BYTES_PER_RECORD).to_string();
    let short = [("FRAMEGATE_LIMITS__TOPIC_BYTES_MAX", retention.as_str())];
    for (name, limits) in [("short retention", &short[..]), ("default retention", &[])] {
        let path = format!("kafka catch-up, {count} records, {name}");
        let gateway = start_gateway(kafka, topic, limits)?;
        let started = Instant::now();
        let [first_mib, second_mib] = runtime.block_on(sample_memory(&gateway, count))?;
        print_metric(&path, "records per second", count as f64 / started.elapsed().as_secs_f64(), None, None);
        print_metric(&path, "highest RSS MiB, first half", first_mib, None, None);
        print_metric(&path, "highest RSS MiB, second half", second_mib, None, None);
        if limits.is_empty() {
            let growth_bytes = (second_mib - first_mib) * f64::from(1 << 20);
            print_metric(&path, "bytes per retained record", growth_bytes / (count as f64 / 2.0), None, None);
        } else {
            let target = (MEMORY_RATIO_TARGET, second_mib / first_mib <= MEMORY_RATIO_TARGET);
            print_metric(&path, "RSS MiB against the first half", second_mib, Some(first_mib), Some(target));
        }
    }
    Ok(())
}

fn start_gateway(kafka: &Kafka, topic: &str, limits: &[(&str, &str)]) -> io::Result<Server> {
    let [servers, topics] = [kafka.address(), topic].map(|item| json!([item]).to_string());
    let partitions = PARTITIONS.to_string();
    let engine = [
        ("FRAMEGATE_ENGINES__MAIN__KIND", "kafka"),
        ("FRAMEGATE_ENGINES__MAIN__SERVERS", &servers),
        ("FRAMEGATE_ENGINES__MAIN__TOPICS", &topics),
        ("FRAMEGATE_ENGINES__MAIN__PARTITIONS", &partitions),
    ];
    Server::framegate_with(&[&engine, limits].concat())
}

async fn publish(gateway: &Server, topic: &str, count: u64) -> io::Result<()> {
    let mut connection = Connection::open(&gateway.amqp).await?;
    connection.select_confirms().await?;
    let message = publish_to_topic(topic, &[b'x'; BODY_BYTES]);
    let body_offset = message.len() - 1 - BODY_BYTES;
    let encoder = Encoder::from_template(message, body_offset);
    publish_encoded(&mut connection, encoder, count, WINDOW).await.map(drop)
}

/// Waits until the gateway has read exactly `count` records. Returns its highest resident memory in MiB
/// during each half of them.
async fn sample_memory(gateway: &Server, count: u64) -> io::Result<[f64; 2]> {
    let mut highest_mib = [0.0; 2];
    let mut read = 0;
    let mut advanced_at = Instant::now();
    while read < count {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let current = poll_until(|| records_read(gateway))
            .ok_or_else(|| io::Error::other("the admin API does not report the engine"))?;
        let half = &mut highest_mib[usize::from(current > count / 2)];
        *half = (gateway.tree().rss_kib() as f64 / 1024.0).max(*half);
        if current > read {
            read = current;
            advanced_at = Instant::now();
        }
        if read > count || advanced_at.elapsed() > RUN_TIMEOUT {
            return Err(io::Error::other(format!("the gateway read {read} records: expected {count}")));
        }
    }
    Ok(highest_mib)
}

/// Counts the records that the gateway has copied from Kafka, except those sent to the poison topic.
fn records_read(gateway: &Server) -> Option<u64> {
    let response = get(&gateway.http, "/admin/v1/engines").ok()?;
    let status: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
    let copied =
        |partition: &Value| Some(partition["records_read"].as_u64()? - partition["poisoned"].as_u64()?);
    status["engines"][0]["partitions"].as_array()?.iter().map(copied).sum()
}
