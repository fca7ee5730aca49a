//! The export of spans over OTLP. `tests/interop/opentelemetry` checks a whole trace with OpenTelemetry's SDK.

use harness::amqp_spec::{BASIC_ACK, CONFIRM_SELECT, CONFIRM_SELECT_OK, property};
use harness::bunqueue::Bunqueue;
use harness::eventmesh::{EventMesh, Generation, mesh_message};
use harness::lines::Lines;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::stomp::Stomp;
use harness::peers::{bound_queue, mqtt};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, pusher, wait_until};
use serde_json::{Value, json};

const PAYLOAD: &str = "confidential payload";
const CLIENT_SPAN: &str = "00000000000000aa";

fn traceparent(trace: usize) -> String {
    format!("00-{trace:032x}-{CLIENT_SPAN}-01")
}

fn options(collector: &Receiver) -> Options {
    Options::default()
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", &format!("http://{}", collector.address()))
        .env("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20hunter2, x-tenant=a=b")
}

fn received_spans(collector: &Receiver) -> Vec<Value> {
    let mut spans = Vec::new();
    for request in collector.requests() {
        let body = request.json();
        spans
            .extend_from_slice(body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().expect("spans"));
    }
    spans
}

/// Waits for the span with this name.
fn span_named(collector: &Receiver, name: &str) -> Value {
    wait_until(name, || received_spans(collector).into_iter().find(|span| span["name"] == name))
}

fn text_attribute<'a>(span: &'a Value, key: &str) -> Option<&'a str> {
    let attribute = span["attributes"].as_array()?.iter().find(|attribute| attribute["key"] == key)?;
    attribute["value"]["stringValue"].as_str()
}

fn respond(status: u16, content_type: &str, body: impl Into<Vec<u8>>) -> Reaction {
    Reaction::Respond(status, format!("Content-Type: {content_type}\r\n"), body.into())
}

fn wait_for_log(gateway: &Gateway, text: &str) {
    wait_until(text, || gateway.log().contains(text).then_some(()));
}

fn dropped(gateway: &Gateway, reason: &str) -> f64 {
    gateway.metric(&format!("framegate_spans_dropped_total{{reason=\"{reason}\"}}"))
}

fn stop(gateway: &mut Gateway) {
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
}

fn traced_batch(round: usize) -> Value {
    let event = |id: usize| json!({"specversion": "1.0", "id": id.to_string(), "source": "/", "type": "t", "traceparent": traceparent(id)});
    (1..=100).map(|index| event(round * 100 + index)).collect()
}

fn publish_http(gateway: &Gateway, topic: &str, parent: &str) {
    let headers = [("Content-Type", "text/plain"), ("traceparent", parent), ("baggage", "note=confidential")];
    let path = format!("/v1/topics/{topic}/events");
    let response = gateway.http().headers(&headers).send_bytes(&format!("POST {path}"), PAYLOAD.as_bytes());
    assert_eq!(response.status, 202, "{}", response.text());
}

/// Pushes to the queue that `bound_queue` names after the topic.
fn push_job(gateway: &Gateway, topic: &str, parent: &str) {
    let body = json!({"data": {"text": PAYLOAD}}).to_string();
    gateway
        .http_on("bunqueue-http")
        .header("Content-Type", "application/json")
        .header("traceparent", parent)
        .send_text(&format!("POST /queues/to-{topic}/jobs"), &body)
        .expect_status(200);
}

fn publish_pusher(gateway: &Gateway, topic: &str, parent: &str) {
    let channel = topic.trim_start_matches("pusher.1.");
    let body = json!({"name": "created", "channel": channel, "data": PAYLOAD}).to_string();
    gateway
        .http_on("pusher")
        .header("Content-Type", "application/json")
        .header("traceparent", parent)
        .send_text(&format!("POST {}", pusher::signed_path("POST", "/events", &[], &body)), &body)
        .expect_status(200);
}

fn publish_amqp(gateway: &Gateway, topic: &str, parent: &str) {
    publish_to_exchange(gateway, "amq.topic", topic, parent);
}

fn publish_to_exchange(gateway: &Gateway, exchange: &str, key: &str, parent: &str) {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    let properties =
        args().short(property::HEADERS).table(&[("traceparent", Field::Text(parent.to_owned().leak()))]);
    client.publish(1, exchange, key, 0, &properties.0, PAYLOAD.as_bytes());
    client.expect_method(BASIC_ACK);
}

fn publish_eventmesh(gateway: &Gateway, topic: &str, parent: &str) {
    let mut message = mesh_message(topic, PAYLOAD);
    message["properties"]["traceparent"] = parent.into();
    EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "group").publish(&message);
}

fn publish_messagex(gateway: &Gateway, topic: &str, parent: &str) {
    let message = json!({"topic": topic, "body": PAYLOAD, "headers": {"traceparent": parent}});
    MessageX::connect(&gateway.address("messagex")).ok("TOPIC_PUBLISH", message);
}

fn publish_mqtt(gateway: &Gateway, topic: &str, parent: &str) {
    mqtt::v5("").open(gateway).publish(&mqtt::message(topic, PAYLOAD).with_pair("traceparent", parent));
}

