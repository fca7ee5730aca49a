//! A relay that has waited for its target does not discard its backlog while that is being set up.

use harness::sharding::TWO_SHARDS;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::waiting::{REFUSED, declare_full};
use super::{add, connect, contents, fill, numbered, url, wait_for, wait_for_error};

const UNROUTABLE: &str = "target: no binding of the exchange matches yet";

/// Binds `queue` to `exchange`, and declares the queue unless it exists.
fn bind(server: &Gateway, vhost: &str, exchange: &str, queue: &str) {
    let queues = [json!({"vhost": vhost, "name": queue})];
    server
        .admin()
        .post("/definitions", json!({"queues": queues, "bindings": [binding(vhost, exchange, queue)]}));
}

fn binding(vhost: &str, exchange: &str, queue: &str) -> Value {
    json!({"vhost": vhost, "source": exchange, "destination": queue, "destination_type": "queue"})
}

#[test]
fn a_waiting_relay_resumes_only_after_an_import() {
    let gateway = Gateway::start_with(Options::default().config(TWO_SHARDS));
    fill(connect(&gateway, "/"), "from", &numbered(3));
    // Creating these bindings takes longer than a relay needs to reconnect.
    let names = Vec::from_iter((0..3000).map(|n| format!("q{n}")));
    let queues = Vec::from_iter(names.iter().map(|name| json!({"vhost": "billing", "name": name})));
    let bindings = Vec::from_iter(names.iter().map(|name| binding("billing", "x", name)));
    gateway.admin().post("/definitions", json!({"queues": queues}));
    add(&gateway, json!({"from": "queue:from", "to": "exchange:x", "to_vhost": "billing"}));
    wait_for_error(&gateway, "target: NOT_FOUND");
    let exchange = json!({"vhost": "billing", "name": "x", "type": "fanout"});
    gateway.admin().post("/definitions", json!({"exchanges": [exchange], "bindings": bindings}));
    wait_for(&gateway, "forwarded", 3);
    for queue in ["q0", "q2999"] {
        assert_eq!(contents(connect(&gateway, "billing"), queue), numbered(3), "{queue}");
    }
}

#[test]
fn a_relay_that_waited_for_an_exchange_also_waits_for_its_binding() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    fill(connect(&gateway, "/"), "from", &numbered(3));
    add(&gateway, json!({"from": "queue:from", "to": "exchange:x", "to_url": url(&remote)}));
    wait_for_error(&gateway, "target: NOT_FOUND");
    remote
        .admin()
        .post("/definitions", json!({"exchanges": [{"vhost": "/", "name": "x", "type": "fanout"}]}));
    wait_for_error(&gateway, UNROUTABLE);
    bind(&remote, "/", "x", "to");
    assert_eq!(wait_for(&gateway, "forwarded", 3)["skipped"], 0);
    assert_eq!(contents(connect(&remote, "/"), "to"), numbered(3));
}

#[test]
fn a_relay_that_waited_for_a_vhost_also_waits_for_a_binding() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    fill(connect(&gateway, "/"), "from", &numbered(3));
    let to_url = format!("{}/shop", url(&remote));
    add(&gateway, json!({"from": "queue:from", "to": "exchange:amq.fanout", "to_url": to_url}));
    wait_for_error(&gateway, "target: NOT_ALLOWED");
    remote.admin().post("/definitions", json!({"vhosts": [{"name": "shop"}]}));
    wait_for_error(&gateway, UNROUTABLE);
    bind(&remote, "shop", "amq.fanout", "to");
    assert_eq!(wait_for(&gateway, "forwarded", 3)["skipped"], 0);
}

#[test]
fn replacing_the_full_queue_that_blocks_a_relay_keeps_its_backlog() {
    let gateway = Gateway::start();
    fill(connect(&gateway, "/"), "from", &numbered(3));
    declare_full(&gateway);
    bind(&gateway, "/", "amq.fanout", "to");
    add(&gateway, json!({"from": "queue:from", "to": "exchange:amq.fanout"}));
    wait_for_error(&gateway, REFUSED);
    gateway.admin().delete("/queues/to");
    wait_for_error(&gateway, UNROUTABLE);
    bind(&gateway, "/", "amq.fanout", "larger");
    assert_eq!(wait_for(&gateway, "forwarded", 3)["skipped"], 0);
    assert_eq!(contents(connect(&gateway, "/"), "larger"), numbered(3));
}

#[test]
fn a_restart_does_not_end_the_wait_for_a_binding() {
    for has_consumed in [false, true] {
        let mut gateway = Gateway::start();
        let remote = Gateway::start();
        fill(connect(&gateway, "/"), "from", &numbered(3));
        add(&gateway, json!({"from": "queue:from", "to": "exchange:x", "to_url": url(&remote)}));
        wait_for_error(&gateway, "target: NOT_FOUND");
        let declare = || {
            let exchange = json!({"vhost": "/", "name": "x", "type": "fanout"});
            remote.admin().post("/definitions", json!({"exchanges": [exchange]}));
        };
        if has_consumed {
            declare();
            wait_for_error(&gateway, UNROUTABLE);
        }
        gateway.terminate();
        assert!(gateway.wait().success());
        declare();
        let gateway = gateway.kill_and_restart();
        wait_for_error(&gateway, UNROUTABLE);
        bind(&remote, "/", "x", "to");
        wait_until("the last message", || {
            contents(connect(&remote, "/"), "to").contains(&numbered(3)[2]).then_some(())
        });
        assert_eq!(gateway.admin().get("/routes/r")["skipped"], 0);
    }
}
