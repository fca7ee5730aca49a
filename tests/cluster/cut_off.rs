//! A gateway that is cut off turns unready and closes its clients. A pause of the whole cluster does neither.

use std::io::Read as _;
use std::thread;
use std::time::{Duration, Instant};

use framegate_storage::{ShardId, ShardStore as _};
use framegate_storage_jetstream::JetStreamStore;
use harness::peers::amqp::Amqp;
use harness::sse::Sse;
use harness::wait::wait_until_slowly;
use harness::{Gateway, Options};
use serde_json::json;

use crate::fencing::partition::Partition;
use crate::gateways::{options, wait_for_owner, wait_until_paused, wait_until_unready, with_short_lease};
use crate::nats::Nats;

/// Three times the lease of [`with_short_lease`].
const THREE_LEASES: Duration = Duration::from_secs(12);

/// The timeout outlasts the test, so only being cut off makes the gateway unready or ends a client's wait.
fn gateway(nats: &Nats, node: &str) -> Options {
    with_short_lease(options(nats, node, "")).env("FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS", "600000")
}

fn edge(nats: &Nats) -> Options {
    gateway(nats, "e0").env("FRAMEGATE_CLUSTER__EDGE", "true")
}

/// Connects clients to `gateways`, runs `cut`, and checks that each gateway turns unready and closes them.
fn check_cut_off(gateways: &[&Gateway], cut: impl FnOnce()) {
    let connect = |gateway: &&Gateway| {
        (Amqp::connect(&gateway.address("amqp")), Sse::open(&gateway.address("http"), "topic=t", &[]))
    };
    let clients: Vec<_> = gateways.iter().map(connect).collect();
    cut();
    let cut_at = Instant::now();
    thread::scope(|scope| {
        for gateway in gateways {
            // This publish is already waiting when the gateway notices the cut.
            scope.spawn(|| gateway.http().publish_json("t", &json!(1)).expect_status(503));
        }
        for gateway in gateways {
            wait_until_unready(gateway, "cut off");
        }
        assert!(cut_at.elapsed() < THREE_LEASES, "unready only after {:?}", cut_at.elapsed());
    });
    for (mut client, mut stream) in clients {
        client.socket().read_to_end(&mut Vec::new()).expect("the gateway closes the connection");
        while stream.try_next().expect("the gateway ends the stream").is_some() {}
    }
    for gateway in gateways {
        for path in ["/v1/sse?topic=t", "/v1/queues/q/events", "/readyz"] {
            assert_eq!(gateway.http().fetch(path).status, 503, "{path}");
        }
    }
}

fn check_rejoined(gateway: &Gateway) {
    gateway.wait_until_ready();
    let mut stream = Sse::open(&gateway.address("http"), "topic=rejoined", &[]);
    gateway.http().publish_json("rejoined", &json!(2)).expect_status(202);
    assert_eq!(stream.next_event().json()["data"], 2);
    Amqp::connect(&gateway.address("amqp")).declare("q");
}

/// Checks that the gateways report a pause, and stay ready for longer than it takes to notice a cut.
fn check_paused(gateways: &[&Gateway]) {
    let since = Instant::now();
    for gateway in gateways {
        wait_until_paused(gateway, "paused");
    }
    wait_until_slowly("three leases", || {
        for gateway in gateways {
            gateway.http().fetch("/readyz").expect_status(200);
        }
        (since.elapsed() > THREE_LEASES).then_some(())
    });
}

#[test]
fn an_owner_that_reaches_neither_nats_nor_a_standby_is_cut_off() {
    let nats = Nats::single();
    let to_nats = Partition::new(&nats);
    let (owner, links) = Partition::start_behind(to_nats.route(gateway(&nats, "g0")));
    let standby = Gateway::start_with(gateway(&nats, "g1"));
    check_cut_off(&[&owner], || [&to_nats, &links].into_iter().for_each(Partition::cut_all));
    wait_for_owner(&standby, 0, "g1");
    assert!(!standby.log().contains("cut off"), "{}", standby.log());

    to_nats.heal();
    links.heal();
    check_rejoined(&owner);
}

#[test]
fn gateways_that_reach_neither_nats_nor_the_owner_are_cut_off() {
    let nats = Nats::single();
    let to_nats = Partition::new(&nats);
    let (owner, links) = Partition::start_behind(gateway(&nats, "g0"));
    let others =
        [gateway(&nats, "g1"), edge(&nats)].map(|options| Gateway::start_with(to_nats.route(options)));
    check_cut_off(&others.each_ref(), || [&to_nats, &links].into_iter().for_each(Partition::cut_all));
    assert_eq!(owner.http().fetch("/readyz").text(), "ready\n");

    to_nats.heal();
    links.heal();
    others.iter().for_each(check_rejoined);
}

#[test]
fn gateways_that_cannot_link_to_a_live_owner_are_cut_off() {
    let nats = Nats::single();
    let (owner, links) = Partition::start_behind(gateway(&nats, "g0"));
    let others = [gateway(&nats, "g1"), edge(&nats)].map(Gateway::start_with);
    check_cut_off(&others.each_ref(), || links.cut_all());
    assert_eq!(owner.http().fetch("/readyz").text(), "ready\n");

    links.heal();
    others.iter().for_each(check_rejoined);
}

#[test]
fn an_outage_of_nats_leaves_every_gateway_ready() {
    let mut nats = Nats::single();
    let [owner, standby, edge] =
        [gateway(&nats, "g0"), gateway(&nats, "g1"), edge(&nats)].map(Gateway::start_with);
    let alone =
        Gateway::start_with(gateway(&nats, "alone").env("FRAMEGATE_STORAGE__JETSTREAM__NAME", "other"));
    nats.kill(0);
    check_paused(&[&owner, &standby, &edge, &alone]);
}

#[test]
fn a_slow_takeover_and_a_dead_owner_leave_the_other_gateways_ready() {
    let nats = Nats::single();
    let [mut owner, edge] = [gateway(&nats, "g0"), edge(&nats)].map(Gateway::start_with);
    // As in a slow takeover, the claim in the name of g0 is renewed, but g0 does not serve it.
    let mut options = nats.options();
    options.node = "g0".to_owned();
    options.address = Some(owner.address("cluster"));
    options.lease = THREE_LEASES / 3;
    let store = JetStreamStore::open(options).expect("the store opens");
    store.claim(ShardId(0), Box::new(drop)).expect("a claim");
    check_paused(&[&owner, &edge]);

    drop(store);
    owner.kill();
    check_paused(&[&edge]);
}
