//! Invalid packets close only their own connection.

use harness::peers::mqtt::*;

use super::{NONE, VERSIONS, start, subscriber};

const MALFORMED: u8 = 0x81;
const PROTOCOL_ERROR: u8 = 0x82;

fn invalid_packets(is_v5: bool) -> Vec<(&'static str, Vec<u8>, u8)> {
    let properties: &[u8] = if is_v5 { &[0] } else { &[] };
    let publish = |first, topic: &[u8], id: &[u8]| framed(first, &[&string(topic), id, properties]);
    let subscribe = |first, rest: &[u8]| framed(first, &[&[0, 1], properties, rest]);
    let mut packets = vec![
        ("second CONNECT", Connect { is_v5, ..v3("c") }.encode(), PROTOCOL_ERROR),
        ("type 0", vec![0, 0], MALFORMED),
        ("CONNACK", vec![0x20, 2, 0, 0], PROTOCOL_ERROR),
        ("AUTH", vec![0xf0, 0], PROTOCOL_ERROR),
        ("five-byte length", vec![0x30, 0xff, 0xff, 0xff, 0xff, 0x01], MALFORMED),
        ("PUBREL with DUP", vec![0x6a, 2, 0, 1], MALFORMED),
        ("PINGREQ with a body", vec![0xc0, 1, 0], MALFORMED),
        ("PINGREQ with flags", vec![0xc1, 0], MALFORMED),
        ("PUBREL without flags", vec![0x60, 2, 0, 1], MALFORMED),
        ("PUBREL for id 0", vec![0x62, 2, 0, 0], PROTOCOL_ERROR),
        ("short PUBACK", vec![0x40, 1, 0], MALFORMED),
        ("unknown reason code", vec![0x40, 3, 0, 1, 0x01], MALFORMED),
        ("QoS 3", publish(0x36, b"t", &[0, 1]), MALFORMED),
        ("DUP with QoS 0", publish(0x38, b"t", &[]), MALFORMED),
        ("packet id 0", publish(0x32, b"t", &[0, 0]), PROTOCOL_ERROR),
        ("empty topic", publish(0x30, b"", &[]), PROTOCOL_ERROR),
        ("+ in a topic", publish(0x32, b"a/+", &[0, 1]), PROTOCOL_ERROR),
        ("# in a topic", publish(0x30, b"a#", &[]), PROTOCOL_ERROR),
        ("NUL in a topic", publish(0x30, b"a\0", &[]), MALFORMED),
        ("invalid UTF-8", publish(0x30, b"\xff", &[]), MALFORMED),
        ("surrogate", publish(0x30, b"\xed\xa0\x80", &[]), MALFORMED),
        ("topic beyond the packet", vec![0x30, 3, 0, 9, b't'], MALFORMED),
        ("SUBSCRIBE without flags", subscribe(0x80, b"\0\x01t\0"), MALFORMED),
        ("SUBSCRIBE without a filter", subscribe(0x82, b""), PROTOCOL_ERROR),
        ("filter without options", subscribe(0x82, b"\0\x01t"), MALFORMED),
        ("reserved options", subscribe(0x82, b"\0\x01t\x40"), MALFORMED),
        ("subscription with QoS 3", subscribe(0x82, b"\0\x01t\x03"), PROTOCOL_ERROR),
        ("UNSUBSCRIBE without a filter", subscribe(0xa2, b""), PROTOCOL_ERROR),
    ];
    if is_v5 {
        let with = |id, number| message("t", "x").with_number(id, number);
        packets.extend([
            ("padded length", vec![0xc0, 0x80, 0], MALFORMED),
            ("padded length of properties", framed(0x30, &[&string("t"), &[0x80, 0]]), MALFORMED),
            ("Retain Handling 3", subscribe(0x82, b"\0\x01t\x30"), PROTOCOL_ERROR),
            ("subscription id 0", framed(0x82, &[b"\0\x01\x02\x0b\0\0\x01t\0"]), PROTOCOL_ERROR),
            ("subscription id in PUBLISH", with(SUBSCRIPTION_ID, 1).encode(true), PROTOCOL_ERROR),
            ("property of CONNECT", with(SESSION_EXPIRY, 1).encode(true), MALFORMED),
            ("unknown property", with(0x7f, 1).encode(true), MALFORMED),
            ("payload format 2", with(PAYLOAD_FORMAT, 2).encode(true), PROTOCOL_ERROR),
            ("repeat", with(MESSAGE_EXPIRY, 1).with_number(MESSAGE_EXPIRY, 1).encode(true), PROTOCOL_ERROR),
            ("response filter", message("t", "").with_text(RESPONSE_TOPIC, "#").encode(true), PROTOCOL_ERROR),
            ("properties beyond the packet", framed(0x30, &[&string("t"), &[9]]), MALFORMED),
        ]);
    } else {
        packets.extend([
            ("SUBSCRIBE with a misplaced wildcard", subscribe(0x82, b"\0\x05a/#/b\0"), PROTOCOL_ERROR),
            ("UNSUBSCRIBE with a misplaced wildcard", subscribe(0xa2, b"\0\x05a/#/b"), PROTOCOL_ERROR),
        ]);
    }
    packets
}

