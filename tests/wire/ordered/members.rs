//! The options of members, leases, and the ways to set a key.

use std::collections::{BTreeMap, BTreeSet};

use harness::Gateway;
use harness::gateway::run;
use harness::messagex::MessageX;
use harness::websocket::Ws;
use serde_json::{Value, json};

use super::{ack, event, ids, poll};

/// Runs the command line, and returns its output.
fn command(gateway: &Gateway, line: &str) -> String {
    let url = gateway.address("http");
    let args: Vec<_> = line.split(' ').chain(["--url", &url]).collect();
    let (code, output, error) = run(&args, &[], gateway.home());
    assert_eq!(code, Some(0), "{line}: {error}");
    output
}

#[test]
fn a_retry_or_an_expired_lease_holds_back_only_its_key() {
    let gateway = Gateway::start();
    gateway.http().publish("t", &json!([event("a", 0), event("a", 1), event("b", 0), event("b", 1)]));
    let first = poll(&gateway, "distribution=ordered&from=earliest&wait=20&max=1&lease=1");
    let again = poll(&gateway, "wait=20&max=1");
    // On a busy machine, the lease may have expired before the second poll.
    let mut held = [again, poll(&gateway, "wait=20&max=1")].concat();
    held.sort_by_key(|event| event["id"].to_string());
    assert_eq!((ids(&first), ids(&held)), (vec!["a-0"], vec!["a-0", "b-0"]));

    gateway.http().expect(404, "POST /v1/acks", &json!({"acks": [first[0]["framegateackid"]]}));
    assert!(poll(&gateway, "wait=0").is_empty(), "a late ack has released its key");
    gateway
        .http()
        .post("/v1/acks", json!({"nacks": [{"id": held[0]["framegateackid"], "delay": 3_600_000}]}));
    gateway.http().post("/v1/acks", json!({"nacks": [{"id": held[1]["framegateackid"], "requeue": false}]}));
    assert_eq!(ids(&poll(&gateway, "wait=20")), ["b-1"]);
}

#[test]
fn automatic_acks_are_refused_whether_or_not_the_group_exists() {
    const REASON: &str = "'g' is ordered and requires explicit acks";
    let gateway = Gateway::start();
    let address = gateway.address("http");
    gateway.http().publish("t", &event("a", 0));
    for distribution in [Some("ordered"), None] {
        let option = distribution.map(|name| format!("&distribution={name}")).unwrap_or_default();
        for route in ["GET /v1/topics/t/events?", "GET /v1/sse?topic=t&"] {
            gateway.http().fails(&format!("{route}group=g&ack=auto{option}"), Value::Null, 400, REASON);
        }
        let query = format!("?topic=t&group=g&ack=auto{option}");
        assert!(Ws::try_connect(&address, &query, "cloudevents.json").expect("a socket").receive().is_err());
        let mut subscribe = json!({"op": "subscribe", "sub": "s", "topic": "t", "group": "g", "ack": "auto"});
        let mut consume = json!({"topic": "t", "group": "g", "autoAck": true});
        if let Some(name) = distribution {
            subscribe["distribution"] = name.into();
            consume["distribution"] = name.into();
        }
        let reply = Ws::connect(&address).call(subscribe);
        assert!(reply.to_string().contains(REASON), "{reply}");
        let reply = MessageX::connect(&gateway.address("messagex")).call("GROUP_CONSUME", consume);
        assert!(reply.is_err_and(|failure| failure.message.contains(REASON)));

        if distribution.is_some() {
            gateway.admin().expect(404, "GET /topics/t/groups/g", &Value::Null);
            assert!(poll(&gateway, "distribution=ordered&member=named").is_empty());
        }
    }
    gateway.http().fails("GET /v1/topics/t/events?group=g&distribution=sticky", Value::Null, 409, "ordered");
}

#[test]
fn an_ordered_group_skips_the_events_that_its_filter_excludes() {
    const FILTER: &str = "filter=%7B%22not%22:%7B%22suffix%22:%7B%22id%22:%221%22%7D%7D%7D";
    let gateway = Gateway::start();
    gateway.http().publish("t", &json!([event("a", 0), event("a", 1), event("a", 2)]));
    let first = poll(&gateway, &format!("distribution=ordered&from=earliest&wait=20&{FILTER}"));
    assert_eq!(ids(&first), ["a-0"]);
    ack(&gateway, &first);
    assert_eq!(ids(&poll(&gateway, &format!("wait=20&{FILTER}"))), ["a-2"]);
    gateway.http().expect(409, "GET /v1/topics/t/events?group=g", &Value::Null);
}

