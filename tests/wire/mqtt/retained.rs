//! Retained messages.

use std::collections::{BTreeMap, BTreeSet};

use harness::peers::mqtt::*;
use serde_json::json;

use super::{NONE, VERSIONS, numbers, start, subscriber};

fn flags(client: &mut Mqtt) -> Vec<(String, bool)> {
    client.take_all().iter().map(|message| (message.body(), message.retain)).collect()
}

#[test]
fn new_subscription_finds_the_last_retained_message() {
    let gateway = start("");
    for version in VERSIONS {
        let mut live = subscriber(&gateway, &version(""), "t", 1);
        let mut publisher = version("").open(&gateway);
        publisher.publish(&message("t", "old").retained());
        publisher.publish(&message("t", "new").retained().with_qos(2));
        publisher.publish(&message("t", "passing"));
        for qos in [0, 1, 2] {
            let [found] = &subscriber(&gateway, &version(""), "t", qos).take_all()[..] else {
                panic!("not one")
            };
            assert_eq!((found.body().as_str(), found.retain, found.qos), ("new", true, qos));
        }
        publisher.publish(&message("t", "").retained());
        assert_eq!(subscriber(&gateway, &version(""), "#", 1).bodies(), NONE);
        assert_eq!(flags(&mut live), ["old", "new", "passing", ""].map(|body| (body.to_owned(), false)));
    }
}

#[test]
fn options_decide_which_retained_messages_and_flags_are_sent() {
    let gateway = start("");
    let mut publisher = v5("").open(&gateway);
    publisher.publish(&message("t", "x").retained());
    for (options, expected) in [(0, [1, 1]), (RETAINED_IF_NEW, [1, 0]), (NO_RETAINED, [0, 0])] {
        let mut client = v5("").open(&gateway);
        let counts = [(); 2].map(|()| {
            client.subscribe("t", options);
            client.take_all().len()
        });
        assert_eq!(counts, expected, "{options:#x}");
    }
    let mut client = subscriber(&gateway, &v5(""), "t", NO_RETAINED | RETAIN_AS_PUBLISHED);
    publisher.publish(&message("t", "kept").retained());
    publisher.publish(&message("t", "passing"));
    assert_eq!(flags(&mut client), [("kept".to_owned(), true), ("passing".to_owned(), false)]);
}

#[test]
fn suback_precedes_the_retained_messages_and_a_resumed_session_gets_none() {
    let gateway = start("");
    let connect = v3("c").stored();
    v5("").open(&gateway).publish(&message("t", "x").retained());
    let mut client = connect.open(&gateway);
    client.write(&framed(0x82, &[&[0, 1], &string("t"), &[1]]));
    client.expect(SUBACK);
    assert_eq!(client.bodies(), ["x"]);
    client.disconnect();
    assert_eq!(connect.resume(&gateway).bodies(), NONE);
}

#[test]
fn a_subscription_that_is_pipelined_behind_a_publish_gets_its_retained_message() {
    let gateway = start("");
    let subscribe = |id, filter| framed(0x82, &[&[0, id], &string(filter), &[1]]);
    for qos in [0, 1] {
        let mut publisher = v5("").open(&gateway);
        publisher.publish(&message("config", "x").retained().with_qos(qos));
        publisher.subscribe("config", 1);
        assert_eq!(publisher.bodies(), ["x"]);
        for connect in [v3(""), v3(&format!("c{qos}")).stored()] {
            let mut client = connect.open(&gateway);
            let status = message("status", "online").retained().with_qos(0).encode(false);
            client.write(&[subscribe(1, "other"), status, subscribe(2, "config")].concat());
            client.expect(SUBACK);
            client.expect(SUBACK);
            assert_eq!(client.bodies(), ["x"], "QoS {qos}");
        }
    }
}

#[test]
fn other_protocols_neither_set_nor_receive_retained_messages() {
    let gateway = start("");
    v5("").open(&gateway).publish(&message("t", "retained").retained());
    gateway.http().post("/v1/topics/t/events", json!("event"));
    assert_eq!(subscriber(&gateway, &v5(""), "t", 1).bodies(), ["retained"]);
    let history = gateway.http().get("/v1/topics/t/history");
    assert_eq!((history.as_array().map(Vec::len), &history[0]["data"]), (Some(1), &json!("event")));
}

