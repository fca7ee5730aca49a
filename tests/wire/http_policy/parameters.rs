//! The query parameters `vhost` and `from`.

use harness::sse::Sse;
use harness::websocket::Ws;
use serde_json::json;

use super::{TOKEN, start};

#[test]
fn vhost_selects_the_vhost_of_requests_streams_and_websockets() {
    let gateway = start("vhosts = ['/', 'shop']");
    let address = gateway.address("http");
    let id = gateway.http().send_text("POST /v1/topics/x/events?vhost=shop", "x").json()["id"].take();
    assert_eq!(gateway.admin().fetch("/topics/x?vhost=shop").status, 200);
    assert_eq!(gateway.admin().fetch("/topics/x").status, 404);

    let query = "topic=x&from=earliest&vhost=shop";
    assert_eq!(Sse::open(&address, query, &[]).next_event().json()["id"], id);
    let connect = |query, protocol| {
        Ws::try_connect(&address, &format!("?{query}"), protocol).expect("WebSocket upgrade")
    };
    assert_eq!(connect(query, "cloudevents.json").message()["id"], id);
    assert_eq!(connect("vhost=shop", "").call(json!({"op": "history", "topic": "x"}))["events"][0]["id"], id);

    assert_eq!(gateway.http().open_bytes("POST /v1/topics/x/events?vhost=nope", b"").status, 404);
    assert_eq!(gateway.http().open_bytes("POST /v1/topics/x/events?vhost=", b"").status, 400);
    assert_eq!(gateway.http().open_bytes("GET /v1/subscriptions?vhost=nope", b"").status, 404);
    assert_eq!(gateway.http().open_bytes("GET /v1/subscriptions?vhost=shop", b"").status, 200);
    assert_eq!(gateway.http().open_bytes("GET /v1/subscriptions?vhost=%2F", b"").status, 200);
}

#[test]
fn vhost_requires_permission() {
    let gateway = start(&format!("vhosts = ['/', 'shop']\n{}", TOKEN.replace("\"*\"", "\"shop\"")));
    let publish = "http POST /v1/topics/x/events?access_token=secret&vhost=";
    assert_eq!(gateway.http().open_bytes(&format!("{publish}shop"), b"").status, 202);
    assert_eq!(gateway.http().open_bytes(&format!("{publish}/"), b"").status, 403);
}

#[test]
fn from_selects_the_start_of_a_stream() {
    let gateway = start("");
    let address = gateway.address("http");
    let publish = || gateway.http().send_text("POST /v1/topics/t/events", "x").json();
    let mut published = vec![publish(), publish(), publish()];
    let cursor = published[0]["cursor"].as_str().expect("a cursor").to_owned();
    let open = |from: &str| Sse::open(&address, &format!("topic=t&from={from}"), &[]);
    let streams = [
        (open("earliest"), 0),
        (open("2001-01-01T00:00:00%2B01:00"), 0),
        (open(&cursor), 1),
        // A reconnecting EventSource repeats its URL.
        (Sse::open(&address, "topic=t&from=earliest", &[("Last-Event-ID", &cursor)]), 1),
        (open("offset:2"), 2),
        (open("latest"), 3),
    ];
    published.push(publish());
    for (mut stream, first) in streams {
        assert_ne!(stream.header("x-framegate-resume"), Some("gap"));
        assert_eq!(stream.next_event().json()["id"], published[first]["id"]);
    }
    let mut socket = Ws::connect(&address);
    assert_eq!(
        socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t", "from": "offset:2"}))["op"],
        "ok"
    );
    assert_eq!(socket.message()["event"]["id"], published[2]["id"]);

    for (source, from) in [
        ("topic=t", "lastest"),
        ("topic=t", "offset:-1"),
        ("topic=t", "2026-01-01"),
        ("topic=t", ""),
        ("topic=t.*", "offset:1"),
        ("topic=t&topic=u", "offset:1"),
    ] {
        let problem = gateway.http().fetch(&format!("/v1/sse?{source}&from={from}")).json();
        assert_eq!(problem["status"], 400, "{source} {from}");
        assert!(problem["detail"].as_str().expect("a string").contains(&format!("{from:?}")), "{problem}");
    }
}
