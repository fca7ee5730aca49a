//! The steps that a route asks of the shard.

use super::rig::{Peer, Rig, message, name, queue};
use crate::feed::{FeedItem, From, Subscribe};
use crate::types::definition::QueueProperties;
use crate::types::message::Delivery;
use crate::types::request::{Define, Effect, Fetch, Query, Reply, Request};
use crate::types::route::{Endpoint, ROUTE_CONSUMER, RouteAction, RouteTask};

/// Connects a route that pulls one message from `q`.
fn start_route(rig: &mut Rig) -> Peer {
    let mut route = rig.connect();
    let consumer = ROUTE_CONSUMER;
    let queue = name("q");
    let fetch =
        Fetch { consumer, queue, max: 1, wait_ms: 5000, auto_ack: false, lease_ms: None, tokens: false };
    rig.send_route_task(&mut route, RouteTask::Pull(fetch));
    rig.run_until_idle();
    route
}

/// Declares `q` with two messages. Returns a route and the first message, which that route holds.
fn setup(properties: QueueProperties) -> (Rig, Peer, Delivery) {
    let mut rig = Rig::new();
    let mut client = rig.connect();
    rig.call(&mut client, queue("q", properties)).expect("declare failed");
    rig.put(&mut client, message("q", "first"));
    rig.put(&mut client, message("q", "second"));
    let mut route = start_route(&mut rig);
    let held = rig.wait_for_fetch(&mut route).remove(0);
    (rig, route, held)
}

#[test]
fn deleting_a_queue_ends_the_pull_of_a_route_that_waits_for_another() {
    let (mut rig, _holder, _) = setup(QueueProperties::default());
    let mut waiting = start_route(&mut rig);
    let mut client = rig.connect();
    assert!(waiting.effects().is_empty());
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(&mut client, Request::Define(delete)).expect("delete failed");
    let effects = waiting.effects();
    assert!(
        matches!(&effects[..], [Effect::Reply(_, Ok(Reply::Fetched { messages, .. }))] if messages.is_empty()),
        "{effects:?}"
    );
}

#[test]
fn route_that_waits_for_another_keeps_its_source_from_expiring() {
    let (mut rig, _holder, _) =
        setup(QueueProperties { expires_ms: Some(1000), ..QueueProperties::default() });
    let _waiting = start_route(&mut rig);
    let mut client = rig.connect();
    rig.wait(1500);
    rig.run_until_idle();
    let reply = rig.call(&mut client, Request::Query(Query::Queue(name("q"))));
    assert!(matches!(&reply, Ok(Reply::Queue(info)) if (info.ready, info.unacked) == (1, 1)), "{reply:?}");
}

#[test]
fn routed_event_does_not_keep_the_payload_size_of_its_source() {
    let (mut rig, mut route, held) =
        setup(QueueProperties { bytes_max: Some(100), ..QueueProperties::default() });
    assert_eq!(held.envelope.data_bytes, 5);
    let request = Subscribe { patterns: vec![name("t")], from: From::Latest };
    let mut subscription = rig.subscribe(request).expect("subscribe failed");
    let target = Endpoint::Topic(name("t"));
    let messages = vec![(RouteAction::Forward, held)];
    rig.send_route_task(&mut route, RouteTask::Settle { target, messages });
    rig.run_until_idle();
    let items = rig.read(&mut subscription);
    assert!(matches!(&items[..], [FeedItem::Event(event)] if event.envelope.data_bytes == 0));
}