/// A replay examines 4,096 keys per pass, and here its queue holds 10 messages.
#[test]
fn retained_set_is_larger_than_a_queue_and_a_slice() {
    const COUNT: usize = 4500;
    let gateway = start("protocols.mqtt.queued_messages_max = 10\nstorage.backend = 'memory'");
    let mut publisher = v5("").open(&gateway);
    let names = numbers(10_000..10_000 + COUNT);
    let retain = |name: &String| message(&format!("t/{name}/v"), name).retained().with_qos(0).encode(true);
    for chunk in names.chunks(100) {
        publisher.write(&chunk.iter().flat_map(retain).collect::<Vec<_>>());
        publisher.publish(&message("t/last/w", "last").retained());
    }

    let mut client = subscriber(&gateway, &v5(""), "t/+/v", 1);
    assert_eq!(names.iter().map(|_| client.take().body()).collect::<Vec<_>>(), names);
    assert_eq!(client.bodies(), NONE);
    assert_eq!(subscriber(&gateway, &v5(""), "+/+/w", 0).take().body(), "last");
}

#[test]
fn retained_set_precedes_the_live_messages_that_fit_the_queue() {
    const COUNT: usize = 13_001;
    let gateway = start("storage.backend = 'memory'");
    let mut publisher = v5("").open(&gateway);
    let retain = |name: &String| message(&format!("t/{name}"), "x").retained().encode(true);
    for names in numbers(0..COUNT).chunks(1000) {
        publisher.write(&names.iter().flat_map(retain).collect::<Vec<_>>());
        names.iter().for_each(|_| drop(publisher.expect(PUBACK)));
    }
    for (connect, expected) in [(v5(""), COUNT), (v5("c").stored(), 2500)] {
        // Few messages fit the window, so the replay is still running when the live ones arrive.
        let mut client = subscriber(&gateway, &connect.with_number(RECEIVE_MAX, 100), "#", 1);
        publisher.publish(&message("live", "first").with_qos(0));
        publisher.publish(&message("live", "second"));
        assert!((0..expected).all(|_| client.take().retain));
        let live = std::iter::repeat_with(|| client.take()).filter(|packet| !packet.retain);
        assert_eq!(live.take(2).map(|packet| packet.body()).collect::<Vec<_>>(), ["first", "second"]);
    }
}

#[test]
fn retained_message_under_a_reply_address_is_refused() {
    let gateway = start("");
    let reply = message("stomp/reply/1", "x");
    for (connect, code) in [(v3(""), 0), (v5(""), 0x90)] {
        let mut client = connect.open(&gateway);
        client.publish(&reply);
        assert_eq!(client.try_publish(&reply.clone().retained()).expect_err("refused").code, code);
    }
}

#[test]
fn replay_never_sends_an_older_value_after_a_newer_one() {
    let gateway = start("storage.backend = 'memory'");
    let mut publisher = v5("").open(&gateway);
    let names = numbers(1000..1600);
    let retain = |name: &String, body| message(&format!("t/{name}"), body).retained();
    publisher.write(&names.iter().flat_map(|name| retain(name, "old").encode(true)).collect::<Vec<_>>());
    names.iter().for_each(|_| drop(publisher.expect(PUBACK)));

    // The replay waits for this client, while the values change on both sides of its position.
    let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
    let changed = [&names[0], &names[100], &names[500]];
    changed.iter().for_each(|name| publisher.publish(&retain(name, "new")));
    let mut latest = BTreeMap::new();
    for _ in 0..names.len() + changed.len() {
        let received = client.take();
        let earlier = latest.insert(received.topic.clone(), received.body());
        assert!(earlier.is_none() || received.body() == "new", "{received:?}");
    }
    assert_eq!(latest.values().filter(|body| *body == "new").count(), changed.len());
}

#[test]
fn replay_continues_after_a_reconnect() {
    let gateway = start("protocols.mqtt.queued_messages_max = 10");
    let connect = v5("c").stored();
    let mut publisher = v5("").open(&gateway);
    let names = numbers(10..50);
    names.iter().for_each(|name| publisher.publish(&message(&format!("t/{name}"), name).retained()));
    subscriber(&gateway, &connect.clone().with_number(RECEIVE_MAX, 1), "t/+", 1).disconnect();
    let mut client = connect.resume(&gateway);
    assert_eq!(names.iter().map(|_| client.take().body()).collect::<Vec<_>>(), names);
}

