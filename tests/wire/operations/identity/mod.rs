//! Tests of users, tokens and reloading. `connections::access` covers closing every kind of client.

mod jwt;
mod reload;
mod reused_names;
mod revocations;
mod shared_names;
mod stored;
mod webhooks;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::messagex::MessageX;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const ALL: &str = "permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]\n";
const ROOT: &str = "Bearer root-secret";

/// Appends the administrator whose credentials are [`ROOT`].
fn with_root(config: &str) -> String {
    format!(
        "{config}\n[[auth.tokens]]\nname = 'root'\ntoken = 'root-secret'\ntags = ['administrator']\n{ALL}"
    )
}

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(&with_root(config)))
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

fn is_accepted(gateway: &Gateway, authorization: &str) -> bool {
    let status = gateway.admin().authorization(authorization).fetch("/whoami").status;
    assert!(matches!(status, 200 | 401), "{status}");
    status == 200
}

fn full_access(vhost: &str) -> Value {
    json!([{"vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}])
}

fn log_in(gateway: &Gateway, user: &str, password: &str, vhost: &str) -> MessageX {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": user, "password": password, "vhost": vhost}));
    client
}

fn assert_closed(mut client: MessageX, reason: &str) {
    let farewell = client.read_message().expect("a reason").to_string();
    assert!(farewell.contains(reason), "{farewell}");
}

/// Replaces the configuration file, sends SIGHUP and returns the log line with the result.
pub(crate) fn reload(gateway: &Gateway, config: &str) -> String {
    let results = || -> Vec<String> {
        let log = gateway.log();
        let lines = log.split_inclusive('\n').filter(|line| line.contains("SIGHUP") && line.ends_with('\n'));
        lines.map(str::to_owned).collect()
    };
    let before = results().len();
    std::fs::write(gateway.home().join("framegate.toml"), config).expect("a configuration file");
    gateway.signal(Signal::SIGHUP);
    wait_until("the reload", || results().into_iter().nth(before))
}

/// Runs `--check`, and returns whether it passed and everything that it printed.
fn check(config: &str) -> (bool, String) {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("c.toml"), config).expect("a configuration file");
    let (code, output, errors) = harness::gateway::run(&["--config", "c.toml", "--check"], &[], dir.path());
    (code == Some(0), output + &errors)
}
