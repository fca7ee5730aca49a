//! Streams chunks from one AMQP agent to many A2A clients.
//!
//! The agent sends the next chunk only after every client has received the previous one, so the server cannot
//! batch a client's chunks into one write. A run fails unless every chunk arrives once and in order. Repeated
//! waves with a short task retention show whether memory grows.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::amqp::wire::{Connection, Incoming, ack_up_to, parse_correlation_id, reply};
use crate::load::bodies;
use crate::options::Options;
use crate::publisher::{Progress, read_response};
use crate::report::Measurement;
use crate::servers::Server;
use crate::subscriber::{Handshake, read};

const STREAMS: u64 = 1000;
const CHUNKS: u64 = 100;
/// Number of waves. A wave opens all streams, sends all chunks and waits until the tasks have expired.
const WAVES: u64 = 4;
/// Maximum number of streams being opened concurrently.
const OPENING_MAX: u64 = 64;
/// Maximum server CPU time per chunk, in microseconds.
const CPU_TARGET_US: f64 = 12.0;
/// Maximum ratio of the memory after a wave to the memory after the first wave.
const MEMORY_TARGET: f64 = 1.1;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const AGENT_PATH: &str = "/a2a/agents/bench";
const REQUEST_QUEUE: &str = "a2a/agents/bench/requests";
const REPLY_QUEUE: &str = "framegate.reply.a2a";

/// Runs all waves against one server.
pub(crate) fn run(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let streams = options.subscribers.unwrap_or(if options.quick { 100 } else { STREAMS });
    let server = Server::framegate_with(&[("FRAMEGATE_PROTOCOLS__A2A__KEEP_S", "1")])?;
    runtime.block_on(register(&server.http))?;
    let mut rss_per_wave_kib = Vec::new();
    for wave in 1..=WAVES {
        let mut measurement = runtime.block_on(run_wave(&server, wave, streams))?;
        measurement.path = format!("a2a-stream {streams} streams, wave {wave}");
        measurement.print();
        rss_per_wave_kib.push(server.tree().rss_kib() as f64);
        let cpu = measurement.cpu_us();
        let growth = rss_per_wave_kib[rss_per_wave_kib.len() - 1] / rss_per_wave_kib[0];
        let verdict = |ok: bool| if ok { "met" } else { "missed" };
        let cpu_met = verdict(cpu <= CPU_TARGET_US);
        let memory_met = verdict(growth <= MEMORY_TARGET);
        println!(
            "{}",
            json!({"path": measurement.path, "cpu_aim_us": CPU_TARGET_US, "cpu": cpu_met, "memory_growth": growth, "memory": memory_met})
        );
        eprintln!(
            "{cpu:.1} us per chunk (target {CPU_TARGET_US}: {cpu_met}), memory {growth:.2}x the first wave (target {MEMORY_TARGET}: {memory_met})"
        );
    }
    Ok(())
}

async fn register(address: &str) -> io::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    let card = r#"{"name":"bench"}"#;
    let head = format!(
        "PUT {AGENT_PATH}/card?via=queue HTTP/1.1\r\nHost: bench\r\nContent-Length: {}\r\n\r\n",
        card.len()
    );
    socket.write_all(format!("{head}{card}").as_bytes()).await?;
    read_response(&mut socket, &mut Vec::new()).await.map(drop)
}

fn handshake(wave: u64, number: u64) -> Handshake {
    let message =
        json!({"messageId": format!("{wave}-{number}"), "role": "ROLE_USER", "parts": [{"text": "go"}]});
    let request = json!({"jsonrpc": "2.0", "id": number, "method": "SendStreamingMessage", "params": {"message": message}});
    let request = request.to_string();
    let head =
        format!("POST {AGENT_PATH} HTTP/1.1\r\nHost: bench\r\nContent-Length: {}\r\n\r\n", request.len());
    Handshake {
        request: head + &request,
        head_marker: "\r\n\r\n",
        subscribe_message: Vec::new(),
        ready_marker: "\r\n\r\n",
    }
}

async fn run_wave(server: &Server, wave: u64, streams: u64) -> io::Result<Measurement> {
    let progress = Arc::new(Progress::new(streams, CHUNKS));
    let bodies = bodies(CHUNKS);
    let mut agent = Connection::open(&server.amqp).await?;
    agent.consume(REQUEST_QUEUE, "agent", Some(u16::MAX)).await?;
    let mut readers = Vec::new();
    for number in 0..streams {
        let handshake = Arc::new(handshake(wave, number));
        let socket = handshake.connect(&server.http).await?;
        readers.push(tokio::spawn(read(
            socket,
            handshake,
            Arc::clone(&progress),
            Arc::clone(&bodies),
            number % 16 == 0,
        )));
        progress.ready((number + 1).saturating_sub(OPENING_MAX)).await?;
    }
    progress.ready(streams).await?;
    let mut correlation_ids = Vec::new();
    while correlation_ids.len() < streams as usize {
        agent
            .read(|incoming| {
                if let Incoming::Header { properties, .. } = incoming {
                    let correlation_id = parse_correlation_id(properties);
                    correlation_ids.push(
                        correlation_id.ok_or_else(|| io::Error::other("request has no correlation id"))?,
                    );
                }
                Ok(())
            })
            .await?;
    }
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    let mut out = Vec::new();
    for (number, body) in bodies.iter().enumerate() {
        progress.wait_for_deliveries(number as u64).await?;
        out.clear();
        for correlation_id in &correlation_ids {
            out.extend(reply(REPLY_QUEUE, correlation_id, "text/plain", body));
        }
        progress.published(number);
        agent.write(&out).await?;
    }
    let mut latencies_us = Vec::new();
    for reader in readers {
        latencies_us.extend(reader.await.map_err(io::Error::other)??.0);
    }
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = server.tree().cpu_seconds() - cpu;
    let final_update = br#"{"statusUpdate":{"status":{"state":"TASK_STATE_COMPLETED"}}}"#;
    out.clear();
    for correlation_id in &correlation_ids {
        out.extend(reply(REPLY_QUEUE, correlation_id, "application/json", final_update));
    }
    out.extend(ack_up_to(0));
    agent.write(&out).await?;
    wait_for_task_expiry(&server.http).await?;
    Ok(Measurement {
        server: server.name,
        count: streams * CHUNKS,
        seconds,
        cpu_seconds,
        peak_kib: server.tree().peak_kib(),
        latencies_us,
        ..Measurement::default()
    })
}

/// Waits until the gateway has expired every task.
async fn wait_for_task_expiry(address: &str) -> io::Result<()> {
    for _ in 0..600 {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(b"GET /admin/v1/views HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        let response = read_response(&mut socket, &mut Vec::new()).await?;
        if response.contains(r#""total":0"#) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(io::Error::other("completed tasks did not expire"))
}
