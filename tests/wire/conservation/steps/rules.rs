//! Routes, bindings, policies, expiry and dead-lettering.

use harness::wait_until;
use rand::Rng as _;
use serde_json::{Value, json};

use crate::conservation::ledger::{Kind, Limit, Link, Place, Via};
use crate::conservation::publishers::PUBLISHERS;
use crate::conservation::server::ROOT;
use crate::conservation::world::{DEAD_LETTERS, World, pool};

/// The number of routes and bindings from which a step deletes one instead of adding one.
const LINKS_MAX: usize = 5;

/// Adds or deletes a route or binding in the pool.
pub(super) fn change_link(world: &mut World) {
    let existing: Vec<Link> =
        world.ledger.links().iter().filter(|link| link.via != Via::Group).cloned().collect();
    let pool = pool();
    let mut possible = Vec::new();
    for (index, from) in pool.iter().enumerate() {
        // The last job queue keeps its jobs, so that workers always have a queue.
        if from.kind != Kind::Jobs || pool[index + 1..].iter().any(|later| later.kind == Kind::Jobs) {
            // A job would make an ordinary queue a job queue.
            let suits = |to: &&Place| from.kind != Kind::Jobs || to.kind != Kind::Queue;
            let targets = pool[index + 1..].iter().filter(suits).filter(|to| world.ledger.can_link(from, to));
            possible.extend(targets.map(|to| (from, to)));
        }
    }
    if possible.is_empty() || existing.len() > world.rng.random_range(1..LINKS_MAX) {
        let link = world.pick(existing);
        world.unlink(&link.from, &link.to, link.via);
    } else {
        let (from, to) = world.pick(possible);
        let is_binding = from.is_topic() && to.is_queue() && world.rng.random();
        world.link(from, to, if is_binding { Via::Binding } else { Via::Route });
    }
}

fn policy(queue: &Place, priority: u8, definition: Value) -> Value {
    json!({"pattern": format!("^{}$", queue.name), "priority": priority, "definition": definition})
}

/// Sets a length limit by a policy that is named after the queue.
fn set_limit(world: &mut World, queue: &Place, limit: Limit) {
    let mut definition = json!({"max-length": limit.length});
    if let Some(target) = &limit.dead_letters {
        definition["dead-letter-exchange"] = "".into();
        definition["dead-letter-routing-key"] = target.name.as_str().into();
    }
    let policy = policy(queue, 0, definition);
    if world.rng.random() {
        world.server.admin().ok(&format!("PUT /policies/{}", queue.name), &policy);
    } else {
        world
            .server
            .login(ROOT)
            .http("amqp-http")
            .ok(&format!("PUT /api/policies/%2F/{}", queue.name), &policy);
    }
    world.ledger.set_limit(queue, limit);
}

fn lift_limit(world: &mut World, queue: &Place) {
    world.server.admin().delete(&format!("/policies/{}", queue.name));
    world.ledger.lift_limit(queue);
}

/// Limits the length of a queue in the pool, with or without dead-lettering, or lifts its limit.
pub(super) fn change_policy(world: &mut World) {
    let queue = world.place(|_, place| place.kind == Kind::Queue && place.name != DEAD_LETTERS);
    if world.ledger.is_limited(&queue) {
        lift_limit(world, &queue);
    } else if !world.ledger.forwards(&queue) {
        let dead_letters = world.rng.random_bool(0.7).then(|| Place::new(Kind::Queue, DEAD_LETTERS));
        let length = world.rng.random_range(1..8);
        set_limit(world, &queue, Limit { length, dead_letters });
    }
}

/// A full queue without a dead-letter exchange discards its oldest messages.
pub(super) fn overflow(world: &mut World) {
    let queue = Place::new(Kind::Queue, DEAD_LETTERS);
    world.drain(&queue);
    set_limit(world, &queue, Limit { length: 1, dead_letters: None });
    for _ in 0..3 {
        world.publish(&queue);
    }
    lift_limit(world, &queue);
}

/// RabbitMQ skips a policy with a key that the queue's type does not support, and selects the next one.
pub(super) fn unsupported_policy(world: &mut World) {
    let queue = world.unused(Kind::Queue, "classic");
    world.declare(&queue, json!({}));
    let mut mixed = policy(&queue, 9, json!({"max-length": 1, "delivery-limit": 5}));
    mixed["apply-to"] = "queues".into();
    world.server.login(ROOT).http("amqp-http").ok("PUT /api/policies/%2F/mixed", &mixed);
    for _ in 0..3 {
        world.publish(&queue);
    }
    world.audit(&queue);
    set_limit(world, &queue, Limit { length: 2, dead_letters: Some(Place::new(Kind::Queue, DEAD_LETTERS)) });
    world.publish(&queue);
    world.audit_all();
    world.server.login(ROOT).http("amqp-http").delete("/api/policies/%2F/mixed");
    lift_limit(world, &queue);
    world.retire(&queue);
}

