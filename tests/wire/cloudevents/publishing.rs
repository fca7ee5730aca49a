//! Publishing CloudEvents over HTTP: content modes, routes, headers and errors.

use std::io::{Read, Write};
use std::net::TcpStream;

use harness::http::{self};
use harness::sse::Sse;
use harness::{Gateway, Options};
use serde_json::{Value, json};

const STRUCTURED: (&str, &str) = ("Content-Type", "application/cloudevents+json");
const BATCH: (&str, &str) = ("Content-Type", "application/cloudevents-batch+json");

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t"})
}

/// Publishes a structured event and returns the JSON that a subscriber receives.
fn round_trip(gateway: &Gateway, sse: &mut Sse, body: &str) -> String {
    let response = gateway.http().headers(&[STRUCTURED]).publish_bytes("c", body.as_bytes());
    assert_eq!(response.status, 202, "{body}: {}", response.text());
    sse.next_event().data
}

#[test]
fn publish_response_contains_id_source_and_offset() {
    let gateway = Gateway::start();
    let response = http::publish(&gateway.address("http"), "t", &event("1"));
    assert_eq!(response.status, 202);
    let body = response.json();
    assert_eq!(
        (&body["id"], &body["source"], &body["duplicate"]),
        (&json!("1"), &json!("/t"), &json!(false))
    );
    assert!(!body["offset"].is_null(), "{body}");
}

