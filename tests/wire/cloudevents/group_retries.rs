//! The delivery limit, retry schedule and dead letters of consumer groups.

use harness::client::column;
use harness::gateway::run;
use harness::messagex::MessageX;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

const GROUP: &str = "/topics/t/groups/g";

fn publish(gateway: &Gateway, topic: &str, id: &str) {
    let event =
        json!({"specversion": "1.0", "id": id, "source": "/t", "type": "t", "partitionkey": "k", "data": id});
    gateway.http().publish(topic, &event).expect_status(202);
}

/// Waits for the next event of the group `g`.
fn next(gateway: &Gateway, topic: &str) -> Value {
    gateway.http().get(&format!("/v1/topics/{topic}/events?group=g&from=latest&max=1&wait=20"))[0].take()
}

fn nack(gateway: &Gateway, event: &Value, requeue: bool) {
    let nacks = json!({"nacks": [{"id": event["framegateackid"], "requeue": requeue}]});
    assert_eq!(gateway.http().post("/v1/acks", nacks)["settled"], 1);
}

fn wait_for_dead_letters(gateway: &Gateway, group: &str, count: u64) -> Value {
    wait_until("the dead letters", || {
        Some(gateway.admin().get(&format!("{group}/dead-letters"))).filter(|page| page["count"] == count)
    })
}