fn publish_stomp(gateway: &Gateway, topic: &str, parent: &str) {
    let destination = format!("/topic/{topic}");
    let headers = [("destination", destination.as_str()), ("traceparent", parent)];
    Stomp::connect(gateway).call("SEND", &headers, PAYLOAD.as_bytes());
}

fn consume_amqp(gateway: &Gateway, queue: &str) {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.consume(queue, "worker", 0);
    let (tag, ..) = client.delivery();
    client.ack(tag, false);
}

fn consume_job(gateway: &Gateway, queue: &str) {
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let reply = client.ok("PULL", [("queue", queue.into()), ("owner", "worker".into())]);
    client.ok("ACK", [("id", reply.get("job").get("id").clone()), ("token", reply.get("token").clone())]);
}

/// Uses `docs/examples/lines.rs`, an outside plugin that has no code for tracing.
fn consume_plugin(gateway: &Gateway, queue: &str) {
    let mut client = Lines::open(&gateway.address("lines"));
    client.ok(&format!("CONSUME {queue}"));
    let delivery = client.line();
    client.ok(&format!("ACK {}", delivery.split(' ').nth(2).expect("a tag")));
}

#[test]
fn messages_between_protocols_have_connected_spans_without_their_payload() {
    type Publish = fn(&Gateway, topic: &str, parent: &str);
    type Consume = fn(&Gateway, queue: &str);
    let crossings: [(&str, Publish, Consume); 8] = [
        ("http", publish_http, consume_plugin),
        ("amqp", publish_amqp, consume_job),
        ("eventmesh", publish_eventmesh, consume_amqp),
        ("messagex", publish_messagex, consume_amqp),
        ("mqtt", publish_mqtt, consume_plugin),
        ("stomp", publish_stomp, consume_amqp),
        ("jobs", push_job, consume_job),
        ("pusher.1.orders", publish_pusher, consume_amqp),
    ];
    let collector = Receiver::start();
    let listeners =
        ["lines", "mqtt", "pusher", "stomp"].map(|name| format!("listeners.{name}.addr = '127.0.0.1:0'\n"));
    let gateway = Gateway::start_with(options(&collector).config(&listeners.concat()).config(pusher::APP));
    for (trace, (topic, publish, consume)) in (1..).zip(crossings) {
        let queue = bound_queue(&gateway, topic);
        publish(&gateway, topic, &traceparent(trace));
        consume(&gateway, &queue);
        let trace_id = format!("{trace:032x}");
        let spans = wait_until(&format!("the spans of {topic}"), || {
            let mut spans = received_spans(&collector);
            spans.retain(|span| span["traceId"] == trace_id);
            let has = |operation: &str| {
                spans.iter().any(|span| span["name"].as_str().expect("a name").starts_with(operation))
            };
            ["publish ", "wait ", "deliver "].into_iter().all(has).then_some(spans)
        });
        for span in &spans {
            let has_parent = spans.iter().any(|other| other["spanId"] == span["parentSpanId"]);
            assert!(has_parent || span["parentSpanId"] == CLIENT_SPAN, "{topic}: {span}");
            assert!(span["status"].is_null(), "{topic}: {span}");
        }
    }
    for request in collector.requests() {
        assert!(!String::from_utf8_lossy(&request.body).contains("confidential"));
    }
    wait_until("the count of exported spans", || {
        (gateway.metric("framegate_spans_exported_total") as usize == received_spans(&collector).len())
            .then_some(())
    });
    assert_eq!(gateway.metric("framegate_spans_dropped_total"), 0.0);
}

#[test]
fn a_worker_sees_the_trace_context_of_a_pushed_job_only_with_attributes_key() {
    for (config, is_visible) in [("", false), ("protocols.bunqueue.attributes_key = '_event'", true)] {
        let gateway = Gateway::start_with(Options::default().config(config));
        push_job(&gateway, "t", &traceparent(1));
        let reply = gateway.http_on("bunqueue-http").fetch("/queues/to-t/jobs").json();
        assert_eq!(reply["job"]["data"]["text"], PAYLOAD);
        assert_eq!(reply.to_string().contains(&traceparent(1)), is_visible, "{reply}");
    }
}

#[test]
fn a_stopping_server_exports_sampled_messages_with_the_configured_headers() {
    let collector = Receiver::start();
    let mut gateway = Gateway::start_with(options(&collector));
    publish_http(&gateway, "unsampled", &traceparent(1).replace("aa-01", "aa-00"));
    publish_http(&gateway, "t", &traceparent(2));
    stop(&mut gateway);
    let request = collector.try_post().expect("an export");
    assert_eq!(request.path, "/v1/traces");
    let headers = ["content-type", "authorization", "x-tenant"].map(|name| request.header(name));
    assert_eq!(headers, ["application/json", "Bearer hunter2", "a=b"]);
    let sampled = format!("{:032x}", 2);
    assert!(received_spans(&collector).iter().all(|span| span["traceId"] == sampled));
}

