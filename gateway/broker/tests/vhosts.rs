//! Vhosts that are added and deleted at run time.

use framegate_broker::routes::{RouteHooks, RouteSpec, Routes, Startup};
use framegate_broker::{
    BindTarget, BindingSpec, Broker, BrokerError, ConsumerId, Define, ExchangeKind, ExchangeSpec, Fetch,
    GroupSpec, JobRequest, Kind, Limits, NewJob, Publish, Query, QueueProperties, QueueSpec, Reply, Request,
    Role, Subscribe, feed,
};
use framegate_storage_memory::MemoryStore;

use crate::support::{anyone, consumer, frame, name, start, start_on, text, wait_until};

const SHOP: &str = "shop";

async fn call(broker: &Broker, vhost: &str, request: Request) -> Reply {
    broker.call(&anyone(), &name(vhost), request).await.expect("request failed")
}

async fn declare(broker: &Broker, vhost: &str, queue: &str, properties: QueueProperties) {
    let spec = QueueSpec { name: name(queue), durable: true, properties, ..QueueSpec::default() };
    call(broker, vhost, Request::Define(Define::Queue(spec))).await;
}

fn message(queue: &str, body: &str) -> Publish {
    Publish { persistent: true, ..Publish::new(name(""), name(queue), frame(body)) }
}

/// Waits for a message, and acknowledges it.
async fn next_text(broker: &Broker, vhost: &str, queue: &str) -> String {
    let consumer = ConsumerId(0);
    let queue = name(queue);
    let fetch =
        Fetch { consumer, queue, max: 1, wait_ms: 60_000, auto_ack: true, lease_ms: None, tokens: false };
    let Reply::Fetched { messages, .. } = call(broker, vhost, Request::Fetch(fetch)).await else {
        panic!("expected a fetch reply")
    };
    text(&messages.first().expect("a message").frame)
}

async fn restart(broker: Broker, store: &MemoryStore) -> Broker {
    broker.stop().await.expect("stop failed");
    start_on(store, Limits::default())
}

/// Creates one object of every kind, with three stored messages in all.
async fn populate(broker: &Broker, vhost: &str) {
    declare(broker, vhost, "q", QueueProperties::default()).await;
    let exchange = ExchangeSpec {
        name: name("x"),
        kind: ExchangeKind::Fanout,
        durable: true,
        auto_delete: false,
        internal: false,
        alternate: None,
    };
    let target = BindTarget::Queue(name("q"));
    let binding = BindingSpec { exchange: name("x"), target, key: name(""), arguments: Vec::new() };
    let job = NewJob {
        queue: name("jobs"),
        id: None,
        frame: frame("job"),
        delay_ms: 0,
        created_ms: None,
        options: Default::default(),
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    };
    for request in [
        Request::Define(Define::Exchange(exchange)),
        Request::Define(Define::Bind(binding)),
        Request::Define(Define::Group(GroupSpec::new(name("t"), name("g")))),
        Request::Publish(message("q", "message")),
        Request::Publish(Publish::to_topic(name("t"), frame("event"))),
        Request::Job(Box::new(JobRequest::Push(vec![job]))),
    ] {
        call(broker, vhost, request).await;
    }
    // Completing the job moves it to the hidden archive.
    assert_eq!(next_text(broker, vhost, "jobs").await, "job");
    broker.kv_store(&name(vhost), "plugin").put("key", b"value").await.expect("put failed");
}

/// Counts the queues, topics, groups, declared exchanges, bindings and keys of a vhost.
async fn count_objects(broker: &Broker, vhost: &str) -> [usize; 6] {
    let stats = broker.admin().statistics(&anyone(), Some(&name(vhost))).await.expect("statistics");
    let Reply::Exchanges(exchanges) = call(broker, vhost, Request::Query(Query::Exchanges)).await else {
        panic!("expected exchanges")
    };
    let query = Query::Bindings { exchange: None, queue: None };
    let Reply::Bindings(bindings) = call(broker, vhost, Request::Query(query)).await else {
        panic!("expected bindings")
    };
    let declared = exchanges.iter().filter(|exchange| exchange.name == "x").count();
    let keys = broker.kv_store(&name(vhost), "plugin").scan("", None).await.expect("scan failed");
    [stats.queues.len(), stats.topics.len(), stats.groups.len(), declared, bindings.len(), keys.len()]
}

const POPULATED: [usize; 6] = [2, 1, 1, 1, 1, 1];

#[tokio::test]
async fn added_vhost_keeps_its_data_until_it_is_added_again_after_a_restart() {
    let (broker, store) = start();
    let changes = broker.admin().watch_vhosts();
    for _ in 0..2 {
        broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    }
    assert_eq!(broker.admin().vhosts(), [name("/"), name(SHOP)]);
    assert!(changes.has_changed().expect("the broker is running"));
    populate(&broker, SHOP).await;

    let broker = restart(broker, &store).await;
    let error =
        broker.connect(&anyone(), &name(SHOP), "test", Role::Client).err().expect("the vhost is not served");
    assert_eq!(error.to_string(), "vhost 'shop' does not exist");
    assert!(broker.admin().statistics(&anyone(), None).await.expect("statistics").queues.is_empty());

    let broker = restart(broker, &store).await;
    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    assert_eq!(count_objects(&broker, SHOP).await, POPULATED);
    assert_eq!(next_text(&broker, SHOP, "q").await, "message");
}

