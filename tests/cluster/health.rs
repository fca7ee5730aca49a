//! What a cluster tells load balancers and operators about its health.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use harness::{Gateway, wait_until};

use crate::fencing::partition::Partition;
use crate::gateways::{options, wait_for_status, wait_until_paused, wait_until_unready, with_short_lease};
use crate::lost_gateways::proxy;
use crate::nats::Nats;

#[test]
fn a_node_stays_ready_for_as_long_as_its_clients_wait() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let mut owner = Gateway::start_with(options(&nats, "g0", ""));
    let standby = options(&nats, "g1", "").env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "4000");
    let standby = Gateway::start_with(partition.route(standby));
    let expect_outage = |cause: &str, code: &str| {
        wait_until_paused(&standby, cause);
        wait_until_unready(&standby, cause);
        assert_eq!(standby.http().fetch("/readyz").json()["code"], code);
    };

    partition.cut_all();
    expect_outage("stale", "directory_stale");
    partition.heal();
    standby.wait_until_ready();

    // The lease outlasts the test, so there is no new owner.
    owner.kill();
    expect_outage("cannot link to node g0", "shard_unavailable");
}

#[test]
fn a_missing_standby_or_nats_server_is_reported() {
    let mut nats = Nats::cluster();
    let start = |node: &str| {
        Gateway::start_with(options(&nats, node, "").env("FRAMEGATE_STORAGE__JETSTREAM__REPLICAS", "3"))
    };
    let owner = start("g0");
    let wait_for_log = |text: &str| wait_until(text, || owner.log().contains(text).then_some(()));
    let alone = "degraded: 3 of 3 NATS replicas current, 3 of 3 NATS servers connected, 0 standbys";
    wait_for_log(alone);
    wait_for_status(&owner, alone);

    let standby = start("g1");
    let follower = (nats.leader("FG_framegate_0") + 1) % 3;
    nats.kill(follower);
    let degraded = "degraded: 2 of 3 NATS replicas current, 2 of 3 NATS servers connected, 1 standby";
    wait_for_log(&format!("{degraded}; not connected to {}", nats.urls()[follower]));
    wait_for_status(&standby, degraded);
    let metrics = owner.metrics();
    let gauges = ["replicas_current", "replicas", "servers_connected", "servers"];
    assert_eq!(
        gauges.map(|name| metrics.sum(&format!("framegate_cluster_nats_{name}"))),
        [2.0, 3.0, 2.0, 3.0]
    );

    nats.restart(follower);
    wait_for_log("redundancy is restored");
    wait_for_status(&standby, "ok: 3 of 3 NATS replicas current, 3 of 3 NATS servers connected, 1 standby");
}

#[test]
fn an_advertised_address_that_leads_to_another_node_is_reported() {
    let nats = Nats::single();
    let edge =
        Gateway::spawn(with_short_lease(options(&nats, "e0", "")).env("FRAMEGATE_CLUSTER__EDGE", "true"));
    let _owner = Gateway::start_with(
        options(&nats, "g0", "").env("FRAMEGATE_CLUSTER__ADVERTISE", &edge.address("cluster")),
    );
    let warning = "cannot link to node g0: its address leads to node e0; check cluster.advertise on g0";
    wait_until(warning, || edge.log().contains(warning).then_some(()));
}

#[test]
fn a_standby_or_an_edge_reports_its_own_wrong_addresses() {
    let nats = Nats::single();
    let owner = Gateway::start_with(options(&nats, "g0", ""));
    let standby = Gateway::start_with(
        options(&nats, "g1", "").env("FRAMEGATE_CLUSTER__ADVERTISE", &owner.address("cluster")),
    );
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = Arc::default();
    let probes = proxy(listener, Arc::clone(&target), || ());
    // The port is in use, but not by NATS.
    let mistyped = format!("nats://{}", owner.address("messagex"));
    let servers = format!("{:?}", [&nats.urls()[0], &mistyped]);
    let node = |name| options(&nats, name, "").env("FRAMEGATE_STORAGE__JETSTREAM__SERVERS", &servers);
    let mut correct = Gateway::start_with(node("g2").env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
    target.get_or_init(|| correct.address("cluster"));
    let edge = Gateway::start_with(node("e0").env("FRAMEGATE_CLUSTER__EDGE", "true"));

    let missing = format!("this node is not connected to NATS at {mistyped}");
    let misdirected = "its address leads to node g0; check cluster.advertise on g1";
    for (gateway, warning) in [(&standby, misdirected), (&correct, &missing), (&edge, &missing)] {
        wait_until(warning, || gateway.log().contains(warning).then_some(()));
    }
    wait_until("the probe", || (!probes.lock().expect("lock").is_empty()).then_some(()));
    correct.terminate();
    assert!(correct.wait().success());
    assert!(!correct.log().contains("cluster.advertise"), "{}", correct.log());
}

#[test]
fn links_that_cannot_be_opened_for_clients_cause_one_warning_with_the_error() {
    let nats = Nats::single();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = Arc::default();
    let sockets = proxy(listener, Arc::clone(&target), || ());
    let owner = Gateway::start_with(options(&nats, "g0", "").env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
    target.get_or_init(|| owner.address("cluster"));
    let standby =
        Gateway::start_with(options(&nats, "g1", "").env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "4000"));
    // The proxy stops listening, but keeps the heartbeat link.
    drop(sockets);
    let error = wait_until("the proxy to close", || {
        TcpStream::connect(&address).err().filter(|error| error.kind() == ErrorKind::ConnectionRefused)
    });

    // The standby retries several times per second until it gives up.
    assert_eq!(standby.http().fetch("/v1/queues/q/events").status, 503);
    let warning = format!("cannot open a link to node g0: {error}");
    wait_until(&warning, || standby.log().contains(&warning).then_some(()));
    assert_eq!(standby.log().matches(&warning).count(), 1, "{}", standby.log());
}
