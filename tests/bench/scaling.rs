//! How the server's CPU time grows with the number of definitions, and with the offset of a page of jobs.

use std::io;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::growth::{call, push, queue_request};
use crate::options::Options;
use crate::publisher::read_response;
use crate::servers::Server;
use crate::{amqp, jobs};

/// Names and base sizes.
const TABLES: [(&str, usize); 5] =
    [("bindings", 5000), ("exchanges", 3000), ("users", 200), ("vhosts", 200), ("policies", 100)];
/// The target for ten times the definitions.
const TABLE_RATIO_MAX: f64 = 12.0;
const PIPELINE: usize = 500;
/// The queues that the policies are matched against.
const QUEUES: usize = 100;

const LISTS: [&str; 3] = ["pages bunqueue", "pages bunqueue waiting", "pages admin"];
/// The target for the last page against the first.
const PAGE_RATIO_MAX: f64 = 2.0;
const JOBS: usize = 200_000;
const PUSH_BATCH: usize = 1000;
const PAGE: usize = 50;
const PAGE_REQUESTS: usize = 200;

/// RabbitMQ's hash of the password `example`. A plain password would measure Argon2.
const PASSWORD_HASH: &str = "sha256:AQIDBNqPWfLAx13X5LdOjl1zwluJG4uJHJr0NhW9OfRzXA2A";
/// `admin:example`
const LOGIN: &str = "Authorization: Basic YWRtaW46ZXhhbXBsZQ==\r\n";

/// Runs the workloads that `--only` selects. `--quick` divides the sizes by ten.
///
/// # Errors
/// The server does not start, gives an unexpected reply or misses a target.
pub(crate) async fn run(options: &Options) -> io::Result<()> {
    let divisor = if options.quick { 10 } else { 1 };
    let mut missed: Vec<&str> = Vec::new();
    for (name, base) in TABLES.into_iter().filter(|(name, _)| options.selects(name)) {
        let counts = [base / divisor, 10 * base / divisor];
        let mut runs = Vec::new();
        for _ in 0..options.runs() {
            runs.push([create(name, counts[0]).await?, create(name, counts[1]).await?]);
        }
        missed.extend(report(name, ("count", counts), &runs, TABLE_RATIO_MAX));
    }
    if LISTS.iter().any(|name| options.selects(name)) {
        let server = Server::framegate()?;
        let count = JOBS / divisor;
        let mut connection = jobs::wire::Connection::open(&server.native_address).await?;
        for first in (0..count).step_by(PUSH_BATCH) {
            push(&mut connection, first..first + PUSH_BATCH).await?;
        }
        for name in LISTS.into_iter().filter(|name| options.selects(name)) {
            let offsets = [0, count - PAGE];
            let mut runs = Vec::new();
            for _ in 0..options.runs() {
                let first = read_pages(&server, name, count, offsets[0]).await?;
                runs.push([first, read_pages(&server, name, count, offsets[1]).await?]);
            }
            missed.extend(report(name, ("offset", offsets), &runs, PAGE_RATIO_MAX));
        }
    }
    // The times of a quick run are too short to judge.
    if missed.is_empty() || options.quick {
        return Ok(());
    }
    Err(io::Error::other(format!("above the target: {}", missed.join(", "))))
}

/// Prints the median CPU times at both sizes. Returns the name if their ratio is above `ratio_max`.
fn report<'a>(
    name: &'a str,
    (unit, sizes): (&str, [usize; 2]),
    runs: &[[f64; 2]],
    ratio_max: f64,
) -> Option<&'a str> {
    let seconds = [0, 1].map(|size| {
        let mut seconds: Vec<f64> = runs.iter().map(|run| run[size]).collect();
        seconds.sort_by(f64::total_cmp);
        seconds[seconds.len() / 2]
    });
    let path = format!("scaling {name}");
    let ratio = seconds[1] / seconds[0];
    println!(
        "{}",
        json!({"path": path, unit: sizes, "cpu_seconds": seconds, "ratio": ratio, "ratio_max": ratio_max})
    );
    (ratio > ratio_max).then_some(name)
}

