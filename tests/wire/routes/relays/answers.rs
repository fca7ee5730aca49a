//! A relay makes progress when its target withholds a confirm, refuses a message or raises an alarm.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;

use harness::amqp_spec::PERSISTENT;
use harness::peers::amqp::Content;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::waiting::{REFUSED, declare_full};
use super::{add, connect, contents, fill, numbered, url, wait_for, wait_for_error};

fn message_of(bytes: usize, byte: u8) -> Content {
    Content { properties: PERSISTENT.to_vec(), body: vec![byte; bytes] }
}

fn problem(gateway: &Gateway, reason: &str) -> Value {
    gateway.admin().get(&format!("/problems?reason={reason}"))["problems"][0].clone()
}

/// Returns the messages of a queue without their repetitions.
fn first_arrivals(server: &Gateway, queue: &str) -> Vec<Content> {
    let mut arrivals = Vec::new();
    for message in contents(connect(server, "/"), queue) {
        if !arrivals.contains(&message) {
            arrivals.push(message);
        }
    }
    arrivals
}

/// Copies the target's frames until either stream ends.
fn copy_frames(mut from: TcpStream, mut to: TcpStream, drops_confirms: bool) -> Option<()> {
    loop {
        let mut frame = vec![0; 7];
        from.read_exact(&mut frame).ok()?;
        frame.resize(8 + u32::from_be_bytes([frame[3], frame[4], frame[5], frame[6]]) as usize, 0);
        from.read_exact(&mut frame[7..]).ok()?;
        let is_confirm = frame[0] == 1 && frame[7..].starts_with(&[0, 60, 0, 80]);
        if !(drops_confirms && is_confirm) {
            to.write_all(&frame).ok()?;
        }
    }
}

/// Passes the relay's next connection on to `target`.
fn pass_connection(proxy: &TcpListener, target: &Gateway, drops_confirms: bool) {
    let (relay, _) = wait_until("the relay", || proxy.accept().ok());
    relay.set_nonblocking(false).expect("a stream");
    let target = TcpStream::connect(target.address("amqp")).expect("connect failed");
    let [mut from, mut to] = [&relay, &target].map(|end| end.try_clone().expect("a stream"));
    thread::spawn(move || std::io::copy(&mut from, &mut to));
    thread::spawn(move || copy_frames(target, relay, drops_confirms));
}

#[test]
fn a_missing_confirm_blocks_the_route_until_the_message_is_sent_again() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let proxy = TcpListener::bind("127.0.0.1:0").expect("bind failed");
    proxy.set_nonblocking(true).expect("a listener");
    let to_url = format!("amqp://{}?heartbeat=2", proxy.local_addr().expect("an address"));
    fill(connect(&gateway, "/"), "from", &numbered(3));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": to_url}));
    pass_connection(&proxy, &remote, true);
    wait_for_error(&gateway, "target: the broker did not confirm a message within 6 s");
    assert_eq!(problem(&gateway, "route_blocked")["destination"], "r");

    pass_connection(&proxy, &remote, false);
    assert_eq!(wait_for(&gateway, "forwarded", 3)["state"], "running");
    assert_eq!(first_arrivals(&remote, "to"), numbered(3));
}

#[test]
fn the_messages_that_overtook_a_refused_one_are_repeated_after_it() {
    for is_pull in [true, false] {
        let gateway = Gateway::start();
        let remote = Gateway::start();
        let (source, target) = if is_pull { (&remote, &gateway) } else { (&gateway, &remote) };
        target.admin().post("/queues", json!({"name": "to"}));
        let limit = json!({"max-length-bytes": 500, "overflow": "reject-publish"});
        target.admin().put("/policies/full", json!({"pattern": "^to$", "definition": limit}));
        let mut messages = numbered(60);
        messages[40] = message_of(1000, b'x');
        fill(connect(source, "/"), "from", &messages);
        let mut route = json!({"from": "queue:from", "to": "queue:to"});
        route[if is_pull { "from_url" } else { "to_url" }] = json!(url(&remote));
        add(&gateway, route);
        wait_for_error(&gateway, REFUSED);

        target.admin().delete("/policies/full");
        wait_for(&gateway, "pending", 0);
        let arrived = contents(connect(target, "/"), "to");
        assert_eq!(arrived[..40], messages[..40]);
        assert_eq!(arrived[arrived.len() - 20..], messages[40..]);
    }
}

