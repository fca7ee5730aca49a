//! What the versions before 5.0 do differently.

use harness::peers::mqtt::*;

use super::start;

#[test]
fn client_and_bridge_of_3_1_keep_a_session() {
    let gateway = start("");
    for (level, id) in [(3, "client"), (0x83, "bridge")] {
        let open = || {
            let mut client = Mqtt::new(tcp(&gateway.address("mqtt")), false);
            client.write(&framed(0x10, &[&string("MQIsdp"), &[level, 0, 0, 0], &string(id)]));
            let connack = client.expect(CONNACK);
            assert_eq!((connack.code, connack.session_present), (0, false), "{id}");
            client
        };
        let mut client = open();
        // A repeated SUBSCRIBE has the DUP flag.
        client.write(&framed(0x8a, &[&[0, 1], &string(id), &[2]]));
        assert_eq!(client.expect(SUBACK).payload, [2]);
        client.disconnect();
        v5("").open(&gateway).publish(&message(id, "x").with_qos(2).with_pair("a", "b"));
        assert_eq!(open().take().with_id(1), message(id, "x").with_qos(2));
    }
}

#[test]
fn length_need_not_be_in_its_shortest_form() {
    let gateway = start("");
    let pad = |packet: Vec<u8>| [&[packet[0], packet[1] | 0x80, 0][..], &packet[2..]].concat();
    let mut client = Mqtt::new(tcp(&gateway.address("mqtt")), false);
    client.write(&[v3("c").encode(), message("t", "x").encode(false)].map(pad).concat());
    assert_eq!(client.expect(CONNACK).code, 0);
    client.expect(PUBACK);
}
