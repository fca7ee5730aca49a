//! Routes to and from exchanges, other vhosts and other brokers. A second framegate is the remote broker.

mod access;
mod answers;
mod backlogs;
mod continuity;
mod exchanges;
mod exports;
mod failures;
mod flow;
mod import;
mod losses;
mod poison;
mod queues;
mod repeats;
mod shovels;
mod unroutable;
mod unsupported;
mod waiting;

use harness::amqp_spec::{BASIC_ACK, CONFIRM_SELECT, CONFIRM_SELECT_OK, CONNECTION_OPEN_OK, PERSISTENT};
use harness::peers::amqp::{Amqp, Content, Field, args};
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::tls::authority::{Authority, tls_setting};

fn url(remote: &Gateway) -> String {
    format!("amqp://guest:guest@{}", remote.address("amqp"))
}

fn connect(gateway: &Gateway, vhost: &str) -> Amqp {
    let mut client = Amqp::login(&gateway.address("amqp"), vhost);
    client.expect_method(CONNECTION_OPEN_OK);
    client.open(1);
    client
}

/// Publishes messages and waits for their confirms. The client must not have published before.
fn publish(mut client: Amqp, exchange: &str, key: &str, messages: &[Content]) {
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    for message in messages {
        client.publish(1, exchange, key, 0, &message.properties, &message.body);
    }
    while client.expect_method(BASIC_ACK).longlong_at(0) < messages.len() as u64 {}
}

fn numbered(count: usize) -> Vec<Content> {
    (0..count)
        .map(|n| Content { properties: PERSISTENT.to_vec(), body: n.to_string().into_bytes() })
        .collect()
}

fn fill(mut client: Amqp, queue: &str, messages: &[Content]) {
    client.declare(queue);
    publish(client, "", queue, messages);
}

/// Returns what a queue holds, without acknowledging it.
fn contents(mut client: Amqp, queue: &str) -> Vec<Content> {
    std::iter::from_fn(|| client.get(queue)).map(|(_, content)| content).collect()
}

/// Adds the route `r`, which may replace an earlier one.
fn add(gateway: &Gateway, mut route: Value) {
    gateway.admin().call("DELETE /routes/r", &Value::Null);
    route["name"] = json!("r");
    gateway.admin().ok("POST /routes", &route);
}

fn wait_for(gateway: &Gateway, member: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    wait_until(&format!("{member} {value}"), || {
        Some(gateway.admin().get("/routes/r")).filter(|route| route[member] == value)
    })
}

fn wait_for_error(gateway: &Gateway, text: &str) {
    wait_until(&format!("the error {text:?}"), || {
        let route = gateway.admin().get("/routes/r");
        (route["error"].as_str()?.contains(text) && route["state"] == "blocked").then_some(())
    });
}

/// Encodes the properties of a persistent message.
fn properties(headers: &[(&str, Field)], user: Option<&str>) -> Vec<u8> {
    let encoded =
        args().short(if user.is_some() { 0x3090 } else { 0x3080 }).table(headers).octet(2).text("id-1");
    user.into_iter().fold(encoded, |encoded, user| encoded.text(user)).0
}

#[test]
fn a_queue_is_pulled_and_pushed_back_unchanged_and_a_finished_route_stays_finished() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let headers =
        [("tiny", Field::Tiny(-1)), ("table", Field::Table(vec![("list", Field::List(&["a", "b"]))]))];
    let mut messages = numbered(50);
    messages.push(Content { properties: properties(&headers, None), body: vec![7; 300_000] });
    messages.push(Content { properties: PERSISTENT.to_vec(), body: Vec::new() });
    fill(connect(&remote, "/"), "q", &messages);

    let pull = json!({"from": "queue:q", "from_url": url(&remote), "to": "queue:here", "until_empty": true});
    add(&gateway, pull);
    assert_eq!(wait_for(&gateway, "state", "finished")["forwarded"], 52);
    let left = remote.admin().get("/queues/q");
    assert_eq!((&left["ready"], &left["unacked"]), (&json!(0), &json!(0)));
    let gateway = gateway.kill_and_restart();
    assert_eq!(wait_for(&gateway, "state", "finished")["forwarded"], 52);

    add(&gateway, json!({"from": "queue:here", "to": "queue:new", "to_url": url(&remote), "prefetch": 7}));
    wait_for(&gateway, "forwarded", 52);
    assert_eq!(contents(connect(&remote, "/"), "new"), messages);
}

