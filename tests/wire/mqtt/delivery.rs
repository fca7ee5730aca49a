//! Filters, QoS, subscription options, flow control and aliases.

use harness::peers::mqtt::*;
use harness::wait_until;

use super::{NONE, VERSIONS, numbers, start, subscriber};

#[test]
fn subscriber_receives_the_lower_qos() {
    let gateway = start("");
    for (from, to) in VERSIONS.into_iter().flat_map(|from| VERSIONS.map(|to| (from, to))) {
        let mut subscribers = [0, 1, 2].map(|qos| (qos, subscriber(&gateway, &to(""), "a/b", qos)));
        let mut publisher = from("").open(&gateway);
        for qos in [0, 1, 2] {
            publisher.publish(&message("a/b", [qos, 0xff]).with_qos(qos));
            for (granted, client) in &mut subscribers {
                let received = client.take();
                let expected = message("a/b", [qos, 0xff]).with_qos(qos.min(*granted));
                assert_eq!(received, expected.with_id(received.id), "no property is made up");
            }
        }
    }
}

#[test]
fn filters_match_as_the_standard_says() {
    let gateway = start("");
    let topics = ["a", "a/", "a/b", "a/b/c", "a//c", "/", "/a", "a.b", "a/*", "*", "$x/b", "b/$x", "é /b"];
    let table: [(&str, &[&str]); 13] = [
        ("a", &["a"]),
        ("a/#", &["a", "a/", "a/b", "a/b/c", "a//c", "a/*"]),
        ("a/+", &["a/", "a/b", "a/*"]),
        ("a/+/c", &["a/b/c", "a//c"]),
        ("a/+/#", &["a/", "a/b", "a/b/c", "a//c", "a/*"]),
        ("+", &["a", "a.b", "*"]),
        ("/+", &["/", "/a"]),
        ("+/b", &["a/b", "é /b"]),
        ("a.b", &["a.b"]),
        ("a/*", &["a/*"]),
        ("*", &["*"]),
        ("$x/#", &["$x/b"]),
        ("#", &["a", "a/", "a/b", "a/b/c", "a//c", "/", "/a", "a.b", "a/*", "*", "b/$x", "é /b"]),
    ];
    let clients = table.map(|(filter, _)| {
        [filter.to_owned(), format!("$share/g/{filter}")].map(|text| subscriber(&gateway, &v5(""), &text, 1))
    });
    let mut publisher = v5("").open(&gateway);
    topics.iter().for_each(|topic| publisher.publish(&message(topic, "x").retained()));
    for ((filter, expected), [live, shared]) in table.into_iter().zip(clients) {
        let late = subscriber(&gateway, &v5(""), filter, 1);
        for (kind, mut client) in [("live", live), ("shared", shared), ("retained", late)] {
            let mut received: Vec<_> = client.take_all().into_iter().map(|m| m.topic).collect();
            received.sort_by_key(|topic| topics.iter().position(|other| other == topic));
            assert_eq!(received, expected, "{kind} {filter}");
        }
    }
}

#[test]
fn overlapping_filters_give_one_copy_with_the_highest_qos_and_all_identifiers() {
    let gateway = start("");
    let mut client = v5("").open(&gateway);
    for (filter, qos, id) in [("a/b", 0, 1), ("a/+", 2, 268_435_455), ("#", 1, 3), ("b", 2, 4)] {
        let reply = client.try_subscribe(&[(filter, qos)], &[(SUBSCRIPTION_ID, Value::Number(id))]);
        assert_eq!(reply.payload, [qos]);
    }
    let copies = |client: &mut Mqtt| {
        v5("").open(&gateway).publish(&message("a/b", "x").with_qos(2));
        let describe = |message: &Packet| {
            let mut ids = message.numbers(SUBSCRIPTION_ID);
            ids.sort_unstable();
            (message.qos, ids)
        };
        client.take_all().iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(copies(&mut client), [(2, vec![1, 3, 268_435_455])]);
    client.subscribe("a/+", 0);
    assert_eq!(copies(&mut client), [(1, vec![1, 3])], "subscribing again replaces the options");
    assert_eq!([client.unsubscribe("#"), client.unsubscribe("#")], [[0], [0x11]]);
    assert_eq!(copies(&mut client), [(0, vec![1])]);
}

#[test]
fn no_local_omits_only_the_clients_own_messages() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5("me"), "t", 1 | NO_LOCAL);
    let mut other = subscriber(&gateway, &v5("other"), "t", 1);
    client.publish(&message("t", "own"));
    other.publish(&message("t", "foreign"));
    assert_eq!(client.bodies(), ["foreign"]);
    assert_eq!(other.bodies(), ["own", "foreign"]);
    assert_eq!(client.try_subscribe(&[("$share/g/t", NO_LOCAL)], &[]).code, 0x82);
}

