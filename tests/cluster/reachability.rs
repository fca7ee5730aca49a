//! A standby that does not answer at its advertised address gets no shard, and is no redundancy.

use std::net::TcpListener;
use std::sync::Arc;

use harness::{Gateway, Options, wait_until};
use tokio::net::TcpSocket;

use crate::fencing::partition::Partition;
use crate::gateways::{hand_over, options, wait_for_owner, wait_for_status, with_short_lease};
use crate::lost_gateways::proxy;
use crate::nats::Nats;

const TAKEOVERS: &str = "framegate_cluster_takeovers_total";
const DEFERRAL: &str = "cannot reach this node at cluster.advertise";

/// Reserves a port without listening on it.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = socket.local_addr().expect("an address").to_string();
    (socket, address)
}

fn start_at(options: Options, address: &str) -> Gateway {
    Gateway::start_with(options.env("FRAMEGATE_CLUSTER__ADVERTISE", address))
}

fn wait_for_log(gateway: &Gateway, text: &str) {
    wait_until(text, || gateway.log().contains(text).then_some(()));
}

/// Returns the numbers of reachable and of unreachable standbys.
fn standbys(owner: &Gateway) -> [f64; 2] {
    let metrics = owner.metrics();
    ["standbys", "standbys_unreachable"]
        .map(|name| metrics.sum(&format!("framegate_cluster_{name}{{shard=\"0\"}}")))
}

#[test]
fn a_handover_is_refused_unless_the_successor_itself_answers_at_its_address() {
    let nats = Nats::single();
    let owner = Gateway::start_with(with_short_lease(options(&nats, "g0", "")));
    let (_port, closed) = closed_port();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    for (name, address, cause) in [
        ("g1", closed, "Connection refused"),
        ("g2", owner.address("cluster"), "its address leads to node g0"),
        ("g3", silent.local_addr().expect("an address").to_string(), "timed out"),
    ] {
        let standby = start_at(options(&nats, name, ""), &address);
        // The owner answers the request over a link, unless it has received the request itself.
        let via = if name == "g1" { &owner } else { &standby };
        let error = hand_over(via, "0", name).expect_err("refused");
        let reason = format!("node {name:?} is unreachable at {address} (cluster.advertise): {cause}");
        assert!(error.contains(&reason) && error.contains("; set cluster.advertise on that node"), "{error}");
        assert_eq!(standby.metric(TAKEOVERS), 0.0);
        standby.http().publish_bytes("t", b"x").expect_status(202);
    }
}

#[test]
fn an_unreachable_standby_is_reported_and_counts_again_once_it_answers() {
    let nats = Nats::single();
    let owner = Gateway::start_with(options(&nats, "g0", ""));
    let (standby, links) = Partition::start_behind(options(&nats, "g1", ""));
    wait_for_status(&owner, "connected, 1 standby\n");

    links.cut_all();
    wait_until("the probe to fail", || (standbys(&owner) == [0.0, 1.0]).then_some(()));
    wait_for_status(
        &standby,
        "degraded: 1 of 1 NATS replicas current, 1 of 1 NATS servers connected, 0 standbys; node \"g1\" is unreachable",
    );
    let problem = standby.admin().get("/problems")["problems"][0].take();
    assert_eq!(
        [&problem["reason"], &problem["kind"], &problem["destination"]],
        ["standby_unreachable", "node", "g1"]
    );
    let nodes = owner.admin().get("/nodes");
    assert_eq!(nodes["nodes"][0]["redundancy"][0]["unreachable"][0]["node"], "g1");

    links.heal();
    wait_for_status(&owner, "ok: 1 of 1 NATS replicas current, 1 of 1 NATS servers connected, 1 standby\n");
    assert_eq!(standbys(&owner), [1.0, 0.0]);
    assert!(owner.admin().get("/problems")["problems"][0].is_null());
    hand_over(&owner, "0", "g1").expect("handed over");
}

#[test]
fn a_stopping_owner_probes_again_and_leaves_its_shards_to_a_reachable_standby() {
    let nats = Nats::single();
    // Two standbys that may both claim would each take some of the shards.
    let node = |name| options(&nats, name, "shards = 3\n");
    let mut owner = Gateway::start_with(node("g0"));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = Arc::default();
    let probes = proxy(listener, Arc::clone(&target), || ());
    let unreachable = start_at(node("g1"), &address);
    target.get_or_init(|| unreachable.address("cluster"));
    let reachable = Gateway::start_with(node("g2"));

    // The proxy passes on no further connection.
    drop(probes);
    owner.terminate();
    assert!(owner.wait().success(), "{}", owner.log());
    (0..3).for_each(|shard| wait_for_owner(&reachable, shard, "g2"));
    assert_eq!(unreachable.metric(TAKEOVERS), 0.0);
}

#[test]
fn an_unreachable_standby_takes_over_only_if_no_other_does() {
    let nats = Nats::single();
    let node = |name| with_short_lease(options(&nats, name, "shards = 2\n"));
    let mut owner = Gateway::start_with(node("g0"));
    let (_port, address) = closed_port();
    let unreachable = start_at(node("g1"), &address);
    let mut reachable = Gateway::start_with(node("g2"));
    wait_until(DEFERRAL, || (unreachable.log().matches(DEFERRAL).count() >= 2).then_some(()));

    owner.kill();
    (0..2).for_each(|shard| wait_for_owner(&reachable, shard, "g2"));
    assert_eq!(unreachable.metric(TAKEOVERS), 0.0);

    // The link of the remaining standby must not hold up the stop.
    wait_until("the probe to fail", || (standbys(&reachable) == [0.0, 1.0]).then_some(()));
    reachable.terminate();
    assert!(reachable.wait().success(), "{}", reachable.log());
    (0..2).for_each(|shard| wait_for_owner(&unreachable, shard, "g1"));
}

#[test]
fn no_shard_spreads_to_an_unreachable_standby() {
    let nats = Nats::single();
    let node = |name| options(&nats, name, "shards = 2\n").env("FRAMEGATE_CLUSTER__SPREAD_AFTER_MS", "50");
    let _owner = Gateway::start_with(node("g0"));
    let (_port, address) = closed_port();
    let standby = start_at(node("g1"), &address);
    wait_for_log(&standby, &format!("does not move to this node: node \"g1\" is unreachable at {address}"));
    assert_eq!(standby.metric(TAKEOVERS), 0.0);
}