#[test]
fn a_type_and_data_are_enough_to_publish_and_to_retry() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=c", &[]);
    let json = ("Content-Type", "application/json");
    let short = r#"{"type":"piece","data":1}"#;
    let key = |key| ("Idempotency-Key", key);
    let pair = format!("[{short},{short}]");
    // Each request is sent twice. The last column is the number of events that this stores.
    let cases = [
        ("", vec![json, ("ce-type", "piece")], "1", 2),
        ("?type=piece", vec![json], "1", 2),
        ("", vec![STRUCTURED], short, 2),
        ("", vec![BATCH], pair.as_str(), 4),
        ("?type=piece", vec![json, key("a")], "1", 1),
        ("", vec![json, ("ce-type", "piece"), ("ce-id", "b")], "1", 1),
        ("", vec![STRUCTURED], r#"{"id":"c","type":"piece","data":1}"#, 1),
        ("", vec![BATCH, key("a")], pair.as_str(), 2),
    ];
    let mut ids = std::collections::BTreeSet::new();
    for (query, headers, body, stored) in cases {
        for _ in 0..2 {
            let response = gateway
                .http()
                .headers(&headers)
                .send_bytes(&format!("POST /v1/topics/c/events{query}"), body.as_bytes());
            assert_eq!((response.status, response.json().get("warnings")), (202, None), "{headers:?}");
        }
        for _ in 0..stored {
            let event = sse.next_event().json();
            assert_eq!(
                json!([event["type"], event["source"], event["data"]]),
                json!(["piece", "/clients/anonymous", 1])
            );
            assert!(ids.insert(event["id"].to_string()), "{event}");
        }
        assert!(round_trip(&gateway, &mut sse, r#"{"type":"end"}"#).contains(r#""end""#), "{headers:?}");
    }
    assert_eq!(
        gateway.http().headers(&[json]).send_bytes("POST /v1/topics/c/events?type=a%0Ab", b"1").status,
        400
    );
}

#[test]
fn a_wrong_content_type_is_accepted_with_a_warning() {
    let gateway = Gateway::start();
    let json = "application/json";
    let complete = event("1").to_string();
    let batch = format!("[{complete}]");
    let short = r#"{"type":"piece","data":1}"#;
    for (query, content_type, body, advice) in [
        ("", "", r#"{"a":1}"#, None),
        ("?type=t", "application/x-www-form-urlencoded", "[1]", None),
        ("", json, complete.as_str(), Some(STRUCTURED.1)),
        ("", json, short, Some(STRUCTURED.1)),
        ("", json, batch.as_str(), Some(BATCH.1)),
        ("?type=piece", STRUCTURED.1, short, None),
        ("?type=t", json, short, None),
        ("", json, r#"{"type":"data"}"#, None),
        ("", "", "{not JSON", None),
        ("", "text/plain", r#"{"a":1}"#, None),
    ] {
        let headers = Vec::from_iter((!content_type.is_empty()).then_some(("Content-Type", content_type)));
        let response = gateway
            .http()
            .headers(&headers)
            .send_bytes(&format!("POST /v1/topics/c/events{query}"), body.as_bytes());
        let warning = response.json()["warnings"][0].to_string();
        assert_eq!(response.status, 202);
        assert!(warning.contains(advice.unwrap_or("null")), "{body}: {warning}");
    }
}

#[test]
fn data_is_delivered_byte_for_byte() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=c", &[]);
    let event_with = |n: u32, extra: &str| {
        format!(r#"{{"specversion":"1.0","id":"{n}","source":"/t","type":"t",{extra}}}"#)
    };
    let cases = [
        (
            r#""data":{"n":123456789012345678901234567890,"e":1e400,"a":1,"a":2}"#,
            r#""data":{"n":123456789012345678901234567890,"e":1e400,"a":1,"a":2}"#,
        ),
        (r#""data":"abc""#, r#""data":"abc""#),
        (r#""datacontenttype":"application/xml","data":"<a/>""#, r#""data":"<a/>""#),
        (r#""data":null"#, r#""data":null"#),
        (r#""data_base64":"AP8=""#, r#""data_base64":"AP8=""#),
        (r#""datacontenttype":"application/json","data_base64":"eyJhIjoxfQ==""#, r#""data":{"a":1}"#),
        (r#""number":5,"flag":true,"text":"5""#, r#""number":5"#),
    ];
    for (n, (sent, expected)) in (1..).zip(cases) {
        let received = round_trip(&gateway, &mut sse, &event_with(n, sent));
        assert!(received.contains(expected), "sent {sent}, got {received}");
    }
    let received = round_trip(&gateway, &mut sse, &event("none").to_string());
    assert!(!received.contains("\"data"), "unexpected data member: {received}");
}

#[test]
fn binary_mode_decodes_headers_leniently() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=c", &[]);
    let send = |id: &str, value: &[u8]| {
        let mut head = format!(
            "POST /v1/topics/c/events HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\nContent-Type: application/json\r\n\
             ce-specversion: 1.0\r\nCE-ID: {id}\r\nce-source: /t\r\nce-type: t\r\nce-ext: "
        )
        .into_bytes();
        head.extend_from_slice(value);
        head.extend_from_slice(b"\r\n\r\n{}");
        let mut socket = TcpStream::connect(gateway.address("http")).expect("connect");
        socket.write_all(&head).expect("send");
        let mut response = String::new();
        socket.read_to_string(&mut response).expect("a response");
        response.split(' ').nth(1).expect("status").to_owned()
    };
    let cases: [(&[u8], &str); 9] = [
        (b"Euro%20%E2%82%AC%20%F0%9F%98%80", "Euro \u{20ac} \u{1f600}"),
        (b"a b", "a b"),
        (b"100%", "100%"),
        (b"%zz", "%zz"),
        (b"%22q%22", "\"q\""),
        (b"\"quoted \\\" text\"", "quoted \" text"),
        ("\u{20ac}".as_bytes(), "\u{20ac}"),
        (b"caf\xe9", "caf\u{e9}"),
        (b"%e2%82%ac", "\u{20ac}"),
    ];
    for (n, (sent, expected)) in cases.iter().enumerate() {
        assert_eq!(send(&format!("h{n}"), sent), "202", "{}", String::from_utf8_lossy(sent));
        assert_eq!(sse.next_event().json()["ext"], *expected, "{}", String::from_utf8_lossy(sent));
    }
    assert_eq!(send("bad", b"%C0%A0"), "400");
}

#[test]
fn invalid_event_is_rejected_with_a_pointer() {
    let gateway = Gateway::start();
    let cases: Vec<(Value, &str)> = vec![
        (json!({"id": "1", "source": "/t", "type": "t"}), "/specversion"),
        (json!({"specversion": "0.3", "id": "1", "source": "/t", "type": "t"}), "/specversion"),
        (json!({"specversion": "1.0", "source": "/t", "type": "t"}), "/id"),
        (json!({"specversion": "1.0", "id": "", "source": "/t", "type": "t"}), "/id"),
        (json!({"specversion": "1.0", "id": null, "source": "/t", "type": "t"}), "/id"),
        (json!({"specversion": "1.0", "id": "1", "type": "t"}), "/source"),
        (json!({"specversion": "1.0", "id": "1", "source": "/t"}), "/type"),
        (json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "Upper": "x"}), "/Upper"),
        (json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "obj": {}}), "/obj"),
        (json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "time": "yesterday"}), "/time"),
        (json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "subject": ""}), "/subject"),
        (
            json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "dataschema": "relative"}),
            "/dataschema",
        ),
        (
            json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "big": 3_000_000_000_u64}),
            "/big",
        ),
        (
            json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "datacontenttype": "text/plain", "data": {}}),
            "/data",
        ),
        (
            json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t", "data_base64": "***"}),
            "/data_base64",
        ),
    ];
    for (body, pointer) in cases {
        let response =
            gateway.http().headers(&[STRUCTURED]).send_text("POST /v1/topics/t/events", &body.to_string());
        assert_eq!(response.status, 400, "{body}: {}", response.text());
        assert_eq!(response.header("content-type"), Some("application/problem+json"));
        let problem = response.json();
        assert_eq!(problem["errors"][0]["pointer"], pointer, "{body}: {problem}");
        assert!(problem["type"].as_str().expect("type").starts_with("urn:framegate:error:"), "{problem}");
        assert_eq!((&problem["status"], &problem["retryable"]), (&json!(400), &json!(false)));
        for key in ["title", "detail", "code"] {
            assert!(problem[key].is_string(), "{key}: {problem}");
        }
    }
    for body in ["{", "[1]", r#"{"specversion":"1.0","id":"1","id":"2","source":"/t","type":"t"}"#] {
        assert_eq!(
            gateway.http().headers(&[STRUCTURED]).publish_bytes("t", body.as_bytes()).status,
            400,
            "{body}"
        );
    }
    let both = r#"{"specversion":"1.0","id":"1","source":"/t","type":"t","data":1,"data_base64":"AA=="}"#;
    assert_eq!(gateway.http().headers(&[STRUCTURED]).publish_bytes("t", both.as_bytes()).status, 400);
    let incomplete = gateway
        .http()
        .headers(&[("ce-specversion", "1.0"), ("ce-id", "1"), ("ce-type", "t")])
        .publish_bytes("t", b"x");
    assert_eq!(incomplete.status, 400);
    assert!(incomplete.text().contains("ce-source"), "{}", incomplete.text());
    let repeated = [
        ("ce-specversion", "1.0"),
        ("ce-id", "1"),
        ("ce-source", "/t"),
        ("ce-type", "t"),
        ("ce-x", "1"),
        ("ce-x", "2"),
    ];
    assert_eq!(gateway.http().headers(&repeated).publish_bytes("t", b"x").status, 400);
}

