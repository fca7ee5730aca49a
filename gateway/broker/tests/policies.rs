//! Policies: selection, precedence, their effect on existing objects, and recovery.

use std::time::Duration;

use framegate_broker::policy::{
    BACKTRACKING_POLICIES_MAX, POLICIES_MAX, Policies, Policy, PolicyError, PolicyKind,
};
use framegate_broker::{
    BindTarget, BindingSpec, Broker, BrokerError, Browse, Define, ExchangeKind, ExchangeSpec, Limits,
    Outcome, Overflow, Publish, Query, QueueProperties, QueueSpec, Reply, Request, TopicInfo, TopicSpec,
};
use framegate_storage_memory::MemoryStore;
use serde_json::{Value, json};

use crate::support::{Client, anyone, frame, name, start_on, text};

/// A broker that caches no bodies, so that policies must work with stored messages.
struct Fixture {
    store: MemoryStore,
    broker: Broker,
    client: Client,
    policies: Policies,
}

impl Fixture {
    fn new() -> Self {
        Self::on(MemoryStore::new())
    }

    fn on(store: MemoryStore) -> Self {
        let broker = start_on(&store, Limits { cache_bytes_max: 0, ..Limits::default() });
        Self { client: Client::new(&broker), policies: broker.admin().policies(&name("/")), store, broker }
    }

    async fn restart(self) -> Self {
        self.broker.stop().await.expect("stop failed");
        Self::on(self.store)
    }

    async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.broker.call(&anyone(), &name("/"), request).await
    }

    async fn define(&self, define: Define) -> Result<Reply, BrokerError> {
        self.call(Request::Define(define)).await
    }

    async fn set(&self, policy: &str, body: Value) -> bool {
        self.policies.put(parse(PolicyKind::Regular, policy, &body)).await.expect("put failed")
    }

    async fn delete(&self, policy: &str) {
        assert_eq!(self.policies.delete(PolicyKind::Regular, policy).await, Ok(true));
    }

    async fn publish(&self, exchange: &str, key: &str, body: &str) -> Result<Reply, BrokerError> {
        let publish = Publish { persistent: true, ..Publish::new(name(exchange), name(key), frame(body)) };
        self.call(Request::Publish(publish)).await
    }

    async fn fill(&self, key: &str, bodies: &[&str]) {
        for body in bodies {
            self.publish("", key, body).await.expect("publish failed");
        }
    }

    async fn bodies(&self, queue: &str) -> Vec<String> {
        let browse = Browse { queue: name(queue), after: None, max: 100, bytes_max: 1 << 20 };
        match self.call(Request::Browse(browse)).await {
            Ok(Reply::Browsed { messages, .. }) => {
                messages.iter().map(|message| text(&message.frame)).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    async fn expect(&self, queue: &str, bodies: &[&str]) {
        eventually(&format!("{bodies:?} in {queue}"), async || self.bodies(queue).await == bodies).await;
    }

    async fn in_force(&self, queue: &str) -> QueueProperties {
        match self.define(Define::QueuePassive(name(queue))).await {
            Ok(Reply::Queue(info)) => info.properties,
            other => panic!("{other:?}"),
        }
    }

    async fn topic(&self, topic: &str) -> TopicInfo {
        match self.call(Request::Query(Query::Topic(name(topic)))).await {
            Ok(Reply::Topic(info)) => info,
            other => panic!("{other:?}"),
        }
    }

    async fn expect_retained(&self, topic: &str, count: u64) {
        let is_trimmed = async || {
            let info = self.topic(topic).await;
            info.next.0 - info.first.0 == count
        };
        eventually(&format!("{count} events in {topic}"), is_trimmed).await;
    }
}

async fn eventually(description: &str, probe: impl AsyncFn() -> bool) {
    let wait = async {
        while !probe().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), wait).await.is_ok(), "expected {description}");
}

fn parse(kind: PolicyKind, policy: &str, body: &Value) -> Policy {
    Policy::from_json(kind, policy, body).expect("valid policy")
}

fn on(pattern: &str, definition: Value) -> Value {
    json!({ "pattern": pattern, "definition": definition })
}