/// Retains `old` under more topics than a replay queues at once.
fn retain_many(gateway: &harness::Gateway) -> Vec<String> {
    let topics: Vec<_> = numbers(100..140).iter().map(|number| format!("t/{number}")).collect();
    let mut publisher = v5("").open(gateway);
    topics.iter().for_each(|topic| publisher.publish(&message(topic, "old").retained()));
    topics
}

#[test]
fn retained_set_continues_after_a_restart() {
    let mut gateway = start("protocols.mqtt.queued_messages_max = 10");
    let topics = retain_many(&gateway);
    let connect = v5("c").stored().with_number(RECEIVE_MAX, 1);
    subscriber(&gateway, &connect, "t/+", 1).expect(PUBLISH);
    gateway = gateway.kill_and_restart();
    let mut client = connect.resume(&gateway);
    assert_eq!(topics.iter().map(|_| client.take().topic).collect::<Vec<_>>(), topics);
    assert_eq!(client.bodies(), NONE);
    // A confirmed write makes the acknowledgements before it durable.
    client.subscribe("other", 1);
    gateway = gateway.kill_and_restart();
    assert_eq!(connect.resume(&gateway).bodies(), NONE);
}

#[test]
fn retained_message_precedes_the_live_ones_of_its_topic() {
    let gateway = start("protocols.mqtt.queued_messages_max = 20");
    let topics = retain_many(&gateway);
    let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
    let mut publisher = v5("").open(&gateway);
    for live in
        [message("t/130", "new"), message("t/131", "new").retained(), message("t/2", "new").retained()]
    {
        publisher.publish(&live);
    }
    let mut received = BTreeMap::<_, Vec<_>>::new();
    for message in (0..topics.len() + 3).map(|_| client.take()) {
        received.entry(message.topic.clone()).or_default().push(message.body());
    }
    assert_eq!(client.bodies(), NONE);
    assert_eq!([&received["t/130"][..], &received["t/131"][..]], [["old", "new"]; 2]);
    assert_eq!(received["t/2"], ["new"]);
}

#[test]
fn pipelined_retained_messages_share_syncs() {
    let gateway = start("");
    let mut client = v5("").open(&gateway);
    let before = gateway.metric("framegate_storage_syncs_total");
    let packets = (1..=1000).map(|id| message(&format!("t/{id}"), "x").retained().with_id(id).encode(true));
    client.write(&packets.collect::<Vec<_>>().concat());
    (1..=1000).for_each(|id| assert_eq!(client.expect_reply(PUBACK, id).code, 0));
    let syncs = gateway.metric("framegate_storage_syncs_total") - before;
    assert!((1.0..=20.0).contains(&syncs), "{syncs} syncs");
    assert_eq!(subscriber(&gateway, &v5(""), "t/1000", 1).bodies(), ["x"]);
}

#[test]
fn keys_that_a_replay_skips_count_as_definitions() {
    let gateway = start("limits.look_every_ms = 10\nprotocols.mqtt.queued_messages_max = 2");
    let mut publisher = v5("").open(&gateway);
    (0..5).for_each(|index| publisher.publish(&message(&format!("t/{index}"), "x").retained()));
    let client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/#", 1);
    (0..200).for_each(|index| publisher.publish(&message(&format!("t/z{index:0>250}"), "x").with_qos(0)));
    let is_charged = || gateway.metric("framegate_definition_bytes") > 50_000.0;
    harness::wait_until("the charge", || is_charged().then_some(()));
    client.disconnect();
    harness::wait_until("its release", || (!is_charged()).then_some(()));
}

#[test]
fn live_messages_do_not_displace_the_retained_set() {
    let gateway = start("protocols.mqtt.queued_messages_max = 10");
    let topics = retain_many(&gateway);
    let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
    let mut publisher = v5("").open(&gateway);
    numbers(0..30).iter().for_each(|body| publisher.publish(&message("t/live", body)));
    let mut retained = Vec::new();
    let mut last_live = String::new();
    while retained.last() != topics.last() {
        match client.take() {
            live if live.topic == "t/live" => last_live = live.body(),
            old => retained.push(old.topic),
        }
    }
    assert_eq!((retained, last_live.as_str()), (topics, "29"));
}

