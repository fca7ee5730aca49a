//! The events under `$presence`, from which a backend learns who joins and leaves.

use std::collections::BTreeSet;
use std::sync::Arc;

use framegate_broker::{
    BindTarget, BindingSpec, Broker, Config, ConsumerId, Define, Fetch, Name, Principal, QueueSpec, Reply,
    Request, Subscribe, feed,
};
use framegate_storage_memory::MemoryStore;
use harness::Gateway;
use harness::peers::mqtt::v5;
use harness::receiver::Receiver;
use harness::sse::Sse;
use serde_json::{Value, json};

use super::presence::{BACKEND, options, sse, stomp, token, token_with_info, websocket};
use crate::webhooks::subscriptions::ALLOW_LOOPBACK;

const ROOMS: &str = "read:topic:rooms.*";
const VISIT: [&str; 4] = ["occupied", "join", "leave", "vacated"];

#[track_caller]
fn assert_event(event: &Value, change: &str, topic: &str) {
    assert_eq!(event["type"], format!("framegate.presence.{change}"), "{event}");
    assert_eq!([&event["subject"], &event["data"]["topic"]], [topic, topic]);
}

#[track_caller]
fn expect(stream: &mut Sse, changes: &[&str], topic: &str) {
    for change in changes {
        assert_event(&stream.next_event().json(), change, topic);
    }
}

#[test]
fn subscribers_of_every_protocol_cause_presence_events() {
    let gateway = Gateway::start_with(options("anonymous_read = ['rooms.public']"));
    let ann = token("ann", "Ann", ROOMS);
    let observer = token("observer", "", ROOMS);
    let mut events = sse(&gateway, &observer, "topic=$presence.rooms.*");
    let mut over_mqtt = v5("observer").with_login("backend", &observer).open(&gateway);
    over_mqtt.subscribe("$presence/rooms/+", 0);

    drop(sse(&gateway, &ann, "topic=rooms.sse"));
    expect(&mut events, &VISIT, "rooms.sse");
    assert_eq!(over_mqtt.take().topic, "$presence/rooms/sse");
    let mut socket = websocket(&gateway, &ann);
    socket.subscribe("first", "rooms.ws");
    socket.subscribe("second", "rooms.ws");
    drop(socket);
    expect(&mut events, &VISIT, "rooms.ws");
    stomp(&gateway, &ann).call("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/rooms.stomp")], b"");
    expect(&mut events, &VISIT, "rooms.stomp");

    // A stored session is present only while it is connected.
    let connect = v5("phone").stored().with_login("backend", &ann);
    let mut phone = connect.open(&gateway);
    for filter in ["rooms/+", "rooms/mqtt", "rooms/mqtt"] {
        phone.subscribe(filter, 1);
    }
    phone.disconnect();
    expect(&mut events, &VISIT, "rooms.mqtt");
    let mut phone = connect.resume(&gateway);
    phone.unsubscribe("rooms/mqtt");
    expect(&mut events, &VISIT, "rooms.mqtt");

    drop(sse(&gateway, "", "topic=rooms.public"));
    expect(&mut events, &["occupied", "vacated"], "rooms.public");
}

#[test]
fn a_webhook_of_an_ordinary_user_takes_presence_events() {
    let gateway = Gateway::start_with(options(ALLOW_LOOPBACK));
    let receivers = ["$presence.rooms.*", "$presence.rooms.a"].map(|topic| {
        let receiver = Receiver::start();
        let webhook = json!({"config": {"topic": topic}, "sink": receiver.url()});
        gateway.http().token(&token("app", "", ROOMS)).ok("POST /v1/subscriptions", &webhook);
        receiver
    });
    let info = json!({"avatar": "/ann.png"});
    drop(sse(&gateway, &token_with_info("ann", "Ann", ROOMS, &info), "topic=rooms.a"));
    for receiver in receivers {
        let mut events = VISIT.map(|_| receiver.post().json());
        // A webhook's requests may overlap, and ids increase.
        events.sort_by_key(|event| event["id"].to_string());
        events.iter().zip(VISIT).for_each(|(event, change)| assert_event(event, change, "rooms.a"));
        assert_eq!(
            events[2]["data"],
            json!({"topic": "rooms.a", "user": "jwt:ann", "name": "Ann", "info": info})
        );
    }
}

