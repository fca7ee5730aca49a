//! The queue that a relay binds outside its vhost misses no message, and keeps each until it is forwarded.

use harness::bunqueue::{self, Bunqueue};
use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::failures::start_on_reserved_port;
use super::{add, connect, numbered, publish, url, wait_for};

fn wait_for_routes(gateway: &Gateway, count: usize) {
    wait_until("the old route to end", || {
        (gateway.admin().get("/routes")["routes"].as_array()?.len() == count).then_some(())
    });
}

fn wait_for_binding(server: &Gateway, vhost: &str, exchange: &str) {
    wait_until("the binding", || {
        let bindings = server.admin().get(&format!("/bindings?vhost={vhost}"));
        bindings.to_string().contains(exchange).then_some(())
    });
}

/// Returns a route whose target exchange does not exist yet.
fn blocked_route(member: &str, source: &str) -> Value {
    json!({"name": "r", "from": "exchange:amq.topic", member: source, "to": "exchange:later"})
}

/// Declares that exchange, which passes every message on to the queue `to` from its first moment.
fn declare_target(gateway: &Gateway) {
    gateway.admin().post("/queues", json!({"name": "to"}));
    gateway.admin().post("/bindings", json!({"exchange": "amq.fanout", "queue": "to", "key": ""}));
    let arguments = json!({"alternate-exchange": "amq.fanout"});
    let exchange = json!({"vhost": "/", "name": "later", "type": "fanout", "arguments": arguments});
    gateway.admin().post("/definitions", json!({"exchanges": [exchange]}));
}

#[test]
fn a_relay_is_running_only_once_its_queue_is_bound() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let route = json!({"from": "exchange:amq.topic", "from_vhost": "billing", "to": "queue:to"});
    assert_eq!(gateway.admin().ok("POST /routes", &route)["state"], "running");
    // Release 0.1.1 applies no policy to a queue with this prefix.
    assert!(
        gateway.admin().get("/bindings?vhost=billing").to_string().contains("\"framegate.route-backlog.")
    );

    let route = json!({"name": "r", "from": "exchange:missing", "from_vhost": "billing", "to": "queue:to"});
    assert_eq!(gateway.admin().ok("POST /routes", &route)["state"], "blocked");
}

#[test]
fn a_relay_binds_again_to_an_exchange_that_was_replaced() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let exchanges = json!({"exchanges": [{"vhost": "/", "name": "orders", "type": "fanout"}]});
    remote.admin().ok("POST /definitions", &exchanges);
    add(&gateway, json!({"from": "exchange:orders", "from_url": url(&remote), "to": "queue:to"}));
    wait_for_binding(&remote, "%2F", "orders");
    remote.admin().delete("/exchanges/orders");
    remote.admin().ok("POST /definitions", &exchanges);
    wait_for_binding(&remote, "%2F", "orders");
}

#[test]
fn a_relay_whose_key_or_url_is_reconfigured_forwards_its_old_backlog() {
    for changes_url in [false, true] {
        let old = Gateway::start();
        let new = Gateway::start();
        let options = |source: &Gateway, key: &str| {
            let source =
                format!("from = 'exchange:amq.topic'\nfrom_url = '{}'\nfrom_key = '{key}'", url(source));
            Options::default().config(&format!("[[routes]]\nname = 'r'\n{source}\nto = 'exchange:later'\n"))
        };
        let gateway = Gateway::start_with(options(&old, "a"));
        wait_for_binding(&old, "%2F", "amq.topic");
        publish(connect(&old, "/"), "amq.topic", "a", &numbered(5));
        let (source, key) = if changes_url { (&new, "a") } else { (&old, "b") };
        let gateway = gateway.kill_and_restart_with(options(source, key));
        declare_target(&gateway);
        gateway.admin().wait_for_ready("to", 5);
        wait_for_routes(&gateway, 1);
        assert_eq!(
            old.admin().get("/queues")["queues"].as_array().map(Vec::len),
            Some(usize::from(!changes_url))
        );
        publish(connect(source, "/"), "amq.topic", key, &numbered(1));
        gateway.admin().wait_for_ready("to", 6);
    }
}

#[test]
fn a_deleted_relay_forwards_its_backlog_once_its_source_is_back() {
    let gateway = Gateway::start();
    let (mut remote, _port) = start_on_reserved_port();
    let address = remote.address("fixed");
    add(&gateway, blocked_route("from_url", &format!("amqp://{address}")));
    wait_for_binding(&remote, "%2F", "amq.topic");
    publish(connect(&remote, "/"), "amq.topic", "a", &numbered(5));
    remote.kill();
    gateway.admin().delete("/routes/r");
    let gateway = gateway.kill_and_restart();
    assert_eq!(gateway.admin().get("/routes/r")["state"], "draining");

    let remote = remote.kill_and_restart();
    declare_target(&gateway);
    gateway.admin().wait_for_ready("to", 5);
    wait_for_routes(&gateway, 0);
    assert_eq!(remote.admin().get("/queues")["queues"], json!([]));
}

