//! The session behind `SimpleProtocol`, and the plugins in `docs/examples`.

mod deployment;
mod devices;
mod examples;
mod lines;
mod mistakes;
mod panics;
mod redis;
mod scripted;
mod sequence;
mod timers;
mod tracker;
mod udp;

use harness::lines::Lines;
use harness::{Gateway, Options};

const LISTENERS: &str = r#"
[listeners]
lines.addr = "127.0.0.1:0"
lines-ws.addr = "127.0.0.1:0"
redis.addr = "127.0.0.1:0"
sequence.addr = "127.0.0.1:0"
stomp.addr = "127.0.0.1:0"
"#;

const USERS: &str = r#"
[[auth.users]]
name = "ann"
password = "a secret"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
[[auth.users]]
name = "reader"
password = "r"
permissions = [{ vhost = "/", read = "^news$" }]
"#;

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(config).config(LISTENERS))
}

fn connect(gateway: &Gateway) -> Lines {
    Lines::open(&gateway.address("lines"))
}

#[track_caller]
fn assert_starts(lines: &[String], prefixes: &[&str]) {
    let is_match = lines.len() == prefixes.len() && lines.iter().zip(prefixes).all(|(a, b)| a.starts_with(b));
    assert!(is_match, "expected {prefixes:?}, got {lines:?}");
}