fn dead_lettering_to(target: &Place, mut settings: Value) -> Value {
    settings["dead_letter_exchange"] = "".into();
    settings["dead_letter_key"] = target.name.as_str().into();
    settings
}

/// A routed message does not keep the TTL of the queue that it has left.
pub(super) fn route_from_ttl_queue(world: &mut World) {
    let from = world.unused(Kind::Queue, "expiring");
    let to = world.unused(Kind::Queue, "lasting");
    world.declare(&to, json!({}));
    // Dead letters go to the route's target, so the outcome is the same if the route is slower than the TTL.
    world.declare(&from, dead_lettering_to(&to, json!({"message_ttl_ms": 200})));
    world.link(&from, &to, Via::Route);
    world.publish(&from);
    world.unlink(&from, &to, Via::Route);

    // Once a later message has expired, the TTL of the first has passed too.
    world.ledger.link(&from, &to, Via::Expiry);
    world.publish(&from);
    world.retire(&to);
    world.retire(&from);
}

/// Relays take the messages of any protocol to the server's own listener, as to a remote broker, and back.
pub(super) fn relay(world: &mut World) {
    let [from, via, to] = ["near", "far", "back"].map(|prefix| world.unused(Kind::Queue, prefix));
    for queue in [&from, &via, &to] {
        world.declare(queue, json!({}));
    }
    for _ in 0..4 {
        world.publish(&from);
    }
    let url = format!("amqp://{ROOT}:{ROOT}@{}", world.server.gateway().address("amqp"));
    for (source, target, remote) in [(&from, &via, "to_url"), (&via, &to, "from_url")] {
        let [from, to] = [source, target].map(|queue| format!("queue:{}", queue.name));
        let route = json!({"name": "relay", "from": from, "to": to, remote: url, "until_empty": true});
        world.server.admin().ok("POST /routes", &route);
        wait_until("the relay to finish", || {
            (world.server.admin().get("/routes/relay")["state"] == "finished").then_some(())
        });
        world.server.admin().delete("/routes/relay");
        world.ledger.transfer(source, target, 4);
        world.audit(target);
    }
    for queue in [&from, &via, &to] {
        world.retire(queue);
    }
}

/// A dead letter that an operator has moved may return to the queue in which it died.
pub(super) fn replay_dead_letter(world: &mut World) {
    let [work, dead, retry] = ["work", "dead", "retry"].map(|prefix| world.unused(Kind::Queue, prefix));
    world.declare(&dead, json!({}));
    world.declare(&work, dead_lettering_to(&dead, json!({"length_max": 1})));
    world.ledger.set_limit(&work, Limit { length: 1, dead_letters: Some(dead.clone()) });
    world.declare(&retry, dead_lettering_to(&work, json!({"message_ttl_ms": 10})));
    world.ledger.link(&retry, &work, Via::Expiry);
    for _ in 0..2 {
        world.publish(&work);
    }
    world.drain(&work);
    assert_eq!(world.try_move(&dead, &retry, 1), Ok(()));
    for queue in [&work, &retry, &dead] {
        world.retire(queue);
    }
}

/// A schema refuses the messages of every publisher, but not the confirmed ones that are routed or dead-lettered.
pub(super) fn schema(world: &mut World) {
    let [routed, expiring, to] =
        ["routed", "expiring", "checked"].map(|prefix| world.unused(Kind::Queue, prefix));
    world.declare(&to, json!({}));
    world.declare(&routed, json!({}));
    world.declare(&expiring, dead_lettering_to(&to, json!({"message_ttl_ms": 1})));
    world.server.admin().put("/schemas/nothing", json!({"pattern": "#", "schema": false}));
    for publisher in PUBLISHERS {
        let place = world.place(|_, place| publisher.reaches.contains(&place.kind));
        assert!(world.try_publish(ROOT, publisher, &place).is_err(), "{} to {place}", publisher.name);
    }

    world.server.admin().put("/schemas/nothing", json!({"pattern": to.name, "schema": false}));
    world.link(&routed, &to, Via::Route);
    world.publish(&routed);
    world.unlink(&routed, &to, Via::Route);
    world.ledger.link(&expiring, &to, Via::Expiry);
    world.publish(&expiring);
    for queue in [&to, &expiring, &routed] {
        world.retire(queue);
    }
    world.server.admin().delete("/schemas/nothing");
}