#[test]
fn every_publisher_can_set_the_key() {
    let gateway = Gateway::start();
    let numbered = |n| {
        let mut event = event("k", n);
        event["data"] = n.into();
        event
    };
    gateway.http().publish("t", &numbered(0));
    let required = [("ce-specversion", "1.0"), ("ce-id", "binary"), ("ce-source", "/t"), ("ce-type", "t")];
    let binary = gateway.http().headers(&required).header("ce-partitionkey", "k");
    binary.publish_json("t", &json!(1)).expect_status(202);
    gateway.http().header("ce-partitionkey", "k").publish_json("t", &json!(2)).expect_status(202);
    let op = json!({"op": "publish", "topic": "t", "event": numbered(3)});
    assert_eq!(Ws::connect(&gateway.address("http")).call(op)["op"], "ok");
    for (n, header) in [(4, "ce-partitionkey"), (5, "partitionkey")] {
        let publish = json!({"topic": "t", "body": n, "headers": {header: "k"}});
        MessageX::connect(&gateway.address("messagex")).ok("TOPIC_PUBLISH", publish);
    }
    command(&gateway, "pub t 6 --partition-key k");
    command(&gateway, "pub t 7 --header partitionkey=k");

    // An event without a key waits for no other, so each poll ends with the one that was published for it.
    for n in 0..8 {
        gateway.http().publish_json("t", &json!("no key")).expect_status(202);
        let mut events = Vec::new();
        while events.len() < 2 {
            let batch = poll(&gateway, "distribution=ordered&from=earliest&wait=20");
            assert!(!batch.is_empty(), "event {n}: {events:?}");
            events.extend(batch);
        }
        let keyed = events.iter().filter(|event| event["partitionkey"] == "k");
        let numbers: Vec<_> = keyed.map(|event| event["data"].as_u64()).collect();
        assert_eq!((numbers, events.len()), (vec![Some(n)], 2), "{events:?}");
        ack(&gateway, &events);
    }
}

#[test]
fn the_command_line_joins_a_group() {
    let gateway = Gateway::start();
    gateway.http().publish("t", &json!([event("a", 0), event("a", 1), event("b", 0), event("a", 2)]));
    let output = command(&gateway, "sub t --group g --distribution ordered --from earliest --count 3")
        + &command(&gateway, "sub t --group g --count 1");
    let events: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(ids(&events), ["a-0", "b-0", "a-1", "a-2"]);
    assert_eq!(gateway.admin().get("/topics/t/groups/g")["lag"], 0);
    let (code, _, error) = run(&["sub", "t", "u", "--group", "g"], &[], gateway.home());
    assert!(code == Some(2) && error.contains("--group requires one topic"), "{error}");
}

#[test]
fn a_sticky_group_gives_a_key_to_one_member_that_polls() {
    const MEMBERS: [&str; 3] = ["a", "b", "c"];
    let gateway = Gateway::start();
    let poll_as = |member| poll(&gateway, &format!("distribution=sticky&member={member}&max=5"));
    assert!(MEMBERS.into_iter().all(|member| poll_as(member).is_empty()));
    let events = (0..4).flat_map(|n| (0..24).map(move |key| event(&format!("k{key}"), n)));
    gateway.http().publish("t", &Value::from_iter(events));

    let mut owners = BTreeMap::new();
    let mut received = 0;
    harness::wait_until("all events", || {
        for member in MEMBERS {
            let events = poll_as(member);
            for event in &events {
                assert_eq!(
                    *owners.entry(event["partitionkey"].to_string()).or_insert(member),
                    member,
                    "{event}"
                );
            }
            received += events.len();
            if !events.is_empty() {
                ack(&gateway, &events);
            }
        }
        (received == 4 * 24).then_some(())
    });
    assert_eq!(BTreeSet::from_iter(owners.into_values()), MEMBERS.into());
}