fn with_arguments(arguments: &[(&str, &str)]) -> QueueProperties {
    let arguments = arguments.iter().map(|(key, value)| (name(key), (*value).to_owned())).collect();
    QueueProperties { arguments, ..QueueProperties::default() }
}

fn quorum() -> QueueProperties {
    with_arguments(&[("x-queue-type", "quorum")])
}

fn queue(queue: &str) -> Define {
    Define::Queue(QueueSpec { name: name(queue), ..QueueSpec::default() })
}

#[tokio::test]
async fn a_length_limit_trims_existing_and_new_queues_until_it_is_deleted() {
    let mut f = Fixture::new();
    for queue in ["shop.orders", "other", "dead"] {
        f.client.declare(queue).await;
    }
    for queue in ["shop.orders", "other"] {
        f.fill(queue, &["a", "b", "c"]).await;
    }
    let definition =
        json!({ "max-length": 1, "dead-letter-exchange": "", "dead-letter-routing-key": "dead" });
    assert!(f.set("cap", on("orders", definition.clone())).await);
    assert!(!f.set("cap", on("orders", definition)).await, "the policy exists");
    f.expect("shop.orders", &["c"]).await;
    f.expect("dead", &["a", "b"]).await;
    assert_eq!(f.bodies("other").await.len(), 3);

    f.define(queue("orders.transient")).await.expect("declare failed");
    f.fill("orders.transient", &["x", "y"]).await;
    f.expect("orders.transient", &["y"]).await;
    // The policy is no part of the declaration.
    f.client.declare("shop.orders").await;
    let Ok(Reply::Queue(info)) = f.call(Request::Query(Query::Queue(name("shop.orders")))).await else {
        panic!()
    };
    assert_eq!(info.properties, QueueProperties::default());

    f.delete("cap").await;
    f.fill("shop.orders", &["d"]).await;
    assert_eq!(f.bodies("shop.orders").await, ["c", "d"]);
    assert_eq!(f.policies.applied_to_queue(&name("shop.orders")), Default::default());
    assert_eq!(f.policies.delete(PolicyKind::Regular, "cap").await, Ok(false));
}

#[tokio::test]
async fn a_byte_limit_counts_the_payloads_of_earlier_messages_also_after_a_restart() {
    let mut f = Fixture::new();
    f.client.declare("q").await;
    f.fill("q", &["aaa", "bbb", "ccc", "ddd", "eee"]).await;
    f.set("cap", on("^q$", json!({ "max-length-bytes": 9 }))).await;
    f.expect("q", &["ccc", "ddd", "eee"]).await;
    let f = f.restart().await;
    f.fill("q", &["fff"]).await;
    f.expect("q", &["ddd", "eee", "fff"]).await;

    f.delete("cap").await;
    f.fill("q", &["ggg"]).await;
    assert_eq!(f.bodies("q").await.len(), 4);
    f.set("cap", on("^q$", json!({ "max-length-bytes": 7 }))).await;
    f.expect("q", &["fff", "ggg"]).await;
}

#[tokio::test]
async fn leased_messages_count_against_a_new_byte_limit_once_they_return() {
    let mut f = Fixture::new();
    f.client.declare("q").await;
    f.fill("q", &["aaa", "bbb", "ccc", "ddd"]).await;
    let mut consumer = Client::new(&f.broker);
    consumer.consume(1, "q", Some(1)).await;
    assert_eq!(consumer.texts(1).await, ["aaa"]);
    f.set("cap", on("q", json!({ "max-length-bytes": 6 }))).await;
    f.expect("q", &["aaa", "ccc", "ddd"]).await;
    drop(consumer);
    f.expect("q", &["ccc", "ddd"]).await;
}