#[test]
fn properties_keep_their_order_and_repeats() {
    let gateway = start("");
    let [mut old, mut new] = VERSIONS.map(|version| subscriber(&gateway, &version(""), "t", 1));
    let sent = message("t", "x")
        .with_text(CONTENT_TYPE, "text/x-unknown")
        .with_pair("b", "1")
        .with_pair("a", "")
        .with_pair("b", "2")
        .with_number(PAYLOAD_FORMAT, 1)
        .with_text(RESPONSE_TOPIC, "replies/v1.2")
        .with(CORRELATION_DATA, Value::Binary(vec![0xff, 0]));
    v5("").open(&gateway).publish(&sent);
    assert_eq!(new.take().properties, sent.properties);
    assert_eq!(old.take().payload, b"x");
}

#[test]
fn acknowledgements_keep_the_order_of_the_publishes() {
    let gateway = start("");
    let mut stored = subscriber(&gateway, &v5("s").stored(), "stored", 1);
    let mut publisher = v5("p").stored().open(&gateway);
    let long = "x".repeat(256);
    // Some wait for the log, some have no subscriber, and the adaptor itself refuses some.
    let messages = (1..=120_u16).map(|id| {
        let topic = ["stored", "nobody", &long][usize::from(id % 3)];
        let message = message(topic, id.to_string()).with_id(id).with_qos(1 + u8::from(id % 4 == 0));
        Packet { retain: id % 5 == 0, ..message }
    });
    let messages: Vec<_> = messages.collect();
    publisher.write(&messages.iter().flat_map(|message| message.encode(true)).collect::<Vec<_>>());
    for sent in &messages {
        let code = publisher.expect_reply(PUBLISH + sent.qos, sent.id).code;
        assert_eq!(code == 0x90, sent.topic == long, "{code:#x} for {sent:?}");
    }
    let expected: Vec<_> = messages.iter().filter(|m| m.topic == "stored").map(Packet::body).collect();
    assert_eq!(stored.bodies(), expected);
}

#[test]
fn packets_may_follow_each_other_without_waiting() {
    let gateway = start("");
    let mut client = Mqtt::new(tcp(&gateway.address("mqtt")), false);
    let subscribe = framed(0x82, &[&[0, 7], &string("t"), &[0]]);
    client.write(&[v3("c").encode(), subscribe, message("t", "x").with_qos(0).encode(false)].concat());
    client.expect(CONNACK);
    assert_eq!(client.expect(SUBACK).id, 7);
    assert_eq!(client.take().body(), "x");

    // A client that leaves at once has still published.
    let mut sensor = Mqtt::new(tcp(&gateway.address("mqtt")), false);
    sensor.write(&[v3("").encode(), message("t", "last").with_qos(0).encode(false), vec![0xe0, 0]].concat());
    assert_eq!(client.take().body(), "last");
}

#[test]
fn repeated_qos_2_message_is_published_once_until_its_id_is_released() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t", 1);
    for connect in [v3(""), v5("p").stored()] {
        let mut publisher = connect.open(&gateway);
        for body in ["first", "second"] {
            for dup in [false, true] {
                publisher.send(&Packet { dup, ..message("t", body).with_qos(2) });
                publisher.expect_reply(PUBREC, 1);
            }
            publisher.ack(PUBREL, 1);
            publisher.expect_reply(PUBCOMP, 1);
        }
        assert_eq!(client.bodies(), ["first", "second"]);
    }
}

