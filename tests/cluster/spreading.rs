//! Shards spread over the gateways without an operator.

use harness::sharding::log_in;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use crate::gateways::{hand_over, options, wait_for_owner, wait_until_unready};
use crate::nats::Nats;

const TAKEOVERS: &str = "framegate_cluster_takeovers_total";

fn spreading(nats: &Nats, node: &str, config: &str) -> Options {
    options(nats, node, config).env("FRAMEGATE_CLUSTER__SPREAD_AFTER_MS", "50")
}

fn start(nats: &Nats, node: &str, config: &str) -> Gateway {
    Gateway::start_with(spreading(nats, node, config))
}

/// Waits until the nodes are ready and own these numbers of shards.
fn wait_for_counts(nodes: &[&Gateway], counts: &[u8]) {
    wait_until(&format!("{counts:?} shards"), || {
        let owned = nodes.iter().map(|node| node.metric("framegate_cluster_shard_owned"));
        owned.eq(counts.iter().copied().map(f64::from)).then_some(())
    });
    nodes.iter().for_each(|node| node.wait_until_ready());
}

fn wait_for_refusal(node: &Gateway, reason: &str) {
    let line = format!("the shard does not move to this node: {reason}");
    wait_until(&line, || node.log().contains(&line).then_some(()));
    assert_eq!(node.metric(TAKEOVERS), 0.0);
}

fn stop(node: &mut Gateway) {
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
}

#[test]
fn shards_spread_at_the_first_start_and_when_a_gateway_returns() {
    let nats = Nats::single();
    let config = "shards = 3\nvhosts = ['/', 'a', 'b']\nplacement = { a = 1, b = 2 }\n";
    let first = start(&nats, "g0", config);
    for vhost in ["a", "b"] {
        let mut client = log_in(&first, vhost);
        client.declare("q");
        client.publish("q", &json!(vhost));
    }
    let mut on_shard_0 = log_in(&first, "/");
    // Both ask the same owner at about the same time.
    let [second, mut third] = ["g1", "g2"].map(|node| Gateway::spawn(spreading(&nats, node, config)));
    wait_for_counts(&[&first, &second, &third], &[1, 1, 1]);
    assert_eq!([&first, &second, &third].map(|node| node.metric(TAKEOVERS)), [3.0, 1.0, 1.0]);

    stop(&mut third);
    wait_until("the takeover", || (first.metric(TAKEOVERS) + second.metric(TAKEOVERS) == 5.0).then_some(()));
    let third = start(&nats, "g2", config);
    wait_for_counts(&[&first, &second, &third], &[1, 1, 1]);
    // One takeover when the gateway stopped, and one when it returned.
    assert_eq!([&first, &second, &third].map(|node| node.metric(TAKEOVERS)).iter().sum::<f64>(), 6.0);
    for vhost in ["a", "b"] {
        assert_eq!(log_in(&third, vhost).get("q").expect("a message")["body"], vhost);
    }
    on_shard_0.declare("still-connected");
}

#[test]
fn a_shard_that_an_operator_handed_over_stays_until_its_owner_stops() {
    let nats = Nats::single();
    let [mut first, second] = ["g0", "g1"].map(|node| start(&nats, node, "shards = 2\n"));
    wait_for_counts(&[&first, &second], &[1, 1]);
    hand_over(&first, "1", "g0").expect("handed over");
    let refusal = "the shard does not move to this node: an operator handed it over";
    wait_until(refusal, || second.log().contains(refusal).then_some(()));
    assert_eq!(first.http().fetch("/clusterz").json()["shards"][1]["owner"], "g0");

    stop(&mut first);
    wait_for_counts(&[&second], &[2]);
    first = start(&nats, "g0", "shards = 2\n");
    wait_for_owner(&first, 1, "g0");
}

#[test]
fn no_shard_moves_to_an_edge_or_to_a_node_that_is_leaving_unstable_or_has_spreading_off() {
    let nats = Nats::single();
    let config = "shards = 2\n";
    let [first, mut second] = ["g0", "g1"].map(|node| start(&nats, node, config));
    wait_for_counts(&[&first, &second], &[1, 1]);
    let leaving =
        Gateway::start_with(spreading(&nats, "g2", config).env("FRAMEGATE_SHUTDOWN__DRAIN_MS", "1h"));
    leaving.terminate();
    wait_until_unready(&leaving, "stopping");
    stop(&mut second);
    wait_for_counts(&[&first], &[2]);

    let others = [
        spreading(&nats, "edge", config).env("FRAMEGATE_CLUSTER__EDGE", "true"),
        options(&nats, "off", config),
        options(&nats, "recent", config).env("FRAMEGATE_CLUSTER__SPREAD_AFTER_MS", "1h"),
    ]
    .map(Gateway::start_with);
    // Each of the others has had more time to take the shard than this node needs.
    let second = start(&nats, "g1", config);
    wait_for_owner(&second, 1, "g1");
    for node in others.iter().chain([&leaving]) {
        assert_eq!(node.metric(TAKEOVERS), 0.0);
    }
}

#[test]
fn no_shard_moves_while_the_settings_differ_or_its_owner_has_spreading_off() {
    let nats = Nats::single();
    let config = "shards = 2\n";
    let mut owner = Gateway::start_with(options(&nats, "g0", config));
    let mut standby = start(&nats, "g1", config);
    wait_for_refusal(&standby, "its owner has cluster.spread_after_ms = 0");
    stop(&mut standby);
    stop(&mut owner);

    let _owner = start(&nats, "g0", config);
    let more_vhosts = start(&nats, "g1", "shards = 2\nvhosts = ['/', 'b']\n");
    wait_for_refusal(&more_vhosts, "the nodes differ in vhosts");
    let lower = spreading(&nats, "g2", "shards = 2\nlimits.topic_age_ms_max = 1\n");
    let lower = Gateway::start_with(lower.env("FRAMEGATE_CLUSTER__ALLOW_LOWER_RETENTION", "true"));
    wait_for_refusal(&lower, "the nodes differ in limits.topic_age_ms_max");
}

#[test]
fn a_handover_to_the_current_owner_keeps_the_shard_there() {
    let nats = Nats::single();
    let first = start(&nats, "g0", "shards = 2\n");
    hand_over(&first, "1", "g0").expect("handed over");
    let second = start(&nats, "g1", "shards = 2\n");
    let refusal = "the shard does not move to this node: an operator handed it over";
    wait_until(refusal, || second.log().contains(refusal).then_some(()));
}
