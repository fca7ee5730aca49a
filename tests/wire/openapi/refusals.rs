//! The messages for input that would have no effect, and the input of others that a `GET` tolerates.

use harness::http::Client;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

/// Starts a server whose queue `q` and topic `t` have five messages each.
fn start() -> (Gateway, Client) {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK));
    let client = gateway.http();
    gateway.admin().post("/queues", json!({"name": "q"}));
    for path in ["queues/q", "topics/t"].repeat(5) {
        client.post(&format!("/v1/{path}/events"), json!("x"));
    }
    (gateway, client)
}

fn assert_nothing_changed(gateway: &Gateway) {
    assert_eq!(gateway.admin().get("/queues/q")["ready"], 5);
    assert_eq!(gateway.http().get("/v1/topics/t/history").as_array().map(Vec::len), Some(5));
}

#[test]
fn a_refusal_names_the_input_and_the_nearest_valid_one() {
    let (gateway, client) = start();
    let rows = r#"
        DELETE /admin/v1/queues/q?if-empty=true |  | 'if-empty'; did you mean 'if_empty'?
        DELETE /admin/v1/queues/q | {"if_empty": true} | 'if_empty'; send it in the URL, as the query parameter 'if_empty'
        DELETE /admin/v1/queues/q?if_empty=true&if_empty=false |  | 'if_empty' is repeated
        DELETE /admin/v1/topics/t/messages?offset=3 |  | as in /admin/v1/topics/{name}/messages/{offset}
        POST /admin/v1/queues/q/purge?count=1 |  | 'count'; this route takes access_token, vhost
        POST /admin/v1/queues/q/purge | count=1 | this route takes no body
        POST /admin/v1/queues/q/get |  | outcome is missing
        POST /admin/v1/queues/q/get | {"count": 1} | outcome is missing
        POST /admin/v1/queues/q/get?count=1 |  | 'count'; send it in the body, as the member 'count'
        POST /admin/v1/queues/q/get | {"count": 1, "count": 5} | member 'count' is repeated
        POST /admin/v1/definitions | {"dry_run": true} | as the query parameter 'dry_run'
        POST /admin/v1/exchanges | {"name": "x", "kind": "topic", "arguments": {"hash-header": "h"}} | has no effect
        PUT /admin/v1/schemas/s | {"vhost": "shop", "pattern": "t", "schema": {}} | invalid vhost "shop"
        PUT /admin/v1/users/u | {"pasword": "hunter2"} | 'pasword'; did you mean 'password'?
        PUT /admin/v1/users/u?password=hunter2 | {} | as the member 'password'
        POST /admin/v1/tokens | {"name": "t", "permissions": [{"raed": ""}]} | 'raed' in 'permissions.0'; did you mean 'read'?
        GET /admin/v1/queues?vhots=a |  | did you mean 'vhost'?
        GET /v1/topics/t/events?group=g&ordered=true |  | did you mean 'distribution'?
        GET /admin/v1/queues?limit=1 |  | did you mean 'max'?
        GET /admin/v1/routes?all_vhosts=true |  | 'all_vhosts'; this route takes
        GET /admin/v1/whoami?acess_token=hunter2 |  | did you mean 'access_token'?
        DELETE /v1/topics/t/history | {"offsets": [1]} | 'offsets'; send it in the URL, as the query parameter 'offset'
        DELETE /v1/topics/t/history | {"offset": [3]} | as the query parameter 'offset'
        DELETE /v1/topics/t/history | [3] | this route takes no body
        DELETE /v1/topics/t/history?ofset=3 |  | did you mean 'offset'?
        DELETE /v1/topics/t/history?_=3 |  | unknown query parameter '_'
        DELETE /v1/topics/t/history?hunter2hunter2hunter2hunter2hunter2 |  | with a name of 35 bytes
        POST /v1/users/jwt:ann/revoke | {"vhost": "shop"} | as the query parameter 'vhost'
        POST /v1/topics/t/events?ephemral=true | x | did you mean 'ephemeral'?
        POST /v1/topics/t/events?type=a&type=b | x | 'type' is repeated
        POST /v1/queues/q/events?retain=true | x | 'retain'; this route takes type
        POST /v1/acks | {"nacks": [{"id": "a", "requeu": false}]} | 'requeu' in 'nacks.0'; did you mean 'requeue'?
        POST /v1/subscriptions | {"config": {"topic": "t"}, "sink": "http://127.0.0.1:1", "maxBatch": 5} | requires the mode batched
        GET /v1/sse?topic=t&cursor=a.0:1 |  | 'cursor'; did you mean 'from'?
        GET /v1/sse?topic=t&rewnd=3 |  | did you mean 'rewind'?
        GET /v1/sse?topic=t&limit=3 |  | 'limit'; this route takes
        GET /v1/sse?topic=t&from=earliest&from=latest |  | 'from' is repeated
        GET /v1/sse?topic=t&from=earliest&rewind=1 |  | rewind cannot be combined with from
        GET /v1/sse?topic=t&member=m |  | member requires a group
        GET /v1/sse?topic=t&group=g&ack=explicit&rewind=1 |  | rewind applies to topics, not to groups
        GET /v1/sse?queue=q&ack=explicit&from=earliest |  | from applies to topics, not to queues
        GET /v1/sse?queue=q |  | ack is required for a queue or group: ack=explicit keeps
        GET /v1/sse?topic=t&group=g |  | and ack=auto removes it
        GET /v1/sse?queue=q&ack=auto&lease=5 |  | lease requires ack=explicit
        GET /v1/queues/q/events?ack=auto&lease=5 |  | lease requires ack=explicit
        GET /v1/queues/q/events?ack=auto&limit=1 |  | did you mean 'max'?
        GET /v1/topics/t/history?group=g |  | 'group'; this route takes
        GET /v1/topics/t/history?from=earliest&since=latest |  | since cannot be combined with from
    "#;
    for row in rows.trim().lines() {
        let [route, body, expected] = row.trim().split(" | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        let stream = client.open_bytes(route, body.as_bytes());
        assert_eq!(stream.status, 400, "{row}");
        let problem = stream.finish().expect("a body");
        let detail = problem.json()["detail"].take();
        assert!(detail.as_str().is_some_and(|detail| detail.contains(expected)), "{row}: {detail}");
        assert!(!problem.text().contains("hunter2"), "{detail}");
    }
    for (query, event, expected) in [
        ("?type=a", json!({"type": "b"}), "the event has the type"),
        ("?type=a", json!([{"type": "a"}, {"type": "b"}]), "the event has the type"),
        ("", json!({"type": "a", "emttl": "soon"}), "/emttl is not a number of milliseconds"),
        ("", json!({"type": "a", "expirytime": "soon"}), "/expirytime is not an RFC 3339 time"),
    ] {
        let response = client.post_event(&format!("/v1/topics/t/events{query}"), &event).expect_status(400);
        assert!(response.text().contains(expected), "{event}: {}", response.text());
    }
    assert_nothing_changed(&gateway);
}

#[test]
fn input_of_caches_polyfills_and_http_libraries_is_tolerated() {
    let (gateway, client) = start();
    let foreign =
        "_=1&t=1&r=1&ts=1&rnd=1&_rnd=1&cb=1&nocache=1&timestamp=1&random=1&nonce=1&0.5371&utm_source=a";
    let polyfills =
        "evs_preamble=2056&evs_buffer_size_limit=1&evs_last_event_id=&lastEventId=&lasteventid=latest";
    for path in [
        format!("/v1/sse?topic=t&topic=u&{polyfills}"),
        format!("/v1/sse?topic=t&group=g&ack=explicit&{polyfills}"),
        "/v1/topics/t/history?limit=1&limit=1".to_owned(),
        "/admin/v1/users?vhost=%2F".to_owned(),
    ] {
        assert_eq!(client.open_bytes(&format!("GET {path}&{foreign}"), b"").status, 200, "{path}");
    }
    let many = "&_=1".repeat(33);
    client.fails(&format!("GET /v1/topics/t/history?{many}"), Value::Null, 400, "more than 32 unknown");

    for (offset, body) in ["", "{}", " { }\n", "null"].into_iter().enumerate() {
        let response = client.send_text(&format!("DELETE /v1/topics/t/history?offset={offset}"), body);
        assert_eq!(response.json(), json!({"removed": 1}), "{body}");
    }
    client.delete("/v1/topics/t/history");
    let is_logged = |text: &str| {
        gateway.log().lines().any(|line| line.contains("administrative change") && line.contains(text))
    };
    wait_until("the log of the removals", || (is_logged("3 of t") && is_logged("clear topic")).then_some(()));
}

#[test]
fn a_websocket_refuses_members_and_parameters_without_effect() {
    let (gateway, _) = start();
    let address = gateway.address("http");
    let mut socket = Ws::connect(&address);
    let rows = r#"
        {"op": "publish", "topic": "t", "event": {"type": "a"}, "ephemral": true} | did you mean 'ephemeral'?
        {"topic": "t", "event": {"type": "a"}, "queue": "q", "op": "publish"} | publish: unknown member 'queue'
        {"op": "subscribe", "sub": "s", "topic": "t", "cursor": "a.0:1"} | 'cursor'; did you mean 'from'?
        {"op": "subscribe", "sub": "s", "topic": "t", "since": "2020-01-01T00:00:00Z"} | write "from":{"time"
        {"op": "subscribe", "sub": "s", "topic": "t", "after": "a.0:1"} | after requires from last_per_topic
        {"op": "subscribe", "sub": "s", "topic": "t", "from": {"last": 1, "max": 2}} | invalid from
        {"op": "subscribe", "sub": "s", "topic": "t", "distribution": "sticky"} | distribution requires a group
        {"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto", "from": "earliest"} | not to queues
        {"op": "subscribe", "sub": "s", "queue": "q", "akc": "explicit"} | did you mean 'ack'?
        {"op": "subscribe", "sub": "s", "queue": "q"} | ack is required for a queue or group: "ack":"explicit"
        {"op": "subscribe", "sub": "s", "topic": "t", "mode": "group", "group": "g"} | and "ack":"auto" removes it
        {"op": "history", "topic": "t", "filters": []} | history: unknown member 'filters'
        {"op": "hello", "heartbeat": 5} | hello: unknown member 'heartbeat'
        {"op": "ping", "other": null} | ping: unknown member 'other'
    "#;
    for row in rows.trim().lines() {
        let (operation, expected) = row.split_once(" | ").expect(row);
        let response = socket.call(serde_json::from_str(operation).expect(row));
        let explains = response["detail"].as_str().is_some_and(|detail| detail.contains(expected));
        assert!(response["status"] == 400 && explains, "{row}: {response}");
    }
    assert_eq!(socket.call(json!({"op": "ping", "topic": null}))["op"], "pong");

    for (query, subprotocol, is_accepted) in [
        ("?accept=json&_=1", "", true),
        ("?topic=t", "", false),
        ("?queue=q", "cloudevents.json", false),
        ("?queue=q&ack=explicit", "cloudevents.json", false),
        ("?topic=t&group=g", "cloudevents.json", false),
        ("?topic=t&ack=auto", "cloudevents.json", false),
        ("?queue=q&mode=publish", "cloudevents.json", true),
        ("?topic=t&form=earliest", "cloudevents.json", false),
        ("?topic=t&mode=publish&from=earliest", "cloudevents.json", false),
        ("?topic=t&mode=publish&vhost=%2F&_=1", "cloudevents.json", true),
    ] {
        assert_eq!(Ws::try_connect(&address, query, subprotocol).is_ok(), is_accepted, "{query}");
    }
    assert_nothing_changed(&gateway);
}
