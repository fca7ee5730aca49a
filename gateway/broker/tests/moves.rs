//! Moving messages from one queue to another.

use framegate_broker::{
    Answer, Broker, BrokerError, Limits, Moved, Overflow, Principal, Publish, QueueProperties, Request,
};

use crate::support::{Client, anyone, frame, name, start, start_on};

async fn move_messages(
    broker: &Broker,
    source: &str,
    target: &str,
    count: u64,
) -> Result<Moved, BrokerError> {
    broker.admin().move_messages(&anyone(), &name("/"), &name(source), &name(target), None, count).await
}

/// Declares the queue `source` with the messages `0..count`, and returns their bodies.
async fn fill(client: &mut Client, count: usize) -> Vec<String> {
    client.declare("source").await;
    let bodies: Vec<_> = (0..count).map(|number| number.to_string()).collect();
    let mut last = None;
    for body in &bodies {
        last = Some(client.publish("source", body, Answer::Reply).await);
    }
    client.reply(last.expect("a message")).await.expect("publish failed");
    bodies
}

#[tokio::test]
async fn move_takes_the_head_in_order_and_is_durable_when_it_returns() {
    let (broker, store) = start();
    let mut client = Client::new(&broker);
    let bodies = fill(&mut client, 700).await;
    client.declare("target").await;
    broker.stop().await.expect("stop failed");

    // After a restart, the bodies are not in the cache.
    let broker = start_on(&store, Limits::default());
    let moved = move_messages(&broker, "source", "target", 600).await.expect("move failed");
    assert_eq!((moved.count, moved.remaining, moved.stopped_by), (600, 100, None));
    store.cut_unsynced();
    drop(broker);

    let broker = start_on(&store, Limits::default());
    let moved = move_messages(&broker, "source", "target", u64::MAX).await.expect("move failed");
    assert_eq!((moved.count, moved.remaining), (100, 0));
    let mut client = Client::new(&broker);
    client.consume(1, "target", None).await;
    assert_eq!(client.texts(700).await, bodies);
}

#[tokio::test]
async fn move_stops_at_the_limit_of_the_target_without_dropping_messages() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublish] {
        let (broker, _store) = start();
        let mut client = Client::new(&broker);
        let bodies = fill(&mut client, 5).await;
        let properties = QueueProperties { length_max: Some(3), overflow, ..QueueProperties::default() };
        client.declare_with("target", properties).await;

        let full = BrokerError::QueueFull { name: name("target") };
        let moved = move_messages(&broker, "source", "target", 5).await.expect("move failed");
        assert_eq!((moved.count, moved.remaining, moved.stopped_by), (3, 2, Some(full.clone())));
        assert_eq!(move_messages(&broker, "source", "target", 5).await, Err(full));
        client.consume(1, "target", None).await;
        assert_eq!(client.texts(3).await, bodies[..3]);
        client.consume(2, "source", None).await;
        let rest = [client.delivery().await, client.delivery().await];
        assert!(rest.iter().all(|delivery| delivery.attempt == 1), "a refused move is not a failed delivery");
    }
}

#[tokio::test]
async fn move_needs_two_existing_queues_and_permissions_on_both() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    fill(&mut client, 1).await;
    client.declare("target").await;
    for (source, target, expected) in [
        ("source", "missing", "queue 'missing' does not exist"),
        ("missing", "target", "queue 'missing' does not exist"),
        ("source", "source", "is also the source"),
    ] {
        let error = move_messages(&broker, source, target, 1).await.expect_err("the move is invalid");
        assert!(error.to_string().contains(expected), "{error}");
    }
    for (pattern, refused) in [("^source$", "target"), ("^target$", "source")] {
        let reader = Principal::reader(name("ann"), name("/"), pattern);
        let result = broker
            .admin()
            .move_messages(&reader, &name("/"), &name("source"), &name("target"), None, 1)
            .await;
        assert!(
            matches!(&result, Err(BrokerError::Forbidden { name, .. }) if *name == refused),
            "{result:?}"
        );
    }
    assert_eq!(move_messages(&broker, "source", "target", 0).await.map(|moved| moved.remaining), Ok(1));
}

#[tokio::test]
async fn moved_message_does_not_keep_the_ttl_of_its_source_queue() {
    let (broker, _store) = start();
    let mut client = Client::new(&broker);
    let properties = QueueProperties { message_ttl_ms: Some(3_600_000), ..QueueProperties::default() };
    client.declare_with("source", properties).await;
    client.declare("target").await;
    let publish = Publish { priority: Some(3), ..Publish::new(name(""), name("source"), frame("kept")) };
    broker.call(&anyone(), &name("/"), Request::Publish(publish)).await.expect("publish failed");
    move_messages(&broker, "source", "target", 1).await.expect("move failed");
    client.consume(1, "target", None).await;
    let envelope = client.delivery().await.envelope;
    assert_eq!((envelope.expires_at_ms, envelope.priority), (0, Some(3)));
}
