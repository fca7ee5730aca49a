//! HTTP publishing on keep-alive connections, with and without subscribers and optional features.

mod events;
mod wrk;

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;

use crate::options::Options;
use crate::pubsub::{ServerKind, Transport};
use crate::report::RatioTargets;
use crate::runner::{alternate, each_workload, within};
use crate::setup::Setup;
use events::Audience;

const RUN_TIMEOUT: Duration = Duration::from_secs(90);
const CONNECTIONS: u64 = 64;

#[derive(Clone, Copy)]
enum Workload {
    Events(Audience, Setup),
    /// A check of the load generator against an independent one.
    Wrk,
}

impl Workload {
    fn targets(self, peer: &str) -> RatioTargets {
        let none = RatioTargets::NONE;
        match (self, peer) {
            (Self::Wrk | Self::Events(Audience { transport: None, .. }, _), "nchan") => none.cpu(1.1),
            (Self::Events(_, Setup::Anonymous), "nchan") => none.cpu(0.9),
            (Self::Events(_, Setup::Ephemeral), "nchan") => none.cpu(0.75),
            _ if peer == Setup::StoredToken.name() => none.cpu(1.1),
            _ => none,
        }
    }
}

/// `--subscribers` replaces the workloads that have subscribers by two with that many topics.
fn workloads(options: &Options) -> Vec<(String, Workload)> {
    let row = |setup: Setup, name: &str, topics: u64, transport: Option<Transport>| {
        (format!("http {}, {name}", setup.name()), Workload::Events(Audience { topics, transport }, setup))
    };
    let sse = Some(Transport::Sse);
    let websocket = Some(Transport::WebSocket);
    let topics = options.subscribers.unwrap_or(8);
    let over_sse = |setup: Setup| row(setup, &format!("{topics} topics over SSE"), topics, sse);
    let mut workloads = Vec::new();
    for setup in [Setup::Anonymous, Setup::Ephemeral, Setup::Jwt] {
        workloads.extend([
            row(setup, "no subscriber", 1, None),
            over_sse(setup),
            row(setup, &format!("{topics} topics over WebSocket"), topics, websocket),
        ]);
        if options.subscribers.is_none() {
            workloads.extend([
                row(setup, "one SSE subscriber", 1, sse),
                row(setup, "one WebSocket subscriber", 1, websocket),
                row(setup, "10,000 topics", 10_000, sse),
            ]);
        }
    }
    workloads.extend([Setup::Tls, Setup::Traced, Setup::Schema].map(over_sse));
    workloads.push(("http wrk".to_owned(), Workload::Wrk));
    workloads
}

/// `--window` is the number of connections.
pub(crate) fn run(options: &Options) -> io::Result<()> {
    let kinds = ServerKind::selected(options, &["nchan", "centrifugo"])?;
    let connections = options.window.unwrap_or(CONNECTIONS);
    let duration = options.duration(5);
    each_workload(
        options,
        &workloads(options),
        |(name, _)| name,
        |(name, workload)| {
            let (ours, peers) = match *workload {
                Workload::Wrk => {
                    // wrk's script does not wrap the event in Centrifugo's publish request.
                    let kinds: Vec<_> =
                        kinds.iter().copied().filter(|kind| *kind != ServerKind::Centrifugo).collect();
                    alternate(options, name, &kinds, |kind| wrk::measure(*kind, duration))?
                }
                Workload::Events(audience, setup) => setup.alternate(options, name, &kinds, |target| {
                    // One thread leaves the most CPU time to the server. Dropping the runtime closes the subscribers.
                    let runtime = Builder::new_current_thread().enable_all().build()?;
                    runtime.block_on(within(
                        RUN_TIMEOUT,
                        events::measure(target, audience, connections, duration),
                    ))
                })?,
            };
            for peer in &peers {
                ours.compare(peer, workload.targets(peer.server));
            }
            Ok(())
        },
    )
}
