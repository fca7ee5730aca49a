//! A gateway with one engine, whose topics are routed to the queue `out`.

use std::path::PathBuf;

use harness::wait::WAIT_MAX;
use harness::{Options, wait_until};
use serde_json::{Value, json};

pub(crate) struct Gateway(pub(crate) harness::Gateway);

/// Returns the section of an engine that stores `PREFIX.#` as raw records, and routes `PREFIX.in` to `out`.
/// `settings` may end with further tables.
pub(crate) fn config(kind: &str, server: &str, prefix: &str, settings: &str) -> Options {
    let timeout_ms = WAIT_MAX.as_millis();
    let config = format!(
        "[[routes]]\nfrom = 'topic:{prefix}.in'\nto = 'queue:out'\n\
         [engines.main]\nkind = '{kind}'\nservers = ['{server}']\ntopics = ['{prefix}.#']\nwire_codec = 'raw'\n\
         partitions = 1\ndiscover_ms = 500\nsend_timeout_ms = {timeout_ms}\n{settings}\n"
    );
    let binary = Some(PathBuf::from(env!("CARGO_BIN_EXE_framegate-with-kafka")));
    Options { binary, ..Options::default() }.config(&config)
}

pub(crate) fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}-{number}")).collect()
}

/// Returns an event with these attributes, in addition to the required ones.
pub(crate) fn event_with(attributes: &Value) -> Value {
    let mut event = json!({"specversion": "1.0", "id": "1", "source": "/test", "type": "test"});
    event.as_object_mut().expect("object").extend(attributes.as_object().expect("object").clone());
    event
}

impl Gateway {
    pub(crate) fn start(options: &Options) -> Self {
        Self(harness::Gateway::start_with(options.clone()))
    }

    /// Kills the gateway, calls `meanwhile`, and starts the gateway on the same data.
    pub(crate) fn restart_after(mut self, options: &Options, meanwhile: impl FnOnce()) -> Self {
        self.0.kill();
        meanwhile();
        Self(self.0.kill_and_restart_with(options.clone()))
    }

    /// Takes `count` events by polling `path`, which ends with `?` or `&`.
    #[track_caller]
    pub(crate) fn poll(&self, path: &str, count: usize) -> Vec<Value> {
        let mut events = Vec::new();
        while events.len() < count {
            let max = count - events.len();
            let wait = WAIT_MAX.as_secs() - 5;
            let batch = self.0.http().get(&format!("{path}ack=auto&max={max}&wait={wait}"));
            let batch = batch.as_array().expect("batch");
            let ids = || events.iter().map(|event: &Value| event["id"].to_string()).collect::<Vec<_>>();
            assert!(!batch.is_empty(), "only {:?}\n{}\n{}", ids(), self.status(), self.0.log());
            events.extend(batch.iter().cloned());
        }
        events
    }

    #[track_caller]
    pub(crate) fn take(&self, count: usize) -> Vec<Value> {
        self.poll("/v1/queues/out/events?", count)
    }

    /// Checks the ids of the next events, and waits until their removal from the queue is in the log.
    #[track_caller]
    pub(crate) fn expect(&self, ids: &[String]) {
        let taken: Vec<_> = self.take(ids.len()).iter().map(|event| event["id"].clone()).collect();
        assert_eq!(taken, ids, "{}\n{}", self.status(), self.0.log());
        self.0.http().publish("local", &event_with(&json!({"id": ids[0]})));
    }

    pub(crate) fn status(&self) -> Value {
        self.0.admin().get("/engines")["engines"][0].take()
    }

    /// Waits until the only partition of a topic satisfies a condition, and returns its status.
    pub(crate) fn wait_for(&self, topic: &str, description: &str, is_met: impl Fn(&Value) -> bool) -> Value {
        wait_until(description, || {
            let status = self.status();
            let mut partitions = status["partitions"].as_array()?.iter();
            partitions.find(|partition| partition["topic"] == topic && is_met(partition)).cloned()
        })
    }

    /// Returns the counts of truncations and recreations.
    pub(crate) fn log_changes(&self) -> [f64; 2] {
        ["truncations", "recreations"]
            .map(|name| self.0.metric(&format!("framegate_engine_partition_{name}_total")))
    }
}
