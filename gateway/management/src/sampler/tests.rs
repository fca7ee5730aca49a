//! Samples a real broker at injected times.

use std::sync::OnceLock;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::internal::broker_hooks;
use framegate_adaptor_api::session::UnfinishedBudget;
use framegate_adaptor_api::state::Views;
use framegate_adaptor_api::{Client, HttpContext, ServerState};
use framegate_broker::feed::From;
use framegate_broker::routes::{RouteHooks, RouteSpec, Startup};
use framegate_broker::{
    BindTarget, BindingSpec, Config, Consume, ConsumerId, Define, Effect, Fetch, GroupSpec, Member, Publish,
    QueueSpec, Reply, Request, RequestId, Subscribe, TopicSpec,
};
use framegate_frame::{Frame, FrameKind};
use framegate_storage_memory::MemoryStore;
use tokio::sync::watch;

use super::*;
use crate::VhostAdmin;
use crate::identity::{Configured, Identity};

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn frame() -> Frame {
    Frame::build(FrameKind::Event, [], b"x", &framegate_frame::Limits::GATEWAY).unwrap()
}

struct Shard {
    admin: VhostAdmin,
    sampler: Sampler,
    time_ms: u64,
}

impl Shard {
    async fn start() -> Self {
        let adaptors = Adaptors::collect().unwrap();
        let vhosts = vec![name("/")];
        let store = Arc::new(MemoryStore::new());
        let config = Config { hooks: broker_hooks(&adaptors), ..Config::default() };
        let broker = Broker::start(store, config).unwrap();
        let routes =
            Routes::start(&broker, &vhosts, &[], Startup::default(), RouteHooks::default()).await.unwrap();
        let state = ServerState::default();
        state.get_or_init(|| routes);
        let management = Management::new(&HttpContext {
            broker,
            authenticator: Identity::new(Configured::new(["/"])),
            adaptors,
            state,
            budget: UnfinishedBudget::default(),
            vhost: name("/"),
            anonymous: true,
            settings: Arc::default(),
            message_bytes_max: 1 << 20,
            stopping: watch::channel(false).1,
            listener: Arc::default(),
            listeners: Arc::new(OnceLock::new()),
            views: Views::default(),
        });
        let admin = management.caller(Principal::unrestricted(name("root"))).vhost(&name("/")).unwrap();
        Self { admin, sampler: Sampler::new(&management), time_ms: 0 }
    }

    fn client(&self, protocol: &'static str) -> Client {
        let client = self.admin.client().clone();
        Client { principal: client.principal.with_protocol(protocol), ..client }
    }

    async fn define(&self, define: Define) {
        self.admin.client().call(Request::Define(define)).await.unwrap();
    }

    async fn declare(&self, queue: &str) {
        self.define(Define::Queue(QueueSpec { name: name(queue), durable: true, ..QueueSpec::default() }))
            .await;
    }

    /// Ends an interval of two seconds.
    async fn sample(&mut self) {
        self.time_ms += 2000;
        self.sampler.sample(Duration::from_secs(2), self.time_ms).await.unwrap();
    }

    async fn edges(&self) -> Vec<String> {
        let edges = self.admin.flow(30).await.unwrap().edges.into_iter();
        let mut edges: Vec<_> =
            edges.map(|edge| format!("{} > {} {:?}", edge.from, edge.to, edge.rate)).collect();
        edges.sort();
        edges
    }
}

async fn publish(client: &Client, publish: Publish, count: usize) {
    client.publish_all(vec![publish; count]).await.unwrap();
}

/// Pulls and acknowledges messages, waiting for each.
async fn pull(client: &Client, queue: &str, count: usize) {
    for _ in 0..count {
        let consumer = ConsumerId(0);
        let queue = name(queue);
        let fetch =
            Fetch { consumer, queue, max: 1, wait_ms: 60_000, auto_ack: true, lease_ms: None, tokens: true };
        let reply = client.call(Request::Fetch(fetch)).await.unwrap();
        assert!(matches!(reply, Reply::Fetched { messages, .. } if messages.len() == 1));
    }
}

#[test]
fn rate_is_the_increase_per_second_and_survives_a_redeclaration() {
    let queue = Object::Queue(name("/"), name("q"));
    let mut counts = PreviousCounts::default();
    let mut rate = |published, seconds| {
        let after = Counts::published(published);
        let before = counts.update(&queue, after);
        counts.end_sample();
        before.map(|before| Rates::between(before, after, Duration::from_secs(seconds)).published)
    };
    assert_eq!(rate(50, 5), Some(10.0));
    assert_eq!(rate(51, 3), Some(0.33));
    assert_eq!(rate(51, 5), None);
    assert_eq!(rate(5, 5), Some(1.0));
}

