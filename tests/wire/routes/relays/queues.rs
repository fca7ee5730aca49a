//! Who may use the queue that a relay binds to its source, and which queues escape regular policies.

use harness::messagex::MessageX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

/// `root` is an administrator. `ann` has the same permissions, but is none.
const LOGINS: &str = "vhosts = ['/', 'other']
listeners.amqp-http.addr = '127.0.0.1:0'
[[auth.users]]
name = 'root'
password = 'r'
tags = ['administrator']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
[[auth.users]]
name = 'ann'
password = 'a'
tags = ['management']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]
";
const ROOT: &str = "Basic cm9vdDpy";
const ANN: &str = "Basic YW5uOmE=";

fn show(gateway: &Gateway, queue: &str) -> Value {
    gateway.admin().authorization(ROOT).get(&format!("/queues/{queue}"))
}

#[test]
fn only_an_administrator_may_use_the_queue_of_a_local_relay() {
    let gateway = Gateway::start_with(Options::default().config(LOGINS));
    let route = json!({"from": "topic:a.#", "from_vhost": "/", "to": "exchange:missing", "prefetch": 1});
    gateway.admin().authorization(ROOT).ok("POST /routes?vhost=other", &route);
    let queue = wait_until("the relay's queue", || {
        let list = gateway.admin().authorization(ROOT).get("/queues");
        list["queues"][0]["name"].as_str().map(str::to_owned)
    });
    for _ in 0..3 {
        gateway.http().authorization(ROOT).post("/v1/topics/a.b/events", json!(1));
    }
    let is_listed = |login| {
        gateway
            .http_on("amqp-http")
            .authorization(login)
            .fetch("/api/queues")
            .expect_success()
            .text()
            .contains(&queue)
    };
    assert_eq!([ROOT, ANN].map(is_listed), [true, false]);
    let path = format!("/api/queues/%2F/{queue}");
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    for (route, body, expected) in [
        (format!("GET /v1/queues/{queue}/events?ack=auto"), Value::Null, 403),
        (format!("POST /v1/queues/{queue}/events"), json!(1), 403),
        (format!("amqp-http POST {path}/get"), get, 401),
        (format!("amqp-http DELETE {path}/contents"), Value::Null, 401),
        (format!("amqp-http POST /api/bindings/%2F/e/amq.fanout/q/{queue}"), json!({}), 401),
        (format!("amqp-http DELETE {path}"), Value::Null, 401),
    ] {
        let response = gateway.http().authorization(ANN).send(&route, &body);
        assert_eq!(response.status, expected, "{route}: {}", response.text());
    }
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "ann", "password": "a", "vhost": "/"}));
    client.fails("CONSUME", json!({"queueName": queue}));

    let counts = show(&gateway, &queue);
    assert_eq!(["ready", "unacked"].iter().filter_map(|count| counts[count].as_u64()).sum::<u64>(), 3);
    gateway.http_on("amqp-http").authorization(ROOT).delete(&path);
}

#[test]
fn a_client_cannot_escape_policies_with_the_name_of_a_relays_queue() {
    let gateway = Gateway::start_with(Options::default().config(LOGINS));
    let policy = json!({"pattern": ".*", "definition": {"max-length": 1}});
    gateway.admin().authorization(ROOT).ok("PUT /policies/cap", &policy);
    let durable = json!({"durable": true});
    let queues = [
        (ROOT, "framegate.route.mine".to_owned(), json!("cap")),
        (ANN, format!("framegate.route.{:032x}", 1), json!("cap")),
        (ROOT, format!("framegate.route.{:032x}", 2), Value::Null),
    ];
    for (login, name, policy) in &queues {
        gateway
            .http_on("amqp-http")
            .authorization(login)
            .ok(&format!("PUT /api/queues/%2F/{name}"), &durable);
        assert_eq!(show(&gateway, name)["policy"], *policy, "{name}");
    }
    for id in ["mine".to_owned(), format!("{:032x}", 1)] {
        let route = format!("PUT /api/queues/%2F/framegate.route-backlog.relay.{id}");
        assert_eq!(
            gateway.http_on("amqp-http").authorization(ANN).send(&route, &durable).status,
            401,
            "{id}"
        );
    }
    let gateway = gateway.kill_and_restart();
    for (_, name, policy) in &queues {
        assert_eq!(show(&gateway, name)["policy"], *policy, "{name}");
    }
}
