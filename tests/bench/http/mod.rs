//! HTTP publishing on 64 keep-alive connections, with and without subscribers and credentials.

mod events;
mod login;
mod wrk;

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;

use crate::options::Options;
use crate::pubsub::{ServerKind, Transport};
use crate::report::{Measurement, RatioTargets};
use crate::runner::{alternate, each_workload, within};
use crate::servers::Binary;
use events::Audience;
use login::{Login, STORED_TOKEN};

const RUN_TIMEOUT: Duration = Duration::from_secs(90);
const NCHAN_TARGETS: RatioTargets = RatioTargets::NONE.cpu(1.2);
/// The cost of a JWT relative to a stored token.
const JWT_TARGETS: RatioTargets = RatioTargets::NONE.cpu(1.1);
const AUDIENCES: [(&str, Audience); 4] = [
    ("no subscriber", Audience { topics: 1, transport: None }),
    ("one SSE subscriber", Audience { topics: 1, transport: Some(Transport::Sse) }),
    ("one WebSocket subscriber", Audience { topics: 1, transport: Some(Transport::WebSocket) }),
    ("10,000 topics", Audience { topics: 10_000, transport: Some(Transport::Sse) }),
];

enum Workload {
    Events(Audience, Login),
    /// A check of the load generator against an independent one.
    Wrk,
}

pub(crate) fn run(options: &Options) -> io::Result<()> {
    let kinds = ServerKind::selected(options, &["nchan"])?;
    let mut workloads = Vec::new();
    for (label, login) in [("anonymous", Login::Anonymous), ("jwt", Login::Jwt)] {
        workloads
            .extend(AUDIENCES.map(|(name, audience)| {
                (format!("http {label}, {name}"), Workload::Events(audience, login))
            }));
    }
    workloads.push(("http wrk".to_owned(), Workload::Wrk));
    let duration = options.duration(5);
    each_workload(
        options,
        &workloads,
        |(name, _)| name,
        |(name, workload)| {
            let (ours, peers) = match *workload {
                Workload::Wrk => alternate(options, name, &kinds, |kind| wrk::measure(*kind, duration))?,
                Workload::Events(audience, login) => {
                    let mut servers: Vec<_> = kinds.iter().map(|kind| (*kind, login)).collect();
                    if login == Login::Jwt {
                        servers.push((ServerKind::Framegate(Binary::UNDER_TEST), Login::StoredToken));
                    }
                    alternate(options, name, &servers, |(kind, login)| {
                        measure(*kind, *login, audience, duration)
                    })?
                }
            };
            for peer in &peers {
                ours.compare(peer, if peer.server == STORED_TOKEN { JWT_TARGETS } else { NCHAN_TARGETS });
            }
            Ok(())
        },
    )
}

fn measure(
    kind: ServerKind,
    login: Login,
    audience: Audience,
    duration: Duration,
) -> io::Result<Measurement> {
    let (server, headers) = login.start(kind)?;
    // One thread leaves the most CPU time to the server. Dropping the runtime closes the subscribers.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(within(RUN_TIMEOUT, events::measure(&server, kind, &headers, audience, duration)))
}