#[test]
fn vhosts_on_different_shards_exchange_messages_without_a_listener_or_a_login() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    fill(connect(&gateway, "/"), "q", &numbered(20));
    add(&gateway, json!({"from": "queue:q", "to": "queue:q", "to_vhost": "billing", "until_empty": true}));
    wait_for(&gateway, "state", "finished");
    add(&gateway, json!({"from": "queue:q", "from_vhost": "billing", "to": "jobs:work"}));
    wait_for(&gateway, "forwarded", 20);
    assert_eq!(contents(connect(&gateway, "/"), "work").len(), 20);

    // An event of another protocol crosses as it would to any AMQP consumer.
    add(&gateway, json!({"from": "topic:orders.#", "to": "queue:events", "to_vhost": "billing"}));
    let event = json!({"specversion": "1.0", "id": "e1", "source": "/s", "type": "paid", "data": {"n": 1}});
    assert!(harness::http::publish(&gateway.address("http"), "orders.eu", &event).status < 300);
    wait_for(&gateway, "forwarded", 1);
    let arrived = contents(connect(&gateway, "billing"), "events");
    assert_eq!((arrived[0].text(0x0080).as_deref(), &arrived[0].body[..]), (Some("e1"), &br#"{"n":1}"#[..]));

    let log = gateway.restart().log();
    let is_shutdown_warning = |line: &str| line.contains("cannot forward") && line.contains("shutdown");
    assert!(!log.lines().any(is_shutdown_warning), "{log}");
}

#[test]
fn a_remote_exchange_is_collected_while_the_server_is_down_and_released_with_the_route() {
    let mut gateway = Gateway::start();
    let remote = Gateway::start();
    let queues = || remote.admin().get("/queues")["queues"].as_array().map_or(0, Vec::len);
    gateway.admin().post("/queues", json!({"name": "eu"}));
    gateway.admin().post("/bindings", json!({"exchange": "amq.direct", "queue": "eu", "key": "order.eu"}));
    let route = json!({
        "from": "exchange:amq.topic", "from_key": "order.*", "from_url": url(&remote), "to": "exchange:amq.direct",
    });
    add(&gateway, route);
    wait_until("the route's consumer", || {
        (remote.admin().get("/queues")["queues"][0]["consumers"] == 1).then_some(())
    });
    gateway.kill();
    for key in ["order.eu", "invoice.eu", "order.us"] {
        publish(connect(&remote, "/"), "amq.topic", key, &numbered(1));
    }
    let gateway = gateway.kill_and_restart();
    assert_eq!(wait_for(&gateway, "skipped", 1)["forwarded"], 1);
    gateway.admin().wait_for_ready("eu", 1);
    assert_eq!(queues(), 1);
    gateway.admin().delete("/routes/r");
    assert_eq!(queues(), 0);
}

#[test]
fn user_ids_and_copies_are_kept_without_being_acted_on() {
    let user = |name| {
        let grant = "permissions = [{ vhost = '/', configure = '.*', write = '.*', read = '.*' }]";
        format!("auth.allow_anonymous = true\n[[auth.users]]\nname = '{name}'\npassword = 'p'\n{grant}\n")
    };
    let [gateway, remote] =
        ["bob", "ann"].map(|name| Gateway::start_with(Options::default().config(&user(name))));
    let log_in = |server: &Gateway, plain: &[u8]| {
        let mut client = Amqp::login_as(&server.address("amqp"), "/", plain);
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    };
    let ann = || log_in(&remote, b"\0ann\0p");
    let bob = || log_in(&gateway, b"\0bob\0p");
    let copy = Field::List(&["copy"]);
    let original = [Content { properties: properties(&[("CC", copy.clone())], Some("ann")), body: vec![1] }];
    fill(ann(), "q", &original);
    bob().declare("copy");
    let from_url = format!("amqp://ann:p@{}", remote.address("amqp"));
    add(&gateway, json!({"from": "queue:q", "from_url": from_url, "to": "queue:q"}));
    wait_for(&gateway, "forwarded", 1);
    assert_eq!(contents(bob(), "q"), original);

    let to_url = format!("amqp://bob:p@{}", gateway.address("amqp"));
    add(&gateway, json!({"from": "queue:q", "to": "queue:renamed", "to_url": to_url}));
    wait_for(&gateway, "forwarded", 1);
    let renamed = properties(&[("x-original-user-id", Field::Text("ann")), ("x-original-cc", copy)], None);
    assert_eq!(contents(bob(), "renamed")[0].properties, renamed);
    assert_eq!(contents(bob(), "copy"), []);
}

#[test]
fn tls_verifies_the_broker_and_can_present_a_client_certificate() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let [ours, other] = ["ours", "other"].map(|name| Authority::new(dir.path(), name));
    let remote = Gateway::start_with(Options::default().config(&format!(
        "auth.allow_anonymous = true\n[[auth.users]]\nname = 'CN=shop,O=Tests'\n\
         permissions = [{{ vhost = '/', configure = '.*', write = '.*', read = '.*' }}]\n\
         [listeners.amqps]\naddr = '127.0.0.1:0'\ntls = {}\n",
        tls_setting(&ours.certify("server"), Some(&ours.file))
    )));
    let gateway = Gateway::start();
    let shop = ours.certify("shop");
    fill(connect(&gateway, "/"), "q", &numbered(3));
    let route = |authority: &Authority| {
        let certificate = shop.certificate.display();
        let key = shop.key.display();
        let authority = authority.file.display();
        let query =
            format!("cacertfile={authority}&certfile={certificate}&keyfile={key}&auth_mechanism=external");
        let to_url = format!("amqps://{}?{query}", remote.address("amqps"));
        json!({"from": "queue:q", "to": "queue:q", "to_url": to_url})
    };
    add(&gateway, route(&other));
    wait_for_error(&gateway, "target: TLS: invalid peer certificate");
    wait_for_error(&gateway, "in the URL's cacertfile");
    gateway.admin().wait_for_ready("q", 3);
    add(&gateway, route(&ours));
    wait_for(&gateway, "forwarded", 3);
    remote.admin().wait_for_ready("q", 3);
}

#[test]
fn a_topic_and_its_key_of_amq_topic_form_a_cycle() {
    let gateway = Gateway::start();
    let post = |route: Value| gateway.admin().call("POST /routes", &route);
    for route in [
        json!({"from": "topic:l.#", "to": "exchange:amq.topic"}),
        json!({"from": "topic:l.#", "to": "exchange:amq.topic", "to_key": "l.a"}),
        json!({"from": "exchange:amq.topic", "to": "topic:l.a"}),
        json!({"from": "exchange:amq.topic", "from_key": "l.*", "to": "exchange:amq.topic", "to_key": "l.a"}),
        json!({"from": "exchange:amq.fanout", "from_key": "a", "to": "exchange:amq.fanout", "to_key": "b"}),
    ] {
        let (_, reply) = post(route.clone());
        assert!(reply.to_string().contains("forms a cycle"), "{route}: {reply}");
    }
    assert!(post(json!({"from": "topic:l.#", "to": "exchange:amq.topic", "to_key": "m.a"})).0 < 300);
}
