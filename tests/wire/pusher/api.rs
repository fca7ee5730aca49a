//! The HTTP API: events, queries and the signatures of requests.

use harness::pusher::{Pusher, api, signed_path, trigger};
use serde_json::json;

use super::start;

#[test]
fn events_skip_the_excluded_socket_and_queries_count_subscribers() {
    let gateway = start("");
    let [mut sender, mut other] = [&gateway; 2].map(Pusher::connect);
    sender.join("presence-a", "ann");
    other.join("presence-a", "ann");
    other.subscribe("news");

    let event = json!({
        "name": "first", "data": "{}", "channels": ["presence-a", "empty", "presence-a"],
        "socket_id": sender.socket_id, "info": "user_count,subscription_count",
    });
    let counts =
        json!({"presence-a": {"user_count": 1, "subscription_count": 2}, "empty": {"subscription_count": 0}});
    assert_eq!(api(&gateway, "POST", "/events", &[], &event.to_string()).json(), json!({"channels": counts}));
    other.expect("first");
    let batch = json!({"batch": [
        {"name": "second", "data": "2", "channel": "presence-a"},
        {"name": "third", "data": "3", "channel": "presence-a", "info": "user_count"},
    ]});
    let reply = api(&gateway, "POST", "/batch_events", &[], &batch.to_string());
    assert_eq!(reply.json(), json!({"batch": [{}, {"user_count": 1}]}));
    for client in [&mut sender, &mut other] {
        client.expect("second");
        client.expect("third");
    }

    for (path, query, expected) in [
        ("/channels", vec![], json!({"channels": {"news": {}, "presence-a": {}}})),
        (
            "/channels",
            vec![("filter_by_prefix", "presence-"), ("info", "user_count")],
            json!({"channels": {"presence-a": {"user_count": 1}}}),
        ),
        (
            "/channels/news",
            vec![("info", "subscription_count")],
            json!({"occupied": true, "subscription_count": 1}),
        ),
        (
            "/channels",
            vec![("info", "user_count")],
            json!({"channels": {"news": {}, "presence-a": {"user_count": 1}}}),
        ),
        ("/channels/news", vec![("info", "user_count")], json!({"occupied": true})),
        ("/channels/empty", vec![], json!({"occupied": false})),
        ("/channels/presence-a/users", vec![], json!({"users": [{"id": "ann"}]})),
    ] {
        assert_eq!(api(&gateway, "GET", path, &query, "").json(), expected, "{path}");
    }
    for (path, info) in [("/channels/news", "size"), ("/channels/news/users", "")] {
        assert_eq!(api(&gateway, "GET", path, &[("info", info)], "").status, 400, "{path} {info}");
    }
}

#[test]
fn a_refused_request_publishes_nothing() {
    let gateway = start("data_bytes_max = 10\n");
    let mut client = Pusher::connect(&gateway);
    client.subscribe("a");
    let event = json!({"name": "refused", "data": "{}", "channel": "a"});
    let body = event.to_string();
    let signed = |query: &[(&str, &str)]| signed_path("POST", "/events", query, &body);
    for (path, status, reason) in [
        ("/apps/1/events".to_owned(), 401, "auth_key"),
        (signed(&[("auth_key", "other")]), 401, "auth_key"),
        (signed(&[("auth_timestamp", "1700000000")]), 401, "auth_timestamp"),
        (signed(&[("auth_timestamp", "99999999999")]), 401, "auth_timestamp"),
        (signed(&[]) + "&added=1", 401, "auth_signature"),
        (signed_path("GET", "/events", &[], &body), 401, "auth_signature"),
        (signed_path("POST", "/events", &[], "{}"), 401, "body_md5"),
        (signed_path("POST", "/events", &[], ""), 401, "body_md5"),
        (signed(&[]).replace("/apps/1/", "/apps/2/"), 404, "no app"),
    ] {
        let response = gateway.http_on("pusher").send_bytes(&format!("POST {path}"), body.as_bytes());
        assert!(response.status == status && response.text().contains(reason), "{path}: {}", response.text());
    }
    harness::wait_until("the reason in the log", || {
        gateway.log().contains("auth_key is missing").then_some(())
    });

    for (member, value, status) in [
        ("name", json!(null), 400),
        ("name", json!("x".repeat(201)), 400),
        ("name", json!("pusher:error"), 400),
        ("channel", json!(null), 400),
        ("channels", json!(["a", "b.*"]), 400),
        ("channels", (0..101).map(|number| format!("c{number}")).collect(), 400),
        ("socket_id", json!("undefined"), 400),
        ("data", json!("x".repeat(11)), 413),
    ] {
        let mut invalid = event.clone();
        invalid[member] = value;
        let batch = json!({"batch": [event, invalid]});
        assert_eq!(api(&gateway, "POST", "/events", &[], &invalid.to_string()).status, status, "{invalid}");
        assert_eq!(api(&gateway, "POST", "/batch_events", &[], &batch.to_string()).status, status, "{batch}");
    }
    trigger(&gateway, "a", "accepted", "{}");
    client.expect("accepted");
}
