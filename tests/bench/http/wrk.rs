//! HTTP publishing with wrk: 64 keep-alive connections post to one topic that has no subscribers.

use std::io;
use std::time::Duration;

use serde::Deserialize;

use crate::pubsub::ServerKind;
use crate::report::{Measurement, P50, P99};
use crate::tools::{json_output, tool_path, with_time_limit};

#[derive(Deserialize)]
struct Output {
    count: u64,
    errors: u64,
    seconds: f64,
    p50_us: f64,
    p99_us: f64,
}

pub(super) fn measure(kind: ServerKind, duration: Duration) -> io::Result<Measurement> {
    let server = kind.start(&[])?;
    let script = server.home().join("publish.lua");
    std::fs::write(&script, include_str!("../clients/publish.lua"))?;
    let mut command = with_time_limit(&tool_path("wrk", "usr/bin/wrk")?, duration + Duration::from_secs(30));
    command
        .env("LD_LIBRARY_PATH", tool_path("wrk", &format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH))?)
        .args(["--threads", "1", "--connections", "64", "--duration", &duration.as_secs().to_string()])
        .arg("--script")
        .arg(script)
        .arg(format!("http://{}{}", server.http, kind.publish_path("bench")));
    let cpu = server.tree().cpu_seconds();
    let Output { count, errors, seconds, p50_us, p99_us } = json_output(&mut command)?;
    if errors > 0 {
        return Err(io::Error::other(format!("wrk counted {errors} errors in {count} requests")));
    }
    Ok(Measurement { figures: vec![(P50, p50_us), (P99, p99_us)], ..server.measurement(count, seconds, cpu) })
}
