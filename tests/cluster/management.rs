//! The admin API through any node of a cluster whose shards run on different nodes.

use harness::sharding::{TWO_SHARDS, log_in};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use crate::gateways::{start, wait_for_owner};
use crate::nats::Nats;

/// Returns two fields of each row of a list.
fn rows(node: &Gateway, list: &str, query: &str, fields: [&str; 2]) -> Value {
    let page = node.admin().get(&format!("/{list}?{query}"));
    page[list].as_array().expect("a list").iter().map(|row| json!(fields.map(|field| &row[field]))).collect()
}

#[test]
fn every_node_lists_and_changes_all_shards() {
    let nats = Nats::single();
    let mut nodes: [Gateway; 3] = start(&nats, TWO_SHARDS);
    nodes[0].admin().post("/shards/1/handover?node=g1", Value::Null);
    nodes.iter().for_each(|node| wait_for_owner(node, 1, "g1"));
    let standby = &nodes[2];
    for vhost in ["%2F", "billing"] {
        standby.admin().post(&format!("/queues?vhost={vhost}"), json!({"name": "q"}));
        standby.admin().post(&format!("/queues/q/publish?vhost={vhost}"), json!({"data": "x"}));
    }
    let mut client = log_in(standby, "billing");
    client.consume("q", 1);
    client.delivery();

    let expected = json!([["g0", [0]], ["g1", [1]], ["g2", []]]);
    for node in &nodes {
        assert_eq!(
            rows(node, "queues", "all_vhosts", ["vhost", "node"]),
            json!([["/", "g0"], ["billing", "g1"]])
        );
        let totals = node.admin().get("/overview?all_vhosts")["totals"].take();
        assert_eq!([&totals["ready"], &totals["unacked"]], [1, 1]);
        wait_until("all nodes", || (rows(node, "nodes", "", ["name", "shards"]) == expected).then_some(()));
    }

    // The owner knows the forwarded client by the client's own address.
    let peer = client.socket().local_addr().expect("an address").to_string();
    let consumers = rows(&nodes[0], "consumers", "all_vhosts", ["connection", "peer"]);
    assert_eq!(consumers[0][1], peer);
    nodes[0].admin().delete(&format!("/connections/{}?vhost=billing", consumers[0][0]));
    let expected = json!([["/", 1], ["billing", 1]]);
    let depths = |node: &Gateway| rows(node, "queues", "all_vhosts", ["vhost", "ready"]);
    wait_until("the requeue", || (depths(standby) == expected).then_some(()));

    nodes[1].terminate();
    assert!(nodes[1].wait().success());
    wait_until("the takeover", || {
        // A request that overlaps the takeover may fail with 503.
        let response = nodes[2].admin().fetch("/queues?all_vhosts");
        (response.status == 200).then_some(())
    });
    assert_eq!(depths(&nodes[2]), expected);
}
