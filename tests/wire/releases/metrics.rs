//! Every released metric is still exported, with the same type and at least the same labels.

use harness::peers::mqtt::{message, v5};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};
use tokio::net::TcpSocket;

use super::client::Client;
use super::metric_names::assert_metrics;
use super::recordings::LATEST;

#[test]
fn released_metrics_keep_their_names_types_and_labels() {
    let gateway = Gateway::start_with(LATEST.options().env("FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS", "1000"));
    // Some metrics appear only once their object exists.
    let mut client = Client::connect(&gateway);
    client.call("http", "POST /v1/topics/t/events", &json!({}));
    client.call("http", "GET /v1/topics/t/events?group=g&from=earliest", &Value::Null);
    client.call("bunqueue", "PUSH", &json!({"queue": "x", "data": 1}));
    v5("").open(&gateway).publish(&message("state", "on").retained());
    client.call("http", "PUT /admin/v1/schemas/s", &json!({"pattern": "checked", "schema": {}}));
    client.call("http", "POST /admin/v1/routes", &json!({"from": "queue:a", "to": "queue:b"}));
    wait_until("the route's metrics", || {
        let page = gateway.http().fetch("/metrics").text();
        page.contains("framegate_route_blocked{").then_some(())
    });
    wait_until("a snapshot", || (gateway.metric("framegate_snapshot_time_ms") > 0.0).then_some(()));
    wait_until("the group's metrics", || (gateway.metric("framegate_groups") > 0.0).then_some(()));
    assert_metrics("metrics.txt", &gateway);
}

#[test]
fn released_engine_metrics_keep_their_names_types_and_labels() {
    // The port is reserved, but refuses connections.
    let port = TcpSocket::new_v4().expect("socket");
    port.bind("127.0.0.1:0".parse().expect("address")).expect("bind");
    let address = port.local_addr().expect("address");
    let engine = format!("[engines.main]\nkind = 'rocketmq'\nservers = ['{address}']\ntopics = ['t']\n");
    assert_metrics("metrics-engines.txt", &Gateway::start_with(LATEST.options().config(&engine)));
}
