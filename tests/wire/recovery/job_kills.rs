//! Kills the server and its worker processes. Every job must complete, and according to the workers' logs two
//! attempts may overlap only after a lock has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use harness::bunqueue::{Bunqueue, Value, map};
use harness::{Gateway, wait_until};

const LOCK_MS: u64 = 1000;
const WORKERS: usize = 3;
const JOBS_PER_ROUND: usize = 40;

/// An attempt from a worker's log, in Unix microseconds. It has no `end` if the worker was killed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Attempt {
    token: String,
    begin: u64,
    end: Option<u64>,
    /// When the lock was last requested, which is a lower bound for its start.
    lock_requested: u64,
}

/// A worker and its log; killed on drop.
struct Worker {
    process: Child,
    log: PathBuf,
}

impl Worker {
    fn start(gateway: &Gateway, number: usize) -> Self {
        let log = gateway.home().join(format!("worker-{number}"));
        let process = Command::new(harness::gateway::binary().with_file_name("framegate-job-worker"))
            .arg(gateway.home().join("ports.json"))
            .arg(&log)
            .arg(LOCK_MS.to_string())
            .stdin(Stdio::null())
            .spawn()
            .expect("worker starts");
        Self { process, log }
    }

    fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Parses worker logs into attempts by job id.
fn parse_attempts<'a>(logs: impl IntoIterator<Item = &'a Path>) -> BTreeMap<String, Vec<Attempt>> {
    let mut by_job: BTreeMap<String, Vec<Attempt>> = BTreeMap::new();
    for log in logs {
        for line in std::fs::read_to_string(log).unwrap_or_default().lines() {
            let columns: Vec<&str> = line.split(' ').collect();
            let time = |index: usize| columns[index].parse::<u64>().expect("a time");
            let job_attempts = by_job.entry(columns[1].to_owned()).or_default();
            let token = columns[2];
            if columns[0] == "begin" {
                let begin = time(3);
                let lock_requested = time(4);
                job_attempts.push(Attempt { token: token.to_owned(), begin, end: None, lock_requested });
                continue;
            }
            let current = job_attempts
                .iter_mut()
                .find(|attempt| attempt.token == token)
                .expect("a begin line for the token");
            match columns[0] {
                "renew" => current.lock_requested = time(3),
                "end" => current.end = Some(time(3)),
                _ => panic!("{line}"),
            }
        }
    }
    by_job
}

/// Checks that a job's attempts are mutually exclusive. `stalls` is the number of its locks that expired,
/// each of which permits one overlap.
fn check_attempts(id: &str, attempts: &[Attempt], stalls: u64) -> Result<(), String> {
    let mut ordered = attempts.to_vec();
    ordered.sort_by_key(|attempt| attempt.begin);
    let tokens: BTreeSet<&str> = ordered.iter().map(|attempt| attempt.token.as_str()).collect();
    if tokens.len() != ordered.len() {
        return Err(format!("{id}: a token was reused: {ordered:?}"));
    }
    if !ordered.iter().any(|attempt| attempt.end.is_some()) {
        return Err(format!("{id}: no attempt finished: {ordered:?}"));
    }
    let mut overlaps = 0;
    for (index, later) in ordered.iter().enumerate() {
        let concurrent: Vec<&Attempt> =
            ordered[..index].iter().filter(|a| a.end.unwrap_or(0) > later.begin).collect();
        if let Some(earlier) = concurrent.iter().find(|a| a.lock_requested + LOCK_MS * 1000 > later.begin) {
            return Err(format!("{id}: {later:?} began under the lock of {earlier:?}"));
        }
        overlaps += u64::from(!concurrent.is_empty());
    }
    if overlaps > stalls {
        return Err(format!("{id}: {overlaps} overlaps, but {stalls} expired locks: {ordered:?}"));
    }
    Ok(())
}

/// Pushes the jobs of one round and returns their ids.
fn push(gateway: &Gateway, round: usize) -> Vec<String> {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let ids: Vec<String> = (0..JOBS_PER_ROUND).map(|n| format!("r{round}-{n}")).collect();
    let jobs: Vec<Value> = ids
        .iter()
        .enumerate()
        .map(|(n, id)| {
            // Two jobs outlast their lock, and one of them renews it.
            let ms = if n % 20 == 7 { LOCK_MS * 3 / 2 } else { 5 + (n as u64 * 37) % 60 };
            let data = map([("ms", (ms as f64).into()), ("renews", (n > 20).into())]);
            map([("customId", id.as_str().into()), ("data", data), ("maxAttempts", 1000.into())])
        })
        .collect();
    let reply = client.ok("PUSHB", [("queue", "work".into()), ("jobs", jobs.into())]);
    assert_eq!(reply.get("ids").list().len(), JOBS_PER_ROUND);
    ids
}

