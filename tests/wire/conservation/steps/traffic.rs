//! Publishing, consuming, moving and deduplication.

use harness::peers::amqp::v1::{self, code};
use harness::wait_until;
use rand::Rng as _;
use serde_json::{Value, json};

use crate::conservation::consumers::{CONSUMERS, Source};
use crate::conservation::ledger::{Id, Kind, Place, Via};
use crate::conservation::publishers::{PUBLISHERS, Publisher, event};
use crate::conservation::server::{GROUP, ROOT};
use crate::conservation::world::{DEAD_LETTERS, World};

/// Sends one message with every publisher.
pub(super) fn publish(world: &mut World) {
    for publisher in PUBLISHERS {
        let place = world.place(|_, place| publisher.reaches.contains(&place.kind));
        world.publish_with(publisher, &place);
    }
}

/// An ephemeral event reaches only live subscribers. The ledger omits it, so nothing may store it.
pub(super) fn publish_ephemeral(world: &mut World) {
    // The MQTT session is offline, and the others read the topic's log.
    const STORED_ONLY: [&str; 6] =
        ["amqp/consume", "amqp10/link", "messagex/lines", "messagex/tcp", "mqtt/session", "stomp/stream"];
    let topic = world.place(|_, place| place.is_topic());
    let route = format!("POST /v1/topics/{}/events?ephemeral=true", topic.name);
    let subscribers: Vec<_> = CONSUMERS
        .iter()
        .filter(|consumer| consumer.reads.contains(&Source::NewEvents))
        .map(|consumer| (consumer, world.subscribe(consumer, &topic.name, Source::NewEvents)))
        .collect();
    // The broker can learn of a disconnect after the socket has closed.
    wait_until("the MQTT session to be offline", || {
        (world.server.admin().get("/sessions/totals")["connected"] == 0).then_some(())
    });
    let ephemeral = world.next_id();
    world.server.login(ROOT).http("http").ok(&route, &event(ephemeral));
    let stored = world.publish(&topic);
    for (consumer, mut receive) in subscribers {
        let expected =
            if STORED_ONLY.contains(&consumer.name) { vec![stored] } else { vec![ephemeral, stored] };
        assert_eq!(world.receive(consumer, &mut receive, expected.len()), expected, "{}", consumer.name);
    }
}

/// Reads two sources with the next consumer in turn.
pub(super) fn consume(world: &mut World) {
    let consumer = &CONSUMERS[world.totals.get("steps", "consume") % CONSUMERS.len()];
    for _ in 0..2 {
        let source = *world.pick(consumer.reads);
        let kind = if source == Source::Group { Kind::Topic } else { source.kind() };
        let place = world.place(|ledger, place| place.kind == kind && !ledger.forwards(place));
        let (mut receive, expected) = match source {
            Source::Queue | Source::Jobs | Source::Group => {
                world.publish(&place);
                world.drain_with(consumer, &Place::new(source.kind(), &place.name), source);
                world.audit_all();
                continue;
            }
            Source::History => {
                world.publish(&place);
                (world.subscribe(consumer, &place.name, source), world.ledger.contents(&place))
            }
            Source::NewEvents | Source::Pattern => {
                let name =
                    if source == Source::Pattern { format!("{}.#", place.name) } else { place.name.clone() };
                let receive = world.subscribe(consumer, &name, source);
                (receive, (0..3).map(|_| world.publish(&place)).collect())
            }
        };
        let received = world.receive(consumer, &mut receive, expected.len());
        assert_eq!(received, expected, "{} from {source:?} of {place}", consumer.name);
        world.audit_all();
    }
}

