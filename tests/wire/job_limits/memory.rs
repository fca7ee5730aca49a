//! The memory that replies and WebSocket messages can make the server allocate.

use harness::Gateway;
use harness::amqp_spec::*;
use harness::bunqueue::{Value, map};
use harness::peers::amqp::Amqp;
use harness::websocket::Ws;

use super::{complete, text};
use crate::bunqueue::limits::{push, started};

const MIB: usize = 1024 * 1024;

/// Returns the server's peak resident memory.
fn peak_mib(gateway: &Gateway) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.pid())).expect("process status");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a VmHWM line");
    peak.trim_end_matches("kB").trim().parse::<u64>().expect("a size in KiB") / 1024
}

#[test]
fn pipelined_queries_do_not_hold_all_their_replies() {
    for command in ["GetJob", "WaitJob"] {
        let (gateway, mut client) = started();
        complete(&mut client, "q", "j", text(4 * MIB));
        let before = peak_mib(&gateway);
        (0..50).for_each(|_| drop(client.send(command, map([("id", "j".into())]))));
        for _ in 0..50 {
            assert!(client.read_packet().expect("a reply").len() > 4 * MIB);
        }
        let growth = peak_mib(&gateway).saturating_sub(before);
        assert!(growth < 200, "{command}: memory grew by {growth} MiB");
    }
}

#[test]
fn waiters_share_one_copy_of_the_job_result() {
    let (gateway, mut client) = started();
    push(&mut client, "j", []);
    client.ok("PULL", [("queue", "q".into())]);
    let before = peak_mib(&gateway);
    (0..200).for_each(|_| drop(client.send("WaitJob", map([("id", "j".into())]))));
    client.send("ACK", map([("id", "j".into()), ("result", text(MIB))]));
    let results = (0..201).filter(|_| client.read_packet().expect("a reply").len() > MIB).count();
    assert_eq!(results, 200);
    let growth = peak_mib(&gateway).saturating_sub(before);
    assert!(growth < 64, "memory grew by {growth} MiB");
}

#[test]
fn websocket_messages_are_not_parsed_into_a_tree() {
    let gateway = Gateway::start();
    let mut socket = Ws::try_open(&gateway.address("bunqueue-http"), "/ws", "").expect("a WebSocket");
    let before = peak_mib(&gateway);
    socket.send_text(&format!(r#"{{"cmd":"Ping","padding":[{}0]}}"#, "[[[0]]],".repeat(125_000)));
    assert_eq!(socket.message()["data"]["pong"], true);
    let growth = peak_mib(&gateway).saturating_sub(before);
    assert!(growth < 48, "memory grew by {growth} MiB");
}

#[test]
fn data_sent_without_copying_arrives_intact() {
    let (gateway, mut client) = started();
    let expected = [text(70_000), 1.into(), text(80_000), Value::Bytes(vec![0xFF; 90_000])];
    push(&mut client, "a", [("data", expected[0].clone())]);
    push(&mut client, "b", []);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    for body in [vec![b'x'; 80_000], vec![0xFF; 90_000]] {
        amqp.publish(1, "", "q", 0, NO_PROPERTIES, &body);
    }
    let mut received = Vec::new();
    harness::wait_until("all jobs", || {
        let reply = client.ok("PULLB", [("queue", "q".into()), ("count", 4.into()), ("owner", "w".into())]);
        received.extend(reply.get("jobs").list().iter().map(|job| job.get("data").clone()));
        (received.len() == expected.len()).then_some(())
    });
    assert!(received == expected);
}