#[test]
fn batch_is_atomic_unless_partial_results_are_preferred() {
    let gateway = Gateway::start();
    let path = "/v1/topics/b/events";
    let good = json!([event("1"), event("2"), event("3")]);
    assert_eq!(
        gateway.http().headers(&[BATCH]).send_text(&format!("POST {path}"), &good.to_string()).status,
        202
    );
    assert_eq!(gateway.http().headers(&[BATCH]).send_bytes(&format!("POST {path}"), b"[]").status, 202);
    let bad = json!([event("4"), {"specversion": "1.0", "id": "5", "type": "t"}, event("6")]);
    let rejected = gateway.http().headers(&[BATCH]).send_text(&format!("POST {path}"), &bad.to_string());
    assert_eq!((rejected.status, &rejected.json()["errors"][0]["pointer"]), (400, &json!("/1/source")));
    let partial = gateway
        .http()
        .headers(&[BATCH, ("Prefer", "return=representation")])
        .send_text(&format!("POST {path}"), &bad.to_string());
    assert_eq!(partial.status, 200, "{}", partial.text());
    assert_eq!(
        (&partial.json()["accepted"], &partial.json()["rejected"][0]["index"]),
        (&json!(2), &json!(1))
    );
    let all_invalid = json!([{"id": "x"}]).to_string();
    let prefer = [BATCH, ("Prefer", "return=representation")];
    assert_eq!(
        gateway.http().headers(&prefer).send_bytes(&format!("POST {path}"), all_invalid.as_bytes()).status,
        422
    );
    let mut sse = Sse::open(&gateway.address("http"), "topic=b&lastEventId=earliest", &[]);
    let ids: Vec<_> =
        (0..5).map(|_| sse.next_event().json()["id"].as_str().expect("id").to_owned()).collect();
    assert_eq!(ids, ["1", "2", "3", "4", "6"]);
}