#[tokio::test]
async fn only_the_matching_policy_of_highest_priority_applies() {
    let mut f = Fixture::new();
    f.client.declare("orders").await;
    f.client.declare_with("orders.quorum", quorum()).await;
    let policy = |priority: i64, apply_to: &str, definition: Value| {
        let pattern = r"^(?!amq\.)";
        json!({ "pattern": pattern, "priority": priority, "apply-to": apply_to, "definition": definition })
    };
    f.set("low", policy(-1, "queues", json!({ "message-ttl": 5 }))).await;
    f.set("tie-b", policy(3, "all", json!({ "max-length": 2 }))).await;
    f.set("tie-a", policy(3, "classic_queues", json!({ "max-length": 1, "max-age": "1h" }))).await;
    f.set("exchanges", policy(9, "exchanges", json!({ "alternate-exchange": "x" }))).await;
    let applied = f.policies.applied_to_queue(&name("orders"));
    assert_eq!(applied.policy, Some(name("tie-a")));
    assert_eq!(Value::from(applied.definition), json!({ "max-length": 1 }));
    assert_eq!(f.in_force("orders").await, QueueProperties { length_max: Some(1), ..Default::default() });
    assert_eq!(f.policies.applied_to_queue(&name("orders.quorum")).policy, Some(name("tie-b")));
    assert_eq!(f.policies.applied_to_exchange(&name("amq.direct")).policy, None);

    f.set("tie-a", on("^elsewhere", json!({ "max-length": 1 }))).await;
    f.delete("tie-b").await;
    assert_eq!(f.in_force("orders").await, QueueProperties { message_ttl_ms: Some(5), ..Default::default() });
}

#[tokio::test]
async fn arguments_policies_and_operator_policies_combine() {
    let mut f = Fixture::new();
    let declared = QueueProperties {
        length_max: Some(5),
        message_ttl_ms: Some(900_000),
        dead_letter_exchange: Some(name("own")),
        ..with_arguments(&[("x-overflow", "drop-head"), ("x-consumer-timeout", "0")])
    };
    f.client.declare_with("classic", declared).await;
    f.client.declare("plain").await;
    let declared = QueueProperties { overflow: Overflow::RejectPublishDeadLetter, ..quorum() };
    f.client.declare_with("quorum", declared).await;
    let definition = json!({
        "max-length": 10, "message-ttl": 600_000, "overflow": "reject-publish", "delivery-limit": -1,
        "dead-letter-exchange": "other", "dead-letter-strategy": "at-least-once", "consumer-timeout": 70_000,
    });
    f.set("p", on("", definition)).await;
    let cap = on("", json!({ "max-length": 7, "message-ttl": 700_000, "delivery-limit": 3 }));
    f.policies.put(parse(PolicyKind::Operator, "p", &cap)).await.expect("put failed");

    let mut f = f.restart().await;
    let timeout = ("x-consumer-timeout", "70000");
    let classic = QueueProperties {
        length_max: Some(5),
        message_ttl_ms: Some(600_000),
        dead_letter_exchange: Some(name("own")),
        ..with_arguments(&[("x-overflow", "drop-head"), timeout])
    };
    assert_eq!(f.in_force("classic").await, classic);
    assert_eq!(f.in_force("plain").await.overflow, Overflow::RejectPublish);
    let quorum = QueueProperties {
        length_max: Some(7),
        message_ttl_ms: Some(600_000),
        dead_letter_exchange: Some(name("other")),
        overflow: Overflow::RejectPublish,
        delivery_limit: Some(3),
        ..with_arguments(&[("x-queue-type", "quorum"), ("x-dead-letter-strategy", "at-least-once"), timeout])
    };
    assert_eq!(f.in_force("quorum").await, quorum);
    let applied = f.policies.applied_to_queue(&name("quorum"));
    assert_eq!((applied.operator_policy, &applied.definition["max-length"]), (Some(name("p")), &json!(7)));
    // An explicit `drop-head` is equivalent to the default.
    f.client.declare_with("plain", with_arguments(&[("x-overflow", "drop-head")])).await;
}

#[tokio::test]
async fn a_ttl_applies_only_to_later_messages() {
    let mut f = Fixture::new();
    f.client.declare("q").await;
    f.client.declare("dead").await;
    f.fill("q", &["earlier"]).await;
    let definition =
        json!({ "message-ttl": 0, "dead-letter-exchange": "", "dead-letter-routing-key": "dead" });
    f.set("ttl", on("^q$", definition)).await;
    f.client.consume(1, "q", Some(1)).await;
    assert_eq!(f.client.texts(1).await, ["earlier"]);
    f.fill("q", &["later"]).await;
    f.expect("dead", &["later"]).await;
}

