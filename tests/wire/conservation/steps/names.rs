//! Queues and topics of the same name.

use harness::amqp_spec::{DURABLE, QUEUE_DECLARE_OK};
use harness::peers::amqp::Field;
use serde_json::{Value, json};

use crate::conservation::ledger::{Kind, Place, Via};
use crate::conservation::publishers::{PUBLISHERS, Publisher};
use crate::conservation::server::ROOT;
use crate::conservation::world::World;

/// Returns every publisher that creates a queue, with the kind of that queue.
pub(super) fn queue_creators() -> impl Iterator<Item = (&'static Publisher, Kind)> {
    let all =
        PUBLISHERS.iter().flat_map(|publisher| publisher.creates.iter().map(move |&kind| (publisher, kind)));
    all.filter(|&(_, kind)| kind != Kind::Topic)
}

/// A topic that was created on first use does not take the messages for a new queue of its name.
pub(super) fn queue_beside_topic(world: &mut World) {
    // `None` stands for a route.
    for creator in queue_creators().map(Some).chain([None]) {
        let topic = world.unused(Kind::Topic, "shared");
        world.create_by_publishing(&topic);
        let queue = Place::new(creator.map_or(Kind::Queue, |(_, kind)| kind), &topic.name);
        world.ledger.create(&queue);
        if let Some((publisher, _)) = creator {
            world.publish_with(publisher, &queue);
        } else {
            let source = world.unused(Kind::Queue, "source");
            world.declare(&source, json!({}));
            world.publish(&source);
            world.link(&source, &queue, Via::Route);
            world.unlink(&source, &queue, Via::Route);
            world.retire(&source);
        }
        world.audit(&topic);
        world.publish(&queue);
        world.publish(&topic);
        world.retire(&queue);
        world.retire(&topic);
    }
}

/// Nothing creates a queue that takes the messages of a declared stream. The attempt is refused, or it
/// reaches the stream.
pub(super) fn queue_beside_stream(world: &mut World) {
    let stream = world.unused(Kind::Topic, "stream");
    let mut client = world.server.login(ROOT).amqp();
    client.send_declare(1, &stream.name, DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    world.ledger.create(&stream);

    let source = world.unused(Kind::Queue, "source");
    world.declare(&source, json!({}));
    for kind in [Kind::Queue, Kind::Jobs] {
        let hiding = Place::new(kind, &stream.name);
        if world.try_add_route(&source, &hiding).is_ok() {
            world.unlink(&source, &hiding, Via::Route);
        }
    }
    world.retire(&source);

    let by_name = PUBLISHERS.iter().filter(|publisher| publisher.name.starts_with("amqp"));
    let attempts = queue_creators().map(|(publisher, kind)| (publisher, kind, false));
    for (publisher, kind, must_arrive) in
        attempts.chain(by_name.map(|publisher| (publisher, Kind::Queue, true)))
    {
        let id = world.next_id();
        let outcome = (publisher.send)(world.server.login(ROOT), &Place::new(kind, &stream.name), id);
        assert!(outcome.is_ok() || !must_arrive, "{} to {stream}: {outcome:?}", publisher.name);
        world.totals.add(if outcome.is_ok() { "confirmed" } else { "refused" }, publisher.name, 1);
        if outcome.is_ok() {
            world.ledger.add(&stream, id);
        }
    }
    world.retire(&stream);
    let queue = world.server.admin().try_ok(&format!("GET /queues/{}", stream.name), &Value::Null);
    assert!(queue.is_err(), "a queue was created beside {stream}: {queue:?}");
}
