//! The scheme, authority and client address of a request: over HTTP/2 and behind a proxy.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::Gateway;
use harness::wait::WAIT_MAX;
use serde_json::{Value, json};

use super::{Headers, TOKEN, start};

const TRUSTED: &str = "[http]\ntrusted_proxies = ['127.0.0.1', '10.0.0.0/8']\n";
const CARD: &str = "http GET /.well-known/agent-card.json";

/// Sends a GET over HTTP/2 with prior knowledge and returns the JSON in the first DATA frame.
fn get_http2(gateway: &Gateway, listener: &str, path: &str, headers: Headers<'_>) -> Value {
    let mut block = Vec::new();
    for (name, value) in [(":method", "GET"), (":scheme", "http"), (":path", path)].iter().chain(headers) {
        // A literal field without indexing (RFC 7541 6.2.2).
        block.extend(
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
        );
    }
    let preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let frame = [0, 0, u8::try_from(block.len()).expect("length fits its prefix"), 1, 5, 0, 0, 0, 1];
    let mut socket = TcpStream::connect(gateway.address(listener)).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
    socket.write_all(&[&preface_and_settings[..], &frame, &block].concat()).expect("write");
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).expect("a frame");
        let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
        socket.read_exact(&mut payload).expect("read payload");
        if head[3] == 0 {
            return serde_json::from_slice(&payload).expect("valid JSON");
        }
    }
}

#[test]
fn the_http2_authority_counts_as_the_host() {
    let gateway = start("[protocols.cloudevents]\ncors_origins = ['https://app.example']");
    let same_origin = [(":authority", "localhost:7"), ("origin", "http://localhost:7")];
    assert!(get_http2(&gateway, "http", "/admin/v1/queues", &same_origin)["queues"].is_array());
    assert_eq!(get_http2(&gateway, "http", "/v1/topics/t/events?group=g", &same_origin), json!([]));
    assert_eq!(get_http2(&gateway, "eventmesh-http", "/events/poll?clientId=c", &same_origin), json!([]));
    assert_eq!(get_http2(&gateway, "http", "/a2a", &same_origin)["url"], "http://localhost:7/a2a");
    let foreign = [(":authority", "a.example"), ("origin", "http://a.example")];
    assert_eq!(get_http2(&gateway, "http", "/admin/v1/queues", &foreign[..1])["status"], 403);
    assert_eq!(get_http2(&gateway, "http", "/a2a/tasks", &foreign)["code"], "host_refused");
}

#[test]
fn forwarded_headers_count_only_from_trusted_proxies() {
    let forwarded = [
        ("Host", "upstream"),
        ("Origin", "https://broker.example"),
        ("X-Forwarded-Host", "forged.example, broker.example"),
        ("X-Forwarded-Proto", "https"),
        ("X-Forwarded-Prefix", "/mq/"),
        ("X-Forwarded-For", "192.0.2.1, 192.0.2.2, 10.0.0.1"),
    ];
    for (config, url, admin, peer) in [
        (TRUSTED, "https://broker.example/mq/a2a", 200, "peer=192.0.2.2:"),
        ("[http]\ntrusted_proxies = ['10.0.0.0/8']\n", "http://upstream/a2a", 403, "peer=127.0.0.1:"),
    ] {
        let gateway = start(&format!("{config}{TOKEN}"));
        assert_eq!(gateway.http().headers(&forwarded).send_text(CARD, "").json()["url"], url);
        assert_eq!(gateway.admin().headers(&forwarded).fetch("/queues?access_token=secret").status, admin);
        assert_eq!(
            gateway.http().headers(&forwarded).open_bytes("GET /v1/sse?access_token=wrong", b"").status,
            401
        );
        assert!(gateway.log().contains(peer));
    }
}

#[test]
fn forwarded_headers_are_validated_and_cannot_hide_a_foreign_host() {
    let gateway = start(TRUSTED);
    for (name, value) in
        [("x-forwarded-proto", "ftp"), ("x-forwarded-host", "a/b"), ("x-forwarded-prefix", "@a")]
    {
        let response = gateway.http().header(name, value).send_text(CARD, "");
        assert_eq!(response.status, 400);
        let detail = response.json()["detail"].take();
        assert!(
            detail.as_str().expect("a string").starts_with(&format!("invalid {name} {value:?}")),
            "{detail}"
        );
    }
    let rebound =
        [("Host", "a.example"), ("X-Forwarded-Host", "localhost"), ("Sec-Fetch-Site", "same-origin")];
    assert_eq!(gateway.http().headers(&rebound).open_bytes("GET /a2a/tasks", b"").status, 403);
    assert_eq!(gateway.admin().headers(&rebound[..2]).fetch("/queues").status, 403);
}

#[test]
fn a_server_without_credentials_refuses_clients_that_were_forwarded_from_beyond_loopback() {
    let remote = [
        ("X-Forwarded-For", "203.0.113.9"),
        ("X-Forwarded-For", "127.0.0.1, 203.0.113.9"),
        ("X-Forwarded-For", "203.0.113.9, 127.0.0.1"),
        ("X-Forwarded-For", "unknown"),
        ("X-Real-IP", "2001:db8::1"),
        ("Forwarded", "proto=https;For=\"[2001:db8::1]:4711\""),
        ("Forwarded", "for=127.0.0.1, for=_hidden"),
    ];
    // Development servers forward their own machine's browser.
    let local = [
        ("X-Forwarded-For", "::1, ::ffff:127.0.0.1,127.0.0.1:4711"),
        ("X-Real-IP", "127.0.0.1"),
        ("Forwarded", "for=\"[::1]:4711\";by=203.0.113.1;host=app.example"),
    ];
    let routes = ["http GET /admin/v1/users", "http POST /v1/topics/t/events", "bunqueue-http GET /queues"];
    for (config, admits_remote) in [("", false), (TRUSTED, false), ("auth.allow_anonymous = true", true)] {
        let gateway = start(config);
        let clients = remote.map(|header| (header, admits_remote)).into_iter();
        for ((name, value), is_served) in clients.chain(local.map(|header| (header, true))) {
            for route in routes {
                let response = gateway.http().header(name, value).send_text(route, "");
                let is_refused = response.status == 403 && response.text().contains("auth.allow_anonymous");
                assert_eq!(
                    (response.status < 300, is_refused),
                    (is_served, !is_served),
                    "{config} {route} {value}"
                );
            }
        }
    }
}

#[test]
fn event_streams_disable_proxy_buffering_and_ignore_an_h2c_offer() {
    let gateway = start("");
    let offer = [("Connection", "Upgrade, HTTP2-Settings"), ("Upgrade", "h2c"), ("HTTP2-Settings", "")];
    for route in [
        "http GET /v1/sse?topic=t",
        "bunqueue-http GET /events",
        "eventmesh-http GET /events/stream?clientId=c",
        "eventmesh-http GET /session/subscribe/s",
    ] {
        let stream = gateway.http().headers(&offer).open_bytes(route, b"");
        assert_eq!(stream.status, 200, "{route}");
        assert!(stream.headers.contains(&("x-accel-buffering".to_owned(), "no".to_owned())), "{route}");
    }
}
