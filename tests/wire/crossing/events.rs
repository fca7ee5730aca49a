//! CloudEvents and EventMesh clients exchanging messages with other protocols.

use std::thread::{self, JoinHandle};

use harness::bunqueue::Bunqueue;
use harness::eventmesh::{EventMesh, Generation, mesh_message, user_agent};
use harness::http::{self, Response};
use harness::peers::amqp::{Amqp, Args, Field, args};
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use serde_json::{Value, json};

const JSON: (&str, &str) = ("Content-Type", "application/json");
const EVENT: (&str, &str) = ("Content-Type", "application/cloudevents+json");
const BATCH: (&str, &str) = ("Content-Type", "application/cloudevents-batch+json");
const TRACE: &str = "00-11111111111111111111111111111111-2222222222222222-01";
/// The JSON text `{"a":1}`, compressed with gzip.
const GZIP: &[u8] =
    b"\x1f\x8b\x08\0\0\0\0\0\x02\x03\xab\x56\x4a\x54\xb2\x32\xac\x05\0\xaf\xac\x1b\x56\x07\0\0\0";

// AMQP property flags.
const CONTENT_TYPE: u16 = 0x8000;
const CONTENT_ENCODING: u16 = 0x4000;
const HEADERS: u16 = 0x2000;
const CORRELATION_ID: u16 = 0x0400;
const REPLY_TO: u16 = 0x0200;

const CONFIG: &str = r#"
[protocols]
cloudevents.webhooks = { plain_http = true, allow_addresses = ["127.0.0.1"] }
eventmesh.hook_addresses = ["127.0.0.1"]
"#;

/// Returns the next event of a consumer.
type Consumer<'a> = Box<dyn FnMut() -> Value + 'a>;

fn listener_of(path: &str) -> &'static str {
    if path.contains("/v1/") { "http" } else { "eventmesh-http" }
}

struct Server(Gateway);

impl Server {
    fn start(config: &str) -> Self {
        Self(Gateway::start_with(Options::default().config(&format!("{CONFIG}{config}"))))
    }

    /// Returns the address of the listener that serves `path`.
    fn address(&self, path: &str) -> String {
        self.0.address(listener_of(path))
    }

    /// Sends a request with the data `{"a":1}` in the background.
    fn request(&self, path: &str) -> JoinHandle<Response> {
        let address = self.address(path);
        let path = path.to_owned();
        thread::spawn(move || {
            http::Client::new(&address)
                .headers(&[EVENT])
                .send_text(&format!("POST {path}"), &event(&path).to_string())
        })
    }

    fn sse(&self, path: &str) -> Sse {
        let stream = Sse::request(&self.address(path), "GET", path, &[], b"");
        assert_eq!(stream.status, 200, "{path}");
        stream
    }

    fn amqp(&self) -> Amqp {
        Amqp::connect(&self.0.address("amqp"))
    }

    /// Publishes to the topic `t.eu` over AMQP and waits for the confirm.
    fn publish(&self, properties: Args, body: &[u8]) {
        let mut client = self.amqp();
        // 85.10 is `confirm.select`, and 60.80 is `basic.ack`.
        client.send(1, 85, 10, args().octet(0));
        client.expect(85, 11);
        client.publish(1, "amq.topic", "t.eu", 0, &properties.0, body);
        client.expect(60, 80);
    }

    /// Declares `queue` and binds it with `queue.bind` (50.20).
    fn bind(&self, queue: &str, exchange: &str, key: &str, arguments: &[(&str, Field)]) {
        let mut client = self.amqp();
        client.declare(queue);
        client.send(
            1,
            50,
            20,
            args().short(0).text(queue).text(exchange).text(key).octet(0).table(arguments),
        );
        client.expect(50, 21);
    }

    /// Logs in an EventMesh TCP subscriber that asks for the representation `accept`.
    fn mesh(&self, group: &str, accept: &str) -> EventMesh {
        let mut client = EventMesh::connect(&self.0.address("eventmesh"), Generation::B);
        let mut agent = user_agent("sub", group, "", "");
        agent["accept"] = accept.into();
        assert_eq!(client.call("HELLO_REQUEST", &agent).code(), 0);
        client
    }

    fn webhook(&self, mode: &str, accept: &str) -> Receiver {
        let receiver = Receiver::start();
        let spec =
            json!({"config": {"topic": "t.eu"}, "sink": receiver.url(), "mode": mode, "accept": accept});
        self.0.http().headers(&[JSON]).ok("POST /v1/subscriptions", &spec);
        receiver
    }

