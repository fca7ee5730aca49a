//! An ordered group.

use rand::Rng as _;
use serde_json::{Value, json};

use super::restarts;
use crate::conservation::consumers::{CONSUMERS, Source};
use crate::conservation::ledger::{Id, Kind, Place, Via};
use crate::conservation::publishers::event;
use crate::conservation::server::{GROUP, ROOT};
use crate::conservation::world::World;

/// The events that wait behind their keys survive a kill, and a member that names no distribution gets them in order.
pub(super) fn wait_behind_keys(world: &mut World) {
    let topic = world.unused(Kind::Topic, "ordered");
    let group = Place::new(Kind::Group, &topic.name);
    world.declare(&topic, json!({}));
    let path = format!("/v1/topics/{}/events", topic.name);
    let poll = format!("{path}?group={GROUP}&distribution=ordered");
    let client = world.server.login(ROOT).http("http");
    assert_eq!(client.get(&poll), json!([]));
    world.ledger.create(&group);
    world.ledger.link(&topic, &group, Via::Group);

    let mut keys: [Vec<Id>; 3] = Default::default();
    for _ in 0..12 {
        let id = world.next_id();
        let key = world.rng.random_range(0..keys.len());
        let mut event = event(id);
        event["partitionkey"] = key.to_string().into();
        client.publish(&topic.name, &event);
        world.ledger.add(&topic, id);
        keys[key].push(id);
    }
    let leased = client.get(&format!("{poll}&wait=20"));
    let is_first =
        |event: &Value| keys.iter().any(|ids| ids.first() == Some(&Id::of_delivery(&event.to_string())));
    assert!(
        leased.as_array().is_some_and(|events| !events.is_empty() && events.iter().all(is_first)),
        "{leased}"
    );
    world.publish(&topic);
    restarts::kill(world);

    // EventMesh defines the distribution of its groups itself.
    let members = CONSUMERS.iter().filter(|consumer| consumer.reads.contains(&Source::Group));
    let consumer = world.pick(members.filter(|consumer| consumer.name != "eventmesh/tcp"));
    let mut receive = world.subscribe(consumer, &topic.name, Source::Group);
    let received = world.receive(consumer, &mut receive, world.ledger.contents(&group).len());
    for ids in keys {
        assert_eq!(Vec::from_iter(received.iter().copied().filter(|id| ids.contains(id))), ids);
    }
    received.into_iter().for_each(|id| world.ledger.settle(&group, id));
    world.audit(&group);
    world.ledger.delete(&group);
    world.retire(&topic);
}
