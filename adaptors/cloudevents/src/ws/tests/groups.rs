//! Tests of consumer groups and slow consumer policies.

use framegate_broker::{Define, Distribution, Kind, Query, SlowConsumerPolicy};

use super::*;

fn missing() -> BrokerError {
    BrokerError::NotFound { kind: Kind::Group, name: Name::from_static("g"), vhost: Name::from_static("/") }
}

#[test]
fn missing_group_is_created_and_joined() {
    let mut client = Harness::ready();
    client.send(&json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "group": "g", "member": "m", "ack": "explicit",
        "credit": 2, "filters": [{"exact": {"type": "a"}}]}));
    let (id, request) = client.request();
    assert!(matches!(request, Request::Query(Query::Group { .. })), "{request:?}");
    client.effect(Effect::Reply(id, Err(missing())));
    let (id, request) = client.request();
    let Request::Define(Define::Group(spec)) = request else { panic!("{request:?}") };
    assert_eq!((spec.name.as_str(), spec.distribution), ("g", Distribution::Filtered));
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    let (id, request) = client.request();
    let Request::ConsumeGroup(consume, member) = request else { panic!("{request:?}") };
    assert_eq!((consume.queue.as_str(), consume.prefetch, consume.auto_ack), ("t", Some(2), false));
    assert_eq!((member.name.as_deref(), member.filter.is_some()), (Some("m"), true));
    assert!(client.messages().is_empty(), "no response before the consumer starts");
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    assert_eq!(client.message(), json!({"op": "ok", "id": 1, "sub": "s"}));
    client.effect(delivery(consume.consumer, 7));
    assert_eq!(client.message()["ackId"], "a7");
    client.send(&json!({"op": "nack", "id": 2, "sub": "s", "ackIds": ["a7"]}));
    assert!(matches!(client.request().1, Request::Settle(_)), "group deliveries are leased");
}

#[test]
fn failed_or_cancelled_join_frees_the_name() {
    let mut client = Harness::ready();
    for _ in 0..2 {
        client.send(
            &json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "mode": "pop", "group": "g"}),
        );
        let (id, _) = client.request();
        client.effect(Effect::Reply(id, Err(missing())));
        let (id, _) = client.request();
        client.effect(Effect::Reply(id, Err(BrokerError::Limit { what: "groups per vhost", max: 1 })));
        assert_eq!(client.message()["code"], "limit");
    }
    client.send(&json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "mode": "pop", "group": "g"}));
    let (id, _) = client.request();
    client.send(&json!({"op": "unsubscribe", "id": 2, "sub": "s"}));
    client.out.requests.clear();
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    let responses: Vec<_> = client.messages().iter().map(|m| m["op"].clone()).collect();
    assert_eq!((responses, client.out.requests.len()), (vec![json!("error"), json!("ok")], 0));
}

#[test]
fn slow_consumer_policy_is_passed_to_the_driver() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({"slow": "drop_oldest", "buffer": 5}));
    assert_eq!(client.out.slow, [(consumer, SlowConsumerPolicy::DropsOldest(5))]);
    let mut client = Harness::ready();
    client.subscribe_topic(&json!({"slow": "disconnect"}));
    assert!(client.out.slow.is_empty());
}