/// A group on a pattern gets the events of new topics once and in order, through a kill.
pub(super) fn share_a_pattern(world: &mut World) {
    let prefix = world.unused(Kind::Topic, "tenants").name;
    let pattern = format!("{prefix}.*");
    let join = format!("GET /v1/topics/{pattern}/events?group={GROUP}");
    world.server.login(ROOT).http("http").ok(&join, &Value::Null);
    let topics = [(); 2].map(|()| world.unused(Kind::Topic, &prefix));
    let mut expected = Vec::new();
    for topic in &topics {
        world.create_by_publishing(topic);
        world.publish(topic);
        expected.extend(world.ledger.contents(topic));
    }
    super::restarts::kill(world);
    assert_eq!(world.server.lag(&pattern), expected.len());

    // EventMesh has no patterns.
    let is_member = |name: &str, reads: &[Source]| reads.contains(&Source::Group) && name != "eventmesh/tcp";
    let consumer = world.pick(CONSUMERS.iter().filter(|consumer| is_member(consumer.name, consumer.reads)));
    let mut receive = world.subscribe(consumer, &pattern, Source::Group);
    assert_eq!(world.receive(consumer, &mut receive, expected.len()), expected, "{}", consumer.name);
    wait_until("the acks", || (world.server.lag(&pattern) == 0).then_some(()));
    drop(receive);
    world.server.admin().delete(&format!("/topics/{pattern}/groups/{GROUP}"));
    topics.iter().for_each(|topic| world.retire(topic));
}

pub(super) fn move_messages(world: &mut World) {
    let from = world.place(|ledger, place| place.is_queue() && !ledger.forwards(place));
    // A job would make an ordinary queue a job queue.
    let targets = world.ledger.places().into_iter().filter(|to| {
        to.is_queue()
            && (from.kind == Kind::Queue || to.kind == Kind::Jobs)
            && !world.ledger.reach(to).contains(&from)
    });
    let targets: Vec<_> = targets.collect();
    if targets.is_empty() {
        return;
    }
    let to = world.pick(targets);
    let count = world.rng.random_range(1..20);
    world.publish(&from);
    // The target may dead-letter into the source, so the move must not ask for more than is there now.
    let count = count.min(world.ledger.contents(&from).len());
    let outcome = world.try_move(&from, &to, count);
    // A move stops at a full target instead of making it drop messages.
    let is_full = world.ledger.is_full(&to);
    assert!(outcome.is_ok() || is_full, "move from {from} to {to}: {outcome:?}");
}

/// An operator finds two messages by their text, deletes one and moves the other.
pub(super) fn handle_one_message(world: &mut World) {
    let from = Place::new(Kind::Queue, DEAD_LETTERS);
    let to = world.unused(Kind::Queue, "chosen");
    world.declare(&to, json!({}));
    let [deleted, moved, _] = [(); 3].map(|()| world.publish(&from));
    let admin = world.server.admin();
    let find = |id: Id| {
        let page = admin.get(&format!("/queues/{DEAD_LETTERS}/messages?search=msg~{}~", id.0));
        assert_eq!(page["messages"].as_array().map(Vec::len), Some(1), "{id:?}: {page}");
        format!("/queues/{DEAD_LETTERS}/messages/{}", page["messages"][0]["seq"])
    };
    admin.delete(&find(deleted));
    world.ledger.discard(&from, deleted);
    admin.post(&format!("{}/move", find(moved)), json!({"target": to.name}));
    world.ledger.settle(&from, moved);
    world.ledger.add(&to, moved);
    world.retire(&to);
}

