//! The list of recent problems, and the counters of queues, topics and exchanges.

use harness::amqp_spec::*;
use harness::client::column;
use harness::gateway::run;
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt;
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use crate::conservation::server::{NAME_USER, ROOT, Server};

/// Every planted message has this payload, which no problem may quote.
const PAYLOAD: &str = "card 4111";

fn cli(server: &Server, arguments: &[&str]) -> String {
    let gateway = server.gateway();
    let env = [("FRAMEGATE_URL", &*gateway.address("http")), ("FRAMEGATE_TOKEN", ROOT)];
    let (code, output, error) = run(arguments, &env, gateway.home());
    assert_eq!(code, Some(0), "{arguments:?}: {error}");
    output
}

/// Loses messages in ten ways over six protocols, and returns a part of the problem that each must cause.
fn plant_causes(server: &Server, receiver: &Receiver) -> Vec<Value> {
    let admin = server.admin();
    let root = server.login(ROOT);
    let restricted = server.login(NAME_USER);
    admin.post("/exchanges", json!({"name": "shop", "kind": "topic"}));
    admin.post("/queues", json!({"name": "paid"}));
    admin.post("/bindings", json!({"exchange": "shop", "queue": "paid", "key": "order.paid"}));
    admin.post("/queues", json!({"name": "brief", "message_ttl_ms": 1}));
    admin.post("/queues", json!({"name": "short", "length_max": 1}));
    admin.put("/schemas/bill", json!({"pattern": "bills", "schema": {"required": ["total"]}}));
    let route = json!({"name": "big", "from": "topic:sales", "to": "queue:paid", "filter": "type = 'big'"});
    admin.post("/routes", route);
    let hook = json!({"sink": receiver.url(), "config": {"topic": "sales"}});
    let hook = root.http("http").post("/v1/subscriptions", hook);

    let mut amqp = root.amqp();
    for _ in 0..3 {
        amqp.publish(1, "shop", "orders.paid", 0, PERSISTENT, PAYLOAD.as_bytes());
    }
    amqp.publish(1, "", "paid", 0, PERSISTENT, PAYLOAD.as_bytes());
    amqp.consume("paid", "worker", 0);
    let (tag, ..) = amqp.delivery();
    amqp.send_method(1, BASIC_REJECT, args().longlong(tag).octet(0));
    amqp.declare("paid");

    let event =
        |id| json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t", "data": {"n": PAYLOAD}});
    root.http("http").expect(404, "POST /v1/queues/missing/events", &event("lost"));
    let message = json!({"queueName": "brief", "body": PAYLOAD, "properties": {"messageId": "late"}});
    root.messagex().ok("PUBLISH", message);
    let mut lines = root.lines();
    for _ in 0..3 {
        lines.ok(&format!("PUSH short {PAYLOAD}"));
    }
    let mut device = mqtt::v5("sensor-7").with_login(NAME_USER, NAME_USER).open(server.gateway());
    device.try_publish(&mqtt::message("plant/heat", PAYLOAD)).expect_err("a refusal");
    let mut stomp = restricted.stomp();
    stomp.send("SUBSCRIBE", &[("destination", "/queue/paid"), ("id", "1")], b"");
    stomp.expect("ERROR");
    let reply = root.websocket().call(json!({"op": "publish", "topic": "bills", "event": event("bill")}));
    assert_eq!(reply["op"], "error", "{reply}");
    root.http("http").ok("POST /v1/topics/sales/events", &event("small"));

    vec![
        json!({"reason": "unroutable", "kind": "exchange", "destination": "shop", "key": "orders.paid",
            "user": ROOT, "count": 3}),
        json!({"reason": "not_found", "kind": "queue", "destination": "missing", "message_id": "lost"}),
        json!({"reason": "expired", "kind": "queue", "destination": "brief", "message_id": "late"}),
        json!({"reason": "max_length", "kind": "queue", "destination": "short", "count": 2}),
        json!({"reason": "rejected", "kind": "queue", "destination": "paid"}),
        json!({"reason": "write_forbidden", "kind": "topic", "destination": "plant.heat", "user": NAME_USER,
            "client_id": "sensor-7"}),
        json!({"reason": "read_forbidden", "kind": "queue", "destination": "paid", "user": NAME_USER}),
        json!({"reason": "schema_violation", "kind": "topic", "destination": "bills", "message_id": "bill"}),
        json!({"reason": "filtered", "kind": "route", "destination": "big", "key": "sales", "message_id": "small"}),
        json!({"reason": "webhook_failed", "kind": "webhook", "destination": hook["id"]}),
    ]
}

fn includes(problem: &Value, part: &Value) -> bool {
    part.as_object().expect("an object").iter().all(|(name, value)| problem[name] == *value)
}