/// Counts the attempts in progress on running workers.
fn open_attempts(workers: &[Worker]) -> usize {
    let by_job = parse_attempts(workers.iter().map(|worker| worker.log.as_path()));
    by_job.values().flatten().filter(|attempt| attempt.end.is_none()).count()
}

#[test]
fn kills_never_lose_a_job_or_break_its_lock() {
    let rounds = std::env::var("JOB_KILL_ROUNDS").ok().and_then(|n| n.parse().ok()).unwrap_or(8);
    let mut gateway = Gateway::start();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let stall_config = map([("maxStalls", 1000.into())]);
    client.ok("SetStallConfig", [("queue", "work".into()), ("config", stall_config)]);
    let mut workers_started = WORKERS;
    let mut workers: Vec<Worker> = (0..WORKERS).map(|n| Worker::start(&gateway, n)).collect();
    let mut logs: Vec<PathBuf> = workers.iter().map(|worker| worker.log.clone()).collect();
    let mut pushed = Vec::new();
    let mut interrupted = 0;
    for round in 0..rounds {
        let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
        wait_until("most jobs of earlier rounds are taken", || {
            let counts = client.ok("GetJobCounts", [("queue", "work".into())]);
            (counts.get("counts").get("waiting").number() < JOBS_PER_ROUND as f64).then_some(())
        });
        pushed.extend(push(&gateway, round));
        // The kill must interrupt active attempts.
        wait_until("two active attempts", || (open_attempts(&workers) >= 2).then_some(()));
        if round % 3 == 2 {
            let index = round % WORKERS;
            workers[index].kill();
            workers[index] = Worker::start(&gateway, workers_started);
            logs.push(workers[index].log.clone());
            workers_started += 1;
        } else {
            gateway.kill();
            interrupted += open_attempts(&workers);
            gateway = gateway.kill_and_restart();
        }
    }
    assert!(interrupted > 0, "no kill interrupted an attempt");
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    wait_until("every job completes", || {
        let counts = client.ok("GetJobCounts", [("queue", "work".into())]);
        let completed = counts.get("counts").get("completed").number();
        (completed as usize == pushed.len()).then_some(())
    });
    let by_job = parse_attempts(logs.iter().map(PathBuf::as_path));
    let mut stalled = 0;
    for id in &pushed {
        let job = client.ok("GetJob", [("id", id.as_str().into())]).get("job").clone();
        assert_eq!(job.get("state").text(), "completed", "{job:?}");
        let stalls = job.get("stallCount").number() as u64;
        stalled += u64::from(stalls > 0);
        check_attempts(id, by_job.get(id).map_or(&[][..], Vec::as_slice), stalls)
            .expect("attempts should be exclusive");
    }
    assert!(stalled > 0, "the test must exercise lock expiry");
    assert!(by_job.keys().all(|id| pushed.contains(id)), "a worker received an unknown job");
    println!("rounds: {rounds}, jobs: {}, with an expired lock: {stalled}", pushed.len());
}

#[test]
fn checker_detects_overlaps_reused_tokens_and_unfinished_jobs() {
    let attempt =
        |token: &str, begin, end| Attempt { token: token.to_owned(), begin, end, lock_requested: begin };
    let lock_us = LOCK_MS * 1000;
    let sequential = [attempt("a", 1, Some(5)), attempt("b", 5, Some(9))];
    assert_eq!(check_attempts("j", &sequential, 0), Ok(()));
    let killed_and_retried = [attempt("a", 1, None), attempt("b", 2, Some(9))];
    assert_eq!(check_attempts("j", &killed_and_retried, 0), Ok(()), "a killed attempt does not overlap");
    let one_overlap = [attempt("a", 1, Some(lock_us + 5)), attempt("b", lock_us + 1, Some(lock_us + 9))];
    assert!(check_attempts("j", &one_overlap, 0).is_err(), "an overlap requires an expired lock");
    assert_eq!(check_attempts("j", &one_overlap, 1), Ok(()));
    let two_overlaps = [
        attempt("a", 1, Some(3 * lock_us)),
        one_overlap[1].clone(),
        attempt("c", 2 * lock_us, Some(2 * lock_us + 7)),
    ];
    assert!(check_attempts("j", &two_overlaps, 1).is_err());
    let mut renewed = one_overlap;
    renewed[0].lock_requested = 2;
    assert!(check_attempts("j", &renewed, 1).is_err(), "the lock was renewed");
    let under_lock = [attempt("a", 1, Some(9)), attempt("b", 4, Some(5))];
    assert!(check_attempts("j", &under_lock, 1).is_err());
    assert!(check_attempts("j", &[attempt("a", 1, Some(2)), attempt("a", 3, Some(4))], 9).is_err());
    assert!(check_attempts("j", &[attempt("a", 1, None)], 9).is_err());
}
