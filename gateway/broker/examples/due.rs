//! Measures timer lateness and CPU use when 100,000 messages or jobs become due within one second.
//!
//! Each kind of timer is measured separately; the job case adds 10,000 schedules. The broker and one consumer
//! run in this process on a temporary journal with the real clock, so the CPU figure includes the consumer.
//! Run with `tests/bench/run due`; `tests/bench/README.md` describes the workload.

use std::error::Error;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use framegate_broker::{
    BackoffStrategy, Broker, Config, Connection, Consume, ConsumerId, Define, Delivery, Distribution, Effect,
    GroupSpec, GroupStart, JobBackoff, JobOptions, JobRequest, Lease, Member, Name, NewJob, NewSchedule,
    Outbox, Outcome, Position, Principal, Publish, QueueProperties, QueueSpec, Request, RequestId, Retry,
    Role, Settle, Timing,
};
use framegate_frame::{Frame, FrameKind, Limits as FrameLimits};
use framegate_storage::ShardStore;
use framegate_storage_journal::{Journal, Options};

/// The number of messages. All become due within `SPREAD_MS`.
const MESSAGES: u64 = 100_000;
const SPREAD_MS: u64 = 1000;
/// The number of schedules that fire in the same period.
const SCHEDULES: u64 = 10_000;
/// The lead time before the first deadline, long enough to publish every message.
const LEAD_MS: u64 = 6000;
/// The lead time for jobs, which take longer to write.
const JOBS_LEAD_MS: u64 = 15_000;
/// Requests per batch.
const BATCH: u64 = 250;

/// The case that includes schedules.
const JOBS_CASE: &str = "delayed jobs and schedules";

type BoxError = Box<dyn Error>;

fn main() -> Result<(), BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    for case in ["delay", "time to live, dead letter", "group retry", JOBS_CASE] {
        let dir = std::env::temp_dir().join(format!("framegate-due-{}", std::process::id()));
        let measurement = runtime.block_on(run(case, &dir));
        let _ = std::fs::remove_dir_all(&dir);
        let Measurement { mut lateness_ms, seconds, cpu_seconds: cpu } = measurement?;
        lateness_ms.sort_unstable();
        let quantile = |share: f64| {
            lateness_ms.get(((lateness_ms.len() as f64 * share) as usize).min(lateness_ms.len() - 1)).copied()
        };
        let min = quantile(0.0);
        let p50 = quantile(0.5);
        let p99 = quantile(0.99);
        let max = quantile(1.0);
        let early = lateness_ms.iter().filter(|lateness_ms| **lateness_ms < 0).count();
        println!(
            "{{\"path\":\"due: {case}\",\"count\":{},\"early\":{early},\"late_min_ms\":{},\"late_p50_ms\":{},\
             \"late_p99_ms\":{},\"late_max_ms\":{},\"seconds\":{seconds:.2},\"cores\":{:.2}}}",
            lateness_ms.len(),
            min.unwrap_or(0),
            p50.unwrap_or(0),
            p99.unwrap_or(0),
            max.unwrap_or(0),
            cpu / seconds
        );
        let verdict = |is_met: bool| if is_met { "met" } else { "missed" };
        eprintln!(
            "due: {case}: latest {} ms (target 1000): {}; {:.2} cores (target 1): {}",
            max.unwrap_or(0),
            verdict(early == 0 && max.is_some_and(|max| max <= 1000)),
            cpu / seconds,
            verdict(cpu / seconds < 1.0)
        );
    }
    Ok(())
}

fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the CPU time of this process, or 0 without procfs.
fn cpu_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/self/schedstat").unwrap_or_default();
    let main_thread: f64 = text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0.0);
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let all_threads: f64 = tasks
        .filter_map(|task| std::fs::read_to_string(task.path().join("schedstat")).ok())
        .filter_map(|text| text.split(' ').next()?.parse::<f64>().ok())
        .sum();
    all_threads.max(main_thread) / 1e9
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap_or_default()
}

/// A broker and one connection to it.
struct Bench {
    broker: Broker,
    connection: Connection,
    outbox: Outbox,
    /// The id of the last request sent.
    next: u64,
}

impl Bench {
    async fn send(&mut self, requests: Vec<Request>) -> Result<(), BoxError> {
        let numbered = requests.into_iter().map(|request| {
            self.next += 1;
            (RequestId(self.next), request)
        });
        let batch = numbered.collect();
        self.connection.submit(batch).await?;
        Ok(())
    }

    /// Sends a request and waits for its reply.
    async fn call(&mut self, request: Request) -> Result<(), BoxError> {
        self.send(vec![request]).await?;
        self.wait_for_reply(self.next).await
    }