#[tokio::test]
async fn a_delivery_limit_and_an_expiry_apply_to_existing_queues() {
    let mut f = Fixture::new();
    f.client.declare_with("q", quorum()).await;
    f.client.declare("idle").await;
    f.fill("q", &["poison"]).await;
    f.set("limit", on("^q$", json!({ "delivery-limit": 1 }))).await;
    f.client.consume(1, "q", Some(1)).await;
    for _ in 0..2 {
        let delivery = f.client.delivery().await;
        f.client.settle(&[&delivery], Outcome::Requeue { delay_ms: 0 }).await.expect("requeue failed");
    }
    f.expect("q", &[]).await;

    f.set("expiry", on("idle", json!({ "expires": 1 }))).await;
    let is_deleted = async || f.call(Request::Query(Query::Queue(name("idle")))).await.is_err();
    eventually("the queue to expire", is_deleted).await;
    assert_eq!(f.policies.applied_to_queue(&name("idle")).policy, None);
}

#[tokio::test]
async fn policies_are_in_force_before_recovery_drops_anything() {
    let mut f = Fixture::new();
    let limited = QueueProperties { length_max: Some(1), ..QueueProperties::default() };
    f.client.declare("dead").await;
    f.set("reject", on("^rejects", json!({ "overflow": "reject-publish" }))).await;
    f.set("dlx", on("^drops", json!({ "dead-letter-exchange": "", "dead-letter-routing-key": "dead" })))
        .await;
    // Each queue exceeds its limit at the restart, when the leased message is ready again.
    for (consumer, queue) in [(1, "rejects"), (2, "drops")] {
        f.client.declare_with(queue, limited.clone()).await;
        f.client.consume(consumer, queue, Some(1)).await;
        f.fill(queue, &["leased"]).await;
        f.client.delivery().await;
        f.fill(queue, &["ready"]).await;
    }
    let f = f.restart().await;
    f.expect("dead", &["leased"]).await;
    assert_eq!(f.bodies("rejects").await, ["leased", "ready"]);
    assert!(matches!(f.publish("", "rejects", "x").await, Err(BrokerError::QueueFull { .. })));
}

#[tokio::test]
async fn an_alternate_exchange_applies_unless_the_exchange_declares_one() {
    let mut f = Fixture::new();
    let exchange = |exchange: &str, alternate: Option<&str>| {
        Define::Exchange(ExchangeSpec {
            name: name(exchange),
            kind: ExchangeKind::Direct,
            durable: true,
            auto_delete: false,
            internal: false,
            alternate: alternate.map(name),
        })
    };
    f.client.declare("unrouted").await;
    let target = BindTarget::Queue(name("unrouted"));
    let binding = BindingSpec { exchange: name("amq.fanout"), target, key: name(""), arguments: Vec::new() };
    f.define(Define::Bind(binding)).await.expect("bind failed");
    f.define(exchange("old", None)).await.expect("declare failed");
    f.set("ae", on("", json!({ "alternate-exchange": "amq.fanout" }))).await;
    let f = f.restart().await;
    for (exchange_name, alternate) in [("old", None), ("new", None), ("own", Some("missing"))] {
        f.define(exchange(exchange_name, alternate)).await.expect("declare failed");
        f.publish(exchange_name, "key", exchange_name).await.expect("publish failed");
    }
    f.publish("", "no.such.queue", "default").await.expect("publish failed");
    f.delete("ae").await;
    f.publish("old", "key", "lifted").await.expect("publish failed");
    assert_eq!(f.bodies("unrouted").await, ["old", "new"]);
}

