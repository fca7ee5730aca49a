//! Measures the CPU cost of pushing, pulling and completing 256-byte jobs in batches of 100.
//!
//! Usage: `steady_jobs [jobs]`, or `tests/bench/run journal`. The broker runs in this process on a temporary
//! journal, whose cost is included. `tests/bench/README.md` has the command.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use framegate_broker::{
    Broker, Config, Connection, ConsumerId, Effect, JobAck, JobInfo, JobOptions, JobPull, JobReply,
    JobRequest, JobSelector, Name, NewJob, Outbox, Principal, Reply, Request, RequestId, Role,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::ShardStore;
use framegate_storage_journal::{Journal, Options};

const BATCH: u64 = 100;
const DATA_BYTES: usize = 256;

type BoxError = Box<dyn Error>;

fn main() -> Result<(), BoxError> {
    let jobs = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(200_000);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let dir = std::env::temp_dir().join(format!("framegate-steady-jobs-{}", std::process::id()));
    let outcome = runtime.block_on(run(jobs, &dir));
    let _ = std::fs::remove_dir_all(&dir);
    let (seconds, cpu) = outcome?;
    let cpu_us = cpu * 1e6 / jobs as f64;
    println!(
        "{{\"path\":\"jobs: pushed, pulled and completed\",\"jobs\":{jobs},\"jobs_per_s\":{:.0},\"cpu_us_per_job\":{cpu_us:.2}}}",
        jobs as f64 / seconds
    );
    Ok(())
}

/// Returns the CPU time of this process's running threads, or 0 without procfs.
fn cpu_seconds() -> f64 {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let nanoseconds: f64 = tasks
        .filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok())
        .filter_map(|text| text.split(' ').next()?.parse::<f64>().ok())
        .sum();
    nanoseconds / 1e9
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_default()
}

async fn call(
    (connection, outbox): &mut (Connection, Outbox),
    request: JobRequest,
) -> Result<JobReply, BoxError> {
    connection.submit(vec![(RequestId(1), Request::Job(Box::new(request)))]).await?;
    loop {
        for effect in outbox.recv().await.ok_or("the broker has stopped")? {
            if let Effect::Reply(_, result) = effect
                && let Reply::Job(reply) = result?
            {
                return Ok(reply);
            }
        }
    }
}

fn job(frame: &Frame) -> NewJob {
    NewJob {
        queue: name("jobs"),
        id: None,
        frame: frame.clone(),
        delay_ms: 0,
        created_ms: None,
        options: JobOptions::default(),
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}

/// Returns the elapsed wall time and CPU time in seconds.
async fn run(jobs: u64, dir: &Path) -> Result<(f64, f64), BoxError> {
    let store: Arc<dyn ShardStore> = Arc::new(Journal::open(Options::new(dir))?);
    let broker = Broker::start(store, Config::default())?;
    let mut client =
        broker.connect(&Principal::unrestricted(name("bench")), &name("/"), "bench", Role::Client)?;
    let attributes: [(&str, &str); 0] = [];
    let frame = Frame::build(FrameKind::Event, attributes, &vec![b'x'; DATA_BYTES], &FrameLimits::GATEWAY)?;
    let started = Instant::now();
    let cpu = cpu_seconds();
    for batch in 0..jobs / BATCH {
        call(&mut client, JobRequest::Push((0..BATCH).map(|_| job(&frame)).collect())).await?;
        let pull = JobPull {
            consumer: ConsumerId(batch as u32),
            queue: name("jobs"),
            max: BATCH as u32,
            wait_ms: 1000,
            lock_ms: Some(30_000),
            detach: false,
            selector: JobSelector::default(),
        };
        let JobReply::Pulled(pulled) = call(&mut client, JobRequest::Pull(pull)).await? else {
            return Err("unexpected reply to a pull".into());
        };
        if pulled.len() as u64 != BATCH {
            return Err(format!("pulled {} jobs, expected {BATCH}", pulled.len()).into());
        }
        let (connection, _) = &client;
        connection.written(pulled.iter().map(JobInfo::window_bytes).sum());
        let acks = pulled.into_iter().map(|info| JobAck {
            id: info.job.id,
            token: info.token,
            result: None,
            remove: None,
        });
        call(&mut client, JobRequest::Ack(acks.collect())).await?;
    }
    let measurement = (started.elapsed().as_secs_f64(), cpu_seconds() - cpu);
    drop(client);
    broker.stop().await?;
    Ok(measurement)
}