    fn mesh_webhook(&self, accept: &str) -> Receiver {
        let receiver = Receiver::start();
        let spec = json!({"url": receiver.url(), "consumerGroup": "g", "topics": ["t.eu"], "accept": accept});
        self.0.http_on("eventmesh-http").headers(&[JSON]).ok("POST /eventmesh/subscribe", &spec);
        receiver
    }

    /// Subscribes every kind of consumer under `/v1` to the topic `t.eu`.
    fn cloudevents_consumers(&self, accept: &'static str) -> Vec<Consumer<'_>> {
        let address = self.0.address("http");
        let mut consumers: Vec<Consumer<'_>> = Vec::new();
        for source in ["topic=t.*".to_owned(), format!("topic=t.eu&group=sse-{accept}&ack=auto")] {
            let mut stream = self.sse(&format!("/v1/sse?{source}&accept={accept}"));
            consumers.push(Box::new(move || stream.next_event().json()));
        }
        for group in [None, Some(format!("ws-{accept}"))] {
            let mut socket = Ws::connect(&address);
            let op = json!({"op": "subscribe", "sub": "s", "topic": "t.eu", "group": group, "accept": accept, "ack": "auto"});
            assert_eq!(socket.call(op)["op"], "ok");
            consumers.push(Box::new(move || socket.message()["event"].take()));
        }
        let query = format!("?topic=t.eu&from=earliest&accept={accept}");
        let mut binding = Ws::try_connect(&address, &query, "cloudevents.json").expect("connect");
        consumers.push(Box::new(move || binding.message()));
        let history = json!({"op": "history", "topic": "t.eu", "accept": accept});
        consumers.push(Box::new(move || Ws::connect(&address).call(history.clone())["events"][0].take()));
        self.bind(accept, "amq.topic", "t.#", &[]);
        for path in [format!("queues/{accept}/events?wait=30"), "topics/t.eu/history?limit=1".to_owned()] {
            consumers.push(Box::new(move || {
                self.0.http().fetch(&format!("/v1/{path}&accept={accept}")).json()[0].take()
            }));
        }
        let structured = self.webhook("structured", accept);
        let batched = self.webhook("batched", accept);
        consumers.push(Box::new(move || structured.post().json()));
        consumers.push(Box::new(move || batched.post().json()[0].take()));
        consumers
    }

    /// Subscribes every kind of EventMesh consumer to the topic `t.eu`.
    fn eventmesh_consumers(&self, accept: &str) -> Vec<Consumer<'_>> {
        let [poll, sse, ws] = ["poll", "sse", "ws"].map(|kind| {
            let client = format!("{kind}-{accept}");
            self.0
                .http_on("eventmesh-http")
                .headers(&[JSON])
                .post("/events/subscribe", json!({"clientId": client, "topic": "t.eu", "mode": "BROADCAST"}));
            format!("clientId={client}&accept={accept}")
        });
        let mut stream = self.sse(&format!("/events/stream?{sse}"));
        let mut socket =
            Ws::try_open(&self.address("/"), &format!("/events/stream?{ws}"), "").expect("connect");
        let webhook = self.mesh_webhook(accept);
        let mut consumers: Vec<Consumer<'_>> = vec![
            Box::new(move || {
                self.0.http_on("eventmesh-http").fetch(&format!("/events/poll?{poll}&timeoutMs=30000")).json()
                    [0]["event"]
                    .take()
            }),
            Box::new(move || {
                let event = stream.next_event();
                assert!(!event.data.contains('\n'), "the SDKs expect one line");
                event.json()["event"].take()
            }),
            Box::new(move || socket.message()["event"].take()),
            Box::new(move || webhook.post().json()),
        ];
        for mode in ["CLUSTERING", "BROADCASTING"] {
            let mut client = self.mesh(accept, accept);
            client.listen("t.eu", mode, "ASYNC");
            consumers.push(Box::new(move || client.push().body));
        }
        consumers
    }

    fn consumers(&self, accept: &'static str) -> Vec<Consumer<'_>> {
        self.cloudevents_consumers(accept).into_iter().chain(self.eventmesh_consumers(accept)).collect()
    }
}

fn event(id: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/shop", "type": "order.paid", "data": {"a": 1}})
}

#[track_caller]
fn assert_members(actual: &Value, expected: &Value) {
    for (name, value) in expected.as_object().expect("an object") {
        assert!(actual[name] == *value, "unexpected {name} in {:.1000}", actual.to_string());
    }
}

