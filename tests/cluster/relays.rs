//! A route between vhosts whose shards have different owners.

use harness::sharding::{TWO_SHARDS, get};
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use crate::gateways::{hand_over, start, wait_for_owner};
use crate::nats::Nats;

#[test]
fn route_follows_both_of_its_vhosts_to_other_nodes() {
    let nats = Nats::single();
    let nodes: [Gateway; 2] = start(&nats, TWO_SHARDS);
    let post = |path: &str, body: Value| {
        let (address, path) = (nodes[0].address("http"), format!("/admin/v1/{path}"));
        let response = http::request(&address, "POST", &path, &[], body.to_string().as_bytes());
        assert!(response.status < 300, "{path}: {}", response.text());
    };
    let wait_for_count = |path: &str, member: &str, count: usize| {
        wait_until(&format!("{member} {count} in {path}"), || {
            let response = get(&nodes[0], &format!("/admin/v1/{path}"));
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
