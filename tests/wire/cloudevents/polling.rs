//! Long polls, acks, request-reply, presence and history over HTTP.

use std::thread;

use harness::amqp_spec::*;
use harness::http::{self, Response};
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

fn poll(gateway: &Gateway, topic: &str, query: &str) -> Vec<Value> {
    let path = format!("/v1/topics/{topic}/events?{query}");
    gateway.http().expect(200, &format!("GET {path}"), &Value::Null).as_array().expect("a batch").clone()
}

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/t", "type": "kind", "data": {"n": id}})
}

fn ids(events: &[Value]) -> Vec<&str> {
    events.iter().map(|event| event["id"].as_str().expect("an id")).collect()
}

#[test]
fn poll_leases_events_until_they_are_acked() {
    let gateway = Gateway::start();
    gateway.http().publish("t", &event("1"));
    gateway.http().publish("t", &event("2"));
    let polled = poll(&gateway, "t", "group=g&from=earliest&max=1");
    assert_eq!((ids(&polled), &polled[0]["framegateattempt"]), (vec!["1"], &json!(1)));
    assert_eq!(polled[0]["data"], json!({"n": "1"}));
    let other = poll(&gateway, "t", "group=g");
    assert_eq!(ids(&other), ["2"]);
    assert_eq!(ids(&poll(&gateway, "t", "group=h&from=earliest")), ["1", "2"], "groups are independent");
    let first = &polled[0]["framegateackid"];
    let second = &other[0]["framegateackid"];
    let settled = gateway.http().send("POST /v1/acks", &json!({"acks": [first], "nacks": [second]})).json();
    assert_eq!(settled, json!({"settled": 2, "unknown": []}));
    let redelivered = poll(&gateway, "t", "group=g&wait=10");
    assert_eq!((ids(&redelivered), &redelivered[0]["framegateattempt"]), (vec!["2"], &json!(2)));
    // Redelivery invalidates the previous ack id.
    let stale = gateway.http().send("POST /v1/acks", &json!({"acks": [second]}));
    assert_eq!((stale.status, &stale.json()["code"]), (404, &json!("unknown_delivery")));
    let extended = gateway
        .http()
        .send("POST /v1/acks", &json!({"extends": [{"id": redelivered[0]["framegateackid"], "by": 60_000}]}));
    assert_eq!(extended.json()["settled"], 1);
    gateway.http().send("POST /v1/acks", &json!({"acks": [redelivered[0]["framegateackid"]]}));
    let gateway = gateway.restart();
    assert_eq!(poll(&gateway, "t", "group=g"), Vec::<Value>::new(), "acks survive");
}

#[test]
fn poll_waits_for_an_event_and_auto_ack_settles_it() {
    let gateway = Gateway::start();
    assert_eq!(poll(&gateway, "t", "group=g&ack=auto"), Vec::<Value>::new());
    let address = gateway.address("http");
    let waiting = thread::spawn(move || {
        http::Client::new(&address).fetch("/v1/topics/t/events?group=g&ack=auto&wait=60")
    });
    wait_until("the poll", || {
        let presence = gateway.http().expect(200, "GET /v1/topics/t/presence", &Value::Null);
        (presence["members"][0]["group"] == "g").then_some(())
    });
    gateway.http().publish("t", &event("1"));
    let response = waiting.join().expect("a response");
    assert_eq!(response.header("content-type"), Some("application/cloudevents-batch+json"));
    let events = response.json();
    assert_eq!((&events[0]["id"], events[0].get("framegateackid")), (&json!("1"), None));
    assert_eq!(poll(&gateway, "t", "group=g&ack=auto"), Vec::<Value>::new());
}