#[track_caller]
fn assert_all_receive(consumers: Vec<Consumer<'_>>, expected: &Value) {
    for (index, mut next) in consumers.into_iter().enumerate() {
        println!("consumer {index}");
        assert_members(&next(), expected);
    }
}

#[test]
fn accept_selects_the_representation_for_each_consumer() {
    let server = Server::start("");
    let json = server.consumers("json");
    let original = server.consumers("original");
    server.publish(args().short(0), b"hello");
    assert_all_receive(json, &json!({"data": "hello", "datacontenttype": "text/plain"}));
    assert_all_receive(original, &json!({"data_base64": "aGVsbG8=", "datacontenttype": null}));
}

#[test]
fn invalid_accept_is_rejected_with_its_value() {
    let server = Server::start("");
    for path in
        ["/v1/sse?topic=t&", "/v1/topics/t/history?", "/v1/queues/q/events?", "/events/poll?clientId=c&"]
    {
        let response = server.0.http_on(listener_of(path)).fetch(&format!("{path}accept=xml"));
        assert!(response.status == 400 && response.text().contains("xml"), "{path}: {}", response.text());
    }
}

#[test]
fn every_consumer_sees_the_topic_headers_and_trace_context() {
    let server = Server::start("");
    let consumers = server.consumers("original");
    let webhooks =
        [server.webhook("binary", "json"), server.webhook("structured", "json"), server.mesh_webhook("json")];
    let headers = [
        ("X-Request-Id", Field::Int(7)),
        ("traceparent", Field::Text(TRACE)),
        ("baggage", Field::Text("b=2")),
    ];
    server.publish(args().short(HEADERS).table(&headers), b"{\r\n\"a\": 0.9452706955539223\n}");
    let data = json!({"a": 0.945_270_695_553_922_3});
    assert_all_receive(
        consumers,
        &json!({"framegatetopic": "t.eu", "xrequestid": 7, "traceparent": TRACE, "data": data}),
    );
    for webhook in webhooks {
        let post = webhook.post();
        assert_eq!([post.header("traceparent"), post.header("baggage")], [TRACE, "b=2"]);
    }
}

