//! Datagrams.

use serde_json::json;

use super::replies::reply;
use super::{bodies, events, history, receive, start, udp_peer, wait_for_problem};

#[test]
fn a_datagram_is_one_event_or_one_for_each_line() {
    let gateway = start("socket-udp", &[("whole", ""), ("split", "framing = 'lines'")]);
    for (name, expected) in [("whole", &[r"a\r\n\nb", r"\xff\n"][..]), ("split", &["a", "b", r"\xff"])] {
        let device = udp_peer(&gateway, name);
        device.send(b"a\r\n\nb").unwrap();
        device.send(b"\xff\n").unwrap();
        let events = events(&gateway, name, expected.len());
        assert_eq!(bodies(&events), expected);
        assert_eq!(events[0]["peer"], device.local_addr().unwrap().to_string());
        assert_eq!(events[0].get("replyto"), None);
    }
}

#[test]
fn a_datagram_is_answered_once_and_only_if_all_its_lines_are_stored() {
    let gateway = start("socket-udp", &[("split", "framing = 'lines'\nanswer = 'OK'\nreplies = true")]);
    gateway.admin().put("/schemas/lists", json!({"pattern": "split", "schema": {"type": "array"}}));
    let device = udp_peer(&gateway, "split");
    device.send(b"bad\n[0]\n").unwrap();
    // More lines than a connection may have unanswered.
    device.send("[1]\n".repeat(2000).as_bytes()).unwrap();
    assert_eq!(receive(&device), b"OK");
    let newest = gateway.http().get("/v1/topics/split/history?from=latest&limit=1");
    assert_eq!(newest[0]["framegateoffset"], "2000");
    // A further answer would arrive before this.
    reply(&gateway, &newest[0], b"reply").expect_status(202);
    assert_eq!(receive(&device), b"reply");
    wait_for_problem(&gateway.admin(), &json!({"reason": "schema_violation", "destination": "split"}));
}

#[test]
fn a_peer_is_sent_no_more_than_it_has_sent() {
    let gateway = start("socket-udp", &[("small", "answer = 'a long answer'\nreplies = true")]);
    let device = udp_peer(&gateway, "small");
    device.send(b"ping").unwrap();
    let event = events(&gateway, "small", 1).remove(0);
    reply(&gateway, &event, b"a long reply").expect_status(202);
    reply(&gateway, &event, b"pong").expect_status(202);
    assert_eq!(receive(&device), b"pong");
    assert_eq!(bodies(&history(&gateway.http(), "small")), ["ping"]);
}