/// Returns the CPU seconds that `work` costs an idle server.
async fn cpu_seconds(server: &Server, work: impl Future<Output = io::Result<()>>) -> io::Result<f64> {
    server.tree().wait_until_idle();
    let before = server.tree().cpu_seconds();
    work.await?;
    Ok(server.tree().cpu_seconds() - before)
}

/// Creates `count` definitions on a new server.
async fn create(table: &str, count: usize) -> io::Result<f64> {
    let server = Server::framegate()?;
    let names: Vec<String> = (0..count).map(|i| format!("name-{i}")).collect();
    let mut amqp = amqp::wire::Connection::open(&server.amqp).await?;
    for i in 0..QUEUES {
        amqp.declare(&format!("name-{i}.queue"), true, false).await?;
    }
    if matches!(table, "bindings" | "exchanges") {
        let work = async {
            for names in names.chunks(PIPELINE) {
                match table {
                    "bindings" => amqp.bind("name-0.queue", "amq.direct", names).await?,
                    _ => amqp.declare_exchanges(names).await?,
                }
            }
            Ok(())
        };
        return cpu_seconds(&server, work).await;
    }
    drop(amqp);
    let mut socket = TcpStream::connect(&server.http).await?;
    let permissions = json!([{"vhost": "*", "configure": ".*", "write": ".*", "read": ".*"}]);
    let admin =
        json!({"password_hash": PASSWORD_HASH, "tags": ["administrator"], "permissions": permissions});
    request(&mut socket, "PUT /admin/v1/users/admin", "", &admin.to_string()).await?;
    let work = async {
        for name in &names {
            let body = match table {
                "users" => json!({"password_hash": PASSWORD_HASH, "permissions": permissions}),
                "vhosts" => json!({}),
                _ => json!({"pattern": format!(r"^{name}\."), "definition": {"max-length": 1000}}),
            };
            request(&mut socket, &format!("PUT /admin/v1/{table}/{name}"), LOGIN, &body.to_string()).await?;
        }
        Ok(())
    };
    cpu_seconds(&server, work).await
}

/// Reads the page at `offset` repeatedly, and checks its jobs. Returns the CPU seconds per page.
async fn read_pages(server: &Server, list: &str, count: usize, offset: usize) -> io::Result<f64> {
    let mut connection = jobs::wire::Connection::open(&server.native_address).await?;
    let mut socket = TcpStream::connect(&server.http).await?;
    let is_admin = list.ends_with("admin");
    // The admin API lists the newest job first.
    let id = |position: usize| (if is_admin { count - 1 - position } else { position }).to_string();
    let expected: Vec<String> = (offset..offset + PAGE).map(id).collect();
    let work = async {
        for _ in 0..PAGE_REQUESTS {
            let is_expected = if is_admin {
                let target = format!("GET /admin/v1/job-queues/growth/jobs?offset={offset}&max={PAGE}");
                let page: Value = serde_json::from_str(&request(&mut socket, &target, "", "").await?)?;
                page["jobs"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(|job| job["id"].as_str())
                    .eq(expected.iter().map(String::as_str))
            } else {
                let is_filtered = list.ends_with("waiting");
                let mut get = queue_request("GetJobs", 2 + u8::from(is_filtered));
                get.number("offset", offset as u32);
                get.number("limit", PAGE as u32);
                if is_filtered {
                    get.text("state", "waiting");
                }
                let reply = call(&mut connection, get).await?;
                jobs::wire::decode(&reply)?.job_ids().eq(expected.iter().map(String::as_str))
            };
            if !is_expected {
                return Err(io::Error::other(format!("{list}: wrong page at offset {offset}")));
            }
        }
        Ok(())
    };
    Ok(cpu_seconds(server, work).await? / PAGE_REQUESTS as f64)
}

async fn request(socket: &mut TcpStream, target: &str, headers: &str, body: &str) -> io::Result<String> {
    let length = body.len();
    let request = format!(
        "{target} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n{body}"
    );
    socket.write_all(request.as_bytes()).await?;
    read_response(socket, &mut Vec::new()).await
}
