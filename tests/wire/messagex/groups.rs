//! Consumer groups.

use harness::Gateway;
use harness::messagex::MessageX;
use serde_json::{Value, json};

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

fn join(gateway: &Gateway, options: Value) -> MessageX {
    let mut member = connect(gateway);
    member.ok("GROUP_CONSUME", options);
    member
}

#[test]
fn members_share_the_events_and_inherit_those_of_a_member_that_leaves() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway);
    for body in 0..3 {
        publisher.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": body}));
    }
    let options = json!({"topic": "t", "group": "g", "from": "earliest", "prefetch": 1, "consumerTag": "c"});
    let mut leaving = join(&gateway, options.clone());
    assert_eq!(leaving.delivery()["body"], 0);
    let mut staying = join(&gateway, options.clone());
    let second = staying.delivery();
    assert_eq!((&second["body"], &second["queueName"]), (&json!(1), &json!("t")));
    staying.ack(&second);
    let third = staying.delivery();
    staying.ack(&third);
    drop(leaving);
    let first = staying.delivery();
    assert_eq!((&third["body"], &first["body"], &first["redelivered"]), (&json!(2), &json!(0), &json!(true)));
    staying.ack(&first);
    staying.ok("CANCEL", json!({"consumerTag": "c"}));

    // The group keeps its position, whatever a later member's `from` says.
    publisher.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": 3}));
    let mut returning = join(&gateway, options);
    assert_eq!(returning.delivery()["body"], 3);
    gateway.admin().delete("/topics/t/groups/g");
    assert_eq!(returning.event()["event"], "CONSUMER_CANCELLED");
}

#[test]
fn a_publish_behind_the_first_join_reaches_the_group() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect_with_lines(&gateway.address("messagex"));
    let join = json!({"command": "GROUP_CONSUME", "payload": {"topic": "t", "group": "g", "autoAck": true}});
    let publish = json!({"command": "TOPIC_PUBLISH", "payload": {"topic": "t", "body": 1}});
    client.write_frame(format!("{join}\n{publish}").as_bytes()).expect("write");
    assert_eq!(client.delivery()["body"], 1);
}

#[test]
fn http_and_raw_tcp_share_a_filtered_group() {
    let gateway = Gateway::start();
    let filter = json!({"exact": {"type": "paid"}});
    let mut member = join(&gateway, json!({"topic": "t", "group": "g", "filter": filter, "prefetch": 1}));
    for (kind, body) in [("new", 1), ("paid", 2), ("new", 3), ("paid", 4)] {
        member.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": body, "properties": {"type": kind}}));
    }
    assert_eq!(member.delivery()["body"], 2);
    let query = "group=g&wait=20&filter=%7B%22exact%22:%7B%22type%22:%22paid%22%7D%7D";
    assert_eq!(gateway.http().get(&format!("/v1/topics/t/events?{query}"))[0]["data"], 4);

    // A failed join releases its tag, so each attempt gets its own error.
    for (field, value) in [
        ("filter", json!({"exact": {"type": "new"}})),
        ("filter", Value::Null),
        ("distribution", json!("sticky")),
    ] {
        let options = json!({"topic": "t", "group": "g", "consumerTag": "c", field: value});
        assert_eq!(member.fails("GROUP_CONSUME", options), "PRECONDITION_FAILED", "{field}");
    }
}

#[test]
fn a_sticky_group_gives_a_key_to_one_member() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for name in ["a", "b"] {
        let options = json!({"topic": "t", "group": "g", "distribution": "sticky", "member": name, "consumerTag": name});
        client.ok("GROUP_CONSUME", options);
    }
    let tags: Vec<Value> = (0..4)
        .map(|body| {
            client.ok(
                "TOPIC_PUBLISH",
                json!({"topic": "t", "body": body, "headers": {"ce-partitionkey": "k"}}),
            );
            client.delivery()["consumerTag"].clone()
        })
        .collect();
    assert!(tags.iter().all(|tag| *tag == tags[0]), "{tags:?}");
}
