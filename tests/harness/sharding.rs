//! Checks that clients reach the shard of their vhost, whether it is on the same node or on another.

use serde_json::{Value, json};

use crate::bunqueue::Bunqueue;
use crate::messagex::MessageX;
use crate::peers::amqp::Amqp;
use crate::sse::Sse;
use crate::websocket::Ws;
use crate::{Gateway, http};

/// Puts the vhost `billing` on shard 1 and gives it two listeners. Must precede other configuration text.
pub const TWO_SHARDS: &str = "shards = 2\nvhosts = ['/', 'billing']\n[placement]\nbilling = 1\n\
    [listeners.billing-jobs]\nkind = 'bunqueue'\naddr = '127.0.0.1:0'\nvhost = 'billing'\n\
    [listeners.billing-http]\nkind = 'http'\naddr = '127.0.0.1:0'\nvhost = 'billing'\n";

/// Logs in to a vhost over MessageX.
#[must_use]
pub fn log_in(gateway: &Gateway, vhost: &str) -> MessageX {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"vhost": vhost}));
    client
}

/// Selects `billing` in every possible way, on a server with [`TWO_SHARDS`]. `name` is used for a new queue
/// and a new topic.
pub fn check_vhost_selection(gateway: &Gateway, name: &str) {
    check_logins(gateway, name);
    check_requests(gateway, name);
    check_jobs(gateway, name);
    check_v1_jobs(gateway, name);
    check_failed_login(gateway, name);
}

/// Adds a job with the same id to both vhosts, and watches `billing` over SSE and WebSocket.
fn check_jobs(gateway: &Gateway, name: &str) {
    let address = gateway.address("bunqueue-http");
    let jobs = gateway.http_on("bunqueue-http");
    let path = format!("/queues/{name}-jobs/jobs");
    let mut events =
        Sse::request(&address, "GET", &format!("/events/queues/{name}-jobs?vhost=billing"), &[], b"");
    let mut socket = Ws::try_open(&address, "/ws?vhost=billing", "").expect("upgraded");
    let vhosts = ["%2F", "billing"];
    for vhost in vhosts {
        jobs.post(&format!("{path}?vhost={vhost}"), json!({"data": vhost, "jobId": name}));
    }
    let last = format!("{name}-last");
    jobs.post(&format!("{path}?vhost=billing"), json!({"data": 0, "jobId": last}));
    // The vhost `/` has no such job.
    while events.next_event().json()["jobId"] != last {}
    socket.send_text(&json!({"cmd": "GetJob", "id": name, "reqId": "r"}).to_string());
    let reply = std::iter::repeat_with(|| socket.message()).find(|message| message["reqId"] == "r");
    assert_eq!(reply.expect("a reply")["job"]["data"], "billing");
    for vhost in vhosts {
        assert_eq!(jobs.get(&format!("{path}?vhost={vhost}"))["job"]["data"], vhost);
    }
    assert_eq!(jobs.fetch(&format!("{path}?vhost=nope")).status, 404);
}

/// Uses the same job id, idempotency key and schedule name in both vhosts.
fn check_v1_jobs(gateway: &Gateway, name: &str) {
    let name = format!("{name}-v1");
    let http = gateway.http().header("Idempotency-Key", "k");
    let vhosts = ["%2F", "billing"];
    for vhost in vhosts {
        for is_retry in [false, true] {
            let job = json!({"id": name, "data": vhost, "delay": 3_600_000});
            assert_eq!(
                http.post(&format!("/v1/queues/{name}/jobs?vhost={vhost}"), job)["duplicate"],
                is_retry
            );
        }
        http.put(&format!("/v1/schedules/{name}?vhost={vhost}"), json!({"queue": name, "every": 3_600_000}));
    }
    for vhost in vhosts {
        let job = format!("/v1/jobs/{name}?vhost={vhost}");
        http.ok(&format!("PATCH {job}"), &json!({"delay": 0}));
        let event = http.get(&format!("/v1/queues/{name}/events?wait=10&vhost={vhost}"))[0].take();
        let ack = json!({"id": event["framegateackid"], "result": event["data"]});
        http.post(&format!("/v1/acks?vhost={vhost}"), json!({"acks": [ack]}));
        assert_eq!(http.get(&format!("{job}&wait=10"))["result"], vhost);
        http.delete(&format!("/v1/schedules/{name}?vhost={vhost}"));
    }
}