#[test]
fn errors_name_the_invalid_parameter() {
    let gateway = Gateway::start();
    for (path, parameter) in [
        ("/v1/topics/t/events", "group"),
        ("/v1/topics/t/events?group=g&max=0", "max"),
        ("/v1/topics/t/events?group=g&max=1001", "max"),
        ("/v1/topics/t/events?group=g&wait=301", "wait"),
        ("/v1/topics/t/events?group=g&lease=0", "lease"),
        ("/v1/topics/t/events?group=g&ack=maybe", "ack"),
        ("/v1/topics/t/events?group=g&from=x", "from"),
        ("/v1/topics/t/history?limit=1001", "limit"),
        ("/v1/topics/t/history?from=x", "from"),
        ("/v1/topics/t/history?until=latest", "until"),
        ("/v1/topics/t/history?before=x", "before"),
    ] {
        let response = gateway.http().fetch(path);
        assert_eq!(
            (response.status, response.text().contains(parameter)),
            (400, true),
            "{path}: {}",
            response.text()
        );
    }
    for body in [json!({}), json!({"acks": [1]}), json!({"acks": vec!["x"; 1001]}), json!({"ack": []})] {
        assert_eq!(gateway.http().send("POST /v1/acks", &body).status, 400, "{body}");
    }
    let long = json!({"acks": ["x".repeat(300_000)]});
    assert_eq!(gateway.http().send("POST /v1/acks", &long).status, 413);
    for (method, path, allowed) in [
        ("DELETE", "/v1/topics/t/events", "GET, POST, OPTIONS"),
        ("POST", "/v1/topics/t/presence", "GET, OPTIONS"),
        ("POST", "/v1/topics/t/history", "GET, DELETE, OPTIONS"),
        ("GET", "/v1/topics/t/request", "POST, OPTIONS"),
        ("GET", "/v1/acks", "POST, OPTIONS"),
    ] {
        let response = gateway.http().send(&format!("{method} {path}"), &Value::Null);
        assert_eq!((response.status, response.header("allow")), (405, Some(allowed)), "{method} {path}");
    }
    for (path, allowed) in [
        ("/v1/topics/t/events", "GET, POST, OPTIONS"),
        ("/v1/topics/t/history", "GET, DELETE, OPTIONS"),
        ("/v1/acks", "POST, OPTIONS"),
    ] {
        let response = gateway.http().send(&format!("OPTIONS {path}"), &Value::Null);
        assert_eq!((response.status, response.header("allow")), (200, Some(allowed)), "{path}");
    }
}

#[test]
fn presence_counts_subscribers() {
    let gateway = Gateway::start();
    gateway.http().publish("t", &event("1"));
    assert_eq!(
        gateway.http().expect(200, "GET /v1/topics/t/presence", &Value::Null),
        json!({"topic": "t", "subscribers": 0, "members": [], "users": [], "userCount": 0, "next": null})
    );
    let _sse = harness::sse::Sse::open(&gateway.address("http"), "topic=t", &[]);
    wait_until("the subscriber", || {
        (gateway.http().expect(200, "GET /v1/topics/t/presence", &Value::Null)["subscribers"] == 1)
            .then_some(())
    });
    assert_eq!(
        gateway.http().expect(200, "GET /v1/topics/none/presence", &Value::Null),
        json!({"topic": "none", "subscribers": 0, "members": [], "users": [], "userCount": 0, "next": null})
    );
}

#[test]
fn history_is_read_in_pages_in_either_order() {
    let gateway = Gateway::start();
    for id in ["1", "2", "3", "4", "5"] {
        gateway.http().publish("t", &event(id));
    }
    let page = |query: &str| gateway.http().fetch(&format!("/v1/topics/t/history?{query}"));
    let events = |response: &Response| {
        let events = response.json();
        events.as_array().expect("a batch").iter().map(|e| e["id"].to_string()).collect::<Vec<_>>()
    };
    let all = page("");
    assert_eq!(events(&all), ["\"1\"", "\"2\"", "\"3\"", "\"4\"", "\"5\""]);
    assert_eq!(all.header("framegate-next"), None);
    let first = page("limit=2");
    assert_eq!(events(&first), ["\"1\"", "\"2\""]);
    let next = first.header("framegate-next").expect("a next page");
    let second = page(&format!("limit=2&from=offset:{next}"));
    assert_eq!(events(&second), ["\"3\"", "\"4\""]);
    assert_eq!(events(&page("limit=3&reverse")), ["\"3\"", "\"2\"", "\"1\""]);
    assert_eq!(events(&page("from=latest&limit=2")), ["\"4\"", "\"5\""]);
    assert_eq!(events(&page("since=1970-01-01T00:00:00Z&until=1970-01-02T00:00:00Z")), Vec::<String>::new());
}

