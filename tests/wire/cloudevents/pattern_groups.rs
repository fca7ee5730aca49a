//! Consumer groups that follow a pattern.

use framegate_broker::BACKLOG_TOPIC_PREFIX;
use harness::messagex::MessageX;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const PATTERN: &str = "tenants.*.orders";
const POLL: &str = "/v1/topics/tenants.*.orders/events?group=g";
const GROUP: &str = "/topics/tenants.*.orders/groups/g";

/// Starts a server that has the group `g`, created with the further parameters in `options`.
fn start(config: &str, options: &str) -> Gateway {
    let gateway = Gateway::start_with(Options::default().config(config));
    assert_eq!(gateway.http().get(&format!("{POLL}{options}")), json!([]));
    gateway
}

fn publish(gateway: &Gateway, tenant: &str, data: &str) {
    gateway.http().publish_json(&format!("tenants.{tenant}.orders"), &json!(data)).expect_status(202);
}

/// Takes the next `count` events, and returns the topic and the data of each.
fn take(gateway: &Gateway, count: usize) -> Vec<String> {
    let next = |_| {
        let event = &gateway.http().get(&format!("{POLL}&max=1&wait=20&ack=auto"))[0];
        format!("{} {}", event["framegatetopic"], event["data"]).replace('"', "")
    };
    (0..count).map(next).collect()
}

fn lag(gateway: &Gateway) -> Value {
    gateway.admin().get(GROUP)["lag"].take()
}

fn wait_for_no_topics(gateway: &Gateway) {
    wait_until("idle topics to be deleted", || {
        (gateway.admin().get("/topics")["topics"] == json!([])).then_some(())
    });
}

#[test]
fn members_on_every_transport_share_the_events_of_new_topics() {
    let gateway = start("", "");
    let mut sse = gateway.http().subscribe(&format!("topic={PATTERN}&group=g&ack=explicit&credit=1"));
    publish(&gateway, "sse", "1");
    let event = sse.next_event().json();
    assert_eq!(event["framegatetopic"], "tenants.sse.orders");

    let mut ws = Ws::connect(&gateway.address("http"));
    let join = json!({"op": "subscribe", "sub": "s", "topic": PATTERN, "group": "g", "ack": "explicit", "credit": 1});
    assert_eq!(ws.call(join)["op"], "ok");
    publish(&gateway, "ws", "2");
    let message = ws.message();
    assert_eq!(message["event"]["framegatetopic"], "tenants.ws.orders");

    let mut tcp = MessageX::connect(&gateway.address("messagex"));
    tcp.ok("GROUP_CONSUME", json!({"topic": PATTERN, "group": "g", "prefetch": 1}));
    publish(&gateway, "tcp", "3");
    let delivery = tcp.delivery();
    assert_eq!([&delivery["routingKey"], &delivery["queueName"]], ["tenants.tcp.orders", PATTERN]);

    publish(&gateway, "two.words", "no match");
    publish(&gateway, "poll", "4");
    assert_eq!(take(&gateway, 1), ["tenants.poll.orders 4"]);
    for list in ["/groups", "/consumers", "/topics", "/bindings", "/flow", "/definitions"] {
        let shown = gateway.admin().get(list).to_string();
        assert!(!shown.contains(BACKLOG_TOPIC_PREFIX), "{list}: {shown}");
    }

    assert_eq!(lag(&gateway), 3);
    gateway.http().post("/v1/acks", json!({"acks": [event["framegateackid"]]}));
    ws.send(json!({"op": "ack", "sub": "s", "ackIds": [message["ackId"]]}));
    tcp.ack(&delivery);
    wait_until("the acks", || (lag(&gateway) == 0).then_some(()));
}

#[test]
fn events_wait_through_a_kill_and_the_default_retention_until_they_are_erased() {
    let gateway = start("[limits]\ntopic_age_ms_max = 1\ntopic_idle_ms = 1000\n", "");
    for (tenant, data) in [("a", "1"), ("erased", "2"), ("b", "3")] {
        publish(&gateway, tenant, data);
    }
    let gateway = gateway.kill_and_restart();
    wait_for_no_topics(&gateway);
    assert_eq!(lag(&gateway), 3);
    gateway.http().delete("/v1/topics/tenants.erased.orders/history");
    gateway.http().expect(404, "DELETE /v1/topics/tenants.never.orders/history", &Value::Null);
    publish(&gateway, "c", "4");
    assert_eq!(take(&gateway, 3), ["tenants.a.orders 1", "tenants.b.orders 3", "tenants.c.orders 4"]);
}

#[test]
fn a_removed_event_is_not_delivered_even_after_a_seek() {
    let gateway = start("", "");
    for (tenant, data) in [("a", "1"), ("b", "2"), ("a", "spam"), ("a", "3")] {
        publish(&gateway, tenant, data);
    }
    gateway.http().delete("/v1/topics/tenants.a.orders/history?offset=1");
    let kept = ["tenants.a.orders 1", "tenants.b.orders 2", "tenants.a.orders 3"];
    assert_eq!(take(&gateway, 3), kept);
    let gateway = gateway.kill_and_restart();
    gateway.admin().post(&format!("{GROUP}/seek"), json!({"to": "earliest"}));
    assert_eq!(take(&gateway, 3), kept);
}

