//! A relay obeys `channel.flow`. framegate never sends it, so a proxy in front of the target does.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;

use harness::{Gateway, wait_until};
use serde_json::json;

use super::{add, connect, fill, numbered, wait_for, wait_for_error};

const FLOW: u8 = 20;
const FLOW_OK: u8 = 21;
const CONFIRM_SELECT_OK: [u8; 12] = [1, 0, 1, 0, 0, 0, 4, 0, 85, 0, 11, 0xce];

fn flow_frame(method: u8, is_active: bool) -> [u8; 13] {
    [1, 0, 1, 0, 0, 0, 5, 0, 20, 0, method, is_active.into(), 0xce]
}

/// Copies frames until either stream ends, and reports each after it was sent.
fn copy_frames(mut from: TcpStream, mut to: TcpStream, seen: &mpsc::Sender<Vec<u8>>) -> Option<()> {
    loop {
        let mut frame = vec![0; 7];
        from.read_exact(&mut frame).ok()?;
        frame.resize(8 + u32::from_be_bytes([frame[3], frame[4], frame[5], frame[6]]) as usize, 0);
        from.read_exact(&mut frame[7..]).ok()?;
        to.write_all(&frame).ok()?;
        seen.send(frame).ok()?;
    }
}

#[test]
fn a_relay_publishes_nothing_while_its_target_has_stopped_the_flow() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let proxy = TcpListener::bind("127.0.0.1:0").expect("bind failed");
    proxy.set_nonblocking(true).expect("a listener");
    let to_url = format!("amqp://{}", proxy.local_addr().expect("an address"));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": to_url}));
    let (mut relay, _) = wait_until("the relay", || proxy.accept().ok());
    relay.set_nonblocking(false).expect("a stream");
    let mut target = TcpStream::connect(remote.address("amqp")).expect("connect failed");
    let mut header = [0; 8];
    relay.read_exact(&mut header).and_then(|()| target.write_all(&header)).expect("the protocol header");
    let (seen, frames) = mpsc::channel();
    for ends in [[&relay, &target], [&target, &relay]] {
        let [from, to] = ends.map(|end| end.try_clone().expect("a stream"));
        let seen = seen.clone();
        thread::spawn(move || copy_frames(from, to, &seen));
    }
    let expect = |frame: &[u8]| {
        wait_until("a frame", || frames.try_iter().find(|seen| seen == frame));
    };
    expect(&CONFIRM_SELECT_OK);
    wait_until("the consumer", || (gateway.admin().get("/queues/from")["consumers"] == 1).then_some(()));

    relay.write_all(&flow_frame(FLOW, false)).expect("write failed");
    expect(&flow_frame(FLOW_OK, false));
    fill(connect(&gateway, "/"), "from", &numbered(3));
    wait_for_error(&gateway, "channel.flow");
    assert_eq!(wait_for(&gateway, "pending", 3)["forwarded"], 0);
    remote.admin().wait_for_ready("to", 0);

    relay.write_all(&flow_frame(FLOW, true)).expect("write failed");
    expect(&flow_frame(FLOW_OK, true));
    remote.admin().wait_for_ready("to", 3);
}