#[test]
fn paging_backwards_through_large_events_skips_none() {
    let gateway = Gateway::start();
    // Five of these fill a page.
    let data = json!("x".repeat(1_000_000));
    for _ in 0..7 {
        assert_eq!(gateway.http().send("POST /v1/topics/t/events", &data).status, 202);
    }
    let offsets = |query: &str| -> Vec<Value> {
        let page =
            gateway.http().expect(200, &format!("GET /v1/topics/t/history?from=latest{query}"), &Value::Null);
        page.as_array().expect("a batch").iter().map(|event| event["framegateoffset"].clone()).collect()
    };
    assert_eq!(offsets(""), ["2", "3", "4", "5", "6"]);
    assert_eq!(offsets("&before=2"), ["0", "1"]);
    assert_eq!(offsets("&before=0"), Vec::<Value>::new());
}

/// Replies to one request over AMQP. Returns its `correlation_id` and `reply_to`.
fn reply_over_amqp(amqp: &mut Amqp, body: &[u8]) -> (String, String) {
    let (tag, _, content) = amqp.delivery();
    let correlation = content.text(property::CORRELATION_ID).expect("a correlation id");
    let reply_to = content.text(property::REPLY_TO).expect("a reply address");
    let properties = args().short(property::CORRELATION_ID).text(&correlation).0;
    amqp.publish(1, "", &reply_to, 0, &properties, body);
    amqp.ack(tag, false);
    (correlation, reply_to)
}

#[test]
fn request_receives_a_reply_over_amqp() {
    let gateway = Gateway::start();
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.declare("calls");
    amqp.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text("calls").text("amq.topic").text("calls").octet(0).table(&[]),
    );
    amqp.expect_method(QUEUE_BIND_OK);
    amqp.consume("calls", "c", 0);
    let address = gateway.address("http");
    let caller = thread::spawn(move || {
        let headers = [("Content-Type", "application/cloudevents+json"), ("Prefer", "wait=60")];
        let body = event("q").to_string();
        http::Client::new(&address)
            .headers(&headers)
            .send_bytes("POST /v1/topics/calls/request", body.as_bytes())
    });
    let (correlation, reply_to) = reply_over_amqp(&mut amqp, b"42");
    let reply = caller.join().expect("a response");
    assert_eq!(reply.status, 200, "{}", reply.text());
    let reply = reply.json();
    assert_eq!(reply["emcorrelationid"], correlation.as_str());
    assert_eq!(reply["data"], 42);
    // The reply queue is deleted once the request completes.
    wait_until("the deletion of the reply queue", || {
        let late = http::publish(&gateway.address("http"), &reply_to, &event("late"));
        (late.status == 404).then_some(())
    });
}

#[test]
fn request_receives_a_reply_over_http_or_times_out() {
    let gateway = Gateway::start();
    let request = |seconds: &str| {
        let address = gateway.address("http");
        let wait = format!("wait={seconds}");
        thread::spawn(move || {
            let headers = [("Content-Type", "application/cloudevents+json"), ("Prefer", wait.as_str())];
            let body = event("q").to_string();
            http::Client::new(&address)
                .headers(&headers)
                .send_bytes("POST /v1/topics/calls/request", body.as_bytes())
        })
    };
    let caller = request("60");
    let polled = poll(&gateway, "calls", "group=workers&from=earliest&wait=60");
    let polled = match polled.is_empty() {
        // The first poll may have raced with the creation of the topic.
        true => poll(&gateway, "calls", "group=workers&wait=60"),
        false => polled,
    };
    let mut response = event("a");
    response["emcorrelationid"] = polled[0]["emcorrelationid"].clone();
    let reply_to = polled[0]["replyto"].as_str().expect("a reply address");
    gateway.http().publish(reply_to, &response);
    let reply = caller.join().expect("a response");
    assert_eq!((reply.status, &reply.json()["id"]), (200, &json!("a")));
    let late = request("0").join().expect("a response");
    assert_eq!((late.status, &late.json()["code"]), (504, &json!("timeout")), "{}", late.text());
    let headers = [("Content-Type", "application/cloudevents-batch+json")];
    let path = "/v1/topics/calls/request";
    let batch = gateway.http().headers(&headers).send_bytes(&format!("POST {path}"), b"[]");
    assert_eq!((batch.status, &batch.json()["code"]), (415, &json!("unsupported_format")));
}