#[test]
fn an_event_that_reaches_a_topic_through_another_exchange_names_that_topic() {
    let gateway = start("", "");
    gateway.admin().post("/topics", json!({"name": "tenants.a.orders"}));
    let mut tcp = MessageX::connect(&gateway.address("messagex"));
    tcp.ok("QUEUE_BIND", json!({"queueName": "tenants.a.orders", "exchangeName": "amq.fanout"}));
    for body in ["1", "spam", "2"] {
        tcp.ok("PUBLISH", json!({"exchangeName": "amq.fanout", "routingKey": "other", "body": body}));
    }
    gateway.http().delete("/v1/topics/tenants.a.orders/history?offset=1");
    assert_eq!(take(&gateway, 2), ["tenants.a.orders 1", "tenants.a.orders 2"]);
}

#[test]
fn groups_of_one_name_on_overlapping_patterns_have_their_own_events_and_filters() {
    let gateway = start("", "");
    let paid = "/v1/topics/tenants.%23/events?group=g&filter=%7B%22exact%22:%7B%22type%22:%22paid%22%7D%7D";
    assert_eq!(gateway.http().get(paid), json!([]));
    for kind in ["new", "paid"] {
        let event = json!({"specversion": "1.0", "id": kind, "source": "/s", "type": kind, "data": kind});
        gateway.http().publish("tenants.a.orders", &event).expect_status(202);
    }
    let gateway = gateway.kill_and_restart();
    gateway.http().expect(409, "GET /v1/topics/tenants.%23/events?group=g", &Value::Null);
    assert_eq!(gateway.http().get(&format!("{paid}&wait=20"))[0]["id"], "paid");
    assert_eq!(take(&gateway, 2), ["tenants.a.orders new", "tenants.a.orders paid"]);
}

#[test]
fn a_failed_event_holds_back_its_key_in_all_topics_until_it_is_a_dead_letter() {
    let gateway = start("", "&distribution=ordered&maxAttempts=1");
    for (tenant, key) in [("a", "k"), ("b", "k"), ("b", "other")] {
        let event =
            json!({"specversion": "1.0", "id": key, "source": tenant, "type": "t", "partitionkey": key});
        gateway.http().publish(&format!("tenants.{tenant}.orders"), &event).expect_status(202);
    }
    let next = || gateway.http().get(&format!("{POLL}&max=1&wait=20"))[0].take();
    let poison = next();
    assert_eq!([&poison["source"], &next()["id"]], ["a", "other"]);
    gateway.http().post("/v1/acks", json!({"nacks": [poison["framegateackid"]]}));
    let second = next();
    assert_eq!([&second["source"], &second["id"]], ["b", "k"]);
    gateway.http().post("/v1/acks", json!({"acks": [second["framegateackid"]]}));

    assert_eq!(gateway.admin().post(&format!("{GROUP}/dead-letters/resend"), Value::Null)["resent"], 1);
    assert_eq!(next()["framegatetopic"], "tenants.a.orders");
}

#[test]
fn erasing_a_topic_reaches_dead_letters_that_have_outlived_it() {
    let gateway = start("[limits]\ntopic_age_ms_max = 1\ntopic_idle_ms = 1000\n", "");
    for tenant in ["erased", "kept"] {
        publish(&gateway, tenant, "1");
        let id = gateway.http().get(&format!("{POLL}&wait=20"))[0]["framegateackid"].take();
        gateway.http().post("/v1/acks", json!({"nacks": [{"id": id, "requeue": false}]}));
    }
    wait_for_no_topics(&gateway);
    gateway.http().delete("/v1/topics/tenants.erased.orders/history");
    let page = gateway.admin().get(&format!("{GROUP}/dead-letters"));
    assert_eq!(page["count"], 1);
    assert!(page.to_string().contains("tenants.kept.orders"), "{page}");
}

#[test]
fn an_earlier_start_and_a_wildcard_inside_a_word_are_refused() {
    let gateway = start("", "&from=latest");
    for (request, detail) in [
        (format!("{POLL}&from=earliest"), "only be followed from latest"),
        (format!("{POLL}2&from=offset:0"), "only be followed from latest"),
        ("/v1/sse?topic=a.*&group=g&ack=auto&from=2020-01-01T00:00:00Z".to_owned(), "'a.*'"),
        ("/v1/topics/tenant*/events?group=g".to_owned(), "not a whole word"),
    ] {
        gateway.http().fails(&format!("GET {request}"), Value::Null, 400, detail);
    }
    let join = json!({"topic": "a.*", "group": "g", "from": "earliest"});
    let refusal = MessageX::connect(&gateway.address("messagex")).call("GROUP_CONSUME", join);
    assert!(format!("{refusal:?}").contains("only be followed from latest"), "{refusal:?}");
    assert_eq!(gateway.admin().get("/groups")["total"], 1);
}

#[test]
fn a_deleted_or_refused_group_leaves_no_topic_binding_or_event() {
    let gateway = start("[limits]\nbindings_max = 1\ntopics_max = 2\n", "");
    gateway.http().fails(&format!("GET {POLL}2"), Value::Null, 429, "bindings");
    publish(&gateway, "a", "old");
    assert_eq!(gateway.admin().get(&format!("/groups?topic={PATTERN}"))["groups"][0]["topic"], PATTERN);
    gateway.admin().delete(GROUP);
    let gateway = gateway.kill_and_restart();
    assert_eq!(gateway.admin().get("/groups")["groups"], json!([]));
    assert_eq!(gateway.http().get(POLL), json!([]));
    gateway.admin().post(&format!("{GROUP}/seek"), json!({"to": "earliest"}));
    publish(&gateway, "a", "new");
    assert_eq!(take(&gateway, 1), ["tenants.a.orders new"]);
}
