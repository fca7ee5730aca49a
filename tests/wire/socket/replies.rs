//! Reply addresses, and the events of a connection's opening and closing.

use std::io::{Read as _, Write as _};

use harness::http::Response;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::{bodies, connect, events, history, rest, send, start};

const OPEN: &str = "framegate.socket.open";
const CLOSE: &str = "framegate.socket.close";

/// Publishes to the reply address of `event`.
pub(super) fn reply(gateway: &Gateway, event: &Value, data: &[u8]) -> Response {
    let client = gateway.http().header("Content-Type", "application/octet-stream");
    client.publish_bytes(event["replyto"].as_str().expect("a reply address"), data)
}

fn close(gateway: &Gateway, event: &Value, last_packet: Option<&str>) {
    let mut request = json!({"specversion": "1.0", "id": "close", "source": "/decoder", "type": CLOSE});
    if let Some(text) = last_packet {
        request["datacontenttype"] = "text/plain".into();
        request["data"] = text.into();
    }
    gateway.http().publish(event["replyto"].as_str().expect("a reply address"), &request);
}

#[test]
fn a_reply_is_framed_and_reaches_only_its_connection() {
    let cases: [(&str, &str, &[u8], &[u8]); 4] = [
        ("text", "", b"a\n", b"\xffb\n"),
        ("delimited", "start = '<'\ndelimiter = '/>'", b"<a/>", b"<\xffb/>"),
        ("big", "length_bytes = 2", b"\0\x01a", b"\0\x02\xffb"),
        ("little", "length_bytes = 4\nlittle_endian = true", b"\x01\0\0\0a", b"\x02\0\0\0\xffb"),
    ];
    let gateway = start("socket", &cases.map(|(name, settings, ..)| (name, settings)));
    for (name, _, packet, expected) in cases {
        let [(device, event), (other, other_event)] = [0, 1].map(|index| {
            let mut device = connect(&gateway, name);
            device.write_all(packet).unwrap();
            (device, events(&gateway, name, index + 1).remove(index))
        });
        reply(&gateway, &event, b"\xffb").expect_status(202);
        close(&gateway, &event, None);
        close(&gateway, &other_event, None);
        assert_eq!(rest(device), expected, "{name}");
        assert_eq!(rest(other), b"", "{name}");
        wait_until("the address to go", || (reply(&gateway, &event, b"late").status == 404).then_some(()));
    }
}

#[test]
fn a_decoder_greets_a_device_and_gets_its_events_in_order() {
    let gateway = start("socket", &[("all", "connection_topic = 'all'")]);
    let mut device = connect(&gateway, "all");
    let peer = device.local_addr().unwrap().to_string();
    let opened = events(&gateway, "all", 1).remove(0);
    reply(&gateway, &opened, b"hello").expect_status(202);
    let mut greeting = [0; 6];
    device.read_exact(&mut greeting).unwrap();
    assert_eq!(&greeting, b"hello\n");
    device.write_all(b"a\nb\n").unwrap();
    events(&gateway, "all", 3);
    close(&gateway, &opened, Some("bye"));
    assert_eq!(rest(device), b"bye\n");

    let all = events(&gateway, "all", 4);
    assert_eq!(
        Vec::from_iter(all.iter().map(|event| json!([event["type"], event["data"]]))),
        [
            json!([OPEN, {"event": "open", "peer": peer}]),
            json!(["framegate.message", "a"]),
            json!(["framegate.message", "b"]),
            json!([CLOSE, {"event": "close", "peer": peer}]),
        ]
    );
    assert!(
        all.iter().all(|event| event["replyto"] == opened["replyto"] && event["peer"] == peer),
        "{all:?}"
    );
}

#[test]
fn connection_events_stay_out_of_the_packets_topic_and_report_a_shutdown() {
    let gateway = start("socket", &[("packets", "connection_topic = 'links'\nreplies = false")]);
    gateway.admin().put("/schemas/lists", json!({"pattern": "packets", "schema": {"type": "array"}}));
    send(&gateway, "packets", b"[1]");
    events(&gateway, "links", 2);
    let _device = connect(&gateway, "packets");
    events(&gateway, "links", 3);
    assert_eq!(gateway.admin().get("/problems")["problems"], json!([]));

    let gateway = gateway.restart();
    let links = history(&gateway.http(), "links");
    assert_eq!(Vec::from_iter(links.iter().map(|event| &event["type"])), [OPEN, CLOSE, OPEN, CLOSE]);
    let packets = history(&gateway.http(), "packets");
    assert_eq!(bodies(&packets), ["[1]"]);
    assert_eq!(packets[0].get("replyto"), None);
}

#[test]
fn a_reply_that_exceeds_the_length_prefix_closes_the_connection() {
    let gateway = start("socket", &[("short", "length_bytes = 1")]);
    let mut device = connect(&gateway, "short");
    device.write_all(b"\x01a").unwrap();
    reply(&gateway, &events(&gateway, "short", 1)[0], &[0; 256]).expect_status(202);
    assert_eq!(rest(device), b"");
    wait_until("the warning", || gateway.log().contains("too long for length_bytes").then_some(()));
}