#[test]
fn a_queue_poll_leases_exactly_the_requested_number() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let get = |path: &str| http::Client::new(&address).fetch(path);
    let post = |path: &str, body: Value| {
        http::Client::new(&address).send_text(&format!("POST {path}"), &body.to_string())
    };
    let depth = || {
        let queue = get("/admin/v1/queues/q").json();
        json!([queue["ready"], queue["unacked"]])
    };
    assert_eq!(get("/v1/queues/q/events").status, 404);
    post("/admin/v1/queues", json!({"name": "q"}));
    post("/admin/v1/bindings", json!({"exchange": "amq.topic", "queue": "q", "key": "t"}));
    let ids: Vec<Value> = (0..4).map(|n| post("/v1/topics/t/events", json!(n)).json()["id"].take()).collect();
    assert_eq!(get("/v1/queues/q/events?filter=[]").status, 400);

    let leased = get("/v1/queues/q/events?max=2").json();
    assert_eq!((&leased[0]["id"], &leased[1]["id"], depth()), (&ids[0], &ids[1], json!([2, 2])));
    post("/v1/acks", json!({"acks": [leased[0]["framegateackid"]], "nacks": [leased[1]["framegateackid"]]}));
    assert_eq!(depth(), json!([3, 0]));

    let polled = get("/v1/queues/q/events?max=1&ack=auto&wait=5").json();
    assert_eq!((&polled[0]["id"], polled[0].get("framegateackid"), depth()), (&ids[1], None, json!([2, 0])));
}

#[test]
fn poll_may_wait_longer_than_the_request_timeout() {
    let gateway = Gateway::start_with(Options::default().config("[http]\nrequest_timeout_ms = 1900\n"));
    assert!(poll(&gateway, "t", "group=g&wait=2").is_empty());
}

#[test]
fn large_events_are_streamed_intact() {
    let config = "[protocols.cloudevents]\nevent_bytes_max = 4000000\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    let address = gateway.address("http");
    let data = json!(["x".repeat(2_200_000), 1]);
    for body in [format!("{data:#}"), "2".to_owned()] {
        let headers = [("Content-Type", "application/json")];
        assert_eq!(
            http::Client::new(&address).headers(&headers).publish_bytes("t", body.as_bytes()).status,
            202
        );
    }
    let polled = poll(&gateway, "t", "group=polled&from=earliest&wait=20");
    assert!(polled[0]["data"] == data && polled[0]["framegateackid"].is_string());
    for query in ["topic=t&from=earliest", "topic=t&from=earliest&group=streamed&ack=auto"] {
        let mut stream = harness::sse::Sse::open(&address, query, &[]);
        assert!(stream.next_event().json()["data"] == data, "{query}");
        assert_eq!(stream.next_event().json()["data"], 2);
    }
}

#[test]
fn the_attempt_of_a_job_counts_its_failures() {
    let gateway = Gateway::start();
    let mut client = harness::bunqueue::Bunqueue::connect(&gateway.address("bunqueue"));
    client.ok("PUSH", [("queue", "q".into()), ("data", 1.into()), ("backoff", 1.into())]);
    for attempt in 1..=3 {
        let event = gateway.http().expect(200, "GET /v1/queues/q/events?wait=20", &Value::Null)[0].take();
        assert_eq!(event["framegateattempt"], attempt);
        gateway
            .http()
            .send("POST /v1/acks", &json!({"nacks": [{"id": event["framegateackid"], "requeue": false}]}));
    }
}

#[test]
fn an_event_that_no_eventmesh_poll_takes_returns_without_a_failed_attempt() {
    let gateway = Gateway::start();
    let address = gateway.address("eventmesh-http");
    for topic in ["a", "b"] {
        let body = json!({"clientId": "c", "topic": topic, "mode": "LOAD_BALANCE", "group": "g"}).to_string();
        assert_eq!(
            http::Client::new(&address).send_bytes("POST /events/subscribe", body.as_bytes()).status,
            200
        );
    }
    // The poll ends with the first event, while its fetch from the other topic goes on.
    gateway.http().publish("a", &event("1"));
    let polled = http::Client::new(&address).fetch("/events/poll?clientId=c&timeoutMs=30000");
    assert_eq!(polled.json()[0]["event"]["id"], "1");
    wait_until("the fetch", || {
        (gateway.http().expect(200, "GET /v1/topics/b/presence", &Value::Null)["members"][0]["group"] == "g")
            .then_some(())
    });
    gateway.http().publish("b", &event("2"));

    let returned = wait_until("the event", || poll(&gateway, "b", "group=g&wait=5").pop());
    assert_eq!(returned["framegateattempt"], 1);
}
