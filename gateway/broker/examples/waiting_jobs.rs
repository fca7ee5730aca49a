//! Measures memory per waiting job and restart time, and checks that every job is recovered.
//!
//! Usage: `waiting_jobs [jobs]`, or `tests/bench/run waiting-jobs`. The broker runs in this process on a
//! temporary journal. A third of the jobs are ready, a third have one of ten priorities, and a third are
//! delayed by an hour. Each has a unique key and 100 bytes of data. The run is repeated with a queue a
//! hundredth of the size, to check that pull cost does not grow with depth. `tests/bench/README.md` has the
//! command.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use framegate_broker::{
    BackoffStrategy, Broker, Config, Connection, ConsumerId, Effect, JobBackoff, JobCounts, JobInfo,
    JobOptions, JobPull, JobReply, JobRequest, JobUnique, Name, NewJob, Outbox, Principal, Reply, Request,
    RequestId, Role,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::{ShardStore, StoreError};
use framegate_storage_journal::{Journal, Options};

const BATCH: u64 = 100;
const DATA_BYTES: usize = 100;
const PULLS: u64 = 10_000;
/// The ratio between the depths of the long and the short queue.
const DEPTH_RATIO: u64 = 100;
/// The highest acceptable ratio of slots scanned per pull between the two queues.
const TARGET_SCAN_RATIO: f64 = 1.1;
/// The queue depth at which the memory and startup targets apply.
const TARGET_JOBS: u64 = 1_000_000;
const TARGET_MB: f64 = 200.0;
const TARGET_START_S: f64 = 5.0;

type BoxError = Box<dyn Error>;

fn main() -> Result<(), BoxError> {
    let jobs = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(1_000_000);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let dir = std::env::temp_dir().join(format!("framegate-waiting-{}", std::process::id()));
    let mut scans = Vec::new();
    for jobs in [jobs, jobs / DEPTH_RATIO] {
        let outcome = runtime.block_on(run(jobs, &dir));
        let _ = std::fs::remove_dir_all(&dir);
        scans.push(outcome?);
    }
    let ratio = scans[0] / scans[1].max(f64::MIN_POSITIVE);
    eprintln!(
        "waiting jobs: {ratio:.2} times the slots scanned in a short queue (target {TARGET_SCAN_RATIO}): {}",
        verdict(ratio <= TARGET_SCAN_RATIO)
    );
    Ok(())
}

fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "missed" }
}

/// Memory of this process in MB; 0 where there is no procfs.
fn resident_mb() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kb = line.and_then(|line| line.split_whitespace().next()?.parse::<f64>().ok());
    kb.unwrap_or(0.0) * 1024.0 / 1e6
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_default()
}

struct Client {
    connection: Connection,
    outbox: Outbox,
    next: u64,
}

impl Client {
    async fn call(&mut self, request: JobRequest) -> Result<JobReply, BoxError> {
        self.next += 1;
        self.connection.submit(vec![(RequestId(self.next), Request::Job(Box::new(request)))]).await?;
        loop {
            for effect in self.outbox.recv().await.ok_or("the broker has stopped")? {
                if let Effect::Reply(_, result) = effect
                    && let Reply::Job(reply) = result?
                {
                    if let JobReply::Pulled(jobs) = &reply {
                        self.connection.written(jobs.iter().map(JobInfo::window_bytes).sum());
                    }
                    return Ok(reply);
                }
            }
        }
    }

    async fn counts(&mut self) -> Result<JobCounts, BoxError> {
        match self.call(JobRequest::Counts(name("jobs"))).await? {
            JobReply::Counts(counts) => Ok(counts),
            other => Err(format!("expected counts, got {other:?}").into()),
        }
    }
}

async fn start(dir: &Path) -> Result<(Broker, Client), BoxError> {
    // Tasks of the previous broker may still hold the directory lock.
    let journal = loop {
        match Journal::open(Options::new(dir)) {
            Err(StoreError::InUse { .. }) => tokio::task::yield_now().await,
            opened => break opened?,
        }
    };
    let store: Arc<dyn ShardStore> = Arc::new(journal);
    let broker = Broker::start(store, Config::default())?;
    let (connection, outbox) =
        broker.connect(&Principal::unrestricted(name("bench")), &name("/"), "bench", Role::Client)?;
    Ok((broker, Client { connection, outbox, next: 0 }))
}

