//! How time, disk writes and memory grow with job logs, listings, results and A2A tasks. Each workload runs at a base
//! size and at ten times that size, each time on a new server.

use std::io;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::jobs::wire::{Connection, Request, decode};
use crate::options::Options;
use crate::publisher::read_response;
use crate::servers::Server;

/// Names and base sizes.
const WORKLOADS: [(&str, usize); 4] =
    [("logs", 10), ("listing", 20_000), ("results", 2000), ("a2a-tasks", 200)];
/// Ten times the input costs 10 times the CPU if growth is linear, and 100 times if it is quadratic.
const CPU_RATIO_MAX: f64 = 30.0;
/// Shorter CPU times are too close to the clock resolution to compare.
const CPU_SECONDS_MIN: f64 = 0.05;
const BATCH: usize = 100;
const PAGE: usize = 1000;
/// The server updates its memory gauges once a second.
const GAUGE_DELAY: Duration = Duration::from_millis(2500);

/// Runs the workloads that `--only` selects. `--quick` divides the sizes by ten.
///
/// # Errors
/// The server does not start or gives an unexpected reply.
pub(crate) async fn run(options: &Options) -> io::Result<()> {
    for (name, base) in WORKLOADS {
        if options.only.as_deref().is_some_and(|only| !name.contains(only)) {
            continue;
        }
        let mut cpu_seconds = Vec::new();
        for scale in [1, 10] {
            let count = base * scale / if options.quick { 10 } else { 1 };
            let server = Server::framegate()?;
            let mut connection = Connection::open(&server.native_address).await?;
            let mut measurement = match name {
                "logs" => measure_logs(&server, &mut connection, count).await,
                "listing" => measure_listing(&server, &mut connection, count).await,
                "results" => measure_results(&server, &mut connection, count).await,
                _ => measure_tasks(&server, count).await,
            }?;
            measurement["path"] = format!("growth {name} {scale}x").into();
            measurement["count"] = count.into();
            println!("{measurement}");
            cpu_seconds.extend(measurement["cpu_seconds"].as_f64());
        }
        if let [small, large] = cpu_seconds[..]
            && large > small.max(CPU_SECONDS_MIN) * CPU_RATIO_MAX
        {
            return Err(io::Error::other(format!("{name} is not linear: {small} s at 1x, {large} s at 10x")));
        }
    }
    Ok(())
}

/// Runs `work` and returns what it cost the server.
async fn measure(server: &Server, work: impl Future<Output = io::Result<()>>) -> io::Result<Value> {
    let written = || metric(server, "framegate_storage_written_bytes_total");
    let tree = server.tree();
    let written_before = written().await?;
    let started = Instant::now();
    let cpu_before = tree.cpu_seconds();
    work.await?;
    Ok(json!({
        "seconds": started.elapsed().as_secs_f64(),
        "cpu_seconds": tree.cpu_seconds() - cpu_before,
        "written_bytes": written().await? - written_before,
        "rss_kib": tree.rss_kib(),
        "peak_rss_kib": tree.peak_kib(),
    }))
}

/// Adds lines of 1 KB to one job.
async fn measure_logs(server: &Server, connection: &mut Connection, count: usize) -> io::Result<Value> {
    push(connection, 0..1).await?;
    measure(server, async {
        for _ in 0..count {
            let mut request = Request::new("AddLog", 2);
            request.text("id", "0");
            request.text("message", &"x".repeat(1000));
            call(connection, request).await?;
        }
        Ok(())
    })
    .await
}

/// Lists all jobs of a queue.
async fn measure_listing(server: &Server, connection: &mut Connection, count: usize) -> io::Result<Value> {
    for first in (0..count).step_by(PAGE) {
        push(connection, first..first + PAGE).await?;
    }
    measure(server, async {
        for offset in (0..count).step_by(PAGE) {
            let mut request = queue_request("GetJobs", 2);
            request.number("offset", offset as u32);
            request.number("limit", PAGE as u32);
            if !decode(&call(connection, request).await?)?
                .job_ids()
                .eq((offset..offset + PAGE).map(|id| id.to_string()))
            {
                return Err(io::Error::other(format!("wrong page at offset {offset}")));
            }
        }
        Ok(())
    })
    .await
}

