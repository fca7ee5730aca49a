//! Runs the programs in `tests/bench/clients`, which use published AMQP libraries.

use std::io;
use std::time::Duration;

use serde::Deserialize;

use super::{RUN_TIMEOUT, beside_peer};
use crate::options::Options;
use crate::report::{Measurement, RatioTargets};
use crate::runner::each_workload;
use crate::servers::Server;
use crate::tools::{json_output, tool_path, with_time_limit};

const CLIENTS: [&str; 3] = ["lapin", "amqplib", "amqp091-go"];
const TARGETS: RatioTargets = RatioTargets::NONE.rate(1.2).cpu(1.0 / 3.0);

#[derive(Deserialize)]
struct Output {
    count: u64,
    seconds: f64,
}

pub(crate) fn run(options: &Options) -> io::Result<()> {
    let peer = options.has_peer(&["rabbitmq"])?.then(Server::rabbitmq).transpose()?;
    each_workload(
        options,
        &CLIENTS,
        |client| client,
        |client| {
            let measure = |server: &Server| measure(server, client, options.duration(10));
            beside_peer(options, client, peer.as_ref(), TARGETS, measure).map(drop)
        },
    )
}

fn measure(server: &Server, client: &str, duration: Duration) -> io::Result<Measurement> {
    let mut command = with_time_limit(&tool_path(client, "client")?, duration + RUN_TIMEOUT);
    command.arg(format!("amqp://guest:guest@{}/%2f", server.amqp)).arg(duration.as_secs().to_string());
    let cpu = server.tree().cpu_seconds();
    let Output { count, seconds } = json_output(&mut command)?;
    Ok(server.measurement(count, seconds, cpu))
}
