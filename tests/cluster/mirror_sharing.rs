//! An event crosses the channel to a mirror once, whatever other topics its subscribers have.

use std::cell::Cell;
use std::sync::Arc;

use framegate_broker::feed::From;
use framegate_broker::mirror::{Channel, Mirror, serve_feeds};
use framegate_broker::{
    Broker, Config, FeedItem, Name, Principal, Publish, Request, Subscribe, Subscription,
};
use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage_memory::MemoryStore;

const USERS: usize = 40;
const ROUNDS: usize = 10;
const DATA_BYTES: usize = 1024;

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn config() -> Config {
    Config { vhosts: vec![name("/"), name("other")], ..Config::default() }
}

fn event(topic: &str) -> Publish {
    let frame = Frame::build(FrameKind::Event, [("id", "1")], &[0; DATA_BYTES], &Limits::GATEWAY);
    Publish::to_topic(name(topic), frame.expect("a frame"))
}

/// Returns the topic and cursor of each event before the one on the topic `end`.
async fn read(subscription: &mut Subscription) -> Vec<String> {
    let mut events = Vec::new();
    let mut items = Vec::new();
    loop {
        assert!(subscription.next(&mut items, 1).await);
        match items.remove(0) {
            FeedItem::Event(event) if event.topic == "end" => return events,
            FeedItem::Event(event) => events.push(format!("{} {}", event.topic, event.cursor)),
            lost => panic!("{lost:?}"),
        }
    }
}

/// Checks that subscribers on the mirror get the same as those on the owner. Returns the bytes sent per event.
async fn compare_subscribers(owner: &Broker, mirror: &Broker, sent_bytes: &Cell<usize>) -> usize {
    let user = Principal::unrestricted(name("ann"));
    let mut pairs = Vec::new();
    for n in 0..USERS {
        let vhost = name(if n == 0 { "other" } else { "/" });
        let patterns = [name(["news", "*", "sport"][n % 3]), name(&format!("users.{n}")), name("end")];
        let request = Subscribe::new(patterns, From::Latest);
        let direct = owner.subscribe(&user, &vhost, request.clone()).await.expect("subscribed");
        pairs.push((direct, mirror.subscribe(&user, &vhost, request).await.expect("subscribed")));
    }
    sent_bytes.set(0);
    for round in 0..ROUNDS {
        let batch =
            [event("news"), event(&format!("users.{round}")), event("sport"), event("news").into_ephemeral()];
        let request = Request::Atomic(batch.into_iter().map(Request::Publish).collect());
        owner.call(&user, &name("/"), request).await.expect("published");
        // A subscriber that leaves must not disturb the others.
        pairs.pop();
    }
    for vhost in ["/", "other"] {
        owner.call(&user, &name(vhost), Request::Publish(event("end"))).await.expect("published");
    }
    for (direct, mirrored) in &mut pairs {
        assert_eq!(read(mirrored).await, read(direct).await);
    }
    sent_bytes.get() / (4 * ROUNDS + 2)
}

#[tokio::test]
async fn subscribers_with_shared_and_personal_topics_cost_one_copy_of_each_event() {
    let owner = Broker::start(Arc::new(MemoryStore::new()), config()).expect("a broker");
    let mirror = Mirror::start(Arc::new(MemoryStore::new()), config(), Box::new(|| true)).expect("a mirror");
    let (at_mirror, mut down) = Channel::pair();
    let (at_owner, mut up) = Channel::pair();
    let sent_bytes = Cell::new(0);
    let orders = async {
        while let Some(message) = down.incoming.recv().await {
            up.outgoing.send(message).await.expect("an open channel");
        }
    };
    let events = async {
        while let Some(message) = up.incoming.recv().await {
            sent_bytes.set(sent_bytes.get() + message.len());
            down.outgoing.send(message).await.expect("an open channel");
        }
    };
    let bytes = tokio::select! {
        () = mirror.run_feeds(at_mirror) => panic!("the mirror's end has stopped"),
        () = serve_feeds(&owner, at_owner) => panic!("the owner's end has stopped"),
        _ = futures_util::future::join(orders, events) => panic!("the channel has ended"),
        bytes = Box::pin(compare_subscribers(&owner, mirror.broker(), &sent_bytes)) => bytes,
    };
    assert!(bytes < DATA_BYTES * 6 / 5, "{bytes} bytes per event");
}
