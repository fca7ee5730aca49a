//! What a web page does: it follows its own topics with a token, a cookie or no credentials.

use harness::http;
use harness::receiver::Receiver;
use harness::sse::Sse;
use serde_json::{Value, json};

use super::restarts;
use crate::access::fixture::jwt;
use crate::conservation::ledger::{Id, Kind};
use crate::conservation::server::ROOT;
use crate::conservation::world::World;

/// Returns the next events, and updates the cursor from which the page would resume.
fn read(stream: &mut Sse, count: usize, cursor: &mut String) -> Vec<Id> {
    let mut ids = Vec::new();
    while ids.len() < count {
        let event = stream.try_next().expect("a readable stream").expect("an open stream");
        if event.name == "framegate" {
            assert!(event.json().get("lost").is_none(), "{event:?}");
        } else {
            ids.push(Id::of_delivery(&event.data));
        }
        *cursor = event.id;
    }
    ids
}

/// A page receives every event of its topics once and in order, through a renewal of its token and a kill.
/// A new page then starts with the last event of each.
pub(super) fn follow(world: &mut World) {
    let topics = [world.unused(Kind::Topic, "page"), world.unused(Kind::Topic, "page")];
    let query = format!("topic={}&topic={}", topics[0].name, topics[1].name);
    let open = |world: &World, options: &str, headers: &[(&str, &str)]| {
        let stream =
            Sse::open(&world.server.gateway().address("http"), &format!("{query}{options}"), headers);
        assert_eq!(stream.status, 200);
        stream
    };
    let publish_to_both = |world: &mut World| topics.each_ref().map(|topic| world.publish(topic));
    let token = jwt("ann", "subscribe:topic:page.*", 3600.0);
    let mut cursor = String::new();

    let mut stream = open(world, "&presence=true", &[("Authorization", &format!("Bearer {token}"))]);
    topics.iter().for_each(|topic| world.create_by_publishing(topic));
    let first: Vec<_> = topics.iter().flat_map(|topic| world.ledger.contents(topic)).collect();
    assert_eq!(read(&mut stream, 2, &mut cursor), first);

    let mut unread = publish_to_both(world).to_vec();
    let path = format!("/v1/sse/refresh?stream={}", stream.header("framegate-stream").expect("a stream id"));
    let renewed = format!("Bearer {}", jwt("ann", "subscribe:topic:page.#", 7200.0));
    let address = world.server.gateway().address("http");
    let response = http::Client::new(&address)
        .header("Authorization", &renewed)
        .send_bytes(&format!("POST {path}"), b"");
    assert_eq!(response.status, 204, "{}", response.text());
    assert_eq!(read(&mut stream, 1, &mut cursor), [unread.remove(0)]);

    restarts::kill(world);
    let last = publish_to_both(world);
    unread.extend(last);
    let cookie = format!("login={token}");
    let last_event_id = cursor.clone();
    let headers =
        [("Cookie", &*cookie), ("Origin", "https://app.example.org"), ("Last-Event-ID", &*last_event_id)];
    assert_eq!(read(&mut open(world, "", &headers), unread.len(), &mut cursor), unread);

    let mut stream = open(world, "&from=last_per_topic", &[]);
    let live = publish_to_both(world);
    assert_eq!(read(&mut stream, 4, &mut cursor), [last, live].concat());
    drop(stream);
    topics.iter().for_each(|topic| world.retire(topic));
}

/// A confirmed retained message outlives its topic and a kill, and is a new page's first value.
pub(super) fn keep_retained(world: &mut World) {
    let prefix = format!("page.retained{}", world.next_id().0);
    world.server.admin().post("/retained", json!({"key": format!("{prefix}.plug"), "data": "ON"}));
    world.server.admin().delete(&format!("/topics/{prefix}.plug"));
    restarts::kill(world);
    let query = format!("topic={prefix}.*&from=last_per_topic");
    let bearer = format!("Bearer {ROOT}");
    let mut page = Sse::open(&world.server.gateway().address("http"), &query, &[("Authorization", &bearer)]);
    assert_eq!(page.next_event().json()["data"], "ON");
    world.server.admin().delete(&format!("/retained?topic={prefix}.plug"));
}

/// A queue receives each presence event of a visit once and in order, through a kill. The topic receives none.
pub(super) fn report_presence(world: &mut World) {
    let topic = world.unused(Kind::Topic, "page");
    let queue = format!("visits.{}", world.next_id().0);
    world.create_by_publishing(&topic);
    let key = format!("$presence.{}", topic.name);
    world.server.admin().post("/queues", json!({"name": queue}));
    world.server.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": queue, "key": key}));

    let bearer = format!("Bearer {}", jwt("ann", "read:topic:page.*", 3600.0));
    let address = world.server.gateway().address("http");
    let open = |name: &str| Sse::open(&address, &format!("topic={name}"), &[("Authorization", &bearer)]);
    let mut observer = open(&key);
    let mut visitor = Some(open(&topic.name));
    let seen = ["occupied", "join", "leave", "vacated"].map(|change| {
        if change == "leave" {
            drop(visitor.take());
        }
        let mut event = observer.next_event().json();
        assert_eq!(event["type"], format!("framegate.presence.{change}"));
        event["id"].take()
    });
    // The confirm of a later message shows that the events are durable.
    world.publish(&topic);
    restarts::kill(world);

    let route = format!("GET /v1/queues/{queue}/events?ack=auto&max=10");
    let mut stored = Vec::new();
    harness::wait_until("the stored events", || {
        let events = world.server.login(ROOT).http("http").ok(&route, &Value::Null);
        stored.extend(events.as_array()?.iter().map(|event| event["id"].clone()));
        (stored.len() >= seen.len()).then_some(())
    });
    assert_eq!(stored, seen);
    world.server.admin().delete(&format!("/queues/{queue}"));
    world.retire(&topic);
}