fn check_failed_login(gateway: &Gateway, user: &str) {
    let mut observer = log_in(gateway, "billing");
    let queue = format!("{user}-events");
    observer.declare(&queue);
    observer.ok(
        "QUEUE_BIND",
        json!({"queueName": queue, "exchangeName": "amq.framegate.event", "routingKey": "connection.close"}),
    );
    observer.consume(&queue, 100);
    let login = json!({"username": user, "password": "wrong", "vhost": "billing"});
    MessageX::connect(&gateway.address("messagex")).fails("AUTH", login);
    let event = std::iter::repeat_with(|| observer.delivery()).find(|event| event["body"]["user"] == user);
    assert_eq!(event.expect("an event")["body"]["reason"], "login refused");
}

fn check_logins(gateway: &Gateway, queue: &str) {
    let mut amqp = Amqp::login(&gateway.address("amqp"), "billing");
    // Expect `connection.open-ok`.
    amqp.expect(10, 41);
    amqp.open(1);
    amqp.declare(queue);
    amqp.consume(queue, "c", 2);
    let refusal = Amqp::login(&gateway.address("amqp"), "nope").method().summary();
    assert!(refusal.contains("vhost nope not found"), "{refusal}");

    // Each pipelined command is answered exactly once, although the commands up to the successful login are
    // replayed to the vhost's shard.
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let commands = [
        ("PING", json!({}), true),
        ("AUTH", json!({"vhost": "nope"}), false),
        ("AUTH", json!({"vhost": "billing"}), true),
        ("PUBLISH", json!({"routingKey": queue, "body": {"n": 7}}), true),
    ];
    for (id, success) in commands
        .map(|(name, payload, success)| (client.try_send(name, payload).expect("send failed"), success))
    {
        let response = client.read_message().expect("a response");
        assert_eq!(
            (&response["requestId"], &response["success"]),
            (&json!(id), &json!(success)),
            "{response}"
        );
    }
    assert_eq!(amqp.delivery().2.body, br#"{"n":7}"#);

    let mut jobs = Bunqueue::connect(&gateway.address("billing-jobs"));
    jobs.ok("PUSH", [("queue", queue.into()), ("data", "invoice".into())]);
    assert!(String::from_utf8_lossy(&amqp.delivery().2.body).contains("invoice"));
    assert_eq!(gateway.admin().fetch(&format!("/queues/{queue}?vhost=billing")).status, 200);
    assert_eq!(gateway.admin().fetch(&format!("/queues/{queue}")).status, 404);

    // A first command that exceeds the replay limit goes to the listener's vhost.
    let mut consumer = log_in(gateway, "/");
    consumer.declare(queue);
    let large = Value::from("x".repeat(100_000));
    MessageX::connect(&gateway.address("messagex")).publish(queue, &large);
    assert!(consumer.get(queue).expect("a message").to_string().contains(&large.to_string()));
}

fn check_requests(gateway: &Gateway, topic: &str) {
    let address = gateway.address("http");
    let path = format!("/v1/topics/{topic}/events");
    let publish = |address: &str, query: &str| {
        let response = http::request(address, "POST", &format!("{path}{query}"), &[], b"x");
        assert_eq!(response.status, 202, "{}", response.text());
        response.json()["id"].take()
    };
    let in_default = publish(&gateway.address("billing-http"), "?vhost=%2F");
    let in_billing = [publish(&address, "?vhost=billing"), publish(&gateway.address("billing-http"), "")];
    let query = format!("topic={topic}&from=earliest");
    assert_eq!(Sse::open(&address, &query, &[]).next_event().json()["id"], in_default);
    let mut sse = Sse::open(&address, &format!("{query}&vhost=billing"), &[]);
    let mut ws =
        Ws::try_connect(&address, &format!("?{query}&vhost=billing"), "cloudevents.json").expect("upgraded");
    for id in in_billing {
        assert_eq!(sse.next_event().json()["id"], id);
        assert_eq!(ws.message()["id"], id);
    }
    assert_eq!(gateway.admin().fetch("/queues?vhost=nope").status, 404);
    assert_eq!(gateway.http().fetch("/v1/subscriptions?vhost=billing").status, 200);
    assert_eq!(gateway.http().fetch("/v1/subscriptions?vhost=nope").status, 404);
    // Routes that are bound to the listener's vhost answer as they do with one shard.
    assert!(gateway.admin().fetch("/views?vhost=billing").json()["a2a"].is_object());
    assert_eq!(
        gateway.http().fetch("/.well-known/agent-card.json?vhost=billing").text(),
        gateway.http().fetch("/.well-known/agent-card.json").text()
    );
}