fn start_with_size_limit() -> Gateway {
    Gateway::start_with(Options::default().config("limits.message_bytes_max = 200000"))
}

#[test]
fn a_message_that_is_too_large_blocks_a_move_and_a_relay_that_cannot_keep_it() {
    let large = Gateway::start();
    let small = start_with_size_limit();
    fill(connect(&large, "/"), "from", &[message_of(300_000, b'x'), message_of(1, b'x')]);
    let push = json!({"from": "queue:from", "to": "queue:to", "to_url": url(&small), "until_empty": true});
    let pull = json!({"from": "queue:from", "from_url": url(&large), "to": "queue:to"});
    for (gateway, route, error) in [(&large, push, "message size 300000"), (&small, pull, "cannot keep")] {
        add(gateway, route);
        wait_for_error(gateway, error);
        gateway.admin().delete("/routes/r");
        large.admin().wait_for_ready("from", 2);
    }
}

#[test]
fn a_message_that_is_too_large_is_set_aside_even_during_an_alarm() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let low = dir.path().join("low");
    let options = Options::default().env("FRAMEGATE_FAULTS", &format!("low-when={}", low.display()));
    let gateway = Gateway::start_with(options.config("limits.look_every_ms = 10"));
    let remote = start_with_size_limit();
    let mut messages = numbered(20);
    messages.insert(0, message_of(300_000, b'x'));
    messages.insert(10, message_of(300_000, b'y'));
    fill(connect(&gateway, "/"), "from", &messages);
    fs::write(&low, "").expect("the fault's file");
    wait_until("the alarm", || (gateway.metric("framegate_held_disk_low") > 0.0).then_some(()));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": url(&remote)}));
    wait_for(&gateway, "skipped", 2);
    assert_eq!(wait_for(&gateway, "pending", 0)["state"], "running");
    assert_eq!(first_arrivals(&remote, "to"), numbered(20));
    let problem = problem(&gateway, "relay_refused");
    assert_eq!((&problem["destination"], &problem["count"]), (&json!("r"), &json!(2)));
    let detail = problem["detail"].to_string();
    assert!(detail.contains("'r.refused'") && detail.contains("message size 300000"), "{detail}");

    let gateway = gateway.restart();
    let kept =
        Vec::from_iter(contents(connect(&gateway, "/"), "r.refused").into_iter().map(|kept| kept.body));
    assert!(kept == [vec![b'x'; 300_000], vec![b'y'; 300_000]], "{} messages", kept.len());
}

#[test]
fn a_backlog_drains_while_an_alarm_blocks_the_relay_in_the_other_direction() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let low = dir.path().join("low");
    let options = Options::default().env("FRAMEGATE_FAULTS", &format!("low-when={}", low.display()));
    let gateway = Gateway::start_with(options.config("limits.look_every_ms = 10"));
    let remote = Gateway::start();
    declare_full(&remote);
    fill(connect(&gateway, "/"), "from", &numbered(100));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": url(&remote)}));
    let pull = json!({"name": "in", "from": "queue:down", "from_url": url(&remote), "to": "queue:down"});
    gateway.admin().post("/routes", pull);
    fs::write(&low, "").expect("the fault's file");
    let gateway = gateway.restart();
    wait_until("the alarm", || (gateway.metric("framegate_held_disk_low") > 0.0).then_some(()));
    // This is more than a relay reads ahead.
    let incoming = Vec::from_iter((0..10).map(|byte| message_of(1 << 20, byte)));
    fill(connect(&remote, "/"), "down", &incoming);
    wait_until("the blocked relay", || {
        gateway.admin().get("/routes/in")["error"].as_str()?.contains("blocks publishers").then_some(())
    });

    remote.admin().delete("/policies/full");
    remote.admin().wait_for_ready("to", 100);
    wait_until("the acknowledgements", || {
        let queue = gateway.admin().get("/queues/from");
        (queue["ready"] == 0 && queue["unacked"] == 0).then_some(())
    });
    assert_eq!(gateway.admin().get("/queues/down")["ready"], 0);
    fs::remove_file(&low).expect("the fault's file");
    gateway.admin().wait_for_ready("down", 10);
}
