//! Every metric of 0.1.0 is still exported, with the same type and at least the same labels.

use std::collections::HashMap;

use harness::{Gateway, http, wait_until};
use serde_json::json;

use super::client::Client;
use super::{assert_compatible, options, recording};

fn has_metric(page: &str, kind: &str, name: &str, labels: &[&str]) -> bool {
    let mut current_kind = None;
    page.lines().any(|line| {
        if line.starts_with("# TYPE ") {
            current_kind = line.rsplit(' ').next();
        }
        let has_label = |label| line.contains(&format!("{{{label}=")) || line.contains(&format!(",{label}="));
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{']))
            && current_kind == Some(kind)
            && labels.iter().all(has_label)
    })
}

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    let gateway = Gateway::start_with(options().env("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "1000"));
    // Some metrics appear only once there is a job queue or a snapshot.
    Client::connect(&gateway).call("bunqueue", "PUSH", &json!({"queue": "x", "data": 1}));
    wait_until("a snapshot", || (gateway.metric("framegate_snapshot_time_ms") > 0.0).then_some(()));
    let recorded = recording("metrics.txt");
    let (mut pages, mut differences) = (HashMap::new(), Vec::new());
    for line in recorded.lines() {
        let words: Vec<_> = line.split(' ').collect();
        let [listener, path, kind, name, ref labels @ ..] = words[..] else {
            panic!("invalid line {line:?}")
        };
        let fetch = || http::request(&gateway.address(listener), "GET", path, &[], b"").text();
        // Process metrics are read from /proc.
        let is_expected = cfg!(target_os = "linux") || !name.starts_with("framegate_process_");
        if is_expected && !has_metric(pages.entry(path).or_insert_with(fetch), kind, name, labels) {
            differences.push(format!("{line}: missing"));
        }
    }
    assert_compatible(&differences);
}