/// A message that a revoked user has not acknowledged stays in its queue, and the token is refused after a kill.
pub(super) fn revoke(world: &mut World) {
    let queue = world.unused(Kind::Queue, "revoked");
    world.server.admin().post("/queues", json!({"name": queue.name}));
    world.ledger.create(&queue);
    let id = world.publish(&queue);
    let bearer = format!("Bearer {}", jwt(&queue.name, "read:queue:revoked.*", 3600.0));
    let query = format!("queue={}&ack=explicit", queue.name);
    let open = |world: &World| {
        Sse::open(&world.server.gateway().address("http"), &query, &[("Authorization", &bearer)])
    };
    let mut stream = open(world);
    assert_eq!(read(&mut stream, 1, &mut String::new()), [id]);

    let path = format!("/v1/users/jwt:{}/revoke", queue.name);
    let root = format!("Bearer {ROOT}");
    let address = world.server.gateway().address("http");
    assert_eq!(
        http::Client::new(&address)
            .header("Authorization", &root)
            .send_bytes(&format!("POST {path}"), b"")
            .status,
        204
    );
    while let Ok(Some(event)) = stream.try_next() {
        assert_eq!(event.name, "framegate");
    }
    restarts::kill(world);
    assert_eq!(open(world).status, 401);
    world.retire(&queue);
}

/// A webhook for a pattern receives the events of a new topic once and in order, through a kill.
pub(super) fn archive_by_webhook(world: &mut World) {
    let topic = world.unused(Kind::Topic, "archived");
    let receiver = Receiver::start();
    let call =
        |world: &World, route: &str, body: Value| world.server.login(ROOT).http("http").ok(route, &body);
    let webhook = json!({"config": {"topic": "archived.*"}, "sink": receiver.url(), "maxInflight": 1});
    let created = call(world, "POST /v1/subscriptions", webhook);
    let path = format!("/v1/subscriptions/{}", created["id"].as_str().expect("an id"));
    call(world, &format!("POST {path}/pause"), Value::Null);
    // A pause does not wait for the worker to end, and a kill could repeat a last delivery.
    restarts::kill(world);
    world.create_by_publishing(&topic);
    world.publish(&topic);
    restarts::kill(world);

    call(world, &format!("POST {path}/enable"), Value::Null);
    world.publish(&topic);
    for id in world.ledger.contents(&topic) {
        assert_eq!(Id::of_delivery(&receiver.post().json().to_string()), id);
    }
    call(world, &format!("DELETE {path}"), Value::Null);
    world.retire(&topic);
}

/// A removed event stays removed through a kill, and its neighbours stay.
pub(super) fn moderate(world: &mut World) {
    let topic = world.unused(Kind::Topic, "page");
    let path = format!("DELETE /v1/topics/{}/history", topic.name);
    world.create_by_publishing(&topic);
    let [spam, _] = [(); 2].map(|()| world.publish(&topic));
    world.server.login(ROOT).http("http").ok(&format!("{path}?offset=1"), &Value::Null);
    world.ledger.discard(&topic, spam);
    restarts::kill(world);
    world.audit(&topic);

    let cleared = world.server.login(ROOT).http("http").ok(&path, &Value::Null);
    assert_eq!(cleared["removed"], 2);
    world.ledger.contents(&topic).into_iter().for_each(|id| world.ledger.discard(&topic, id));
    world.publish(&topic);
    world.retire(&topic);
}

/// A tenant's topics stay erased through a kill, and a neighbour keeps its events.
pub(super) fn erase_tenant(world: &mut World) {
    let [erased, kept] = ["tenant.a", "tenant.ab"].map(|prefix| world.unused(Kind::Topic, prefix));
    for topic in [&erased, &kept] {
        world.create_by_publishing(topic);
        world.publish(topic);
    }
    let reply = world.server.login(ROOT).http("http").delete("/v1/topics?pattern=tenant.a.%23");
    assert_eq!(reply, json!({"topics": 1, "events": 2}));
    world.ledger.contents(&erased).into_iter().for_each(|id| world.ledger.discard(&erased, id));
    world.ledger.delete(&erased);
    restarts::kill(world);
    world.create_by_publishing(&erased);
    world.retire(&erased);
    world.retire(&kept);
}