/// A publish that is released or rejected is stored nowhere. A consumer's `accepted` removes a message, `released`
/// keeps it, and `rejected` dead-letters it.
pub(super) fn amqp10_outcomes(world: &mut World) {
    let [work, dead] = ["work", "dead"].map(|prefix| world.unused(Kind::Queue, prefix));
    world.declare(&dead, json!({}));
    let settings = json!({
        "length_max": 3, "overflow": "reject-publish", "dead_letter_exchange": "", "dead_letter_key": dead.name,
    });
    world.declare(&work, settings);
    let [accepted, released, rejected] = [(); 3].map(|()| world.publish(&work));

    let mut client = world.server.login(ROOT).amqp10();
    let address = v1::queue_address(&work.name);
    let unroutable = v1::exchange_address("amq.direct", &work.name);
    for (address, expected) in [(&address, "rejected"), (&unroutable, "released")] {
        let outcome = client.publish(address, &v1::Message::new(world.next_id().body()));
        assert!(outcome.as_ref().is_err_and(|error| error.starts_with(expected)), "{address}: {outcome:?}");
    }
    world.audit(&work);

    client.consume(v1::source(&address, None), 3).expect("a receiver");
    let outcomes = [(accepted, code::ACCEPTED), (released, code::RELEASED), (rejected, code::REJECTED)];
    let deliveries = outcomes.map(|_| client.receive().expect("a delivery"));
    for (delivery, (id, outcome)) in deliveries.iter().zip(outcomes) {
        assert_eq!(Id::of_delivery(&delivery.message.text()), id);
        client.settle(delivery.id, outcome);
    }
    world.ledger.settle(&work, accepted);
    world.ledger.settle(&work, rejected);
    world.ledger.add(&dead, rejected);
    // The link stays attached without credit, so only the outcome can have requeued the released message.
    world.audit(&work);
    let mut other = world.server.login(ROOT).amqp10();
    other.consume(v1::source(&address, None), 1).expect("a receiver");
    assert_eq!(Id::of_delivery(&other.receive().expect("a delivery").message.text()), released);
    drop([client, other]);
    world.retire(&work);
    world.retire(&dead);
}

pub(super) fn renew_topic(world: &mut World) {
    let topic = world.place(|_, place| place.is_topic());
    world.renew(&topic);
}

fn deduplicating(world: &mut World) -> &'static Publisher {
    world.pick(PUBLISHERS.iter().filter(|publisher| publisher.deduplicates))
}

/// An event that is sent again, on any transport, is stored once.
pub(super) fn repeat_event(world: &mut World) {
    let first = deduplicating(world);
    let place = world.place(|_, place| first.reaches.contains(&place.kind));
    let id = world.publish_with(first, &place);
    for again in PUBLISHERS.iter().filter(|again| again.deduplicates && again.reaches.contains(&place.kind)) {
        assert_eq!((again.send)(world.server.login(ROOT), &place, id), Ok(()), "{}", again.name);
    }
}

/// An event that a full queue refuses is stored nowhere, and its retry is stored once when there is room.
pub(super) fn repeat_refused_event(world: &mut World) {
    let topic = world.unused(Kind::Topic, "refusing");
    let full = world.unused(Kind::Queue, "full");
    world.declare(&topic, json!({}));
    world.declare(&full, json!({"length_max": 1, "overflow": "reject-publish"}));
    world.link(&topic, &full, Via::Binding);
    world.publish(&topic);

    let publisher = deduplicating(world);
    let id = world.next_id();
    for _ in 0..3 {
        let outcome = (publisher.send)(world.server.login(ROOT), &topic, id);
        assert!(outcome.is_err(), "{} confirmed {id:?}, although {full} is full", publisher.name);
        world.totals.add("refused", publisher.name, 1);
    }
    world.audit(&topic);
    world.drain(&full);
    for _ in 0..2 {
        assert_eq!((publisher.send)(world.server.login(ROOT), &topic, id), Ok(()), "{}", publisher.name);
    }
    world.totals.add("confirmed", publisher.name, 1);
    world.ledger.add(&topic, id);
    world.retire(&full);
    world.retire(&topic);
}

/// A vhost does not remember the events of a deleted vhost of the same name.
pub(super) fn repeat_in_new_vhost(world: &mut World) {
    let id = world.next_id();
    let client = world.server.login(ROOT).http("http");
    for _ in 0..2 {
        world.server.admin().put("/vhosts/staging", json!({}));
        client.ok("POST /v1/topics/t/events?vhost=staging", &event(id));
        world.totals.add("confirmed", "cloudevents/http", 1);
        let history = client.ok("GET /v1/topics/t/history?vhost=staging", &Value::Null);
        let events = history.as_array().expect("a batch").iter();
        let stored: Vec<_> = events.map(|event| Id::of_delivery(&event.to_string())).collect();
        assert_eq!(stored, [id], "the events of the new vhost");
        world.server.admin().delete("/vhosts/staging");
    }
}
