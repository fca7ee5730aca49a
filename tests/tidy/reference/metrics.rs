//! Generates `docs/reference/metrics.md` from the help texts of the metrics.
//!
//! Most come from a scrape of a server with a queue, a topic, a group and an engine. Those that need more, such as
//! a cluster, come from the source of their collectors.

use std::collections::{BTreeMap, BTreeSet};

use harness::{Gateway, Options, http, wait_until};
use serde_json::json;

use super::{assert_page_is_current, regex, row, table, with_contents};

const CONFIG: &str = "metrics.rabbitmq_names = true
    engines.main = { kind = 'memory', servers = ['127.0.0.1:1'], topics = ['stored'], discover_ms = 20 }";

/// The title of each section, and a pattern for the start of its names after `framegate_`. A metric belongs to the
/// first section that matches.
const SECTIONS: &[(&str, &str)] = &[
    ("Queues", "queue_"),
    ("Topics", "topic_"),
    ("Consumer groups", "group_"),
    ("Routes", "route_"),
    (
        "Message totals",
        "queues|topics$|groups|consumers|messages_|oldest_|publish|unroutable|deliver|acked|requeued|rejected|dead_",
    ),
    (
        "Alarms and limits",
        "alarm|held_|holds|limit_|index_|definition_|unfinished_|unread_|client_held_|jwt_|invariant_",
    ),
    ("Storage", "storage_|snapshot"),
    ("Listeners", "listener_"),
    ("Process", "process_|uptime_|clock_|scrape_"),
    ("HTTP subscriptions and webhooks", "cloudevents_"),
    ("MQTT and stored sessions", "mqtt_|session|retained_"),
    ("EventMesh", "eventmesh_"),
    ("A2A", "a2a_"),
    ("Pusher", "pusher_"),
    ("Tracing", "spans_"),
    ("Plugins", "plugin_"),
    ("Cluster", "cluster_"),
    ("Engines", "engine_"),
    ("RabbitMQ's names", "rabbitmq_"),
    ("Broker internals", ""),
];

/// The prefixes of the counters that only the server under test has.
const TEST_COUNTERS: &str = "^framegate_(allocator|conversions|stateful)_";

pub(super) struct Metric {
    pub(super) kind: String,
    pub(super) help: String,
    pub(super) labels: BTreeSet<String>,
}

/// Returns `/metrics` of a server that has one object of each kind.
fn scrape() -> String {
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    let address = gateway.address("http");
    let event = json!({"specversion": "1.0", "id": "1", "source": "/test", "type": "test"});
    for response in [
        http::request(&address, "POST", "/admin/v1/queues", &[], br#"{"name":"tasks"}"#),
        http::publish(&address, "stored", &event),
        http::publish(&address, "orders", &event),
        http::request(&address, "GET", "/v1/topics/orders/events?group=readers&wait=0", &[], b""),
    ] {
        assert!(response.status < 300, "{}", response.text());
    }
    // Statistics are sampled, and an engine learns its offsets in the background.
    let late = [
        "queue_consumers",
        "topic_events",
        "group_consumers",
        "next_offset",
        "end_offset",
        "partition_lag_records",
    ];
    wait_until("the series of every object", || {
        let page = http::request(&address, "GET", "/metrics", &[], b"").text();
        late.iter().all(|name| page.contains(&format!("{name}{{"))).then_some(page)
    })
}

/// Parses a page in the OpenMetrics format. The names of counters lack `_total`.
fn parse(page: &str) -> BTreeMap<String, Metric> {
    let family = regex(r"^(\w+) (.*)\n# TYPE \w+ (\w+)\n");
    let label = regex(r#"[{,](\w+)=""#);
    let metrics = page.split("# HELP ").skip(1).map(|text| {
        let found = family.captures(text).expect(text);
        // Every histogram has the label `le`.
        let labels = label.captures_iter(text).map(|found| found[1].to_owned()).filter(|name| name != "le");
        let metric =
            Metric { kind: found[3].to_owned(), help: found[2].to_owned(), labels: labels.collect() };
        (found[1].to_owned(), metric)
    });
    metrics.collect()
}

#[test]
fn the_page_matches_the_help_texts() {
    let mut metrics = super::collectors::metrics();
    metrics.extend(parse(&scrape()));
    let test_counters = regex(TEST_COUNTERS);
    metrics.retain(|name, _| !test_counters.is_match(name));
    let mut text = String::new();
    for (title, start) in SECTIONS {
        text += &format!("\n## {title}\n{}", table(&["Metric", "Type", "Labels", "Description"]));
        let pattern = regex(&format!("^(framegate_)?({start})"));
        for (name, Metric { kind, help, labels }) in metrics.extract_if(.., |name, _| pattern.is_match(name))
        {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let labels = Vec::from_iter(labels.iter().map(|label| format!("`{label}`"))).join(", ");
            text += &row(&[&format!("`{name}{suffix}`"), &kind, &labels, help.trim_end_matches('.')]);
        }
    }
    assert_page_is_current("metrics", &with_contents("Sections", &text));
}
