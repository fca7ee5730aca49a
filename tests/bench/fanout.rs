//! SSE, WebSocket and Pusher fan-out, in which every subscriber must receive every event in order. Each run has
//! a new server, so that its memory growth is that of the subscribers.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::load::{Filler, body_bytes, set_body_bytes};
use crate::options::Options;
use crate::publisher::{Pace, Progress, Publisher, read_response};
use crate::pubsub::{Format, ServerKind, Transport};
use crate::pusher;
use crate::report::{Measurement, RatioTargets};
use crate::runner::{alternate, each_workload, within};
use crate::servers::Binary;
use crate::setup::{Setup, Target};
use crate::subscriber::{Handshake, read};

/// Maximum number of subscribers connecting concurrently.
pub(crate) const CONNECTING_MAX: u64 = 64;
const RUN_TIMEOUT: Duration = Duration::from_secs(90);
/// Bounds on the events that a saturated run prepares. The run ends early if a server exceeds them.
const DELIVERIES_PER_SECOND_MAX: u64 = 10_000_000;
const EVENTS_MAX: u64 = 1_000_000;
/// Bounds the memory of the prepared bodies, and the server's disk use.
const BODIES_BYTES_MAX: u64 = 512 << 20;
const TOPIC: &str = "bench";
/// Growth of the resident memory per subscriber: once all are connected, and at its peak during the run.
const IDLE_KIB: &str = "idle_kib_per_connection";
const PEAK_KIB: &str = "peak_kib_per_connection";
const WEBSOCKET_KIB_TARGET: f64 = 12.0;
/// With fewer subscribers, the server's fixed buffers dominate its memory growth.
const MANY_SUBSCRIBERS: u64 = 5000;

/// The protocol of the publisher.
#[derive(Debug, Clone, Copy)]
enum Source {
    Http,
    Amqp,
}

struct Workload {
    name: String,
    source: Source,
    transport: Transport,
    subscribers: u64,
    pace: Pace,
    setup: Setup,
    body_bytes: usize,
    filler: Filler,
    /// Replaces the usual target for the CPU time relative to nchan's.
    cpu_target: Option<f64>,
}

impl Workload {
    fn new(source: Source, transport: Transport, subscribers: u64, pace: Pace) -> Self {
        let protocols = match (source, transport) {
            (Source::Http, Transport::Sse) => "sse",
            (Source::Http, Transport::WebSocket) => "ws",
            (Source::Amqp, Transport::Sse) => "amqp to sse",
            (Source::Amqp, Transport::WebSocket) => "amqp to ws",
        };
        let name = match pace {
            Pace::Window(window) => format!("{protocols} {subscribers} subscribers, window {window}"),
            Pace::PerSecond(rate) => format!("{protocols} {subscribers} subscribers, {rate} events/s"),
        };
        Self {
            name,
            source,
            transport,
            subscribers,
            pace,
            setup: Setup::Anonymous,
            body_bytes: body_bytes(),
            filler: Filler::Padding,
            cpu_target: None,
        }
    }

    fn with(self, setup: Setup) -> Self {
        let label = if setup == Setup::Anonymous { "stored" } else { setup.name() };
        Self { name: format!("{}, {label}", self.name), setup, ..self }
    }

    fn with_body(self, label: &str, body_bytes: usize, filler: Filler) -> Self {
        Self { name: format!("{}, {label}", self.name), body_bytes, filler, ..self }
    }

    fn with_cpu_target(self, ratio: f64) -> Self {
        Self { cpu_target: Some(ratio), ..self }
    }

    fn format(&self) -> Format {
        if self.filler == Filler::NestedJson { Format::Json } else { Format::Text }
    }

    fn targets(&self, peer: &str) -> RatioTargets {
        let none = RatioTargets::NONE;
        match (peer, self.subscribers, self.setup) {
            ("nchan", 1, _) => none.cpu(self.cpu_target.unwrap_or(2.0)),
            ("nchan", ..) => none.cpu(self.cpu_target.unwrap_or(0.9)),
            ("centrifugo", 1, Setup::Ephemeral) => none.cpu(0.8).p50(0.8),
            _ => none,
        }
    }
}

