//! Restricted users. They may use the names and keys `shop.*`, but not `pay.*`.

use serde_json::{Value, json};

use super::names::queue_creators;
use crate::access::fixture::jwt;
use crate::conservation::consumers::{CONSUMERS, Consumer, Source};
use crate::conservation::ledger::Kind;
use crate::conservation::publishers::PUBLISHERS;
use crate::conservation::server::{KEY_USER, NAME_USER, NO_CONFIGURE_USER};
use crate::conservation::world::{World, pool};

/// Topic permissions do not restrict queues.
fn restricted_users(kind: Kind) -> &'static [&'static str] {
    if matches!(kind, Kind::Topic | Kind::Group) { &[KEY_USER, NAME_USER] } else { &[NAME_USER] }
}

/// A Pusher client acts as its app, and a device as its listener's user, so neither can log in as a restricted user.
fn has_login(transport: &str) -> bool {
    !transport.starts_with("pusher/") && !transport.starts_with("socket/")
}

/// Every publisher refuses what the user may not write. The audit then finds it nowhere.
pub(super) fn publish(world: &mut World) {
    for publisher in PUBLISHERS.iter().filter(|publisher| has_login(publisher.name)) {
        for &kind in publisher.reaches {
            let [forbidden, allowed] = ["pay.", "shop."]
                .map(|prefix| world.place(|_, place| place.kind == kind && place.name.starts_with(prefix)));
            for &user in restricted_users(kind) {
                let id = world.next_id();
                let outcome = (publisher.send)(world.server.login(user), &forbidden, id);
                assert!(outcome.is_err(), "{user} published to {forbidden} over {}", publisher.name);
                world.totals.add("refused", publisher.name, 1);

                // Some protocols also need a permission on an exchange, which only the first user has.
                let outcome = world.try_publish(user, publisher, &allowed);
                assert!(outcome.is_ok() || user != KEY_USER, "{} to {allowed}: {outcome:?}", publisher.name);
            }
        }
    }
}

/// No consumer gives a user what the user may not read.
pub(super) fn read(world: &mut World) {
    for consumer in CONSUMERS.iter().filter(|consumer| has_login(consumer.name)) {
        for &source in consumer.reads {
            for &user in restricted_users(source.kind()) {
                if source == Source::Pattern {
                    read_everything(world, consumer, user);
                    continue;
                }
                let kind = if source == Source::Group { Kind::Topic } else { source.kind() };
                let forbidden =
                    pool().into_iter().filter(|place| place.kind == kind && place.name.starts_with("pay."));
                let place = world.pick(forbidden);
                let outcome = (consumer.open)(world.server.login(user), &place.name, source);
                assert!(outcome.is_err(), "{user} may read {source:?} of {place} over {}", consumer.name);
            }
        }
    }
}

/// A subscription to all topics is refused, or it skips the forbidden ones.
fn read_everything(world: &mut World, consumer: &Consumer, user: &'static str) {
    let Ok(mut receive) = (consumer.open)(world.server.login(user), "#", Source::Pattern) else { return };
    let [forbidden, allowed] = ["pay", "shop"].map(|prefix| world.unused(Kind::Topic, prefix));
    let [_, visible] = [&forbidden, &allowed].map(|topic| {
        world.declare(topic, json!({}));
        world.publish(topic)
    });
    assert_eq!(world.receive(consumer, &mut receive, 1), [visible], "{user} over {}", consumer.name);
    drop(receive);
    world.retire(&forbidden);
    world.retire(&allowed);
}

/// Creating a queue by publishing to it needs `configure`. A job queue needs only `write`.
pub(super) fn create(world: &mut World) {
    for (publisher, kind) in queue_creators().filter(|&(_, kind)| kind == Kind::Queue) {
        let queue = world.unused(kind, "shop");
        let id = world.next_id();
        let outcome = (publisher.send)(world.server.login(NO_CONFIGURE_USER), &queue, id);
        let created = world.server.admin().try_ok(&format!("GET /queues/{}", queue.name), &Value::Null);
        assert!(outcome.is_err() && created.is_err(), "{} created {queue} without configure", publisher.name);
        world.totals.add("refused", publisher.name, 1);

        world.declare(&queue, json!({}));
        let outcome = world.try_publish(NO_CONFIGURE_USER, publisher, &queue);
        assert!(outcome.is_ok(), "{} to {queue}: {outcome:?}", publisher.name);
        world.retire(&queue);
    }
}

/// A browser publishes to a topic with every protocol, and cannot take the messages of a group or a queue.
pub(super) fn browser(world: &mut World) {
    let token: &'static str = jwt("browser", "subscribe:topic:# publish:topic:#", 3600.0).leak();
    let topic = world.pick(pool().into_iter().filter(|place| place.kind == Kind::Topic));
    for publisher in PUBLISHERS.iter().filter(|publisher| publisher.reaches.contains(&Kind::Topic)) {
        let outcome = world.try_publish(token, publisher, &topic);
        assert!(outcome.is_ok(), "{} to {topic}: {outcome:?}", publisher.name);
    }
    let queue = world.pick(pool().into_iter().filter(|place| place.kind == Kind::Queue));
    for (source, place) in [(Source::Group, &topic), (Source::Queue, &queue)] {
        for consumer in CONSUMERS.iter().filter(|consumer| consumer.reads.contains(&source)) {
            let outcome = (consumer.open)(world.server.login(token), &place.name, source);
            assert!(outcome.is_err(), "a browser may read {source:?} of {place} over {}", consumer.name);
        }
    }
}