/// Completes jobs with results of 10 KB, then obliterates their queue.
async fn measure_results(server: &Server, connection: &mut Connection, count: usize) -> io::Result<Value> {
    let result = "x".repeat(10_000);
    let mut measurement = measure(server, async {
        for first in (0..count).step_by(BATCH) {
            push(connection, first..first + BATCH).await?;
            let mut pull = queue_request("PULLB", 1);
            pull.number("count", BATCH as u32);
            let reply = call(connection, pull).await?;
            let pulled = decode(&reply)?;
            if pulled.job_ids().count() != BATCH {
                return Err(io::Error::other("incomplete batch"));
            }
            let mut ack = Request::new("ACKB", 2);
            ack.list("ids", BATCH);
            pulled.job_ids().for_each(|id| ack.put(id));
            ack.list("results", BATCH);
            (0..BATCH).for_each(|_| ack.put(&result));
            call(connection, ack).await?;
        }
        Ok(())
    })
    .await?;
    tokio::time::sleep(GAUGE_DELAY).await;
    measurement["index_bytes"] = metric(server, "framegate_index_bytes").await?.into();
    call(connection, queue_request("Obliterate", 0)).await?;
    tokio::time::sleep(GAUGE_DELAY).await;
    measurement["index_bytes_after_obliterate"] = metric(server, "framegate_index_bytes").await?.into();
    measurement["rss_kib_after_obliterate"] = server.tree().rss_kib().into();
    Ok(measurement)
}

/// Opens tasks of 100 KB that no agent answers. Tasks above the server's budget are refused.
async fn measure_tasks(server: &Server, count: usize) -> io::Result<Value> {
    http(server, "PUT /a2a/agents/bench/card?via=queue", r#"{"name":"bench"}"#).await?;
    let mut accepted = 0;
    let mut refusal = None;
    let mut measurement = measure(server, async {
        let send = |id: usize| async move {
            let parts = [json!({"text": "x".repeat(100_000)})];
            let message = json!({"messageId": id.to_string(), "role": "ROLE_USER", "parts": parts});
            let params = json!({"message": message, "configuration": {"returnImmediately": true}});
            let request = json!({"jsonrpc": "2.0", "id": id, "method": "SendMessage", "params": params});
            http(server, "POST /a2a/agents/bench", &request.to_string()).await
        };
        // Each call waits two seconds for the absent agent, so they run concurrently.
        let mut replies = stream::iter(0..count).map(send).buffer_unordered(100);
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(reply) if reply.contains(r#""result""#) => accepted += 1,
                Ok(reply) => refusal = Some(reply),
                Err(error) if error.kind() == io::ErrorKind::Other => refusal = Some(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    })
    .await?;
    if accepted == 0 {
        return Err(io::Error::other(format!("no task was accepted: {refusal:?}")));
    }
    measurement["accepted"] = accepted.into();
    measurement["refusal"] = refusal.into();
    Ok(measurement)
}

pub(crate) fn queue_request(command: &str, more_fields: u8) -> Request {
    let mut request = Request::new(command, 1 + more_fields);
    request.text("queue", "growth");
    request
}

pub(crate) async fn call(connection: &mut Connection, request: Request) -> io::Result<Vec<u8>> {
    connection.send(&request.packet()).await?;
    connection.reply().await
}

pub(crate) async fn push(connection: &mut Connection, ids: std::ops::Range<usize>) -> io::Result<()> {
    let mut request = queue_request("PUSHB", 1);
    request.list("jobs", ids.len());
    for id in ids {
        request.map(2);
        request.text("customId", &id.to_string());
        request.number("data", 1);
    }
    call(connection, request).await.map(drop)
}

async fn http(server: &Server, target: &str, body: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect(&server.http).await?;
    let request =
        format!("{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await?;
    read_response(&mut socket, &mut Vec::new()).await
}

pub(crate) async fn metric(server: &Server, name: &str) -> io::Result<u64> {
    let metrics = http(server, "GET /metrics", "").await?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| io::Error::other(format!("missing metric {name}")))
}