#[test]
fn a_route_takes_presence_events_including_the_leaves_of_a_shutdown() {
    let gateway = Gateway::start_with(options(""));
    for (from, to) in [("topic:$presence.rooms.*", "queue:all"), ("topic:$presence.rooms.a", "topic:log")] {
        gateway.admin().token(BACKEND).post("/routes", json!({"from": from, "to": to}));
    }
    let _ann = sse(&gateway, &token("ann", "", ROOMS), "topic=rooms.a");
    let gateway = gateway.restart();
    for query in ["queue=all&ack=auto", "topic=log&from=earliest"] {
        expect(&mut sse(&gateway, BACKEND, query), &VISIT, "rooms.a");
    }
}

#[test]
fn presence_events_reach_only_readers_who_ask_for_them_and_may_see_the_users() {
    let gateway = Gateway::start_with(options("anonymous_read = ['rooms.#']"));
    gateway.admin().token(BACKEND).post("/queues", json!({"name": "all"}));
    gateway
        .admin()
        .token(BACKEND)
        .post("/bindings", json!({"exchange": "amq.topic", "queue": "all", "key": "#"}));
    let without_events = [
        sse(&gateway, BACKEND, "topic=%23"),
        sse(&gateway, BACKEND, "queue=all&ack=auto"),
        sse(&gateway, "", "topic=rooms.*&topic=$presence.%23"),
    ];
    let mut reader = sse(&gateway, &token("ann", "", ROOMS), "topic=$presence.%23");
    let _present = ["topic=secret", "topic=rooms.a"].map(|query| sse(&gateway, BACKEND, query));
    expect(&mut reader, &["occupied", "join"], "rooms.a");
    gateway.http().token(BACKEND).post("/v1/topics/rooms.a/events", json!("first"));
    for mut stream in without_events {
        assert_eq!(stream.next_event().json()["data"], "first");
    }
    assert_eq!(gateway.http().fetch("/v1/sse?topic=$presence.rooms.*").status, 401);
}

#[test]
fn untrusted_readers_get_no_presence_events() {
    let listener = "[listeners.mqtt]\naddr = '127.0.0.1:0'\nanonymous_user = 'backend'";
    let gateway = Gateway::start_with(options(listener));
    let browser = token("bob", "", "subscribe:topic:# read:topic:other");
    let mut socket = websocket(&gateway, &browser);
    let mut devices = [v5("").with_login("", &browser), v5("")].map(|connect| connect.open(&gateway));
    for topic in ["$presence.rooms.a", "$presence.rooms.*"] {
        assert_eq!(gateway.http().token(&browser).fetch(&format!("/v1/sse?topic={topic}")).status, 403);
        assert_eq!(socket.call(json!({"op": "subscribe", "sub": "s", "topic": topic}))["status"], 403);
        let filter = topic.replace('.', "/").replace('*', "+");
        for device in &mut devices {
            assert_eq!(device.try_subscribe(&[(&filter, 0)], &[]).payload, [0x87], "{filter}");
        }
    }

    let mut events = sse(&gateway, &browser, "topic=$presence.%23");
    let _present = ["topic=rooms.a", "topic=other"].map(|query| sse(&gateway, BACKEND, query));
    expect(&mut events, &["occupied", "join"], "other");
}

#[test]
fn not_even_an_administrator_can_publish_a_presence_event() {
    let gateway = Gateway::start_with(options(""));
    let mut events = sse(&gateway, BACKEND, "topic=$presence.%23");
    let binding = json!({"exchange": "amq.fanout", "to_exchange": "amq.topic", "key": ""});
    gateway.admin().token(BACKEND).ok("POST /bindings", &binding);
    for key in ["$presence.rooms.a", "$presence"] {
        for path in [format!("/v1/topics/{key}/events"), format!("/v1/exchanges/amq.topic/events?key={key}")]
        {
            assert_eq!(
                gateway.http().token(BACKEND).send(&format!("POST {path}"), &json!(1)).status,
                403,
                "{path}"
            );
        }
        let indirect = gateway
            .http()
            .token(BACKEND)
            .send(&format!("POST /v1/exchanges/amq.fanout/events?key={key}"), &json!(1));
        assert_eq!(indirect.json()["code"], "unroutable");
        let declared = gateway.admin().token(BACKEND).send("POST /topics", &json!({"name": key})).text();
        assert!(declared.contains("is reserved"), "{declared}");
    }
    drop(sse(&gateway, BACKEND, "topic=rooms.b"));
    expect(&mut events, &VISIT, "rooms.b");
}

