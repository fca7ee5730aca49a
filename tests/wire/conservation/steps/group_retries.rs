//! A group's dead letters.

use serde_json::{Value, json};

use super::restarts;
use crate::conservation::consumers::{CONSUMERS, Source};
use crate::conservation::ledger::{Kind, Place, Via};
use crate::conservation::server::{GROUP, ROOT};
use crate::conservation::world::World;

/// Events that have used up their attempts survive a kill, and any member gets them once they are resent.
pub(super) fn resend_dead_letters(world: &mut World) {
    let topic = world.unused(Kind::Topic, "failing");
    let group = Place::new(Kind::Group, &topic.name);
    world.declare(&topic, json!({}));
    let poll = format!("/v1/topics/{}/events?group={GROUP}&maxAttempts=1", topic.name);
    let client = world.server.login(ROOT).http("http");
    assert_eq!(client.get(&poll), json!([]));
    world.ledger.create(&group);
    world.ledger.link(&topic, &group, Via::Group);

    world.publish(&topic);
    let count = world.ledger.contents(&group).len();
    for _ in 0..count {
        let events = client.get(&format!("{poll}&max=1&wait=20"));
        client.post("/v1/acks", json!({"nacks": [{"id": events[0]["framegateackid"]}]}));
    }
    restarts::kill(world);
    let resend = format!("/topics/{}/groups/{GROUP}/dead-letters/resend", topic.name);
    assert_eq!(world.server.login(ROOT).http("http").admin().post(&resend, Value::Null)["resent"], count);

    // EventMesh defines the retries of its groups itself.
    let members = CONSUMERS.iter().filter(|consumer| consumer.reads.contains(&Source::Group));
    let consumer = world.pick(members.filter(|consumer| consumer.name != "eventmesh/tcp"));
    let mut receive = world.subscribe(consumer, &topic.name, Source::Group);
    world.receive(consumer, &mut receive, count).into_iter().for_each(|id| world.ledger.settle(&group, id));
    world.audit(&group);
    world.ledger.delete(&group);
    world.retire(&topic);
}