#[test]
fn unacknowledged_messages_stay_within_the_lower_window() {
    let gateway = start("protocols.mqtt.inflight_max = 3");
    let windows =
        [(v3(""), 3), (v5("").with_number(RECEIVE_MAX, 9), 3), (v5("").with_number(RECEIVE_MAX, 2), 2)];
    for (connect, window) in windows {
        for qos in [1, 2] {
            let mut client = subscriber(&gateway, &connect, "t", qos);
            let mut publisher = v5("").open(&gateway);
            numbers(0..6).iter().for_each(|body| publisher.publish(&message("t", body).with_qos(2)));
            let ids: Vec<_> = (0..window).map(|_| client.expect(PUBLISH).id).collect();
            if qos == 2 {
                client.ack(PUBREC, ids[0]);
                client.expect(PUBREL);
            }
            // This reply comes from the broker, so it follows whatever was delivered before.
            client.send(&message("nobody", ""));
            client.expect(PUBACK);
            client.ack(if qos == 1 { PUBACK } else { PUBCOMP }, ids[0]);
            assert_eq!(client.expect(PUBLISH).body(), window.to_string());
            client.send(&message("nobody", ""));
            client.expect(PUBACK);
        }
    }
}

#[test]
fn message_that_the_client_refuses_is_counted() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t", 2);
    let mut publisher = v5("").open(&gateway);
    for (qos, kind, code) in [(1, PUBACK, 0x10), (1, PUBACK, 0x97), (2, PUBREC, 0x97)] {
        publisher.publish(&message("t", "x").with_qos(qos));
        let id = client.expect(PUBLISH).id;
        client.write(&framed(kind << 4, &[&id.to_be_bytes(), &[code]]));
    }
    assert_eq!(client.bodies(), NONE);
    assert_eq!(gateway.metric("framegate_mqtt_skipped_refused_total"), 2.0);
}

#[test]
fn message_above_the_clients_packet_size_is_skipped_once() {
    let gateway = start("");
    let connect = v5("small").stored().with_number(PACKET_SIZE_MAX, 100).with_number(RECEIVE_MAX, 1);
    let mut client = subscriber(&gateway, &connect, "t", 1);
    let mut publisher = v5("").open(&gateway);
    // The headers of these packets have 8 bytes.
    [93, 92, 5000].iter().for_each(|len| publisher.publish(&message("t", "x".repeat(*len))));
    assert_eq!(client.bodies(), ["x".repeat(92)]);
    assert_eq!(gateway.metric("framegate_mqtt_skipped_too_large_total"), 2.0);
    client.disconnect();
    assert_eq!(v5("small").stored().resume(&gateway).bodies(), NONE);
}

#[test]
fn aliases_belong_to_one_connection_and_direction() {
    let gateway = start("");
    let mut plain = subscriber(&gateway, &v5(""), "t/#", 1);
    let connect = v5("p").stored();
    let mut publisher = connect.open(&gateway);
    assert_eq!(publisher.connack.numbers(TOPIC_ALIAS_MAX), [64]);
    for (topic, expected) in [("t/a", "t/a"), ("", "t/a"), ("t/b", "t/b"), ("", "t/b")] {
        publisher.publish(&message(topic, "x").with_number(TOPIC_ALIAS, 64));
        let received = plain.take();
        assert_eq!((received.topic.as_str(), received.properties), (expected, vec![]));
    }
    for (topic, alias, code) in [("", 64, 0x82), ("t/a", 65, 0x94), ("t/a", 0, 0x94)] {
        let refusal =
            connect.open(&gateway).try_publish(&message(topic, "x").with_number(TOPIC_ALIAS, alias));
        assert_eq!(refusal.map_err(|packet| (packet.kind, packet.code)), Err((DISCONNECT, code)));
    }

    for (offered, used) in [(2, 2), (100, 32)] {
        let mut client = subscriber(&gateway, &v5("").with_number(TOPIC_ALIAS_MAX, offered), "u/#", 1);
        let mut publisher = v5("").open(&gateway);
        for (is_repeat, index) in [false, true].into_iter().flat_map(|r| (1..=used + 1).map(move |i| (r, i)))
        {
            publisher.publish(&message(&format!("u/{index}"), "x"));
            let received = client.take();
            let has_alias = index <= used;
            assert_eq!(received.numbers(TOPIC_ALIAS), Vec::from_iter(has_alias.then_some(index)));
            assert_eq!(received.topic.is_empty(), has_alias && is_repeat);
        }
    }
}