fn job(number: u64, frame: &Frame) -> NewJob {
    let unique = JobUnique {
        key: Arc::from(format!("key-{number}")),
        until_ms: None,
        ttl_ms: None,
        extend: false,
        replace: false,
    };
    let options = JobOptions {
        priority: if number % 3 == 1 { (number / 3 % 10) as i32 + 1 } else { 0 },
        backoff: JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Exponential },
        remove_on_complete: true,
        unique: Some(unique),
        ..JobOptions::default()
    };
    let delay_ms = if number % 3 == 2 { 3_600_000 } else { 0 };
    NewJob {
        queue: name("jobs"),
        id: None,
        frame: frame.clone(),
        delay_ms,
        created_ms: None,
        options,
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}

/// Returns the number of slots scanned per pulled job.
async fn run(jobs: u64, dir: &Path) -> Result<f64, BoxError> {
    let (broker, mut client) = start(dir).await?;
    let empty_mb = resident_mb();
    let attributes: [(&str, &str); 0] = [];
    let frame = Frame::build(FrameKind::Event, attributes, &[b'x'; DATA_BYTES], &FrameLimits::GATEWAY)?;
    let started = Instant::now();
    for first in (0..jobs).step_by(BATCH as usize) {
        let batch = (first..jobs.min(first + BATCH)).map(|number| job(number, &frame)).collect();
        client.call(JobRequest::Push(batch)).await?;
    }
    let push_s = started.elapsed().as_secs_f64();
    let counts = client.counts().await?;
    if counts.waiting + counts.prioritized + counts.delayed != jobs {
        return Err(format!("pushed {jobs} jobs, found {counts:?}").into());
    }
    let full_mb = resident_mb();
    let gauge = |gauge: &AtomicU64| gauge.load(Relaxed) as f64 / 1e6;
    let index_mb = gauge(&broker.admin().metrics().index_bytes);
    let cache_mb = gauge(&broker.admin().metrics().cache_bytes);
    drop(client);
    broker.stop().await?;
    drop(broker);
    let started = Instant::now();
    let (broker, mut client) = start(dir).await?;
    let recovered = client.counts().await?;
    let start_s = started.elapsed().as_secs_f64();
    if recovered != counts {
        return Err(format!("{counts:?} before, and {recovered:?} after the start").into());
    }
    let started_mb = resident_mb();
    let scanned = || broker.admin().metrics().slots_looked_at.load(Relaxed);
    let started = Instant::now();
    let scanned_before = scanned();
    let mut pulled = 0;
    while pulled < PULLS.min(jobs / 2) {
        let max = BATCH as u32;
        let consumer = ConsumerId(1);
        let queue = name("jobs");
        let lock_ms = Some(30_000);
        let pull =
            JobPull { consumer, queue, max, wait_ms: 0, lock_ms, detach: true, selector: Default::default() };
        let JobReply::Pulled(batch) = client.call(JobRequest::Pull(pull)).await? else {
            return Err("unexpected reply to a pull".into());
        };
        if batch.is_empty() {
            return Err(format!("no job is ready after {pulled}").into());
        }
        pulled += batch.len() as u64;
    }
    let pull_us = started.elapsed().as_secs_f64() * 1e6 / pulled.max(1) as f64;
    let scans = (scanned() - scanned_before) as f64 / pulled.max(1) as f64;
    let bytes_per_job = (full_mb - empty_mb) * 1e6 / jobs as f64;
    println!(
        "{{\"path\":\"waiting jobs\",\"jobs\":{jobs},\"push_per_s\":{:.0},\"rss_mb\":{full_mb:.0},\"index_mb\":{index_mb:.0},\"cache_mb\":{cache_mb:.0},\"bytes_per_job\":{bytes_per_job:.0},\
         \"start_s\":{start_s:.2},\"rss_after_start_mb\":{started_mb:.0},\"us_per_pull\":{pull_us:.1},\"looks_per_pull\":{scans:.2}}}",
        jobs as f64 / push_s
    );
    if jobs >= TARGET_JOBS {
        eprintln!("waiting jobs: {full_mb:.0} MB (target {TARGET_MB}): {}", verdict(full_mb <= TARGET_MB));
        eprintln!(
            "waiting jobs: start in {start_s:.2} s (target {TARGET_START_S}): {}",
            verdict(start_s <= TARGET_START_S)
        );
    }
    drop(client);
    broker.stop().await?;
    Ok(scans)
}
