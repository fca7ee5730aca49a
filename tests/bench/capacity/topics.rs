//! A million topics with one retained event each: memory, restart, and the cost of a publish and of monitoring.

use std::io;
use std::time::Instant;

use futures_util::future::try_join_all;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::socket::{BODY_BYTES, Socket};
use super::{check_overview, fetch, print_target, time_monitoring};
use crate::options::Options;
use crate::publisher::read_response;
use crate::report::median;
use crate::servers::Server;

const BASELINE_TOPICS: u64 = 1000;
const BYTES_PER_TOPIC_MAX: f64 = 1024.0;
const RESTART_SECONDS_MAX: f64 = 10.0;
const CPU_RATIO_MAX: f64 = 1.5;
const PUBLISHERS: u64 = 64;
/// The publishes are measured in this many rounds, which alternate between the two servers.
const ROUNDS: u64 = 5;
/// A prime, so that its multiples visit all topics in a scattered order.
const STRIDE: u64 = 1_000_003;
/// The topics whose event is read after the restart.
const SAMPLES: u64 = 500;

fn topic(number: u64) -> String {
    format!("user.{number}")
}

/// `--count` is the number of topics.
pub(crate) async fn run(options: &Options) -> io::Result<()> {
    let count = options.count.unwrap_or(if options.quick { 20_000 } else { 1_000_000 });
    let path = format!("{count} topics");
    let small = Server::framegate()?;
    let mut large = Server::framegate()?;
    fill(&small, BASELINE_TOPICS).await?;

    let empty_kib = large.tree().rss_kib();
    let started = Instant::now();
    let bytes_per_topic = |kib: u64| kib.saturating_sub(empty_kib) as f64 * 1024.0 / count as f64;
    fill(&large, count).await?;
    let fill_seconds = started.elapsed().as_secs_f64();
    let tree = large.tree();
    tree.wait_until_idle();
    let rss_kib = tree.rss_kib();
    let peak_kib = tree.peak_kib();
    println!(
        "{}",
        json!({"path": path, "fill_seconds": fill_seconds, "rss_kib": rss_kib, "peak_rss_kib": peak_kib})
    );
    print_target(&path, "bytes_per_topic", bytes_per_topic(rss_kib), BYTES_PER_TOPIC_MAX);

    let (restart_seconds, _) = large.kill_and_restart(&[])?;
    print_target(&path, "restart_seconds", restart_seconds, RESTART_SECONDS_MAX);
    check_events(&large, count)?;
    let restarted = bytes_per_topic(large.tree().rss_kib());
    print_target(&path, "bytes_per_topic_after_restart", restarted, BYTES_PER_TOPIC_MAX);

    let servers = [(&small, BASELINE_TOPICS), (&large, count)];
    let each = if options.quick { 10 } else { 200 };
    let mut cpu_us = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for ((server, topics), cpu_us) in servers.iter().zip(&mut cpu_us) {
            cpu_us.push(measure_publishes(server, *topics, round * PUBLISHERS * each, each).await?);
        }
    }
    let cpu_us = cpu_us.map(|rounds| median(rounds).unwrap_or_default());
    for ((server, topics), cpu_us) in servers.into_iter().zip(cpu_us) {
        let mut figures = time_monitoring(server)?;
        figures["path"] = format!("{topics} topics").into();
        figures["cpu_us_per_publish"] = cpu_us.into();
        println!("{figures}");
    }
    print_target(&path, "cpu_ratio", cpu_us[1] / cpu_us[0], CPU_RATIO_MAX);
    Ok(())
}

async fn fill(server: &Server, count: u64) -> io::Result<()> {
    let mut socket = Socket::connect(&server.http).await?;
    socket.publish((0..count).map(|number| (topic(number), number))).await
}

/// Checks the totals, and reads the events of topics from the last to the first.
fn check_events(server: &Server, count: u64) -> io::Result<()> {
    check_overview(server, "/totals/topics", count)?;
    check_overview(server, "/messages/published", count)?;
    for number in (0..count).rev().step_by(count.div_ceil(SAMPLES) as usize) {
        let history = fetch(server, &format!("/v1/topics/{}/history", topic(number)))?;
        if !history.contains(&format!(r#""id":"{number}""#)) {
            return Err(io::Error::other(format!("{} has lost its event: {history}", topic(number))));
        }
    }
    Ok(())
}

/// Posts `each` events on every connection, one per request. Returns the server's CPU time per event in µs.
async fn measure_publishes(server: &Server, topics: u64, first: u64, each: u64) -> io::Result<f64> {
    let body = &"x".repeat(BODY_BYTES);
    let publish = |publisher: u64| async move {
        let mut socket = TcpStream::connect(&server.http).await?;
        let mut buffer = Vec::new();
        for number in (first + publisher * each..).take(each as usize) {
            let request = format!(
                "POST /v1/topics/{}/events HTTP/1.1\r\nHost: bench\r\nContent-Type: text/plain\r\n\
                 Content-Length: {BODY_BYTES}\r\n\r\n{body}",
                topic(number * STRIDE % topics)
            );
            socket.write_all(request.as_bytes()).await?;
            read_response(&mut socket, &mut buffer).await?;
        }
        io::Result::Ok(())
    };
    let before = server.tree().cpu_seconds();
    try_join_all((0..PUBLISHERS).map(publish)).await?;
    Ok((server.tree().cpu_seconds() - before) * 1e6 / (PUBLISHERS * each) as f64)
}