#[test]
fn topic_comes_from_path_subject_or_query() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=a/b&topic=from.subject&topic=from.query", &[]);
    gateway.http().publish("a/b", &event("path"));
    assert_eq!(sse.next_event().json()["id"], "path");
    gateway.http().publish("a%2Fb", &event("escaped"));
    assert_eq!(sse.next_event().json()["id"], "escaped");
    let mut subject = event("subject");
    subject["subject"] = json!("from.subject");
    assert_eq!(
        gateway.http().headers(&[STRUCTURED]).send_text("POST /v1/events", &subject.to_string()).status,
        202
    );
    assert_eq!(sse.next_event().json()["id"], "subject");
    let query = gateway
        .http()
        .headers(&[STRUCTURED])
        .send_text("POST /v1/events?topic=from.query", &event("query").to_string());
    assert_eq!(query.status, 202);
    assert_eq!(sse.next_event().json()["id"], "query");
    assert_eq!(
        gateway.http().headers(&[STRUCTURED]).send_text("POST /v1/events", &event("no").to_string()).status,
        400
    );
    let wildcard = gateway
        .http()
        .headers(&[STRUCTURED])
        .send_text("POST /v1/topics/a.*/events", &event("no").to_string());
    assert_eq!(wildcard.status, 400, "{}", wildcard.text());
}

#[test]
fn a_plain_body_becomes_an_event() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=p", &[]);
    assert_eq!(gateway.http().header("Content-Type", "text/plain").publish_bytes("p", b"hello").status, 202);
    let received = sse.next_event().json();
    assert_eq!(
        (&received["type"], &received["data"], &received["datacontenttype"]),
        (&json!("framegate.plain"), &json!("hello"), &json!("text/plain"))
    );
    assert!(received["source"].as_str().expect("source").starts_with("/clients/"), "{received}");
    assert_eq!(received["id"].as_str().expect("id").len(), 36);
}

#[test]
fn reserved_attributes_of_a_client_are_dropped() {
    let gateway = Gateway::start();
    let mut sse = Sse::open(&gateway.address("http"), "topic=r", &[]);
    let mut sent = event("1");
    for name in ["empopck", "emmqoffset", "emmqpartition", "emorigin"] {
        sent[name] = json!("7");
    }
    sent["emttl"] = json!("60000");
    gateway.http().publish("r", &sent);
    let received = sse.next_event().json();
    assert!(received.get("empopck").is_none() && received.get("emmqoffset").is_none(), "{received}");
    assert_eq!(received["emttl"], "60000");
}

