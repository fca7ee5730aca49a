//! A worker process for crash tests: `framegate-job-worker PORTS_FILE LOG LOCK_MS`.
//!
//! The worker pulls two jobs at a time from the queue `work`. A job's data gives the duration of its first
//! attempt and whether to renew the lock. The log has these lines, with times in Unix microseconds:
//!
//! - `begin ID TOKEN TIME REQUESTED`: received a job that was requested at `REQUESTED`.
//! - `renew ID TOKEN REQUESTED`: renewed the lock.
//! - `end ID TOKEN TIME`: finished the job.
//!
//! If the server dies, the worker finishes its jobs and acknowledges them after reconnecting. It exits when
//! the directory of the ports file is removed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::bunqueue::{Bunqueue, Value, map};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [ports, log, lock_ms] = &arguments[..] else { return ExitCode::from(2) };
    let (Ok(log), Ok(lock_ms)) = (OpenOptions::new().create(true).append(true).open(log), lock_ms.parse())
    else {
        return ExitCode::from(2);
    };
    let mut worker = Worker { log, lock_ms, owner: format!("w{}", std::process::id()), unacked: Vec::new() };
    while Path::new(ports).parent().is_some_and(Path::exists) {
        // A restarted server listens on a new port.
        if worker.serve(Path::new(ports)).is_err() {
            pause(Duration::from_millis(10));
        }
    }
    ExitCode::SUCCESS
}

struct Worker {
    log: File,
    lock_ms: f64,
    owner: String,
    /// The id and token of each finished job that has not been acknowledged.
    unacked: Vec<(String, String)>,
}

impl Worker {
    /// Works until the connection breaks.
    fn serve(&mut self, ports: &Path) -> io::Result<()> {
        let address =
            bunqueue_address(&fs::read_to_string(ports)?).ok_or_else(|| io::Error::other("no address"))?;
        let mut server = Bunqueue::try_connect(&address)?;
        loop {
            while let Some((id, token)) = self.unacked.last().cloned() {
                // The reply is ignored: if the lock has expired, another worker owns the job.
                let ack = [("id", id.into()), ("token", token.into())];
                server.try_call("ACK", map(ack))?;
                self.unacked.pop();
            }
            let pull = [
                ("queue", "work".into()),
                ("count", 2.into()),
                ("owner", self.owner.as_str().into()),
                ("lockTtl", self.lock_ms.into()),
                ("timeout", 100.into()),
            ];
            let requested_at = now_us()?;
            let reply = server.try_call("PULLB", map(pull))?;
            let Value::List(jobs) = reply.get("jobs") else { continue };
            for (index, job) in jobs.iter().enumerate() {
                let id = job.get("id").text();
                let token = reply.get("tokens").at(index).text();
                self.log_line(&format!("begin {id} {token} {} {requested_at}", now_us()?))?;
            }
            for (index, job) in jobs.iter().enumerate() {
                let token = reply.get("tokens").at(index).text().to_owned();
                self.work(&mut server, job, token)?;
            }
        }
    }

    fn work(&mut self, server: &mut Bunqueue, job: &Value, token: String) -> io::Result<()> {
        let id = job.get("id").text().to_owned();
        let renews = *job.get("data").get("renews") == true.into();
        // A retry finishes before its lock expires.
        let is_first = *job.get("attempts") == 0.into();
        let duration_ms = if is_first || renews { job.get("data").get("ms").number() } else { 5.0 };
        let end = Instant::now() + Duration::from_millis(duration_ms as u64);
        let renew_interval = Duration::from_millis(self.lock_ms as u64 / 4);
        let mut is_connected = true;
        loop {
            let remaining = end.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }
            pause(remaining.min(if renews { renew_interval } else { remaining }));
            if renews && is_connected {
                let heartbeat = [("id", id.as_str().into()), ("token", token.as_str().into())];
                let requested_at = now_us()?;
                match server.try_call("JobHeartbeat", map(heartbeat)) {
                    Ok(reply) if *reply.get("ok") == true.into() => {
                        self.log_line(&format!("renew {id} {token} {requested_at}"))?;
                    }
                    Ok(_) => {}
                    Err(_) => is_connected = false,
                }
            }
        }
        self.log_line(&format!("end {id} {token} {}", now_us()?))?;
        self.unacked.push((id, token));
        Ok(())
    }

    /// Appends a line to the log with a single write, so that a kill cannot leave a partial line.
    fn log_line(&mut self, line: &str) -> io::Result<()> {
        self.log.write_all(format!("{line}\n").as_bytes())
    }
}

/// Microseconds since 1970.
fn now_us() -> io::Result<u128> {
    SystemTime::now().duration_since(UNIX_EPOCH).map(|since| since.as_micros()).map_err(io::Error::other)
}

/// Extracts the bunqueue listener's address from a ports file.
fn bunqueue_address(ports: &str) -> Option<String> {
    let ports: serde_json::Value = serde_json::from_str(ports).ok()?;
    Some(ports["bunqueue"].as_str()?.to_owned())
}

#[expect(clippy::disallowed_methods, reason = "simulates work and paces reconnection")]
fn pause(time: Duration) {
    std::thread::sleep(time);
}