#[tokio::test]
async fn retention_follows_policies_and_changes_in_place() {
    let f = Fixture::new();
    let default_age_ms = Limits::default().topic_age_ms_max;
    let specs = [
        TopicSpec { name: name("topic"), age_ms_max: None, bytes_max: None },
        TopicSpec::stream(name("stream"), Some(3_600_000), None),
    ];
    for spec in specs {
        f.define(Define::Topic(spec.clone())).await.expect("declare failed");
        f.fill(&spec.name, &["a", "b", "c"]).await;
    }
    f.set("all", on("", json!({ "max-age": "30D", "max-length": 2 }))).await;
    let f = f.restart().await;
    f.expect_retained("topic", 2).await;
    assert_eq!(f.topic("topic").await.age_ms_max, 30 * 24 * 3_600_000, "the policy replaces the default");
    let stream = f.topic("stream").await;
    assert_eq!((stream.age_ms_max, stream.next.0 - stream.first.0), (3_600_000, 3));

    let definition = json!({ "max-length-bytes": stream.bytes / 3 });
    f.set("all", json!({ "pattern": "", "apply-to": "streams", "definition": definition })).await;
    f.expect_retained("stream", 1).await;
    assert_eq!(f.topic("topic").await.age_ms_max, default_age_ms);
    assert_eq!(
        f.policies.declared_retention(&name("stream")),
        Some(TopicSpec::stream(name("stream"), Some(3_600_000), None))
    );

    f.policies.set_topic_retention(&name("topic"), Some(Some(1)), None).await.expect("change failed");
    f.expect_retained("topic", 0).await;
    let f = f.restart().await;
    assert_eq!(f.topic("topic").await.age_ms_max, 1);
    f.policies.set_topic_retention(&name("topic"), Some(None), None).await.expect("change failed");
    assert_eq!(f.topic("topic").await.age_ms_max, default_age_ms);
    let missing = f.policies.set_topic_retention(&name("missing"), None, None).await;
    assert!(matches!(missing, Err(PolicyError::Broker(BrokerError::NotFound { .. }))));
}

#[tokio::test]
async fn max_queues_refuses_only_new_queues() {
    let mut f = Fixture::new();
    f.client.declare("a").await;
    f.policies.set_max_queues(Some(2)).await.expect("change failed");
    let mut f = f.restart().await;
    f.define(queue("b")).await.expect("declare failed");
    assert!(matches!(f.define(queue("c")).await, Err(BrokerError::Limit { max: 2, .. })));
    f.client.declare("a").await;
    f.policies.set_max_queues(None).await.expect("change failed");
    f.define(queue("c")).await.expect("declare failed");
}

#[tokio::test]
async fn policies_belong_to_their_vhost_and_are_limited() {
    let mut f = Fixture::new();
    let vhost = name("shop");
    let body = on("q", json!({ "max-length": 1 }));
    let policies = f.broker.admin().policies(&vhost);
    let put = async |n: usize| policies.put(parse(PolicyKind::Regular, &n.to_string(), &body)).await;
    assert!(matches!(put(0).await, Err(PolicyError::Broker(BrokerError::NotFound { .. }))));
    f.broker.admin().add_vhost(&vhost).await.expect("add failed");
    for n in 0..POLICIES_MAX {
        assert_eq!(put(n).await, Ok(true));
    }
    assert!(matches!(put(POLICIES_MAX).await, Err(PolicyError::Broker(BrokerError::Limit { .. }))));
    f.client.declare("q").await;
    assert_eq!(f.in_force("q").await.length_max, None);

    f.broker.admin().remove_vhost(&vhost).await.expect("removal failed");
    assert_eq!(policies.list(PolicyKind::Regular), []);
    assert_eq!(f.restart().await.broker.admin().policies(&vhost).list(PolicyKind::Regular), []);
}