#[tokio::test]
async fn message_that_expires_before_its_vhost_is_added_is_dead_lettered() {
    let (broker, store) = start();
    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    declare(&broker, SHOP, "q", properties).await;
    declare(&broker, SHOP, "dead", QueueProperties::default()).await;
    // A leased message does not expire, so this one can only expire after the restart.
    let (connection, mut outbox) =
        broker.connect(&anyone(), &name(SHOP), "test", Role::Client).expect("connect failed");
    let consume = Request::Consume(consumer(1, "q", None));
    connection.submit(vec![(Default::default(), consume)]).await.expect("submit failed");
    outbox.recv().await.expect("the consumer has started");
    call(&broker, SHOP, Request::Publish(Publish { ttl_ms: Some(0), ..message("q", "late") })).await;
    outbox.recv().await.expect("a delivery");

    let broker = restart(broker, &store).await;
    wait_until("the expiry", || broker.admin().message_counters().removed().any(|(_, count)| count > 0))
        .await;
    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    assert_eq!(next_text(&broker, SHOP, "dead").await, "late");
}

#[tokio::test]
async fn removing_a_vhost_deletes_its_data_durably_and_leaves_the_others() {
    let (broker, store) = start();
    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    populate(&broker, "/").await;
    let stored = |broker: &Broker| {
        let counters = broker.admin().message_counters();
        counters.added() - counters.removed().map(|(_, count)| count).sum::<u64>()
    };
    populate(&broker, SHOP).await;
    assert_eq!(stored(&broker), 6);

    broker.admin().remove_vhost(&name(SHOP)).await.expect("remove failed");
    assert_eq!((broker.admin().vhosts(), stored(&broker)), (vec![name("/")], 3));
    let late_write = broker.kv_store(&name(SHOP), "plugin").put("key", b"late").await;
    assert!(matches!(late_write, Err(BrokerError::NotFound { kind: Kind::Vhost, .. })), "{late_write:?}");

    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    assert_eq!(count_objects(&broker, SHOP).await, [0; 6]);
    populate(&broker, SHOP).await;
    assert_eq!(stored(&broker), 6);

    // A vhost that is only stored can be removed too.
    let broker = restart(broker, &store).await;
    broker.admin().remove_vhost(&name(SHOP)).await.expect("remove failed");
    let broker = restart(broker, &store).await;
    broker.admin().add_vhost(&name(SHOP)).await.expect("add failed");
    assert_eq!(count_objects(&broker, SHOP).await, [0; 6]);
    assert_eq!((count_objects(&broker, "/").await, stored(&broker)), (POPULATED, 3));
}

#[tokio::test]
async fn removing_a_vhost_ends_its_connections_and_subscriptions() {
    let (broker, _store) = start();
    let user = anyone();
    let shop = name(SHOP);
    let subscribe =
        || broker.subscribe(&user, &shop, Subscribe { patterns: vec![name("t")], from: feed::From::Latest });
    broker.admin().add_vhost(&shop).await.expect("add failed");
    let (_connection, mut outbox) =
        broker.connect(&user, &shop, "test", Role::Client).expect("connect failed");
    let mut old = subscribe().await.expect("subscribe failed");

    broker.admin().remove_vhost(&shop).await.expect("remove failed");
    assert!(outbox.recv().await.is_none());
    let mut items = Vec::new();
    assert!(!old.next(&mut items, 10).await);

    // The same patterns work again, whenever the old subscription is dropped.
    broker.admin().add_vhost(&shop).await.expect("add failed");
    let mut new = subscribe().await.expect("subscribe failed");
    drop(old);
    call(&broker, SHOP, Request::Publish(Publish::to_topic(name("t"), frame("event")))).await;
    assert!(new.next(&mut items, 10).await);
    assert_eq!(items.len(), 1);
}

#[tokio::test]
async fn routes_of_an_added_vhost_resume_after_a_restart_and_end_with_it() {
    let (broker, store) = start();
    let user = anyone();
    let shop = name(SHOP);
    let serve = async |broker: &Broker| {
        let routes = Routes::start(broker, &[name("/")], &[], Startup::default(), RouteHooks::default())
            .await
            .expect("start failed");
        broker.admin().add_vhost(&shop).await.expect("add failed");
        routes.add_vhost(&shop).await.expect("add failed");
        routes
    };
    let routes = serve(&broker).await;
    let mut spec = RouteSpec::new("topic:t".parse().expect("valid"), "queue:q".parse().expect("valid"));
    spec.vhost = Some(SHOP.to_owned());
    routes.add(&user, spec).await.expect("add failed");
    drop(routes);

    let broker = restart(broker, &store).await;
    let routes = serve(&broker).await;
    call(&broker, SHOP, Request::Publish(Publish::to_topic(name("t"), frame("routed")))).await;
    assert_eq!(next_text(&broker, SHOP, "q").await, "routed");

    routes.remove_vhost(&shop).await;
    broker.admin().remove_vhost(&shop).await.expect("remove failed");
    assert!(routes.add_vhost(&shop).await.is_err());
    broker.admin().add_vhost(&shop).await.expect("add failed");
    routes.add_vhost(&shop).await.expect("add failed");
    assert!(routes.list(&user, &shop).await.expect("list failed").is_empty());
}