/// Publishes over HTTP to each number of subscribers: saturated with stored and ephemeral events, and at 20 events
/// per second. Without `--subscribers`, also measures lone events, and fan-out with interval syncs.
pub(crate) fn run(runtime: &Runtime, transport: Transport, options: &Options) -> io::Result<()> {
    let kinds = ServerKind::selected(options, &["nchan", "centrifugo", "null"])?;
    let sizes = if options.quick { vec![100] } else { vec![100, 1000, MANY_SUBSCRIBERS] };
    let saturated = Pace::Window(options.window.unwrap_or(1));
    let workload = |size, pace| Workload::new(Source::Http, transport, size, pace);
    let mut workloads = Vec::new();
    for size in options.subscribers.map_or(sizes, |size| vec![size]) {
        workloads
            .extend([Setup::Anonymous, Setup::Ephemeral].map(|setup| workload(size, saturated).with(setup)));
        workloads.push(workload(size, Pace::PerSecond(20)));
    }
    if options.subscribers.is_none() {
        let lone = |setup| workload(1, Pace::PerSecond(500)).with(setup);
        workloads.extend([Setup::Anonymous, Setup::Ephemeral, Setup::Traced].map(lone));
        workloads.push(workload(100, saturated).with(Setup::SyncInterval));
        if options.body_bytes.is_none() && options.peer.as_deref().is_none_or(|peer| peer == "nchan") {
            workloads.extend(nchan_workloads(transport, if options.quick { 100 } else { 1000 }));
        }
    }
    run_workloads(runtime, options, &kinds, &workloads)
}

/// Returns the workloads with large events, compression or TLS, whose only peer is nchan.
fn nchan_workloads(transport: Transport, many: u64) -> Vec<Workload> {
    let workload = |size| Workload::new(Source::Http, transport, size, Pace::Window(1));
    let large = |label, bytes| workload(10).with_body(label, bytes, Filler::Padding).with_cpu_target(1.0);
    let mut workloads = vec![large("64 KiB", 64 << 10), large("1 MB", 1_000_000)];
    match transport {
        Transport::Sse => workloads.push(workload(many).with(Setup::Http2).with_cpu_target(1.0)),
        Transport::WebSocket => workloads.extend([
            workload(1).with_body("nested JSON", 64 << 10, Filler::NestedJson),
            workload(many)
                .with(Setup::Compressed)
                .with_body("4 KiB", 4096, Filler::Words)
                .with_cpu_target(1.2),
            workload(many).with(Setup::Https),
        ]),
    }
    workloads
}

/// Publishes over AMQP to WebSocket subscribers. No peer connects these two protocols.
pub(crate) fn from_amqp(runtime: &Runtime, options: &Options) -> io::Result<()> {
    let kinds = ServerKind::selected(options, &[])?;
    let sizes = options.subscribers.map_or(vec![1, 100], |size| vec![size]);
    let paces = [Pace::Window(options.window.unwrap_or(256)), Pace::PerSecond(200)];
    let workloads: Vec<Workload> = (sizes.into_iter())
        .flat_map(|size| paces.map(|pace| Workload::new(Source::Amqp, Transport::WebSocket, size, pace)))
        .collect();
    run_workloads(runtime, options, &kinds, &workloads)
}

/// Compares Pusher's subscribers with those of `/v1/ws`. Both have the same publisher and configuration.
pub(crate) fn pusher(runtime: &Runtime, options: &Options) -> io::Result<()> {
    options.has_peer(&[])?;
    let kind = ServerKind::Framegate(Binary::UNDER_TEST);
    let size = options.subscribers.unwrap_or(1000);
    let workloads = [Pace::Window(options.window.unwrap_or(1)), Pace::PerSecond(20)]
        .map(|pace| Workload::new(Source::Http, Transport::WebSocket, size, pace));
    each_workload(
        options,
        &workloads,
        |workload| &workload.name,
        |workload| {
            let (pusher, native) = alternate(options, &workload.name, &["pusher", "ws"], |&protocol| {
                let target = workload.setup.start(kind, pusher::ENVIRONMENT)?;
                let (address, handshake) = match protocol {
                    "pusher" => (&target.server.pusher, pusher::handshake(TOPIC)),
                    _ => (&target.server.http, target.handshake(workload.transport, TOPIC)),
                };
                let run = measure(&target, address, handshake, workload, options.duration(5));
                Ok(Measurement { server: protocol, ..runtime.block_on(within(RUN_TIMEOUT, run))? })
            })?;
            let native = native.first().ok_or_else(|| io::Error::other("no run of /v1/ws completed"))?;
            pusher.compare(native, RatioTargets::NONE.cpu(1.2));
            Ok(())
        },
    )
}