#[tokio::test]
async fn history_has_the_rates_and_backlog_of_each_interval_and_protocol() {
    let mut shard = Shard::start().await;
    shard.declare("q").await;
    shard.sample().await;
    publish(&shard.client("alpha"), Publish::new(Name::default(), name("q"), frame()), 6).await;
    shard.sample().await;
    pull(&shard.client("beta"), "q", 2).await;
    shard.sample().await;
    shard.sample().await;

    let history = shard.admin.history(0).unwrap();
    assert_eq!(history.time_ms, [2000, 4000, 6000, 8000]);
    assert_eq!(history.ready, [0, 6, 4, 4]);
    assert_eq!([history.published, history.delivered], [[0.0, 3.0, 0.0, 0.0], [0.0, 0.0, 1.0, 0.0]]);
    let [alpha, beta] = &history.protocols[..] else { panic!("{:?}", history.protocols) };
    assert_eq!((&*alpha.name, &alpha.published[..]), ("alpha", &[0.0, 3.0, 0.0, 0.0][..]));
    assert_eq!((&*beta.name, &beta.delivered[..]), ("beta", &[0.0, 0.0, 1.0, 0.0][..]));
    assert_eq!(shard.admin.queue_history(&name("q"), 0).await.unwrap().ready, [6, 4, 4]);
}

#[tokio::test]
async fn flow_follows_messages_through_exchanges_and_queues() {
    let mut shard = Shard::start().await;
    for (queue, key) in [("a", "hot"), ("b", "hot"), ("c", "cold")] {
        shard.declare(queue).await;
        let exchange = name("amq.direct");
        let target = BindTarget::Queue(name(queue));
        shard
            .define(Define::Bind(BindingSpec { exchange, target, key: name(key), arguments: Vec::new() }))
            .await;
    }
    publish(&shard.client("alpha"), Publish::new(name("amq.direct"), name("hot"), frame()), 4).await;
    publish(&shard.client("beta"), Publish::new(Name::default(), name("a"), frame()), 1).await;
    pull(&shard.client("gamma"), "b", 2).await;
    shard.sample().await;
    let expected = [
        "exchange:amq.direct > queue:a Some(2.0)",
        "exchange:amq.direct > queue:b Some(2.0)",
        "exchange:amq.direct > queue:c Some(0.0)",
        "publisher:alpha > exchange:amq.direct Some(2.0)",
        "publisher:beta > queue:a Some(0.5)",
        "queue:b > consumer:gamma Some(1.0)",
    ];
    assert_eq!(shard.edges().await, expected);
}

#[tokio::test]
async fn flow_follows_events_to_subscriptions_and_groups() {
    let mut shard = Shard::start().await;
    shard.define(Define::Topic(TopicSpec { name: name("t.a"), age_ms_max: None, bytes_max: None })).await;
    for group in ["busy", "idle"] {
        shard.define(Define::Group(GroupSpec::new(name("t.a"), name(group)))).await;
    }
    let mut subscription =
        shard.client("beta").subscribe(Subscribe::new([name("t.*")], From::Latest)).await.unwrap();
    let (connection, mut outbox) = shard.client("gamma").connect("test").unwrap();
    let consume = Consume { auto_ack: true, ..Consume::new(ConsumerId(1), name("t.a")) };
    let join = Request::ConsumeGroup(consume, Member::of(name("busy")));
    connection.submit(vec![(RequestId(1), join)]).await.unwrap();

    publish(&shard.client("alpha"), Publish::to_topic(name("t.a"), frame()), 4).await;
    let mut events = Vec::new();
    let mut deliveries = 0;
    while events.len() < 4 {
        assert!(subscription.next(&mut events, 4).await);
    }
    while deliveries < 4 {
        let effects = outbox.recv().await.unwrap();
        deliveries += effects.iter().filter(|effect| matches!(effect, Effect::Delivery(_))).count();
    }
    shard.sample().await;
    let expected = [
        "exchange:amq.topic > topic:t.a Some(2.0)",
        "group:3:t.a:busy > consumer:gamma Some(2.0)",
        "publisher:alpha > exchange:amq.topic Some(2.0)",
        "subscription:t.* > consumer:beta Some(2.0)",
        "topic:t.a > group:3:t.a:busy Some(2.0)",
        "topic:t.a > group:3:t.a:idle Some(2.0)",
        "topic:t.a > subscription:t.* None",
    ];
    assert_eq!(shard.edges().await, expected);
    assert_eq!(shard.admin.history(0).unwrap().delivered, [4.0]);
}

#[tokio::test]
async fn flow_shows_a_route_but_not_its_internal_queue() {
    let mut shard = Shard::start().await;
    let routes = Arc::clone(&shard.sampler.routes);
    let root = shard.admin.caller().principal().clone();
    let mut spec = RouteSpec::new("topic:t".parse().unwrap(), "queue:q".parse().unwrap());
    spec.name = Some("r".to_owned());
    routes.add(&root, spec).await.unwrap();
    publish(&shard.client("alpha"), Publish::to_topic(name("t"), frame()), 4).await;
    while routes.list(&root, &name("/")).await.unwrap()[0].forwarded < 4 {
        sleep(Duration::from_millis(5)).await;
    }
    shard.sample().await;
    let expected = [
        "exchange:amq.topic > topic:t Some(2.0)",
        "publisher:alpha > exchange:amq.topic Some(2.0)",
        "route:r > queue:q Some(2.0)",
        "topic:t > route:r Some(2.0)",
    ];
    assert_eq!(shard.edges().await, expected);
}