#[test]
fn a_stalled_collector_blocks_neither_publishers_nor_shutdown() {
    let collector = Receiver::with(|_| Reaction::Hang);
    let mut gateway =
        Gateway::start_with(options(&collector).config("tracing.spans_per_second_max = 1000000"));
    let has_overflowed = (0..200).any(|round| {
        gateway.http().publish("t", &traced_batch(round));
        round % 10 == 0 && dropped(&gateway, "buffer_full") > 0.0
    });
    assert!(has_overflowed);
    stop(&mut gateway);
    assert!(gateway.log().contains("the last spans are dropped"));
}

#[test]
fn failed_exports_are_retried_and_then_counted() {
    let mut failures = [Reaction::status(503), Reaction::Reset, Reaction::Close].into_iter();
    let collector = Receiver::with(move |_| failures.next().unwrap_or_else(|| Reaction::status(200)));
    let gateway = Gateway::start_with(options(&collector));
    publish_http(&gateway, "t", &traceparent(1));
    wait_until("a failed export", || (dropped(&gateway, "export_failed") > 0.0).then_some(()));
    let attempts = collector.requests();
    assert_eq!(attempts[0].body, attempts[2].body);
    wait_for_log(&gateway, "cannot export spans");
    assert!(!gateway.log().contains("hunter2"));

    publish_http(&gateway, "t", &traceparent(2));
    wait_until("a later export", || (gateway.metric("framegate_spans_exported_total") > 0.0).then_some(()));
}

#[test]
fn spans_above_the_rate_limit_are_dropped_and_counted() {
    let collector = Receiver::start();
    let mut gateway = Gateway::start_with(options(&collector).config("tracing.spans_per_second_max = 10"));
    gateway.http().publish("t", &traced_batch(0));
    wait_until("dropped spans", || (dropped(&gateway, "rate_limited") > 0.0).then_some(()));
    stop(&mut gateway);
    let exported = received_spans(&collector).len();
    assert!((1..100).contains(&exported), "{exported}");
}

#[test]
fn spans_have_the_routing_key_and_the_id_of_a_job() {
    let collector = Receiver::start();
    let gateway = Gateway::start_with(options(&collector));
    publish_to_exchange(&gateway, "amq.direct", "eror", &traceparent(1));
    let span = span_named(&collector, "publish amq.direct");
    assert_eq!(text_attribute(&span, "messaging.rabbitmq.destination.routing_key"), Some("eror"));
    assert_eq!(text_attribute(&span, "error.type"), Some("unroutable"));

    push_job(&gateway, "t", &traceparent(2));
    let reply = gateway.http_on("bunqueue-http").fetch("/queues/to-t/jobs").json();
    let id = reply["job"]["id"].as_str().expect("an id");
    for name in ["publish to-t", "wait to-t"] {
        assert_eq!(text_attribute(&span_named(&collector, name), "framegate.job.id"), Some(id), "{name}");
    }
}

#[test]
fn the_protocol_key_overrides_its_variable() {
    let collector = Receiver::start();
    let options = options(&collector).env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json");
    let gateway = Gateway::start_with(options.config("tracing.protocol = 'http/protobuf'"));
    publish_http(&gateway, "t", &traceparent(1));
    assert_eq!(collector.post().header("content-type"), "application/x-protobuf");
}

#[test]
fn a_refusal_is_logged_with_its_reason_and_without_credentials() {
    let unauthorized = json!({"code": 16, "message": "unknown\ntoken hunter2"}).to_string();
    for (reaction, reason) in [
        (respond(401, "application/json", unauthorized), "answered 401: unknown token ***"),
        (Reaction::status(415), "answered 415; set tracing.protocol to http/protobuf"),
        (respond(200, "application/grpc", ""), "OTLP/HTTP port instead, usually 4318"),
    ] {
        let collector = Receiver::with(move |_| reaction.clone());
        let gateway = Gateway::start_with(options(&collector));
        publish_http(&gateway, "t", &traceparent(1));
        wait_for_log(&gateway, reason);
        assert!(dropped(&gateway, "export_failed") > 0.0, "{reason}");
        assert_eq!(gateway.metric("framegate_spans_exported_total"), 0.0, "{reason}");
    }
}

#[test]
fn a_success_with_a_warning_or_an_unreadable_body_drops_no_spans() {
    let warning = json!({"partialSuccess": {"errorMessage": "deprecated"}}).to_string();
    let mut reactions = [
        respond(200, "application/json", warning),
        respond(200, "application/json", "[1"),
        respond(200, "application/x-protobuf", [0x0a, 0x7f, 0x08, 1]),
        Reaction::Endless(200),
    ]
    .into_iter();
    let collector = Receiver::with(move |_| reactions.next().unwrap_or_else(|| Reaction::status(200)));
    let gateway = Gateway::start_with(options(&collector));
    for trace in 1..=4 {
        publish_http(&gateway, "t", &traceparent(trace));
        assert_eq!(collector.post().path, "/v1/traces");
    }
    wait_until("the count of exported spans", || {
        (gateway.metric("framegate_spans_exported_total") as usize == received_spans(&collector).len())
            .then_some(())
    });
    assert_eq!(gateway.metric("framegate_spans_dropped_total"), 0.0);
    wait_for_log(&gateway, "spans: deprecated");
}
