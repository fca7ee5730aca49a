//! The JetStream logs of each release, and the cluster's metrics. `tests/compat/README.md` describes the recordings.

#[path = "../wire/releases/client.rs"]
pub(crate) mod client;
#[path = "../wire/releases/data.rs"]
pub(crate) mod data;
#[path = "../wire/releases/metric_names.rs"]
mod metric_names;
#[path = "../wire/releases/recordings.rs"]
pub(crate) mod recordings;

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use self::recordings::{LATEST, Release, SINCE_0_1_1};
use crate::nats::Nats;

fn options(release: Release, nats: &Nats) -> Options {
    release.options().config(&release.recording("jetstream/server.toml").replace("NATS_URL", &nats.urls()[0]))
}

/// Creates a recorded stream, in which every message has its original sequence.
fn load_stream(nats: &Nats, recording: &str) {
    let mut lines = recording.lines().map(|line| line.parse::<Value>().expect("valid JSON"));
    let config = lines.next().expect("the stream's configuration");
    let send = |subject: &str, headers: &str, payload: &[u8]| {
        let reply = nats.request_with_headers(subject, headers, payload).expect("a reply");
        assert!(reply["error"].is_null(), "{subject}: {reply}");
        reply
    };
    let api = |endpoint: &str, request: &Value| {
        let subject = format!("$JS.API.STREAM.{endpoint}.{}", config["name"].as_str().expect("name"));
        send(&subject, "", request.to_string().as_bytes())
    };
    api("CREATE", &config);
    let mut next = 1;
    let mut count = 0;
    for message in lines {
        let [subject, headers, payload] =
            ["subject", "headers", "payload"].map(|key| message[key].as_str().expect(key));
        let sequence = message["seq"].as_u64().expect("a sequence");
        // Rollups and purges left gaps.
        for gap in next..sequence {
            send(subject, "", b"");
            api("MSG.DELETE", &json!({"seq": gap, "no_erase": true}));
        }
        let payload = data::expand(&BASE64_STANDARD.decode(payload).expect("base64"));
        assert_eq!(send(subject, headers, &payload)["seq"], sequence);
        next = sequence + 1;
        count += 1;
    }
    assert_eq!(api("INFO", &json!({}))["state"]["messages"], count);
}

#[test]
fn released_jetstream_log_is_served_with_all_its_content() {
    SINCE_0_1_1.into_iter().for_each(assert_log_is_served);
}

fn assert_log_is_served(release: Release) {
    let nats = Nats::single();
    for entry in fs::read_dir(release.path("jetstream/streams")).expect("fixture") {
        load_stream(&nats, &fs::read_to_string(entry.expect("entry").path()).expect("a stream"));
    }
    let gateway = Gateway::start_with(options(release, &nats));
    data::assert_stored_content(release, "jetstream/data.jsonl", &gateway, "--config=framegate.toml");
}

#[test]
fn released_cluster_metrics_keep_their_names_types_and_labels() {
    let nats = Nats::single();
    let options = options(LATEST, &nats)
        .env("FRAMEGATE_LISTENERS__CLUSTER__ADDR", "127.0.0.1:0")
        .env("FRAMEGATE_CLUSTER__SECRET", "a secret for tests");
    let gateway = Gateway::start_with(options);
    wait_until("a report of NATS", || {
        (gateway.metric("framegate_cluster_nats_replicas") > 0.0).then_some(())
    });
    metric_names::assert_metrics("metrics-cluster.txt", &gateway);
}