#[tokio::test]
async fn a_vhost_that_stores_only_a_policy_applies_it_after_a_restart() {
    let f = Fixture::new();
    let vhost = name("shop");
    f.broker.admin().add_vhost(&vhost).await.expect("add failed");
    let policy =
        parse(PolicyKind::Regular, "ae", &on("direct", json!({ "alternate-exchange": "amq.fanout" })));
    f.broker.admin().policies(&vhost).put(policy).await.expect("put failed");
    let f = f.restart().await;
    f.broker.admin().add_vhost(&vhost).await.expect("add failed");

    let call = async |request| f.broker.call(&anyone(), &vhost, request).await.expect("request failed");
    let target = BindTarget::Queue(name("q"));
    let binding = BindingSpec { exchange: name("amq.fanout"), target, key: name(""), arguments: Vec::new() };
    call(Request::Define(queue("q"))).await;
    call(Request::Define(Define::Bind(binding))).await;
    let reply = call(Request::Publish(Publish::new(name("amq.direct"), name("unbound"), frame("x")))).await;
    assert!(matches!(&reply, Reply::Published(published) if published.routed), "{reply:?}");
}

#[tokio::test]
async fn backtracking_patterns_are_limited() {
    let f = Fixture::new();
    let body = |pattern| on(pattern, json!({ "max-length": 1 }));
    for n in 0..BACKTRACKING_POLICIES_MAX {
        f.set(&n.to_string(), body("^(?!x)")).await;
    }
    for pattern in ["(?<=a)b", r"(a)\1", "(?>a)b", "a++b"] {
        let result = f.policies.put(parse(PolicyKind::Operator, "extra", &body(pattern))).await;
        assert!(matches!(result, Err(PolicyError::Broker(BrokerError::Limit { .. }))), "{pattern}");
    }
    assert!(!f.set("0", body("^(?!y)")).await, "a replacement does not count twice");
    assert!(f.set("linear", body(r"(?i)^(a|b)+\.\d*$")).await);
}

#[test]
fn errors_name_the_invalid_field_and_value() {
    let valid = || json!({ "max-length": 1 });
    for (body, expected) in [
        (json!([]), "invalid policy []"),
        (json!({ "definition": valid() }), "invalid pattern null"),
        (on("(", valid()), "invalid pattern \"(\""),
        (json!({ "pattern": "", "definition": valid(), "priority": "1" }), "invalid priority \"1\""),
        (json!({ "pattern": "", "definition": valid(), "apply_to": "jobs" }), "invalid apply-to \"jobs\""),
        (on("", json!({})), "invalid definition {}"),
        (on("", json!({ "ha-params": "x".repeat(20_000) })), "at most 16384 bytes"),
        (on("", json!({ "x-max-length": 1 })), "invalid policy key \"x-max-length\""),
        (on("", json!({ "max-length": -1 })), "invalid max-length -1"),
        (on("", json!({ "message-ttl": 1.5 })), "invalid message-ttl 1.5"),
        (on("", json!({ "expires": 0 })), "invalid expires 0"),
        (on("", json!({ "delivery-limit": 1_u64 << 32 })), "invalid delivery-limit 4294967296"),
        (on("", json!({ "overflow": "drop" })), "invalid overflow \"drop\""),
        (on("", json!({ "max-age": 7 })), "invalid max-age 7"),
        (on("", json!({ "max-age": "9999999999999Y" })), "invalid max-age \"9999999999999Y\""),
        (on("", json!({ "dead-letter-exchange": 1 })), "invalid dead-letter-exchange 1"),
    ] {
        let error = Policy::from_json(PolicyKind::Regular, "p", &body).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
    let reroutes = on("", json!({ "dead-letter-exchange": "x" }));
    let error = Policy::from_json(PolicyKind::Operator, "p", &reroutes).expect_err("refused").to_string();
    assert!(error.starts_with("invalid operator policy key \"dead-letter-exchange\""), "{error}");
    assert!(Policy::from_json(PolicyKind::Regular, "", &on("", valid())).is_err());
}

#[test]
fn keys_without_effect_are_reported() {
    let definition = json!({ "delivery-limit": 3, "ha-mode": "all", "max-length": 1, "queue-mode": "lazy" });
    let body = json!({ "pattern": "", "apply-to": "classic_queues", "definition": definition });
    let policy = parse(PolicyKind::Regular, "p", &body);
    assert_eq!(policy.ignored_keys(), ["delivery-limit", "ha-mode", "queue-mode"]);
    assert_eq!(parse(PolicyKind::Regular, "p", &policy.to_json()), policy);
}