/// Uses the broker's subscriptions without sockets. An event beyond the memory budget would be missing.
#[tokio::test]
async fn ten_thousand_users_who_leave_at_once_cause_as_many_events() {
    const USERS: usize = 10_000;
    let name = |text: &str| Name::new(text).expect("a name");
    let vhost = name("/");
    let backend = Principal::unrestricted(name("backend"));
    let store = Arc::new(MemoryStore::new());
    let config = Config { vhosts: vec![vhost.clone()], ..Config::default() };
    let broker = Broker::start(store, config).expect("a broker");
    let largest_info = json!({"a": "x".repeat(1016)});
    let mut subscriptions = Vec::new();
    for number in 0..USERS {
        let mut user = Principal::unrestricted(name(&format!("user{number}")));
        user.set_presence_info(&largest_info).expect("a valid object");
        let request = Subscribe::new([name("rooms.a")], feed::From::Latest);
        subscriptions.push(broker.subscribe(&user, &vhost, request).await.expect("a subscription"));
    }
    let page = broker.present_users(&backend, &vhost, &name("rooms.a"), None, 1000);
    assert_eq!((page.total, page.users.len(), page.next.is_some()), (USERS, 256, true));

    let queue = QueueSpec { name: name("left"), durable: true, ..QueueSpec::default() };
    let binding = BindingSpec {
        exchange: name("amq.topic"),
        target: BindTarget::Queue(name("left")),
        key: name("$presence.rooms.*"),
        arguments: Default::default(),
    };
    for define in [Define::Queue(queue), Define::Bind(binding)] {
        broker.call(&backend, &vhost, Request::Define(define)).await.expect("a definition");
    }
    drop(subscriptions);

    let mut frames = Vec::new();
    while frames.len() <= USERS {
        let fetch = Fetch {
            consumer: ConsumerId(0),
            queue: name("left"),
            max: 100,
            wait_ms: 30_000,
            auto_ack: true,
            lease_ms: None,
            tokens: false,
        };
        match broker.call(&backend, &vhost, Request::Fetch(fetch)).await {
            Ok(Reply::Fetched { messages, .. }) if !messages.is_empty() => {
                frames.extend(messages.into_iter().map(|message| message.frame));
            }
            other => panic!("{other:?} after {} events", frames.len()),
        }
    }
    assert_eq!(frames.pop().expect("an event").attr("type"), Some("framegate.presence.vacated"));
    assert!(frames.iter().all(|frame| frame.attr("type") == Some("framegate.presence.leave")));
    let distinct: BTreeSet<_> = frames.iter().map(|frame| frame.data().to_vec()).collect();
    assert_eq!((frames.len(), distinct.len()), (USERS, USERS));
    broker.stop().await.expect("a clean stop");
}

#[test]
fn a_user_who_returns_within_the_leave_delay_stays_present() {
    let start =
        |delay: &str| Gateway::start_with(options(&format!("[presence]\nleave_delay_ms = '{delay}'")));
    let ann = token("ann", "Ann", ROOMS);
    let gateway = start("1m");
    let mut events = sse(&gateway, BACKEND, "topic=$presence.rooms.*");
    let mut page = websocket(&gateway, &ann);
    page.subscribe("s", "rooms.a");
    page.call(json!({"op": "unsubscribe", "sub": "s"}));
    let present = gateway.http().token(BACKEND).get("/v1/topics/rooms.a/presence");
    assert_eq!(present["users"][0]["user"], "jwt:ann");
    let _reloaded = sse(&gateway, &ann, "topic=rooms.a");
    let _other = sse(&gateway, &ann, "topic=rooms.b");
    expect(&mut events, &["occupied", "join"], "rooms.a");
    expect(&mut events, &["occupied", "join"], "rooms.b");

    let gateway = start("50ms");
    let mut events = sse(&gateway, BACKEND, "topic=$presence.rooms.*");
    drop(sse(&gateway, &ann, "topic=rooms.a"));
    expect(&mut events, &VISIT, "rooms.a");
}