#[test]
fn rejects_unsupported_sizes_formats_and_methods() {
    let gateway = Gateway::start();
    let mut large = event("l");
    large["data"] = json!("x".repeat(1_100_000));
    let response = http::publish(&gateway.address("http"), "t", &large);
    assert_eq!(response.status, 413, "{}", response.text());
    let avro = gateway.http().header("Content-Type", "application/cloudevents+avro").publish_bytes("t", b"x");
    assert_eq!(avro.status, 415);
    assert_eq!(gateway.http().send_bytes("PUT /v1/topics/t/events", b"").status, 405);
    let missing = gateway.http().fetch("/v1/nothing");
    assert_eq!((missing.status, missing.header("content-type")), (404, Some("application/problem+json")));
}

#[test]
fn options_handles_webhook_validation_and_cors_preflight() {
    let gateway = Gateway::start();
    let path = "/v1/topics/t/events";
    let handshake = gateway
        .http()
        .header("WebHook-Request-Origin", "events.example")
        .send_bytes(&format!("OPTIONS {path}"), b"");
    assert!(handshake.status == 200 || handshake.status == 204, "{}", handshake.status);
    assert!(handshake.header("allow").expect("allow").contains("POST"));
    assert!(handshake.header("webhook-allowed-origin").is_some(), "{:?}", handshake.headers);
    assert!(
        handshake.header("accept-post").expect("accept-post").contains("application/cloudevents-batch+json")
    );
    let preflight = [
        ("Origin", "http://page.example"),
        ("Access-Control-Request-Method", "POST"),
        ("Access-Control-Request-Headers", "content-type,ce-id,ce-myext,authorization"),
    ];
    let cors = gateway.http().headers(&preflight).send_bytes(&format!("OPTIONS {path}"), b"");
    assert!(cors.header("access-control-allow-origin").is_some(), "{:?}", cors.headers);
    let allowed = cors.header("access-control-allow-headers").expect("headers").to_lowercase();
    for name in ["content-type", "ce-id", "ce-myext", "authorization", "last-event-id"] {
        assert!(allowed.contains(name), "{name}: {allowed}");
    }
    assert_eq!(cors.header("access-control-max-age"), Some("7200"));
}

#[test]
fn credentials_are_checked_before_anything_is_published() {
    let config = "[[auth.tokens]]\nname = \"w\"\ntoken = \"tok\"\npermissions = [{ vhost = \"/\", write = \"open\" }]\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let body = event("1").to_string();
    let path = "/v1/topics/open/events";
    assert_eq!(
        gateway.http().headers(&[STRUCTURED]).send_bytes(&format!("POST {path}"), body.as_bytes()).status,
        401
    );
    let bearer = ("Authorization", "Bearer tok");
    assert_eq!(
        gateway
            .http()
            .headers(&[STRUCTURED, bearer])
            .send_bytes(&format!("POST {path}"), body.as_bytes())
            .status,
        202
    );
    let rejected = gateway.http().headers(&[STRUCTURED, bearer]).publish_bytes("closed", body.as_bytes());
    assert_eq!((rejected.status, &rejected.json()["code"]), (403, &json!("forbidden")));
    // Parsing this body would give 400.
    for target in ["topics/closed/events", "queues/closed/events", "exchanges/amq.topic/events?key=closed"] {
        assert_eq!(
            gateway.http().headers(&[BATCH, bearer]).send_bytes(&format!("POST /v1/{target}"), b"[0,").status,
            403,
            "{target}"
        );
    }
}

#[test]
fn expect_100_continue_is_answered() {
    let gateway = Gateway::start();
    let mut socket = TcpStream::connect(gateway.address("http")).expect("connect");
    let body = event("1").to_string();
    let head = format!(
        "POST /v1/topics/t/events HTTP/1.1\r\nHost: x\r\nConnection: close\r\nExpect: 100-continue\r\n\
         Content-Type: application/cloudevents+json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    socket.write_all(head.as_bytes()).expect("send");
    let mut interim = [0; 12];
    socket.read_exact(&mut interim).expect("a response");
    assert_eq!(&interim, b"HTTP/1.1 100");
    socket.write_all(body.as_bytes()).expect("send");
    let mut rest = String::new();
    socket.read_to_string(&mut rest).expect("a response");
    assert!(rest.contains("HTTP/1.1 202"), "{rest}");
}