#[test]
fn the_queue_limit_spares_the_obliterated_target_of_a_remote_or_draining_relay() {
    let gateway = Gateway::start_with(Options::default().config("[limits]\nqueues_max = 8\n"));
    let (mut remote, _port) = start_on_reserved_port();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let queue = |name: &str| [("queue", bunqueue::Value::from(name))];
    client.ok("PUSH", queue("to"));
    client.ok("Obliterate", queue("to"));
    let from_url = format!("amqp://{}", remote.address("fixed"));
    add(&gateway, json!({"from": "exchange:amq.topic", "from_url": from_url, "to": "queue:to"}));
    wait_for(&gateway, "state", "running");
    let mut assert_spared = || {
        let is_refused =
            |n| client.call("PUSH", queue(&format!("new{n}"))).get("ok") == &bunqueue::Value::Bool(false);
        assert!((0..=8).any(is_refused), "the limit is reached");
        assert_eq!(gateway.admin().get("/queues/to")["name"], "to");
    };
    assert_spared();

    remote.kill();
    gateway.admin().delete("/routes/r");
    wait_for(&gateway, "state", "draining");
    assert_spared();
}

#[test]
fn a_relay_that_is_added_again_with_another_login_continues_its_queue() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    add(&gateway, blocked_route("from_url", &url(&remote)));
    wait_for_binding(&remote, "%2F", "amq.topic");
    publish(connect(&remote, "/"), "amq.topic", "a", &numbered(5));
    let from_url = format!("amqp://{}?heartbeat=5", remote.address("amqp"));
    add(&gateway, json!({"from": "exchange:amq.topic", "from_url": from_url, "to": "queue:to"}));
    gateway.admin().wait_for_ready("to", 5);
    wait_for_routes(&gateway, 1);
}

#[test]
fn a_relay_whose_source_has_no_queue_is_deleted_at_once() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    add(&gateway, blocked_route("from_url", &format!("{}/misspelt", url(&remote))));
    gateway.admin().delete("/routes/r");
    assert_eq!(gateway.admin().get("/routes")["routes"], json!([]));

    gateway.admin().put("/vhosts/shop", json!({}));
    add(&gateway, json!({"from": "topic:t", "from_vhost": "shop", "to": "queue:to"}));
    gateway.admin().delete("/vhosts/shop");
    assert_eq!(gateway.admin().get("/routes")["routes"], json!([]));
}

#[test]
fn a_new_vhost_inherits_no_relay_of_a_deleted_one() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let admin = gateway.admin();
    for vhost in ["shop", "mall", "kept"] {
        admin.put(&format!("/vhosts/{vhost}"), json!({}));
        admin.post("/routes", json!({"name": vhost, "from": "topic:t", "to": "queue:to", "to_vhost": vhost}));
    }
    for vhost in ["/vhosts/shop", "/vhosts/mall"] {
        admin.delete(vhost);
        admin.put(vhost, json!({}));
    }
    assert_eq!(harness::client::column(&admin.get("/routes")["routes"], "name"), json!(["kept"]));
}

#[test]
fn deleting_the_vhost_of_a_relay_deletes_its_queue_in_the_source() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    gateway.admin().put("/vhosts/shop", json!({}));
    for (server, member, source) in
        [(&gateway, "from_vhost", "/"), (&remote, "from_url", url(&remote).as_str())]
    {
        let mut route = blocked_route(member, source);
        route["name"] = json!(member);
        gateway.admin().ok("POST /routes?vhost=shop", &route);
        wait_for_binding(server, "%2F", "amq.topic");
        publish(connect(server, "/"), "amq.topic", "a", &numbered(2));
    }
    gateway.admin().delete("/vhosts/shop");
    for server in [&gateway, &remote] {
        wait_until("the queue to be deleted", || {
            (server.admin().get("/queues")["queues"] == json!([])).then_some(())
        });
    }
}

#[test]
fn only_an_operator_policy_limits_the_queue_of_a_relay() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    let limit = |max: u64| json!({"pattern": ".*", "definition": {"max-length": max}});
    gateway.admin().put("/policies/short?vhost=billing", limit(1));
    // A relay that cannot log in to its target consumes nothing, so all messages count against the limit.
    let to_url = format!("{}/missing", url(&gateway));
    let route =
        json!({"from": "exchange:amq.topic", "from_vhost": "billing", "to": "queue:to", "to_url": to_url});
    add(&gateway, route);
    wait_for_binding(&gateway, "billing", "amq.topic");
    publish(connect(&gateway, "billing"), "amq.topic", "a", &numbered(5));
    assert_eq!(gateway.admin().get("/queues?vhost=billing")["queues"][0]["ready"], 5);
    gateway.admin().put("/operator-policies/cap?vhost=billing", limit(3));
    wait_for(&gateway, "pending", 3);
}
