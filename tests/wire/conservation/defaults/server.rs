//! A server with default settings, which can be down for days.

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use harness::{Gateway, Options};
use serde_json::Value;
use tempfile::TempDir;

/// The only change from the defaults: the receivers of webhooks are on this machine.
const CONFIG: &str = "[protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.1']\n";

const SECONDS_PER_DAY: u64 = 86_400;

pub(super) struct Server {
    pub(super) gateway: Gateway,
    days: u64,
    /// Holds the compiled `clock.c`.
    library: TempDir,
}

impl Server {
    pub(super) fn start() -> Self {
        let library = tempfile::tempdir().expect("a directory");
        std::fs::write(library.path().join("clock.c"), include_str!("clock.c")).expect("a file");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]).current_dir(library.path());
        assert!(compiler.status().expect("a C compiler").success());
        Self { gateway: Gateway::start_with(Options::default().config(CONFIG)), days: 0, library }
    }

    /// Stops or kills the server, and starts it `days` later. A running server would ignore a step of its clock.
    pub(super) fn restart_after(mut self, days: u64, is_graceful: bool) -> Self {
        assert_eq!(self.gateway.metric("framegate_invariant_violations_total"), 0.0);
        if is_graceful {
            self.gateway.terminate();
            assert!(self.gateway.wait().success());
        }
        self.days += days;
        let options = Options::default()
            .config(CONFIG)
            .env("LD_PRELOAD", &self.library.path().join("clock.so").to_string_lossy())
            .env("CLOCK_AHEAD_DAYS", &self.days.to_string());
        self.gateway = self.gateway.kill_and_restart_with(options);
        assert_eq!(self.days_ahead(), self.days, "the server's clock");
        self
    }

    fn days_ahead(&self) -> u64 {
        let mut client = harness::messagex::MessageX::connect(&self.gateway.address("messagex"));
        client.declare("clock");
        client.publish("clock", &Value::Null);
        let stamped_ms = client.get("clock").expect("a message")["timestamp"].as_u64().expect("a time");
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs();
        (stamped_ms / 1000 + SECONDS_PER_DAY / 2 - now) / SECONDS_PER_DAY
    }
}
