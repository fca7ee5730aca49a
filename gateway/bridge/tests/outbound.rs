//! Messages that the broker itself publishes to an engine's topics.

use framegate_broker::routes::{RouteHooks, RouteSpec, Routes, Startup};
use framegate_broker::{
    AMQ_EVENT, AMQ_TOPIC, BindTarget, BrokerError, DeathReason, Define, Publish, Query, QueueProperties,
    Reply, Request,
};

use crate::support::{Setup, admin, binding, event, frame, name, text};

fn expiring_into(topic: &str) -> QueueProperties {
    QueueProperties {
        message_ttl_ms: Some(0),
        dead_letter_exchange: Some(name(AMQ_TOPIC)),
        dead_letter_key: Some(name(topic)),
        ..Default::default()
    }
}

fn to_queue(queue: &str, text: &str) -> Publish {
    Publish::new(name(""), name(queue), frame(text))
}

#[tokio::test]
async fn dead_letters_and_delayed_messages_outlast_an_outage_and_a_restart() {
    let setup = Setup::new();
    setup.engine.set_down(true);
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    gateway.declare("expiring", expiring_into("orders.dead")).await;
    gateway.publish(to_queue("expiring", "dead")).await;
    gateway.wait_for(|status| status.outbound_messages == 1).await;
    gateway.publish(Publish { delay_ms: 1, ..event("orders.dead", "delayed") }).await;
    gateway.wait_for(|status| status.outbound_messages == 2 && status.send_errors > 0).await;
    assert_eq!(gateway.depth("all").await, 0);
    gateway.stop().await;

    setup.engine.set_down(false);
    let gateway = setup.start();
    let messages = gateway.take("all", 2).await;
    assert_eq!(messages.iter().map(text).collect::<Vec<_>>(), ["dead", "delayed"]);
    let death = &messages[0].envelope.deaths[0];
    assert_eq!((death.queue.as_str(), death.reason, death.count), ("expiring", DeathReason::Expired, 1));
    gateway.wait_for(|status| status.outbound_messages == 0).await;
    assert_eq!(setup.engine.records("orders.dead").len(), 2);
}

#[tokio::test]
async fn dead_letter_cycle_through_the_engine_ends() {
    let setup = Setup::new();
    let gateway = setup.start();
    gateway.bind("looping", "orders.new", expiring_into("orders.new")).await;
    gateway.publish(event("orders.new", "x")).await;
    gateway.wait_for_reads(2).await;
    // The topic, the queue, the outbound queue and the topic again.
    assert_eq!(gateway.broker.admin().message_counters().added(), 4);
}

#[tokio::test]
async fn route_sends_to_the_engine_and_cannot_loop_through_it() {
    let setup = Setup::new();
    let gateway = setup.start();
    let routes = Routes::start(&gateway.broker, &[name("/")], &[], Startup::default(), RouteHooks::default())
        .await
        .unwrap();
    let route = |from: &str, to: &str| RouteSpec::new(from.parse().unwrap(), to.parse().unwrap());
    routes.add(&admin(), route("queue:source", "topic:orders.new")).await.unwrap();
    gateway.bind("bound", "orders.new", Default::default()).await;
    routes.add(&admin(), route("queue:bound", "topic:orders.new")).await.unwrap_err();

    gateway.publish(to_queue("source", "routed")).await;
    assert_eq!(gateway.take_texts("bound", 1).await, ["routed"]);
    assert_eq!(setup.engine.records("orders.new").len(), 1);
}

#[tokio::test]
async fn message_that_the_engine_never_accepts_is_poisoned_whole() {
    let gateway = Setup::new().start();
    gateway.bind("poison", "framegate.poison", Default::default()).await;
    gateway.bind("orders", "orders.#", Default::default()).await;
    gateway.declare("expiring", expiring_into("orders.dead")).await;
    let large = "x".repeat(2 << 20);
    gateway.publish(to_queue("expiring", &large)).await;
    gateway.publish(to_queue("expiring", "small")).await;

    assert_eq!(gateway.take_texts("orders", 1).await, ["small"]);
    let poisoned = gateway.take("poison", 1).await.remove(0);
    assert!(text(&poisoned) == large);
    assert_eq!(poisoned.frame.attr("unsenttopic"), Some("orders.dead"));
}

