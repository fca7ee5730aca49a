//! A stream that sets one retention limit does not inherit the other from the defaults for topics.

use harness::Gateway;
use harness::peers::amqp::Field;
use serde_json::json;

use super::{connect, declare};

/// The value that the admin API reports for an absent limit.
const UNLIMITED: u64 = (1 << 53) - 1;

#[test]
fn stream_reports_only_its_declared_limit_after_a_restart() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let stream = || ("x-queue-type", Field::Text("stream"));
    declare(&mut client, "by-age", &[stream(), ("x-max-age", Field::Text("7D"))]);
    declare(&mut client, "by-size", &[stream(), ("x-max-length-bytes", Field::Int(1_000_000))]);
    let gateway = gateway.kill_and_restart();
    let limits = |name: &str| {
        let path = format!("/admin/v1/topics/{name}");
        let topic = gateway.http().fetch(&path).json();
        json!([topic["age_ms_max"], topic["bytes_max"]])
    };
    assert_eq!(limits("by-age"), json!([604_800_000, UNLIMITED]));
    assert_eq!(limits("by-size"), json!([UNLIMITED, 1_000_000]));
}