    async fn wait_for_reply(&mut self, number: u64) -> Result<(), BoxError> {
        let expected = RequestId(number);
        while let Some(effects) = self.outbox.recv().await {
            for effect in effects {
                match effect {
                    Effect::Reply(id, result) if id == expected => {
                        return result.map(drop).map_err(Into::into);
                    }
                    _ => {}
                }
            }
        }
        Err("the broker has stopped".into())
    }

    /// Receives the next batch of deliveries.
    async fn deliveries(&mut self) -> Result<Vec<Delivery>, BoxError> {
        let effects = self.outbox.recv().await.ok_or("the broker has stopped")?;
        let delivery = |effect| if let Effect::Delivery(delivery) = effect { Some(delivery) } else { None };
        let deliveries: Vec<Delivery> = effects.into_iter().filter_map(delivery).collect();
        self.connection.written(deliveries.iter().map(Delivery::window_bytes).sum());
        Ok(deliveries)
    }

    /// Publishes every message. `make` receives the message index and its remaining delay in milliseconds.
    async fn publish(&mut self, due: &[u64], make: &dyn Fn(u64, u64) -> Publish) -> Result<(), BoxError> {
        let mut start = 0;
        while start < MESSAGES {
            let now = wall_ms();
            let end = (start + BATCH).min(MESSAGES);
            let request = |n: u64| Request::Publish(make(n, due[n as usize].saturating_sub(now)));
            self.send((start..end).map(request).collect()).await?;
            start = end;
        }
        Ok(())
    }
}

struct Measurement {
    lateness_ms: Vec<i64>,
    /// The wall time between the first deadline and the last delivery.
    seconds: f64,
    cpu_seconds: f64,
}

async fn run(case: &str, dir: &std::path::Path) -> Result<Measurement, BoxError> {
    let store: Arc<dyn ShardStore> = Arc::new(Journal::open(Options::new(dir))?);
    let broker = Broker::start(store, Config::default())?;
    let (connection, outbox) =
        broker.connect(&Principal::unrestricted(name("bench")), &name("/"), "bench", Role::Client)?;
    let mut bench = Bench { broker, connection, outbox, next: 0 };
    let (lead_ms, count) =
        if case == JOBS_CASE { (JOBS_LEAD_MS, MESSAGES + SCHEDULES) } else { (LEAD_MS, MESSAGES) };
    let first_due_ms = wall_ms() + lead_ms;
    let due: Vec<u64> = (0..count).map(|n| first_due_ms + n * SPREAD_MS / count).collect();
    match case {
        "delay" => prepare_delays(&mut bench, &due).await?,
        "group retry" => prepare_retries(&mut bench, &due).await?,
        JOBS_CASE => prepare_jobs(&mut bench, &due).await?,
        _ => prepare_dead_letters(&mut bench, &due).await?,
    }
    if wall_ms() > first_due_ms {
        return Err("publishing did not finish before the first deadline".into());
    }
    let cpu = cpu_seconds();
    let mut lateness_ms = Vec::new();
    while lateness_ms.len() < due.len() {
        let deliveries = bench.deliveries().await?;
        let now = wall_ms();
        for delivery in &deliveries {
            let n: usize = std::str::from_utf8(delivery.frame.data())?.parse()?;
            lateness_ms.push(i64::try_from(now)? - i64::try_from(due[n])?);
        }
    }
    let seconds = (wall_ms() - first_due_ms) as f64 / 1000.0;
    let cpu = cpu_seconds() - cpu;
    bench.broker.stop().await?;
    Ok(Measurement { lateness_ms, seconds, cpu_seconds: cpu })
}

fn body(n: u64) -> Frame {
    let text = n.to_string();
    let attributes: [(&str, &str); 0] = [];
    Frame::build(FrameKind::Event, attributes, text.as_bytes(), &FrameLimits::GATEWAY)
        .unwrap_or_else(|_| unreachable!("a small frame"))
}

fn consume(queue: &str, auto_ack: bool) -> Consume {
    Consume {
        consumer: ConsumerId(1),
        queue: name(queue),
        prefetch: None,
        pool: None,
        exclusive: false,
        auto_ack,
        lease_ms: None,
        tokens: false,
        priority: 0,
    }
}

fn queue(queue_name: &str, properties: QueueProperties) -> Request {
    let spec = QueueSpec { name: name(queue_name), durable: true, properties, ..QueueSpec::default() };
    Request::Define(Define::Queue(spec))
}