#[test]
fn waiting_message_expires_or_has_its_remaining_interval() {
    let gateway = start("");
    subscriber(&gateway, &v5("c").stored(), "t", 1).disconnect();
    let mut publisher = v5("").open(&gateway);
    publisher.publish(&message("t", "brief").with_number(MESSAGE_EXPIRY, 1));
    publisher.publish(&message("t", "lasting").with_number(MESSAGE_EXPIRY, 1000));
    // The expiry of a later retained message shows that the second has passed.
    publisher.publish(&message("clock", "x").retained().with_number(MESSAGE_EXPIRY, 1));
    wait_until("the retained message to expire", || {
        subscriber(&gateway, &v5(""), "clock", 0).take_all().is_empty().then_some(())
    });
    let [received] = &v5("c").stored().resume(&gateway).take_all()[..] else {
        panic!("expected one message")
    };
    assert_eq!(received.body(), "lasting");
    assert!(matches!(received.numbers(MESSAGE_EXPIRY)[..], [900..1000]), "{received:?}");
}

#[test]
fn large_message_is_delivered_and_retained() {
    let gateway = start("");
    let payload: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    subscriber(&gateway, &v5("c").stored(), "t", 2).disconnect();
    v5("p").stored().open(&gateway).publish(&message("t", &payload).with_qos(2).retained());
    let gateway = gateway.kill_and_restart();
    assert!(v5("c").stored().resume(&gateway).take().payload == payload);
    assert!(subscriber(&gateway, &v3(""), "t", 0).take().payload == payload);
}

#[test]
fn repeated_message_keeps_the_qos_that_it_was_sent_with() {
    let mut gateway = start("");
    // The QoS of the subscription, and then its new filter and QoS, or `None` to end it.
    let changes =
        [(1, Some(("t", 2))), (2, Some(("t", 1))), (2, Some(("t", 0))), (1, Some(("+", 2))), (1, None)];
    let connect = |index: usize| v5(&index.to_string()).stored();
    let mut clients: Vec<_> = changes
        .iter()
        .enumerate()
        .map(|(index, (qos, _))| subscriber(&gateway, &connect(index), "t", *qos))
        .collect();
    v5("").open(&gateway).publish(&message("t", "x").with_qos(2));
    let mut sent = Vec::new();
    for (client, (_, change)) in clients.iter_mut().zip(changes) {
        sent.push(client.expect(PUBLISH));
        match change {
            Some((filter, qos)) => client.subscribe(filter, qos),
            None => drop(client.unsubscribe("t")),
        }
    }
    for is_killed in [false, true] {
        if is_killed {
            gateway = gateway.kill_and_restart();
        }
        for (index, sent) in sent.iter().enumerate() {
            let mut client = connect(index).resume(&gateway);
            let repeat = if is_killed { client.take() } else { client.expect(PUBLISH) };
            assert_eq!(repeat, Packet { dup: true, ..sent.clone() }, "{:?}", changes[index]);
            client.disconnect();
        }
    }
    for index in 0..changes.len() {
        assert!(connect(index).resume(&gateway).take_all().is_empty());
    }
}

fn connect_bridge(gateway: &harness::Gateway) -> Mqtt {
    let mut connect = v3("bridge").encode();
    connect[8] = 0x84;
    let mut bridge = Mqtt::new(tcp(&gateway.address("mqtt")), false);
    bridge.write(&connect);
    assert_eq!(bridge.expect(CONNACK).code, 0);
    bridge
}

#[test]
fn bridge_gets_the_retain_flag_but_not_its_own_messages() {
    let gateway = start("");
    let mut bridge = connect_bridge(&gateway);
    bridge.subscribe("t", 1);
    bridge.publish(&message("t", "own"));
    v5("").open(&gateway).publish(&message("t", "other").retained());
    assert_eq!(bridge.take().with_id(1), message("t", "other").retained());
}

#[test]
fn bridge_gets_no_more_unfinished_messages_than_mosquitto_keeps() {
    let gateway = start("");
    let mut bridge = connect_bridge(&gateway);
    bridge.subscribe("t", 2);
    let mut publisher = v5("").open(&gateway);
    numbers(0..21).iter().for_each(|body| publisher.publish(&message("t", body).with_qos(2)));
    let ids: Vec<_> = (0..20).map(|_| bridge.expect(PUBLISH).id).collect();
    bridge.ack(PUBREC, ids[0]);
    bridge.expect(PUBREL);
    bridge.ack(PUBCOMP, ids[0]);
    assert_eq!(bridge.expect(PUBLISH).body(), "20");
}
