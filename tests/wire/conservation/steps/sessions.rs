//! Stored MQTT sessions.

use harness::peers::mqtt;
use serde_json::json;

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
    let publishers = PUBLISHERS.iter().filter(|publisher| publisher.reaches.contains(&Kind::Topic));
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
