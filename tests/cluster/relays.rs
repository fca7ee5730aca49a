//! A route between vhosts whose shards have different owners.

use harness::sharding::TWO_SHARDS;
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use crate::gateways::{hand_over, start, wait_for_owner};
use crate::nats::Nats;

#[test]
fn route_follows_both_of_its_vhosts_to_other_nodes() {
    let nats = Nats::single();
    let nodes: [Gateway; 2] = start(&nats, TWO_SHARDS);
    let post = |path: &str, body: Value| {
        let address = nodes[0].address("http");
        let path = format!("/admin/v1/{path}");
        let response = http::Client::new(&address).send_text(&format!("POST {path}"), &body.to_string());
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    let wait_for_count = |path: &str, member: &str, count: usize| {
        wait_until(&format!("{member} {count} in {path}"), || {
            let response = nodes[0].admin().fetch(&format!("/{path}"));
            (response.status == 200 && response.json()[member] == count).then_some(())
        });
    };
    post("routes", json!({"name": "r", "from": "queue:q", "to": "queue:q", "to_vhost": "billing"}));
    for (round, shard) in [1, 0].into_iter().enumerate() {
        hand_over(&nodes[0], &shard.to_string(), "g1").expect("a handover");
        nodes.iter().for_each(|node| wait_for_owner(node, shard, "g1"));
        post("queues/q/publish", json!({"data": "x"}));
        wait_for_count("queues/q?vhost=billing", "ready", round + 1);
        wait_for_count("routes/r", "pending", 0);
    }
}

#[test]
fn moving_or_stopping_a_blocked_relay_does_not_count_against_its_source() {
    let nats = Nats::single();
    let [source, mut other]: [Gateway; 2] = start(&nats, TWO_SHARDS);
    let call = |method: &str, path: &str, body: Value| {
        let address = source.address("http");
        let path = format!("/admin/v1/{path}");
        let response = http::Client::new(&address).send_text(&format!("{method} {path}"), &body.to_string());
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    let wait_for = |path: &str, member: &str, value: Value| {
        wait_until(&format!("{member} {value} in {path}"), || {
            let response = source.admin().fetch(&format!("/{path}"));
            (response.status == 200 && response.json()[member] == value).then_some(())
        });
    };
    let limit = |length: u32| {
        let definition = json!({"max-length": length, "overflow": "reject-publish"});
        call("PUT", "policies/full?vhost=billing", json!({"pattern": "^q$", "definition": definition}));
    };
    let queue =
        json!({"vhost": "/", "name": "q", "arguments": {"x-queue-type": "quorum", "x-delivery-limit": 0}});
    call("POST", "definitions", json!({"queues": [queue]}));
    for _ in 0..10 {
        call("POST", "queues/q/publish", json!({"data": "x"}));
    }
    limit(1);
    let route = json!({"name": "r", "from": "queue:q", "from_vhost": "/", "to": "queue:q"});
    call("POST", "routes?vhost=billing", route);
    wait_for("routes/r?vhost=billing", "state", json!("blocked"));

    hand_over(&source, "1", "g1").expect("a handover");
    wait_for_owner(&source, 1, "g1");
    limit(3);
    wait_for("queues/q?vhost=billing", "ready", json!(3));
    other.terminate();
    assert!(other.wait().success());
    wait_for_owner(&source, 1, "g0");
    // The refused message may arrive twice.
    limit(100);
    wait_until("all messages in the target", || {
        let ready = source.admin().fetch("/queues/q?vhost=billing").json()["ready"].as_u64();
        (ready >= Some(10)).then_some(())
    });
}