#[test]
fn messagepack_follows_javascript_conventions() {
    let server = Server::start("");
    let consumers = server.consumers("original");
    let packed = server.webhook("binary", "original");
    let json = server.webhook("binary", "json");
    // {u: undefined, t: 1700000000000}, as msgpackr writes it.
    let data = b"\x82\xa1u\xd4\0\0\xa1t\xcb\x42\x78\xbc\xfe\x56\x80\0\0";
    server.publish(args().short(CONTENT_TYPE).text("application/msgpack"), data);
    assert_all_receive(consumers, &json!({"data": {"t": 1_700_000_000_000_u64}}));
    assert_eq!(packed.post().body, data);
    assert_eq!(json.post().body, br#"{"t":1700000000000}"#);
}

#[test]
fn structured_amqp_event_is_unwrapped_before_filters() {
    let server = Server::start("");
    let consumers = server.consumers("original");
    let filter = "%7B%22exact%22:%7B%22type%22:%22order.paid%22,%22framegatetopic%22:%22t.eu%22%7D%7D";
    let filtered = ["", "&group=filtered&ack=auto"]
        .map(|group| server.sse(&format!("/v1/sse?topic=t.eu&event=type&filter={filter}{group}")));
    let multicast =
        json!({"clientId": "m", "topic": "t.eu", "mode": "MULTICAST", "filter": {"type": "order.paid"}});
    server.0.http_on("eventmesh-http").headers(&[JSON]).ok("POST /events/subscribe", &multicast);
    server.publish(args().short(CONTENT_TYPE).text(EVENT.1), event("e1").to_string().as_bytes());
    assert_all_receive(consumers, &event("e1"));
    for mut stream in filtered {
        assert_eq!(stream.next_event().name, "order.paid");
    }
    assert_members(
        &server.0.http_on("eventmesh-http").fetch("/events/poll?clientId=m&timeoutMs=30000").json()[0]["event"],
        &event("e1"),
    );
}

#[test]
fn large_event_reaches_every_consumer_intact() {
    let server = Server::start("");
    let consumers = server.consumers("original");
    let mut socket = Ws::connect(&server.0.address("http"));
    socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t.eu", "encoding": "data"}));
    // Slightly above the size at which encodings are shared and WebSocket messages are fragmented.
    let text = "€".repeat(700_000) + "\"\n";
    server.publish(args().short(CONTENT_TYPE).text("text/plain"), text.as_bytes());
    assert_members(&socket.message(), &json!({"data": text}));
    assert_all_receive(consumers, &json!({"data": text, "framegatetopic": "t.eu"}));
}

#[test]
fn compressed_data_is_decoded_over_http_and_otherwise_labelled() {
    let server = Server::start("");
    let mut stream = server.sse("/v1/sse?topic=t.eu");
    let webhook = server.webhook("binary", "json");
    server.publish(args().short(CONTENT_TYPE | CONTENT_ENCODING).text(JSON.1).text("gzip"), GZIP);
    assert_members(
        &stream.next_event().json(),
        &json!({"contentencoding": "gzip", "data_base64": "H4sIAAAAAAACA6tWSlSyMqwFAK+sG1YHAAAA"}),
    );
    let request = webhook.post();
    assert_eq!((request.header("content-encoding"), request.body.as_slice()), ("gzip", GZIP));
    for path in ["/v1/topics/t.eu/events", "/eventmesh/publish/t.eu"] {
        assert!(
            server
                .0
                .http_on(listener_of(path))
                .headers(&[JSON, ("Content-Encoding", "gzip")])
                .send_bytes(&format!("POST {path}"), GZIP)
                .status
                < 300
        );
        assert_members(&stream.next_event().json(), &json!({"contentencoding": null, "data": {"a": 1}}));
    }
}

#[test]
fn untyped_bodies_are_detected_and_invalid_json_is_kept() {
    let server = Server::start("");
    let mut stream = server.sse("/v1/sse?topic=t");
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    for (headers, body) in [(&[form][..], "[1]"), (&[], "[1]"), (&[JSON], "\u{feff}[1]")] {
        assert_eq!(server.0.http().headers(headers).publish_bytes("t", body.as_bytes()).status, 202);
        assert_eq!(stream.next_event().json()["data"], json!([1]));
    }
    assert_eq!(server.0.http().headers(&[JSON]).publish_bytes("t", b"[1,]").status, 202);
    assert_eq!(stream.next_event().json()["data_base64"], "WzEsXQ==");
    server.mesh("g", "json").publish(&mesh_message("t", "hello"));
    assert_eq!(stream.next_event().json()["data"], "hello");
}

#[test]
fn request_trace_context_applies_to_events_without_their_own() {
    let server = Server::start("");
    let mut stream = server.sse("/v1/sse?topic=t");
    for path in ["/v1/topics/t/events", "/events/publish-batch?topic=t"] {
        let mut batch = json!([event("1"), event("2")]);
        batch[1]["traceparent"] = "own".into();
        let headers = [BATCH, ("traceparent", TRACE), ("tracestate", "a=1"), ("baggage", "b=2")];
        assert_eq!(
            server
                .0
                .http_on(listener_of(path))
                .headers(&headers)
                .send_text(&format!("POST {path}"), &batch.to_string())
                .status,
            202
        );
        assert_members(
            &stream.next_event().json(),
            &json!({"traceparent": TRACE, "tracestate": "a=1", "baggage": "b=2"}),
        );
        assert_members(
            &stream.next_event().json(),
            &json!({"traceparent": "own", "tracestate": null, "baggage": null}),
        );
    }
}

#[test]
fn cursor_parameter_ignores_case_and_paths_may_end_in_a_slash() {
    let server = Server::start("");
    let first = server.0.http().headers(&[EVENT]).post("/v1/topics/t/events/", event("1"));
    server.0.http().headers(&[EVENT]).post("/v1/topics/t/events", event("2"));
    let mut stream =
        server.sse(&format!("/v1/sse?topic=t&Last-Event-ID={}", first["cursor"].as_str().unwrap()));
    assert_eq!(stream.next_event().json()["id"], "2");
    assert_members(&server.0.http().fetch("/v1/nope").json(), &json!({"status": 404, "retryable": false}));
}

#[test]
fn queue_publish_is_durable_deduplicated_and_creates_nothing() {
    let server = Server::start("");
    for path in ["/v1/queues/q/events", "/v1/queues/q/request", "/v1/exchanges/q/events"] {
        assert_members(
            &server.0.http_on(listener_of(path)).send_bytes(&format!("POST {path}"), b"x").json(),
            &json!({"status": 404, "code": "not_found"}),
        );
    }
    server.amqp().declare("q");
    for (path, duplicate) in [("topics", false), ("queues", false), ("queues", true)] {
        assert_eq!(
            server.0.http().headers(&[EVENT]).post(&format!("/v1/{path}/q/events"), event("1"))["duplicate"],
            duplicate
        );
    }
    assert_eq!(
        server.0.http().headers(&[BATCH]).post("/v1/queues/q/events", json!([event("2"), event("3")]))["accepted"],
        2
    );
    let server = Server(server.0.kill_and_restart());
    let events = server.0.http().fetch("/v1/queues/q/events").json();
    assert_eq!(
        events.as_array().unwrap().iter().map(|event| &event["id"]).collect::<Vec<_>>(),
        ["1", "2", "3"]
    );
    assert_eq!(server.0.http().fetch("/v1/topics/q/history").json().as_array().unwrap().len(), 1);
}

#[test]
fn exchange_publish_routes_by_key_and_headers() {
    let server = Server::start("");
    server.bind("q", "amq.direct", "a b", &[]);
    server.bind("q", "amq.headers", "", &[("Order-Kind", Field::Text("a,€"))]);
    server.bind("q", "amq.headers", "", &[("tier", Field::Text("gold"))]);
    let unroutable = json!({"status": 422, "code": "unroutable", "retryable": false});
    assert_members(
        &server.0.http().send_bytes("POST /v1/exchanges/amq.direct/events?key=b", b"x").json(),
        &unroutable,
    );
    let path = "/v1/exchanges/amq.headers/events";
    let mut batch = json!([event("1"), event("2")]);
    batch[0]["tier"] = "gold".into();
    assert_members(
        &server
            .0
            .http_on(listener_of(path))
            .headers(&[BATCH])
            .send_text(&format!("POST {path}"), &batch.to_string())
            .json(),
        &unroutable,
    );
    assert_eq!(server.0.http().fetch("/v1/queues/q/events").json(), json!([]));

    let partial = server
        .0
        .http_on(listener_of(path))
        .headers(&[BATCH, ("Prefer", "return=representation")])
        .send_text(&format!("POST {path}"), &batch.to_string())
        .json();
    assert_members(&partial["rejected"][0], &json!({"index": 1, "code": "unroutable"}));
    assert_eq!(
        server
            .0
            .http_on(listener_of(path))
            .header("Framegate-Header", "Order-Kind=a%2C%E2%82%AC, n=1")
            .send_bytes(&format!("POST {path}"), b"x")
            .status,
        202
    );
    server.0.http().headers(&[EVENT]).post("/v1/exchanges/amq.direct/events?key=a+b", event("3"));
    let events = server.0.http().fetch("/v1/queues/q/events").json();
    assert_eq!(events[0]["id"], "1");
    assert_members(&events[1], &json!({"orderkind": "a,€", "n": "1"}));
    assert_members(&events[2], &json!({"id": "3", "framegatetopic": "a b"}));

    for item in ["novalue", "=1", "id=1", "~amqp=1", "emorigin=1"] {
        let response = server
            .0
            .http_on(listener_of(path))
            .header("Framegate-Header", item)
            .send_bytes(&format!("POST {path}"), b"x");
        assert!(response.status == 400 && response.text().contains(item), "{}", response.text());
    }
    let mut stream = server.sse("/v1/sse?topic=live.*");
    server.0.http().headers(&[EVENT]).post("/v1/exchanges/amq.topic/events?key=live.a", event("4"));
    assert_eq!(stream.next_event().json()["id"], "4");
}

#[test]
fn amqp_service_answers_a_queue_request() {
    let server = Server::start("");
    let mut service = server.amqp();
    service.declare("q");
    service.consume("q", "c", 2);
    let caller = server.request("/v1/queues/q/request?accept=json");
    let (_, _, request) = service.delivery();
    assert_eq!(request.body, br#"{"a":1}"#);
    let properties = args().short(CORRELATION_ID).text(&request.text(CORRELATION_ID).unwrap());
    service.publish(1, "", &request.text(REPLY_TO).unwrap(), 0, &properties.0, b"pong");
    assert_eq!(caller.join().unwrap().json()["data"], "pong");
}

#[test]
fn failed_job_fails_the_request() {
    let server = Server::start("");
    server.bind("q", "amq.topic", "t", &[]);
    let mut worker = Bunqueue::connect(&server.0.address("bunqueue"));
    for path in ["/v1/queues/q/request", "/events/request?topic=t"] {
        let caller = server.request(path);
        let id = worker
            .ok("PULL", [("queue", "q".into()), ("timeout", 30_000.into())])
            .get("job")
            .get("id")
            .clone();
        worker.ok("FAIL", [("id", id), ("error", "out of stock".into()), ("unrecoverable", true.into())]);
        let response = caller.join().unwrap();
        assert!(response.status == 502 && response.text().contains("out of stock"), "{}", response.text());
    }
}

#[test]
fn eventmesh_subscriber_replies_by_returning_the_pushed_event() {
    let server = Server::start("");
    for (mode, kind) in [("CLUSTERING", "SYNC"), ("CLUSTERING", "ASYNC"), ("BROADCASTING", "ASYNC")] {
        let mut responder = server.mesh("g", "original").with_cloudevents();
        responder.listen(&format!("{mode}.{kind}"), mode, kind);
        let caller = server.request(&format!("/v1/topics/{mode}.{kind}/request"));
        let mut reply = responder.push().body;
        reply["data"] = json!({"b": 2});
        responder.try_send("RESPONSE_TO_SERVER", "1", &reply).unwrap();
        assert_eq!(caller.join().unwrap().json()["data"], json!({"b": 2}));
    }
}

#[test]
fn eventmesh_replies_reach_callers_with_equal_or_no_correlation_ids() {
    let server = Server::start("");
    let mut responder = server.mesh("g", "json").with_cloudevents();
    responder.listen("t.eu", "CLUSTERING", "SYNC");
    let calls = [("a", true), ("b", true), ("c", false), ("d", false)].map(|(queue, has_id)| {
        server.amqp().declare(queue);
        let properties =
            if has_id { args().short(CORRELATION_ID | REPLY_TO).text("1") } else { args().short(REPLY_TO) };
        server.publish(properties.text(queue), queue.as_bytes());
        (queue, responder.push().body)
    });
    for (queue, request) in calls.iter().rev() {
        responder.try_send("RESPONSE_TO_SERVER", "1", request).unwrap();
        let expected = json!({"data": queue, "emcorrelationid": request["emcorrelationid"]});
        assert_members(
            &server.0.http().fetch(&format!("/v1/queues/{queue}/events?wait=20")).json()[0],
            &expected,
        );
    }
}

#[test]
fn sse_subscriber_and_eventmesh_webhook_answer_an_amqp_caller() {
    let server = Server::start("");
    let mut stream = server.sse("/v1/sse?topic=t.eu");
    let webhook = server.mesh_webhook("json");
    let mut caller = server.amqp();
    // Declare an exclusive (flag 4), server-named queue, and consume it with `no-ack` (flag 2).
    caller.send_declare(1, "", 4, &[]);
    let queue = caller.expect(50, 11).text_at(0);
    caller.consume(&queue, "c", 2);
    server.publish(args().short(CORRELATION_ID | REPLY_TO).text("c1").text(&queue), b"ping");

    let path = format!("/v1/topics/{}/events", stream.next_event().json()["replyto"].as_str().unwrap());
    assert_eq!(
        server
            .0
            .http_on(listener_of(&path))
            .header("ce-emcorrelationid", "c1")
            .send_bytes(&format!("POST {path}"), b"pong")
            .status,
        202
    );
    let reply = json!({"correlationId": webhook.post().json()["emcorrelationid"], "event": event("r")});
    server.0.http_on("eventmesh-http").headers(&[JSON]).ok("POST /events/reply", &reply);
    for body in ["pong", r#"{"a":1}"#] {
        let (_, _, reply) = caller.delivery();
        assert_eq!(
            (reply.text(CORRELATION_ID).as_deref(), reply.body.as_slice()),
            (Some("c1"), body.as_bytes())
        );
    }
}

#[test]
fn mesh_message_names_the_identity_and_topic_of_an_event() {
    let server = Server::start("");
    let mut client = server.mesh("g", "json");
    client.publish(&mesh_message("format", ""));
    client.listen("t", "CLUSTERING", "ASYNC");
    let headers =
        [("Content-Type", "application/msgpack"), ("ce-subject", "17"), ("Framegate-Header", "x-a=b")];
    let published = server.0.http().headers(&headers).publish_bytes("t", b"\x91\x01").json();
    let message = client.push().body;
    assert_members(&message, &json!({"body": "[1]", "properties": {"x-a": "b"}}));
    assert_members(
        &message["headers"],
        &json!({"id": published["id"], "type": "framegate.plain", "framegatetopic": "t"}),
    );
}