fn run_workloads(
    runtime: &Runtime,
    options: &Options,
    kinds: &[ServerKind],
    workloads: &[Workload],
) -> io::Result<()> {
    each_workload(
        options,
        workloads,
        |workload| &workload.name,
        |workload| {
            set_body_bytes(workload.body_bytes);
            let (ours, peers) = workload.setup.alternate(options, &workload.name, kinds, |target| {
                let handshake = target.handshake(workload.transport, TOPIC);
                let run = measure(target, &target.server.http, handshake, workload, options.duration(5));
                runtime.block_on(within(RUN_TIMEOUT, run))
            })?;
            for peer in &peers {
                ours.compare(peer, workload.targets(peer.server));
            }
            if workload.transport == Transport::WebSocket && workload.subscribers >= MANY_SUBSCRIBERS {
                ours.check(IDLE_KIB, WEBSOCKET_KIB_TARGET);
                ours.check(PEAK_KIB, WEBSOCKET_KIB_TARGET);
            }
            Ok(())
        },
    )
}

async fn measure(
    target: &Target,
    subscriber_address: &str,
    handshake: Handshake,
    workload: &Workload,
    duration: Duration,
) -> io::Result<Measurement> {
    let server = &target.server;
    let subscribers = workload.subscribers;
    let events_per_second = match workload.pace {
        Pace::Window(_) => DELIVERIES_PER_SECOND_MAX / subscribers,
        Pace::PerSecond(rate) => u64::from(rate),
    };
    let events_max = (events_per_second * duration.as_secs())
        .min(EVENTS_MAX)
        .min(BODIES_BYTES_MAX / workload.body_bytes as u64);
    let progress = Arc::new(Progress::new(subscribers, events_max));
    let bodies = workload.filler.bodies(events_max, workload.format().text_bytes());
    let handshake = Arc::new(handshake);
    let empty_kib = server.tree().rss_kib();
    let mut readers = JoinSet::new();
    for n in 0..subscribers {
        let socket = handshake.connect(subscriber_address).await?;
        let handshake = Arc::clone(&handshake);
        let bodies = Arc::clone(&bodies);
        readers.spawn(read(socket, handshake, Arc::clone(&progress), bodies, n % 16 == 0));
        // Avoid overflowing the listen backlog or the limit on concurrent requests.
        progress.ready((n + 1).saturating_sub(CONNECTING_MAX)).await?;
    }
    progress.ready(subscribers).await?;
    if target.kind == ServerKind::Nchan {
        wait_for_nchan_subscribers(&server.http, subscribers).await?;
    }
    let mut publisher = match workload.source {
        Source::Http => Publisher::http(&server.http, target.post(TOPIC, workload.format())).await?,
        Source::Amqp => Publisher::amqp(&server.amqp, TOPIC).await?,
    };
    let idle_kib = server.tree().rss_kib();
    let cpu = server.tree().cpu_seconds();
    let started = Instant::now();
    publisher.run(&progress, workload.pace, duration, &bodies).await?;
    let seconds = started.elapsed().as_secs_f64();
    let mut measurement = server.measurement(subscribers * progress.events(), seconds, cpu);
    let per_subscriber = |kib: u64| kib.saturating_sub(empty_kib) as f64 / subscribers as f64;
    measurement.figures =
        vec![(IDLE_KIB, per_subscriber(idle_kib)), (PEAK_KIB, per_subscriber(measurement.peak_kib))];
    while let Some(result) = readers.join_next().await {
        measurement.latencies_us.extend(result.map_err(io::Error::other)??.0);
    }
    Ok(measurement)
}

/// Waits until nchan counts all subscribers. It responds before a subscriber has joined its channel.
async fn wait_for_nchan_subscribers(address: &str, subscribers: u64) -> io::Result<()> {
    let mut buffer = Vec::new();
    for _ in 0..500 {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(format!("GET /pub?id={TOPIC} HTTP/1.1\r\nHost: bench\r\n\r\n").as_bytes()).await?;
        let text = read_response(&mut socket, &mut buffer).await.unwrap_or_default();
        if text.contains(&format!("active subscribers: {subscribers}")) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(io::Error::other(format!("nchan never reached {subscribers} subscribers")))
}
