//! Stored MQTT sessions, and bridges.

use std::collections::BTreeSet;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::restarts;
use crate::conservation::ledger::{Id, Kind};
use crate::conservation::publishers::PUBLISHERS;
use crate::conservation::server::ROOT;
use crate::conservation::world::World;

/// An offline session and a shared subscription each keep the message of every publisher through a restart.
pub(super) fn wait_through_restart(world: &mut World) {
    let topic = world.unused(Kind::Topic, "devices");
    world.declare(&topic, json!({}));
    let filter = mqtt::topic_of(&topic.name);
    let sessions = [("own", filter.clone()), ("member", format!("$share/g/{filter}"))].map(|(id, filter)| {
        let connect = mqtt::v3(id).stored().with_login(ROOT, ROOT);
        let mut client = connect.open(world.server.gateway());
        client.subscribe(&filter, 1);
        client.disconnect();
        (connect, filter)
    });
    let publishers = PUBLISHERS.iter().filter(|publisher| publisher.suits(&topic));
    let sent: Vec<Id> = publishers.map(|publisher| world.publish_with(publisher, &topic)).collect();

    let restarts: [fn(&mut World); 3] = [restarts::kill, restarts::stop, restarts::restore];
    world.pick(restarts)(world);
    for (connect, filter) in sessions {
        let mut client = connect.resume(world.server.gateway());
        let received: Vec<Id> = sent.iter().map(|_| Id::of_delivery(&client.take().body())).collect();
        assert_eq!(received, sent, "{filter}");
        assert_eq!(client.take_all(), [], "{filter}");
        client.unsubscribe(&filter);
        world.totals.add("received", "mqtt/session", received.len());
    }
    world.retire(&topic);
}

/// The message of every publisher leaves through a bridge, and returns through another, despite a restart.
pub(super) fn cross_a_bridge(world: &mut World) {
    let remote = Gateway::start_with(with_optional_listeners(Options::default()));
    let [from, to] = ["outgoing", "incoming"].map(|prefix| world.unused(Kind::Topic, prefix));
    world.declare(&from, json!({}));
    let url = |id: &str| format!("mqtt://{}?client_id={id}", remote.address("mqtt"));
    let connect = mqtt::v3("bridged").stored().with_login(ROOT, ROOT);
    let filter = mqtt::topic_of(&to.name);
    let mut client = connect.open(world.server.gateway());
    client.subscribe(&filter, 1);
    client.disconnect();
    for route in [
        json!({"name": "in", "from": "topic:via", "from_url": url("in"), "to": format!("topic:{}", to.name)}),
        json!({"name": "out", "from": format!("topic:{}", from.name), "to": "topic:via", "to_url": url("out")}),
    ] {
        world.server.admin().post("/routes", route);
    }
    remote.signal(Signal::SIGSTOP);
    let publishers = PUBLISHERS.iter().filter(|publisher| publisher.suits(&from));
    let sent: BTreeSet<Id> = publishers.map(|publisher| world.publish_with(publisher, &from)).collect();

    let restarts: [fn(&mut World); 3] = [restarts::kill, restarts::stop, restarts::restore];
    world.pick(restarts)(world);
    remote.signal(Signal::SIGCONT);
    let mut client = connect.resume(world.server.gateway());
    // A bridge may repeat what was in transit.
    let mut received = BTreeSet::new();
    while received.len() < sent.len() {
        received.insert(Id::of_delivery(&client.take().body()));
    }
    assert_eq!(received, sent);
    world.totals.add("received", "mqtt/bridge", received.len());
    for name in ["out", "in"] {
        world.server.admin().delete(&format!("/routes/{name}"));
        wait_until("the route to drain", || {
            (world.server.admin().call(&format!("GET /routes/{name}"), &Value::Null).0 == 404).then_some(())
        });
    }
    client.disconnect();
    mqtt::v3("bridged").with_login(ROOT, ROOT).open(world.server.gateway()).disconnect();
    world.retire(&from);
}
