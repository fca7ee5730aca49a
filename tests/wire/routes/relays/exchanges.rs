//! Relays from and to the exchanges of their own vhost.

use harness::sse::Sse;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::{add, connect, numbered, publish, wait_for};

#[test]
fn a_topic_gets_the_routing_key_and_mistakes_in_the_source_are_reported() {
    let gateway = Gateway::start();
    let route = json!({"from": "exchange:events", "from_key": "order.*", "to": "topic:dash"});
    assert_eq!(gateway.admin().call("POST /routes", &route).0, 404);
    assert_eq!(gateway.admin().call("GET /topics/dash", &Value::Null).0, 404);

    gateway.admin().post("/exchanges", json!({"name": "events", "kind": "topic", "alternate": "amq.fanout"}));
    assert_eq!(gateway.admin().ok("POST /routes", &route)["warnings"], Value::Null);
    publish(connect(&gateway, "/"), "events", "order.paid", &numbered(1));
    let mut stream = Sse::open(&gateway.address("http"), "topic=dash&from=earliest", &[]);
    assert_eq!(stream.next_event().json()["framegatefromtopic"], "order.paid");

    for (from, warning) in
        [("exchange:events", "alternate exchange"), ("exchange:amq.direct", "not a wildcard")]
    {
        let reply = gateway.admin().post("/routes", json!({"from": from, "to": "queue:all"}));
        assert!(reply["warnings"].to_string().contains(warning), "{reply}");
    }
}

#[test]
fn metrics_report_a_blocked_route_and_its_replacement_as_one_series() {
    let gateway = Gateway::start();
    let wait_for_series = |blocked: u64, pending: u64| {
        let expected = [("blocked", blocked), ("messages_pending", pending)]
            .map(|(name, value)| format!(r#"framegate_route_{name}{{vhost="/",route="r"}} {value}"#));
        wait_until(&expected.join(", "), || {
            let page = gateway.http().fetch("/metrics").text();
            let series: Vec<&str> =
                page.lines().filter(|line| line.starts_with("framegate_route_")).collect();
            (series == expected).then_some(())
        });
    };
    add(&gateway, json!({"from": "topic:t", "to": "queue:q"}));
    wait_for_series(0, 0);

    add(&gateway, json!({"from": "topic:t", "to": "exchange:missing"}));
    publish(connect(&gateway, "/"), "amq.topic", "t", &numbered(2));
    wait_for(&gateway, "state", "blocked");
    wait_for_series(1, 2);

    add(&gateway, json!({"from": "topic:t", "to": "queue:q"}));
    wait_for_series(1, 2);
}
