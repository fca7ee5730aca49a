//! Benchmark driver. Starts the release binary and optionally a peer, loads them with the same client over
//! loopback, and prints the results as JSON lines.

mod a2a_stream;
mod amqp;
mod capacity;
mod centrifugo;
mod certificate;
mod client;
mod cluster;
mod depth;
mod eventmesh;
mod fanout;
mod frames;
mod gateways;
mod growth;
mod http;
mod idle;
mod jobs;
#[cfg(feature = "kafka")]
mod kafka;
mod load;
mod messagex;
mod mqtt;
mod null;
mod options;
mod ordered;
mod process;
mod publisher;
mod pubsub;
mod pusher;
mod rabbitmq;
mod reconnect;
mod report;
mod runner;
mod scaling;
mod servers;
mod setup;
mod simple;
mod steady;
mod subscriber;
mod tools;

use std::process::ExitCode;

use options::Options;
use pubsub::Transport;

const USAGE: &str = "usage: framegate-bench GROUP [--peer NAME] [--baseline BINARY]... [--quick] \
    [--only TEXT] [--runs N] [--seconds N] [--subscribers N] [--window N] [--count N] [--body-bytes N]\n\
    groups: perftest amqp-clients amqp hostile-amqp amqp-ws sse ws reconnect pusher http a2a-stream client messagex \
    eventmesh mqtt simple stomp cluster gateways kafka depth recover compact idle jobs \
    growth ordered scaling scrape problems topics subscriptions streams\n\
    peers: rabbitmq redis nats nchan centrifugo null bunqueue mosquitto";

fn main() -> ExitCode {
    let (group, options) = match Options::parse(std::env::args().skip(1)) {
        Ok(parsed) => parsed,
        Err(error) => {
            eprintln!("bench: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if let Some(bytes) = options.body_bytes {
        load::set_body_bytes(bytes as usize);
    }
    // Both the client and the server open thousands of sockets.
    let _ = rlimit::increase_nofile_limit(u64::MAX);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let Ok(runtime) = runtime else { return ExitCode::FAILURE };
    let result = match group.as_str() {
        "sse" => fanout::run(&runtime, Transport::Sse, &options),
        "ws" => fanout::run(&runtime, Transport::WebSocket, &options),
        "reconnect" => reconnect::run(&runtime, &options),
        "pusher" => fanout::pusher(&runtime, &options),
        "a2a-stream" => a2a_stream::run(&runtime, &options),
        "client" => runtime.block_on(client::run(options.quick)),
        "eventmesh" => eventmesh::run(&runtime, options.quick),
        "messagex" => messagex::run(&runtime, &options),
        "mqtt" => mqtt::run(&options),
        "amqp" => amqp::run(&runtime, &options),
        "perftest" => amqp::perftest(&runtime, &options),
        "amqp-clients" => amqp::clients(&options),
        "amqp-ws" => fanout::from_amqp(&runtime, &options),
        "http" => http::run(&options),
        "hostile-amqp" => amqp::hostile(&runtime, options.quick, options.only.as_deref()),
        "cluster" => amqp::replicated(&runtime, &options),
        "gateways" => gateways::run(&runtime, &options),
        #[cfg(feature = "kafka")]
        "kafka" => amqp::kafka(&runtime, &options),
        #[cfg(not(feature = "kafka"))]
        "kafka" => Err(std::io::Error::other("the group kafka needs a build with --features kafka")),
        "depth" => depth::depth(&runtime, &options),
        "recover" => depth::recover(&runtime, &options),
        "compact" => amqp::compact(&runtime, &options),
        "growth" => runtime.block_on(growth::run(&options)),
        "ordered" => ordered::run(&runtime, &options),
        "scaling" => runtime.block_on(scaling::run(&options)),
        "topics" => runtime.block_on(capacity::topics::run(&options)),
        "subscriptions" => runtime.block_on(capacity::subscriptions::run(&options)),
        "streams" => runtime.block_on(capacity::streams::run(&options)),
        "simple" => simple::run(&options),
        "stomp" => simple::stomp(&options),
        "problems" => amqp::problems(&runtime, options.quick),
        "scrape" => amqp::scrape(&runtime, options.quick),
        "idle" => idle::run(&runtime, &options),
        "jobs" => jobs::run(&runtime, &options),
        "null-server" => runtime.block_on(null::serve()),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}