async fn prepare_delays(bench: &mut Bench, due: &[u64]) -> Result<(), BoxError> {
    bench.call(queue("q", QueueProperties::default())).await?;
    let make = |n, remaining_ms| Publish {
        persistent: true,
        delay_ms: remaining_ms,
        ..Publish::new(name(""), name("q"), body(n))
    };
    bench.publish(due, &make).await?;
    bench.call(Request::Consume(consume("q", true))).await
}

async fn prepare_dead_letters(bench: &mut Bench, due: &[u64]) -> Result<(), BoxError> {
    bench.call(queue("dead", QueueProperties::default())).await?;
    let exchange = Some(name(""));
    let key = Some(name("dead"));
    let properties = QueueProperties {
        dead_letter_exchange: exchange,
        dead_letter_key: key,
        ..QueueProperties::default()
    };
    bench.call(queue("q", properties)).await?;
    let make = |n, remaining_ms| Publish {
        persistent: true,
        ttl_ms: Some(remaining_ms),
        ..Publish::new(name(""), name("q"), body(n))
    };
    bench.publish(due, &make).await?;
    bench.call(Request::Consume(consume("dead", true))).await
}

/// Pushes delayed jobs, interleaved with one schedule per ten jobs.
async fn prepare_jobs(bench: &mut Bench, due: &[u64]) -> Result<(), BoxError> {
    let options = || JobOptions {
        backoff: JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Fixed },
        remove_on_complete: true,
        remove_on_fail: true,
        ..JobOptions::default()
    };
    let numbers: Vec<u64> = (0..due.len() as u64).collect();
    for chunk in numbers.chunks(BATCH as usize) {
        let now = wall_ms();
        let remaining_ms = |n: u64| due[n as usize].saturating_sub(now).max(1);
        let (schedules, delayed): (Vec<u64>, Vec<u64>) = chunk.iter().partition(|n| *n % 11 == 10);
        let delayed = delayed.into_iter().map(|n| NewJob {
            queue: name("jobs"),
            id: None,
            frame: body(n),
            delay_ms: remaining_ms(n),
            created_ms: Some(now),
            options: options(),
            dependencies: Default::default(),
            group: None,
            has_custom_id: false,
            position: None,
            dedup: None,
        });
        let schedules = schedules.into_iter().map(|n| JobRequest::Schedule {
            name: n.to_string().into(),
            what: Box::new(NewSchedule {
                queue: name("jobs"),
                frame: body(n),
                delay_ms: 0,
                options: options(),
                timing: Timing::Every(remaining_ms(n)),
                runs_max: Some(1),
                skips_missed: false,
                needs_worker: false,
            }),
            at_once: false,
        });
        let requests = [JobRequest::Push(delayed.collect())].into_iter().chain(schedules);
        let requests: Vec<Request> = requests.map(|request| Request::Job(Box::new(request))).collect();
        // The reply to the last request implies that the whole batch is durable.
        let last = bench.next + requests.len() as u64;
        bench.send(requests).await?;
        bench.wait_for_reply(last).await?;
    }
    bench.call(Request::Consume(consume("jobs", true))).await
}

/// Consumes every event and requeues it until its deadline. Uses two consumer groups, because a group tracks
/// at most 65,536 events after its oldest unsettled one.
async fn prepare_retries(bench: &mut Bench, due: &[u64]) -> Result<(), BoxError> {
    for topic in 0..2 {
        let topic = format!("t{topic}");
        let group = name("g");
        let spec = GroupSpec {
            start: GroupStart::Earliest,
            distribution: Distribution::LoadBalance,
            retry: Retry::AT_ONCE,
            ..GroupSpec::new(name(&topic), group)
        };
        bench.call(Request::Define(Define::Group(spec))).await?;
    }
    let make = |n: u64, _| Publish::to_topic(name(&format!("t{}", n % 2)), body(n));
    bench.publish(due, &make).await?;
    for topic in 0..2 {
        let consume = Consume { consumer: ConsumerId(topic), ..consume(&format!("t{topic}"), false) };
        bench.send(vec![Request::ConsumeGroup(consume, Member::of(name("g")))]).await?;
    }
    let mut seen = 0;
    while seen < MESSAGES {
        let deliveries = bench.deliveries().await?;
        let now = wall_ms();
        seen += deliveries.len() as u64;
        let mut requeues = Vec::new();
        for delivery in deliveries {
            let n: usize = std::str::from_utf8(delivery.frame.data())?.parse()?;
            let Position::Queue(seq) = delivery.position else { continue };
            let lease = Lease::Positions(delivery.consumer, vec![seq]);
            let outcome = Outcome::Requeue { delay_ms: due[n].saturating_sub(now).max(1) };
            requeues.push(Request::Settle(Settle::new(lease, outcome)));
        }
        bench.send(requeues).await?;
    }
    Ok(())
}
