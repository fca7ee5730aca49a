//! One message that a relay cannot read or forward does not use up the delivery limit of the others. A proxy in
//! front of the source imitates RabbitMQ.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use harness::peers::amqp::args;
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use super::{add, connect, contents, numbered, publish, wait_for, wait_for_error};

const METHOD: u8 = 1;
const HEADER: u8 = 2;
const CONSUME_OK: [u8; 4] = [0, 60, 0, 21];
const DELIVER: [u8; 4] = [0, 60, 0, 60];
const POISON: &[u8] = b"poison";
/// The class, weight and body size that precede the properties.
const FIXED_BYTES: usize = 12;

/// Copies the source's frames. `replace` returns the properties for the poison message, or ends the connection.
fn copy_frames(mut from: TcpStream, mut to: &TcpStream, replace: fn() -> Option<Vec<u8>>) -> Option<()> {
    // RabbitMQ writes in batches, so a failure can also take the frames before it.
    let mut batch = Vec::new();
    loop {
        let mut head = [0; 7];
        from.read_exact(&mut head).ok()?;
        let mut rest = vec![0; 1 + u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize];
        from.read_exact(&mut rest).ok()?;
        if head[0] == HEADER && usize::from(rest[FIXED_BYTES - 1]) == POISON.len() {
            rest = [&rest[..FIXED_BYTES], &replace()?, &[0xce]].concat();
            head[3..].copy_from_slice(&(rest.len() as u32 - 1).to_be_bytes());
        }
        batch.extend([&head[..], &rest].concat());
        let starts_delivery =
            head[0] == METHOD && [CONSUME_OK, DELIVER].iter().any(|id| rest.starts_with(id));
        if !starts_delivery {
            to.write_all(&std::mem::take(&mut batch)).ok()?;
        }
    }
}

/// Relays ten messages, with the poison at `position`, from a queue with a delivery limit. Returns the source.
fn relay(gateway: &Gateway, position: usize, replace: fn() -> Option<Vec<u8>>, until_empty: bool) -> Gateway {
    let source = Gateway::start();
    source.admin().post("/queues", json!({"name": "from", "delivery_limit": 5}));
    let mut messages = numbered(10);
    messages[position].body = POISON.to_vec();
    publish(connect(&source, "/"), "", "from", &messages);
    let proxy = TcpListener::bind("127.0.0.1:0").expect("bind failed");
    let address = source.address("amqp");
    let from_url = format!("amqp://{}", proxy.local_addr().expect("an address"));
    thread::spawn(move || {
        while let Ok((relay, _)) = proxy.accept()
            && let Ok(source) = TcpStream::connect(&address)
        {
            let [mut from, mut to] = [&relay, &source].map(|end| end.try_clone().expect("a stream"));
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            thread::spawn(move || {
                copy_frames(source, &relay, replace);
                relay.shutdown(Shutdown::Both)
            });
        }
    });
    add(
        gateway,
        json!({"from": "queue:from", "from_url": from_url, "to": "queue:to", "until_empty": until_empty}),
    );
    source
}

fn large_properties() -> Option<Vec<u8>> {
    let entry = args().text("trace").octet(b'S').long_text(&vec![b't'; 140_000]).0;
    Some(args().short(0x2000).long_text(&entry).0)
}

#[test]
fn properties_above_the_frame_limit_block_a_move_and_stay_in_the_source() {
    let gateway = Gateway::start();
    let source = relay(&gateway, 5, large_properties, true);
    wait_for_error(&gateway, "bytes of properties do not fit a frame");
    wait_for(&gateway, "forwarded", 5);
    gateway.admin().delete("/routes/r");
    source.admin().wait_for_ready("from", 5);
    assert_eq!(gateway.admin().get("/queues/to")["ready"], 5);
}

#[test]
fn a_lasting_relay_sets_aside_a_message_with_properties_above_the_frame_limit() {
    let gateway = Gateway::start();
    let _source = relay(&gateway, 5, large_properties, false);
    assert_eq!(wait_for(&gateway, "forwarded", 9)["skipped"], 1);
    gateway.admin().wait_for_ready("to", 9);
    gateway.admin().wait_for_ready("r.refused", 1);
}

#[test]
fn a_higher_frame_limit_lets_larger_properties_pass() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.amqp]\nframe_bytes_max = '256KiB'\n"));
    let _source = relay(&gateway, 3, large_properties, false);
    wait_for(&gateway, "forwarded", 10);
    gateway.admin().wait_for_ready("to", 10);
}

#[test]
fn a_message_that_ends_every_connection_takes_no_other_with_it() {
    for position in [0, 3] {
        let gateway = Gateway::start();
        let source = relay(&gateway, position, || None, false);
        let mut bodies = Vec::new();
        wait_until("the last message", || {
            if gateway.admin().get("/routes/r")["forwarded"] != 0 {
                bodies.extend(contents(connect(&gateway, "/"), "to").into_iter().map(|message| message.body));
            }
            bodies.contains(&b"9".to_vec()).then_some(())
        });
        bodies.sort_unstable();
        bodies.dedup();
        let mut expected = Vec::from_iter(numbered(10).into_iter().map(|message| message.body));
        expected.remove(position);
        assert_eq!(bodies, expected);
        source.admin().wait_for_ready("from", 0);
    }
}