#[test]
fn retained_copies_leave_half_of_the_queue_to_live_messages() {
    for more_filters in [&[][..], &["t/#", "+/+"]] {
        let gateway = start("protocols.mqtt.queued_messages_max = 32");
        let topics = retain_many(&gateway);
        let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
        more_filters.iter().for_each(|filter| client.subscribe(filter, 1));
        let mut publisher = v5("").open(&gateway);
        topics[24..].iter().for_each(|topic| publisher.publish(&message(topic, "new")));
        let mut missing = topics.len() * (more_filters.len() + 1);
        let mut live = 0;
        while missing > 0 {
            match client.take().retain {
                true => missing -= 1,
                false => live += 1,
            }
        }
        assert_eq!(live + client.bodies().len(), 16, "{more_filters:?}");
    }
}

/// Receives until each of the topics has had a retained message.
fn take_retained(client: &mut Mqtt, topics: &[String]) {
    let mut missing: BTreeSet<_> = topics.iter().collect();
    while !missing.is_empty() {
        let received = client.take();
        if received.retain {
            assert!(missing.remove(&received.topic), "{received:?}");
        }
    }
}

#[test]
fn unacknowledged_messages_do_not_displace_the_retained_set() {
    for is_killed in [false, true] {
        let mut gateway = start("protocols.mqtt.queued_messages_max = 10");
        let topics = retain_many(&gateway);
        let connect = v5("c").stored().with_number(RECEIVE_MAX, 3);
        let mut client = subscriber(&gateway, &connect, "t/+", 1);
        (0..3).for_each(|_| drop(client.expect(PUBLISH)));
        client.disconnect();
        if is_killed {
            gateway = gateway.kill_and_restart();
        }
        let mut publisher = v5("").open(&gateway);
        numbers(0..30).iter().for_each(|body| publisher.publish(&message("t/live", body)));
        take_retained(&mut connect.resume(&gateway), &topics);
    }
}

#[test]
fn retained_message_is_sent_although_the_live_ones_of_its_topic_overflow() {
    // With the first live topic at 0, the replay has no key left that it does not skip.
    for (first_live, is_retained) in [(0, false), (0, true), (20, false), (20, true)] {
        let gateway = start("protocols.mqtt.queued_messages_max = 10");
        let topics = retain_many(&gateway);
        let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
        let mut publisher = v5("").open(&gateway);
        for live in topics[first_live..].iter().rev().map(|topic| message(topic, "new")) {
            publisher.publish(&if is_retained { live.retained() } else { live });
        }
        numbers(0..30).iter().for_each(|body| publisher.publish(&message("t/live", body)));
        take_retained(&mut client, &topics);
    }
}

#[test]
fn retained_message_is_sent_although_its_pipelined_replacements_overflow() {
    let gateway = start("protocols.mqtt.queued_messages_max = 10");
    let topics = retain_many(&gateway);
    let mut client = subscriber(&gateway, &v5("").with_number(RECEIVE_MAX, 1), "t/+", 1);
    let mut publisher = v5("").open(&gateway);
    // These share a block, so the queue drops the old value while the new one is still unwritten.
    let packets = (1..=30).map(|id| message("t/130", "new").retained().with_id(id).encode(true));
    publisher.write(&packets.collect::<Vec<_>>().concat());
    (1..=30).for_each(|id| assert_eq!(publisher.expect_reply(PUBACK, id).code, 0));
    numbers(0..30).iter().for_each(|body| publisher.publish(&message("t/live", body)));
    take_retained(&mut client, &topics);
}

#[test]
fn queued_retained_messages_of_qos_0_survive_a_restart() {
    for restart in [harness::Gateway::restart, harness::Gateway::kill_and_restart] {
        let gateway = start("");
        let connect = v5("c").stored().with_number(RECEIVE_MAX, 1);
        let mut publisher = v5("").open(&gateway);
        for body in numbers(100..400) {
            publisher.publish(&message(&format!("t/{body}"), &body).with_qos(0).retained());
        }
        publisher.publish(&message("t/0", "first").with_qos(2).retained());
        // This exchange fills the window, although its message has left the queue.
        let mut client = subscriber(&gateway, &connect, "t/+", 2);
        let id = client.expect(PUBLISH).id;
        client.ack(PUBREC, id);
        client.expect_reply(PUBREL, id);

        let gateway = restart(gateway);
        let mut client = connect.resume(&gateway);
        client.expect_reply(PUBREL, id);
        client.ack(PUBCOMP, id);
        numbers(100..400).iter().for_each(|body| assert_eq!(client.take().body(), *body));
        assert_eq!(client.bodies(), NONE);
    }
}