fn cli(gateway: &Gateway, arguments: &[&str]) -> String {
    let (code, output, error) =
        run(arguments, &[("FRAMEGATE_URL", &*gateway.address("http"))], gateway.home());
    assert_eq!(code, Some(0), "{arguments:?}: {error}");
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn every_transport_sets_the_retries_of_a_new_group_and_refuses_others() {
    let gateway = Gateway::start();
    let http = gateway.http();
    http.get("/v1/topics/t/events?group=poll&maxAttempts=3&scheduleMs=10,20");
    let _sse = http.subscribe("topic=t&group=sse&ack=explicit&maxAttempts=3&scheduleMs=10&scheduleMs=20");
    let mut ws = Ws::connect(&gateway.address("http"));
    let mut subscribe = |sub: &str, attempts: u64, schedule: Value| {
        ws.call(json!({"op": "subscribe", "sub": sub, "topic": "t", "group": "ws", "ack": "explicit",
            "maxAttempts": attempts, "scheduleMs": schedule}))["op"]
            .take()
    };
    assert_eq!(subscribe("a", 3, json!([10, 20])), "ok");
    assert_eq!(subscribe("b", 4, json!([10, 20])), "error");
    assert_eq!(subscribe("c", 3, json!([])), "error");
    let mut tcp = MessageX::connect(&gateway.address("messagex"));
    let options =
        |schedule: Value| json!({"topic": "t", "group": "tcp", "maxAttempts": 3, "scheduleMs": schedule});
    tcp.ok("GROUP_CONSUME", options(json!([10, 20])));
    assert_eq!(tcp.fails("GROUP_CONSUME", options(json!([10]))), "PRECONDITION_FAILED");
    assert_eq!(tcp.fails("GROUP_CONSUME", options(json!("10"))), "VALIDATION_ERROR");

    let poll = |query: &str| format!("GET /v1/topics/t/events?group=poll&{query}");
    http.fails(&poll("maxAttempts=4"), Value::Null, 409, "maxAttempts");
    http.fails(&poll("maxAttempts=0"), Value::Null, 400, "maxAttempts");
    http.fails(&poll("scheduleMs=1s"), Value::Null, 400, "1s");
    http.fails(&poll("scheduleMs=604800001"), Value::Null, 400, "604800001");
    http.fails("GET /v1/sse?topic=t&maxAttempts=3", Value::Null, 400, "requires a group");

    let gateway = gateway.kill_and_restart();
    let groups = gateway.admin().get("/groups")["groups"].take();
    assert_eq!(column(&groups, "max_attempts"), json!([3, 3, 3, 3]));
    assert_eq!(column(&groups, "schedule_ms"), json!([[10, 20], [10, 20], [10, 20], [10, 20]]));
    gateway.admin().fails("PATCH /topics/t/groups/poll", json!({"max_attempts": 101}), 400, "101");
    let changed = cli(&gateway, &["groups", "set", "t", "poll", "--max-attempts", "unlimited"]);
    assert_eq!(changed, "max attempts unlimited retry schedule 10ms, 20ms");
    gateway.http().get("/v1/topics/t/events?group=poll&maxAttempts=3");
    assert_eq!(gateway.admin().get("/topics/t/groups/poll")["max_attempts"], Value::Null);
}

#[test]
fn a_poison_event_releases_its_key_and_is_resent_to_its_group_alone() {
    let gateway = Gateway::start();
    gateway.http().get("/v1/topics/t/events?group=g&distribution=ordered&maxAttempts=2&scheduleMs=1");
    gateway.http().get("/v1/topics/t/events?group=other");
    publish(&gateway, "t", "poison");
    publish(&gateway, "t", "next");
    nack(&gateway, &next(&gateway, "t"), true);
    let last = next(&gateway, "t");
    assert_eq!((&last["id"], &last["framegateattempt"]), (&json!("poison"), &json!(2)));
    assert_eq!(gateway.http().get("/v1/topics/t/events?group=g&wait=1"), json!([]));
    let shown = cli(&gateway, &["groups", "show", "t", "g"]);
    assert!(shown.contains("blocked keys 1 distribution ordered max attempts 2"), "{shown}");
    assert!(shown.contains("next attempt k 0 1 1"), "{shown}");
    nack(&gateway, &last, true);
    let following = next(&gateway, "t");
    assert_eq!(following["id"], "next");
    gateway.http().post("/v1/acks", json!({"acks": [following["framegateackid"]]}));

    let gateway = gateway.kill_and_restart();
    let letter = wait_for_dead_letters(&gateway, GROUP, 1)["dead_letters"][0].take();
    assert_eq!((&letter["reason"], &letter["attempts"]), (&json!("delivery_limit"), &json!(2)));
    assert_eq!(letter["message"]["attributes"]["id"], "poison");
    let listed = cli(&gateway, &["groups", "dead-letters", "t", "g"]);
    assert!(listed.ends_with("delivery_limit 2 t k poison \"poison\" 1 dead letter, 0 evicted"), "{listed}");
    assert!(cli(&gateway, &["problems"]).contains("group_dead_letters"));
    assert_eq!(gateway.metrics().sum("framegate_group_dead_letters"), 1.0);
    assert_eq!(gateway.metric("framegate_groups_lag_events"), 2.0, "only the other group is behind");

    assert_eq!(cli(&gateway, &["groups", "resend", "t", "g"]), "resending 1 dead letter");
    let gateway = gateway.kill_and_restart();
    let resent = next(&gateway, "t");
    assert_eq!((&resent["id"], &resent["framegateattempt"]), (&json!("poison"), &json!(1)));
    assert_eq!(resent["data"], "poison");
    assert_eq!(gateway.admin().get("/topics/t/groups/other")["lag"], 2);
    assert_eq!(column(&gateway.admin().get("/topics/t/messages")["messages"], "seq"), json!([0, 1]));
    assert!(!cli(&gateway, &["problems"]).contains("group_dead_letters"));

    nack(&gateway, &resent, false);
    assert_eq!(wait_for_dead_letters(&gateway, GROUP, 1)["dead_letters"][0]["reason"], "rejected");
    assert_eq!(cli(&gateway, &["groups", "discard", "t", "g"]), "removed 1 dead letter");
    assert_eq!(gateway.admin().post(&format!("{GROUP}/dead-letters/resend"), Value::Null)["resent"], 0);
}

#[test]
fn removing_an_event_reaches_its_dead_letter_and_its_resent_copy() {
    let gateway = Gateway::start();
    for (source, topic) in [("t", "t"), ("p.*", "p.1")] {
        let group = format!("/topics/{source}/groups/g");
        gateway.http().get(&format!("/v1/topics/{source}/events?group=g"));
        for id in ["dead", "resent", "kept", "cleared"] {
            publish(&gateway, topic, id);
            nack(&gateway, &next(&gateway, source), false);
        }
        wait_for_dead_letters(&gateway, &group, 4);
        let first = gateway.admin().get(&format!("{group}/dead-letters?max=3"));
        let rest = gateway.admin().get(&format!("{group}/dead-letters?after={}", first["next"]));
        assert_eq!(column(&column(&rest["dead_letters"], "message"), "keys"), json!([[topic]]));

        gateway.admin().delete(&format!("/topics/{topic}/messages/0"));
        assert_eq!(gateway.admin().post(&format!("{group}/dead-letters/resend"), Value::Null)["resent"], 3);
        gateway.admin().delete(&format!("/topics/{topic}/messages/1"));
        let kept = next(&gateway, source);
        assert_eq!((&kept["id"], &kept["framegatetopic"]), (&json!("kept"), &json!(topic)));
        nack(&gateway, &kept, false);
        wait_for_dead_letters(&gateway, &group, 1);

        gateway.admin().delete(&format!("/topics/{topic}/messages"));
        let status = gateway.admin().get(&group);
        assert_eq!((&status["lag"], &status["dead_letters"]), (&json!(0), &json!(0)), "{source}");
    }
}