#[test]
fn invalid_packet_closes_its_connection_with_a_reason() {
    let gateway = start("");
    let mut bystander = subscriber(&gateway, &v5(""), "#", 1);
    for connect in VERSIONS.map(|version| version("")) {
        for (name, packet, code) in invalid_packets(connect.is_v5) {
            let mut client = connect.open(&gateway);
            client.write(&packet);
            let disconnect = client.closed();
            let expected = if connect.is_v5 { (code, false) } else { (0, true) };
            assert_eq!((disconnect.code, disconnect.reason().is_empty()), expected, "{name}: {disconnect:?}");
        }
    }
    assert_eq!(bystander.bodies(), NONE);
}

#[test]
fn invalid_connect_is_refused() {
    let gateway = start("");
    let connect = |name: &str, level: u8, flags: u8| {
        let properties: &[u8] = if level >= 5 { &[0] } else { &[] };
        framed(0x10, &[&string(name), &[level, flags, 0, 0], properties, &string("c")])
    };
    for (name, packet, is_v5, code) in [
        ("an earlier version", connect("MQIsdp", 2, 2), false, Some(1)),
        ("a later version", connect("MQTT", 6, 2), true, Some(0x84)),
        ("another protocol", connect("AMQP", 4, 2), false, None),
        ("the reserved flag", connect("MQTT", 4, 3), false, None),
        ("the reserved flag", connect("MQTT", 5, 3), true, Some(MALFORMED)),
        ("a QoS without a will", connect("MQTT", 5, 0x0a), true, Some(MALFORMED)),
        ("a missing user name", connect("MQTT", 5, 0x82), true, Some(MALFORMED)),
        (
            "a password without a user name",
            Connect { password: Some(vec![1]), ..v3("c") }.encode(),
            false,
            None,
        ),
        ("Receive Maximum 0", v5("c").with_number(RECEIVE_MAX, 0).encode(), true, Some(PROTOCOL_ERROR)),
        ("NUL in the client id", v5("a\0b").encode(), true, Some(MALFORMED)),
        ("PINGREQ first", vec![0xc0, 0], false, None),
        ("text", b"GET key\r\n".to_vec(), false, None),
    ] {
        let mut client = Mqtt::new(tcp(&gateway.address("mqtt")), is_v5);
        client.write(&packet);
        assert_eq!(client.receive().map(|p| (p.kind, p.code)), code.map(|code| (CONNACK, code)), "{name}");
        assert_eq!(client.receive(), None, "{name}");
    }
}

#[test]
fn invalid_filter_is_refused_alone() {
    let gateway = start("");
    let mut client = v5("").open(&gateway);
    for filter in ["", "a/#/b", "a#", "a+/b", "$share/g", "$share//t", "$share/+/t", "$share/g/"] {
        let reply = client.try_subscribe(&[(filter, 0), ("t", 1)], &[]);
        assert_eq!(reply.payload, [0x8f, 1], "{filter}");
        assert!(reply.reason().contains(&format!("{filter:?}")), "{reply:?}");
    }
}

#[test]
fn wrong_acknowledgement_is_a_protocol_error() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t", 2);
    client.publish(&message("t", "x").with_qos(2));
    let id = client.expect(PUBLISH).id;
    client.ack(PUBACK, id);
    assert_eq!(client.closed().code, PROTOCOL_ERROR);
}

#[test]
fn topic_that_could_disconnect_a_subscriber_is_refused() {
    let gateway = start("");
    for topic in ["a\r", "a\u{85}", "a\u{fdd0}", "a\u{1ffff}"] {
        assert!(v5("").open(&gateway).try_publish(&message(topic, "x")).is_err(), "{topic:?}");
    }
    v5("").open(&gateway).publish(&message("é\u{fffd}", "x"));
}