#[tokio::test]
async fn message_whose_topic_has_left_the_engine_stays_local() {
    let mut setup = Setup::new();
    setup.engine.set_down(true);
    let gateway = setup.start();
    gateway.bind("all", "#", Default::default()).await;
    gateway.publish(Publish { delay_ms: 1, ..event("orders.new", "delayed") }).await;
    gateway.stop().await;

    setup.settings.topics.patterns = vec![name("invoices.#")];
    assert_eq!(setup.start().take_texts("all", 1).await, ["delayed"]);
}

#[tokio::test]
async fn clients_cannot_reach_the_outbound_queue() {
    let setup = Setup::new();
    let gateway = setup.start();
    let queue = &setup.settings.topics.outbound_queue;
    let listed = gateway.call(Request::Query(Query::Queues)).await;
    assert!(matches!(&listed, Ok(Reply::Queues(queues)) if queues.is_empty()), "{listed:?}");
    for request in [Request::Define(Define::Purge(queue.clone())), Request::Publish(to_queue(queue, "x"))] {
        let refused = gateway.call(request).await;
        assert!(matches!(refused, Err(BrokerError::Forbidden { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn route_can_return_a_dead_letter_to_its_queue() {
    let gateway = Setup::new().start();
    let routes = Routes::start(&gateway.broker, &[name("/")], &[], Startup::default(), RouteHooks::default())
        .await
        .unwrap();
    let to_retry = QueueProperties { dead_letter_exchange: Some(name("")), ..expiring_into("retry") };
    gateway.bind("work", "orders.new", to_retry).await;
    gateway.bind("seen", "orders.new", Default::default()).await;
    let route = RouteSpec::new("queue:retry".parse().unwrap(), "topic:orders.new".parse().unwrap());
    routes.add(&admin(), route).await.unwrap();

    gateway.publish(to_queue("work", "x")).await;
    let counts: Vec<_> = gateway.take("seen", 2).await.iter().map(|m| m.envelope.deaths[0].count).collect();
    assert_eq!(counts, [1, 2]);
}

#[tokio::test]
async fn broker_event_causes_no_event_after_passing_through_the_engine() {
    let gateway = Setup::new().start();
    let routes = Routes::start(&gateway.broker, &[name("/")], &[], Startup::default(), RouteHooks::default())
        .await
        .unwrap();
    let route = RouteSpec::new("queue:events".parse().unwrap(), "topic:orders.events".parse().unwrap());
    routes.add(&admin(), route).await.unwrap();
    let published = binding(AMQ_EVENT, BindTarget::Queue(name("events")), "message.published");
    gateway.call(Request::Define(Define::Bind(published))).await.unwrap();

    gateway.publish(event("local", "x")).await;
    gateway.wait_for_reads(1).await;
    // The local topic, the event in its queue, the outbound queue and the copy of the engine's topic.
    assert_eq!(gateway.broker.admin().message_counters().added(), 4);
}

#[tokio::test]
async fn route_from_the_poison_topic_does_not_loop() {
    let gateway = Setup::new().start();
    let routes = Routes::start(&gateway.broker, &[name("/")], &[], Startup::default(), RouteHooks::default())
        .await
        .unwrap();
    let route =
        RouteSpec::new("topic:framegate.poison".parse().unwrap(), "topic:orders.bad".parse().unwrap());
    routes.add(&admin(), route).await.unwrap();
    gateway.bind("poison", "framegate.poison", Default::default()).await;

    gateway.publish(Publish { delay_ms: 1, ..event("orders.new", &"x".repeat(2 << 20)) }).await;
    gateway.wait_for(|status| status.send_errors >= 2).await;
    gateway.publish(Publish { delay_ms: 1, ..event("orders.new", "small") }).await;
    gateway.wait_for_reads(1).await;
    assert_eq!(gateway.depth("poison").await, 1);
}
