//! How many topics, subscriptions and streams a server with the default settings holds.

pub(crate) mod socket;
pub(crate) mod streams;
pub(crate) mod subscriptions;
pub(crate) mod topics;

use std::io;
use std::time::Instant;

use serde_json::{Value, json};

use crate::report::median;
use crate::servers::{Server, get};

/// The clients that connect at the same time.
const CONNECTING_MAX: usize = 64;
/// What an operator or a monitoring system requests, by the name of its figure.
const MONITORING: [(&str, &str); 4] = [
    ("scrape_ms", "/metrics"),
    ("overview_ms", "/admin/v1/overview"),
    ("list_page_ms", "/admin/v1/topics?sort=name&offset=500&max=50"),
    ("flow_ms", "/admin/v1/flow"),
];

/// Returns the median time of five requests to each monitoring route.
fn time_monitoring(server: &Server) -> io::Result<Value> {
    let mut figures = json!({});
    for (name, path) in MONITORING {
        let mut times_ms = Vec::new();
        for _ in 0..5 {
            // The server spaces out scrapes, and that pause is not their cost.
            server.tree().wait_until_idle();
            let started = Instant::now();
            fetch(server, path)?;
            times_ms.push(started.elapsed().as_secs_f64() * 1e3);
        }
        figures[name] = median(times_ms).into();
    }
    Ok(figures)
}

/// Returns the body of a successful `GET` request.
fn fetch(server: &Server, path: &str) -> io::Result<String> {
    let response = get(&server.http, path)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("GET {path} failed: {response:.500}"))),
    }
}

/// Fails unless the number at `pointer` in the overview is `expected`.
fn check_overview(server: &Server, pointer: &str, expected: u64) -> io::Result<()> {
    let overview: Value = serde_json::from_str(&fetch(server, "/admin/v1/overview")?)?;
    match overview.pointer(pointer).and_then(Value::as_u64) {
        Some(found) if found == expected => Ok(()),
        found => Err(io::Error::other(format!("{pointer} of the overview is {found:?}, not {expected}"))),
    }
}

/// Prints a figure with the most that it may be.
fn print_target(path: &str, name: &str, value: f64, max: f64) {
    println!(
        "{}",
        json!({"path": path, name: value, format!("{name}_max"): max, "target_met": value <= max})
    );
    eprintln!("{path}: {name} is {value:.2}, and the target is at most {max}");
}

fn megabytes(kib: u64) -> f64 {
    kib as f64 * 1024.0 / 1e6
}
