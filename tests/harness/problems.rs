//! Plants problems, and checks that the server lists them, for one server and through an edge.

use serde_json::{Value, json};

use crate::amqp_spec::{BASIC_REJECT, PERSISTENT};
use crate::gateway::run;
use crate::login::Login;
use crate::peers::amqp::args;
use crate::peers::mqtt;
use crate::receiver::{Reaction, Receiver};
use crate::{Gateway, wait_until};

/// The administrator.
pub const ROOT: &str = "root";
/// A user with permissions only on the names `shop.*`.
const RESTRICTED: &str = "names";

/// Returns the configuration that the checks need.
#[must_use]
pub fn config() -> String {
    let mut config =
        "[protocols.cloudevents.webhooks]\nplain_http = true\nallow_addresses = ['127.0.0.1']\n".to_owned();
    for listener in ["mqtt", "stomp", "lines"] {
        config += &format!("[listeners.{listener}]\naddr = '127.0.0.1:0'\n");
    }
    for (name, names, tags) in [(ROOT, ".*", "['administrator']"), (RESTRICTED, r"shop\..*", "[]")] {
        for (table, secret) in [("users", "password"), ("tokens", "token")] {
            config += &format!(
                "[[auth.{table}]]\nname = '{name}'\n{secret} = '{name}'\ntags = {tags}\n\
                 permissions = [{{ vhost = '*', configure = '{names}', write = '{names}', read = '{names}' }}]\n"
            );
        }
    }
    config
}

/// Every planted message has this payload, which no problem may quote.
const PAYLOAD: &str = "card 4111";

fn cli(gateway: &Gateway, arguments: &[&str]) -> String {
    let env = [("FRAMEGATE_URL", &*gateway.address("http")), ("FRAMEGATE_TOKEN", ROOT)];
    let (code, output, error) = run(arguments, &env, gateway.home());
    assert_eq!(code, Some(0), "{arguments:?}: {error}");
    output
}

/// Loses messages in ten ways over six protocols, and returns a part of the problem that each must cause.
fn plant_causes(gateway: &Gateway, receiver: &Receiver) -> Vec<Value> {
    let root = Login { gateway, user: ROOT };
    let restricted = Login { gateway, user: RESTRICTED };
    let admin = root.http("http").admin();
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
    let mut device = mqtt::v5("sensor-7").with_login(RESTRICTED, RESTRICTED).open(gateway);
    device.try_publish(&mqtt::message("plant/heat", PAYLOAD)).expect_err("a refusal");
    restricted.messagex().fails("CONSUME", json!({"queueName": "paid"}));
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
        json!({"reason": "write_forbidden", "kind": "topic", "destination": "plant.heat", "user": RESTRICTED,
            "client_id": "sensor-7"}),
        json!({"reason": "read_forbidden", "kind": "queue", "destination": "paid", "user": RESTRICTED}),
        json!({"reason": "schema_violation", "kind": "topic", "destination": "bills", "message_id": "bill"}),
        json!({"reason": "filtered", "kind": "route", "destination": "big", "key": "sales", "message_id": "small"}),
        json!({"reason": "webhook_failed", "kind": "webhook", "destination": hook["id"]}),
    ]
}

/// Returns whether a problem has each member of `part`.
#[must_use]
pub fn includes(problem: &Value, part: &Value) -> bool {
    part.as_object().expect("an object").iter().all(|(name, value)| problem[name] == *value)
}

/// Loses messages in ten ways through `gateway`, and checks that it names and counts each.
pub fn check_ten_causes(gateway: &Gateway) {
    let admin = gateway.admin().token(ROOT);
    let receiver = Receiver::with(|_| Reaction::status(503));
    let expected = plant_causes(gateway, &receiver);
    let problems = wait_until("ten problems", || {
        let list = admin.get("/problems");
        list["problems"].as_array().filter(|problems| problems.len() >= expected.len()).cloned()
    });
    let text = cli(gateway, &["problems"]);
    let status = cli(gateway, &["status"]);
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
        let object = admin.get(path);
        assert_eq!([&object["discarded"], &object["refused"]], [&discarded, &refused], "{path}");
    }
}

/// Checks that a forbidden topic is listed once, although the protocol refuses it without asking the broker.
pub fn check_forbidden_topics(gateway: &Gateway) {
    let user = Login { gateway, user: RESTRICTED };
    user.http("http")
        .publish("shop.open", &json!({"specversion": "1.0", "id": "1", "source": "/t", "type": "t"}));
    user.http("http").expect(403, "GET /v1/sse?topic=secret.sse", &Value::Null);
    user.http("http").expect(403, "POST /v1/topics/secret.http/events", &json!({"type": "t", "data": 1}));
    let reply = user.websocket().call(json!({"op": "subscribe", "sub": "s", "topic": "secret.ws"}));
    assert_eq!(reply["op"], "error", "{reply}");
    user.messagex().fails("TOPIC_SUBSCRIBE", json!({"topic": "secret.messagex"}));
    assert!(user.lines().call("SUB secret.lines").starts_with("ERR"));
    let mut stomp = user.stomp();
    stomp.send("SUBSCRIBE", &[("destination", "/topic/secret.stomp"), ("id", "1")], b"");
    stomp.expect("ERROR");
    let mut device = mqtt::v5("").with_login(RESTRICTED, RESTRICTED).open(gateway);
    assert_eq!(device.try_subscribe(&[("secret/mqtt", 0)], &[]).payload, [0x87]);
    // A DISCONNECT makes the session check the last topic again, which is no second refusal.
    assert!(device.try_publish(&mqtt::message("secret/device", "1")).is_err());
    device.disconnect();

    let expected = [
        ("read_forbidden", "sse"),
        ("write_forbidden", "http"),
        ("read_forbidden", "ws"),
        ("read_forbidden", "messagex"),
        ("read_forbidden", "lines"),
        ("read_forbidden", "stomp"),
        ("read_forbidden", "mqtt"),
        ("write_forbidden", "device"),
    ];
    let problems = wait_until("a problem for each protocol", || {
        let list = gateway.admin().token(ROOT).get("/problems?search=secret");
        list["problems"].as_array().filter(|problems| problems.len() >= expected.len()).cloned()
    });
    for (reason, protocol) in expected {
        let part = json!({"reason": reason, "destination": format!("secret.{protocol}"), "user": RESTRICTED, "count": 1});
        assert!(problems.iter().any(|problem| includes(problem, &part)), "{part} is not among {problems:#?}");
    }
}