#[test]
fn ten_causes_of_missing_messages_are_named_and_counted() {
    let server = Server::start();
    let receiver = Receiver::with(|_| Reaction::status(503));
    let expected = plant_causes(&server, &receiver);
    let problems = wait_until("ten problems", || {
        let list = server.admin().get("/problems");
        list["problems"].as_array().filter(|problems| problems.len() >= expected.len()).cloned()
    });
    let text = cli(&server, &["problems"]);
    let status = cli(&server, &["status"]);
    for part in &expected {
        let problem = problems.iter().find(|problem| includes(problem, part));
        let problem = problem.unwrap_or_else(|| panic!("{part} is not among {problems:#?}"));
        let [reason, kind, remedy] =
            ["reason", "kind", "remedy"].map(|name| problem[name].as_str().expect(name));
        let place = format!("{kind} {}", problem["destination"]);
        assert!(text.contains(&format!("{reason}  {place}\n")) && text.contains(remedy), "{part}: {text}");
        assert!(
            status.lines().any(|line| line.contains(reason) && line.ends_with(&place)),
            "{part}: {status}"
        );
    }
    assert_eq!(problems.len(), expected.len(), "{problems:#?}");
    assert!(text.contains("amqp 127.0.0.1:") && !text.contains(PAYLOAD), "{text}");

    for (path, discarded, refused) in [
        ("/exchanges/shop", json!({"unroutable": 3}), json!({})),
        ("/queues/brief", json!({"expired": 1}), json!({})),
        ("/queues/short", json!({"max_length": 2}), json!({})),
        ("/queues/paid", json!({"rejected": 1}), json!({"read_forbidden": 1})),
    ] {
        let object = server.admin().get(path);
        assert_eq!([&object["discarded"], &object["refused"]], [&discarded, &refused], "{path}");
    }
    assert_eq!(server.gateway().metric("framegate_problems_total{reason=\"unroutable\"}"), 3.0);
    server.admin().fails("GET /problems?reason=lost", Value::Null, 400, "invalid reason \"lost\"");
}

#[test]
fn a_refused_event_stream_is_listed_with_its_topic() {
    let server = Server::start();
    server.login(NAME_USER).http("http").expect(403, "GET /v1/events?topic=salaries", &Value::Null);
    let problem = &server.admin().get("/problems")["problems"][0];
    let part = json!({"reason": "read_forbidden", "destination": "salaries", "user": NAME_USER});
    assert!(includes(problem, &part), "{problem}");
}

#[test]
fn a_user_sees_the_problems_of_its_own_vhosts_only() {
    let server = Server::start();
    let admin = server.admin();
    for vhost in ["eu", "us"] {
        admin.put(&format!("/vhosts/{vhost}"), json!({}));
        admin.post(
            &format!("/exchanges/amq.direct/publish?vhost={vhost}"),
            json!({"data": "x", "key": vhost}),
        );
    }
    let permissions = json!([{"vhost": "eu", "configure": "", "write": "", "read": ".*"}]);
    admin.put("/users/ops", json!({"password": "ops", "tags": ["monitoring"], "permissions": permissions}));
    let ops = server.gateway().admin().password("ops", "ops");
    assert_eq!(column(&ops.get("/problems?all_vhosts=true")["problems"], "key"), json!(["eu"]));
    assert_eq!(admin.get("/problems?all_vhosts=true")["total"], 2);

    // A new vhost with the same name may belong to somebody else.
    admin.delete("/vhosts/us");
    admin.put("/vhosts/us", json!({}));
    assert_eq!(admin.get("/problems?vhost=us")["total"], 0);
}

#[test]
fn a_flood_of_distinct_keys_hides_no_other_problem() {
    const KEYS: u64 = 5000;
    let gateway = Gateway::start();
    gateway.admin().post("/queues", json!({"name": "none", "length_max": 0}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.pipeline(|client| {
        client.publish(1, "", "none", 0, PERSISTENT, b"x");
        client.publish(1, "amq.fanout", "rare", 0, PERSISTENT, b"x");
        for key in 0..KEYS {
            client.publish(1, "amq.direct", &format!("key.{key}"), 0, PERSISTENT, b"x");
        }
    });
    client.declare("done");
    let list = gateway.admin().get("/problems");
    let problems = list["problems"].as_array().expect("problems");
    assert!(problems.len() <= 40, "{} problems", problems.len());
    for part in [json!({"reason": "max_length"}), json!({"key": "rare"}), json!({"key": "key.4999"})] {
        assert!(problems.iter().any(|problem| includes(problem, &part)), "{part}: {list}");
    }
    assert_eq!(gateway.admin().get("/exchanges/amq.direct")["discarded"], json!({"unroutable": KEYS}));
}
