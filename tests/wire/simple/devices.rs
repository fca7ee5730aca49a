//! Identities, retries, batches, reply addresses and last messages, with the protocol of `tests/harness/probe.rs`.

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use harness::client::column;
use harness::lines::Lines;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::assert_starts;

const CONFIG: &str = r#"
[listeners]
probe.addr = "127.0.0.1:0"
probe-udp.addr = "127.0.0.1:0"
second = { kind = "probe", addr = "127.0.0.1:0" }
[auth]
allow_anonymous = true
[[auth.tokens]]
name = "ann"
token = "ann"
permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "device"
token = "device"
scopes = ["publish:topic:up"]
"#;

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(CONFIG).config(config))
}

/// Connects, and expects each command to succeed.
fn connect(gateway: &Gateway, commands: &[&str]) -> Lines {
    let mut client = Lines::open(&gateway.address("probe"));
    commands.iter().for_each(|command| client.ok(command));
    client
}

fn ready(gateway: &Gateway, queue: &str) -> Value {
    gateway.admin().get(&format!("/queues/{queue}"))["ready"].clone()
}

fn problems(gateway: &Gateway, reason: &str) -> Value {
    gateway.admin().get(&format!("/problems?reason={reason}"))["problems"].clone()
}

/// Reads a delivery, and returns the words after its tag.
fn job(client: &mut Lines) -> Vec<String> {
    let line = client.line();
    assert!(line.starts_with("JOB "), "{line}");
    line.split(' ').skip(2).map(str::to_owned).collect()
}

struct Peer(UdpSocket);

impl Peer {
    fn new(gateway: &Gateway) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("bind");
        socket.connect(gateway.address("probe-udp")).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
        Self(socket)
    }

    fn send(&self, datagram: &str) {
        self.0.send(datagram.as_bytes()).expect("send");
    }

    fn receive(&self) -> String {
        let mut buffer = [0; 2048];
        let len = self.0.recv(&mut buffer).expect("a datagram");
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    }
}

#[test]
fn a_device_replaces_only_its_own_connection_on_any_listener() {
    let gateway = start("");
    let mut stale = connect(&gateway, &["ID d1", "WILL gone 1 1", "PUSH d1 first", "CONSUME d1"]);
    assert_eq!(job(&mut stale), ["first"]);
    let mut others = [connect(&gateway, &["AUTH ann", "ID d1"]), connect(&gateway, &["ID d2"])];
    let names = column(&gateway.admin().get("/connections")["connections"], "name");
    assert_eq!(names.as_array().expect("names").iter().filter(|name| *name == "d1").count(), 2, "{names}");

    let mut fresh = Lines::open(&gateway.address("second"));
    assert_eq!(fresh.call("WHERE"), "second Tcp");
    fresh.ok("ID d1");
    // The predecessor's last message and its delivery precede the reply.
    assert_eq!([ready(&gateway, "gone"), ready(&gateway, "d1")], [1, 1]);
    assert_eq!(stale.rest(), ["BYE taken_over"]);
    for command in ["ID d1", "PUSH d1 second", "CONSUME d1"] {
        fresh.ok(command);
    }
    assert_eq!([job(&mut fresh), job(&mut fresh)], [["first"], ["second"]]);

    let peer = Peer::new(&gateway);
    peer.send("ID d1");
    assert_eq!(peer.receive(), "OK\n");
    assert_eq!(fresh.rest(), ["BYE taken_over"]);
    others.iter_mut().for_each(|client| client.ok("PUB t alive"));
}

#[test]
fn a_connection_keeps_its_identity_or_closes() {
    let gateway = start("");
    let long = "x".repeat(256);
    for (first, id) in [("ID d1", "d2"), ("PUB t x", ""), ("PUB t x", "a\tb"), ("PUB t x", long.as_str())] {
        let mut client = connect(&gateway, &[first]);
        client.write(format!("ID {id}\nPUSH never x\n"));
        assert_starts(&client.rest(), &["ERR invalid", "BYE invalid"]);
    }
    assert_eq!(gateway.admin().fetch("/queues/never").status, 404);

    let mut renewed = connect(&gateway, &["AUTH ann", "ID d3", "AUTH ann"]);
    connect(&gateway, &["AUTH ann", "ID d3"]);
    assert_eq!(renewed.rest(), ["BYE taken_over"]);
}

#[test]
fn a_message_is_stored_once_for_each_user_device_and_destination_also_after_a_kill() {
    let gateway = start("");
    let send = |gateway: &Gateway| {
        for login in [&[][..], &["ID d1"], &["ID d2"], &["AUTH ann"], &["AUTH ann", "ID d1"]] {
            let mut client = connect(gateway, login);
            for command in
                ["PUSH q x once=1 address", "PUSH q x once=1", "PUSH q x once=2", "PUB q2 x once=1"]
            {
                client.ok(command);
            }
            assert_starts(&[client.call("PUSH q other once=1")], &["ERR invalid duplicate"]);
        }
        assert_eq!([ready(gateway, "q"), gateway.admin().get("/topics/q2")["events"].clone()], [10, 5]);
    };
    send(&gateway);
    send(&gateway.kill_and_restart());
}

#[test]
fn a_batch_is_stored_whole_and_once_or_not_at_all() {
    let gateway = start("");
    gateway.admin().post("/queues", json!({"name": "q"}));
    gateway.admin().put("/schemas/numbers", json!({"pattern": "q", "schema": {"type": "number"}}));
    let mut client = connect(&gateway, &[]);
    assert_starts(&[client.call("BATCH q 1,null,3 once=a")], &["ERR invalid"]);
    assert_eq!(ready(&gateway, "q"), 0);
    // Equal records are not duplicates of each other.
    client.ok("BATCH q 1,1,3 once=a");
    client.ok("BATCH q 1,1,3 once=a");
    assert_starts(&[client.call("BATCH q 1,2,3,4 once=a")], &["ERR invalid duplicate"]);

    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway, &["BATCH q 1,1,3 once=a"]);
    assert_eq!(ready(&gateway, "q"), 3);
    client.ok("CONSUME q");
    assert_eq!([(); 3].map(|()| job(&mut client)), [["1"], ["1"], ["3"]]);
}

#[test]
fn a_blocked_batch_does_not_hold_up_a_consumer() {
    let gateway = start("");
    connect(&gateway, &["PUSH q x"]);
    let options = Options::default().config(CONFIG).config("[limits]\ndisk_free_min_bytes = '1TB'\n");
    let gateway = gateway.kill_and_restart_with(options);
    wait_until("the alarm", || problems(&gateway, "publishers_blocked").get(0).cloned());
    let mut client = connect(&gateway, &["CONSUME q"]);
    assert_eq!(job(&mut client), ["x"]);
    assert_starts(&[client.call("BATCH q 1,2")], &["ERR blocked"]);
    client.ok("ACK 1");
}

#[test]
fn delays_and_priorities_order_a_queue_and_fail_where_they_cannot() {
    const DELAY: Duration = Duration::from_millis(300);
    let gateway = start("");
    gateway.admin().post("/queues", json!({"name": "q", "max_priority": 5}));
    gateway.admin().post("/topics", json!({"name": "declared"}));
    let mut client = connect(&gateway, &["PUSH plain x priority=0"]);
    for (command, reason) in [
        ("PUB t x delay=1", "the option delay does not apply to a topic"),
        ("PUB t x priority=1", "the option priority does not apply to a topic"),
        ("ACK 1 delay=1", "the option delay does not apply to this command"),
        ("NACK 1 once=1 delay=1", "the option once does not apply to this command"),
        ("PUB t x once=1 request=5", "the option once does not apply to a request"),
        ("PUB t x once=", "the id of the option once is empty"),
        ("PUB t x request=0", "expected 1ms to 300s"),
        ("PUB t x request=300001", "expected 1ms to 300s"),
        ("PUSH q x request=5 delay=5", "would time out"),
        ("BATCH q x request=5", "only messages that are not requests"),
        ("PUSH declared x delay=1", "has no effect on a topic"),
        ("PUSH plain x priority=1", "maximum priority"),
        ("PUSH missing x priority=1", "maximum priority"),
        ("BATCH plain x,y priority=1", "maximum priority"),
    ] {
        let reply = client.call(command);
        assert!(reply.starts_with("ERR invalid ") && reply.contains(reason), "{command}: {reply}");
    }
    assert_eq!(ready(&gateway, "plain"), 1);

    for command in ["PUSH q never delay=3600000", "PUSH q low", "PUSH q high priority=5", "CONSUME q"] {
        client.ok(command);
    }
    assert_eq!([job(&mut client), job(&mut client)], [["high"], ["low"]]);
    let started = Instant::now();
    client.write(format!("NACK 1 delay={}\n", DELAY.as_millis()));
    assert_eq!(client.line(), "OK");
    assert_eq!(job(&mut client), ["high"]);
    // The broker's clock counts whole milliseconds.
    assert!(started.elapsed() + Duration::from_millis(2) >= DELAY, "{:?}", started.elapsed());
}

#[test]
fn a_request_gets_its_own_reply_in_its_turn_or_times_out() {
    let gateway = start("");
    let mut service = connect(&gateway, &["CONSUME work"]);
    let mut client = connect(&gateway, &[]);
    assert_eq!(client.call("PUSH nobody x request=20"), "ERR timeout no reply within 20 ms");
    client.write("PUSH work question request=60000\nWHERE\n");
    let [_, address, id] = &job(&mut service)[..] else { panic!("expected a request") };
    // The first answers the request that has timed out.
    service.ok(&format!("PUB {address} late answers=framegate.request.1"));
    service.ok(&format!("PUB {address} answer answers={id}"));
    assert_eq!([client.line(), client.line()], ["REPLY answer", "probe Tcp"]);
    assert_starts(&[client.call("PUSH amq.x x request=60000")], &["ERR invalid"]);

    client.write("PUSH work again request=60000\n");
    job(&mut service);
    gateway.terminate();
    assert_starts(&client.rest(), &["ERR unavailable", "BYE draining"]);
}

#[test]
fn services_reach_and_close_a_device_that_may_only_publish() {
    // The only queue that fits is the service's, so addresses must not count.
    let gateway = start("[limits]\nqueues_max = 1\n");
    let mut events = gateway.http().subscribe("topic=up");
    let mut devices = [(); 2].map(|()| connect(&gateway, &["AUTH device", "PUB up x address"]));
    let addresses =
        [(); 2].map(|()| events.next_event().json()["replyto"].as_str().expect("an address").to_owned());
    let mut service = connect(&gateway, &["PUSH own x"]);
    assert_starts(&[service.call("PUSH another x")], &["ERR limit"]);
    assert_starts(&[devices[1].call(&format!("PUB {} forged", addresses[0]))], &["ERR forbidden"]);
    let reserved = json!({"name": "framegate.reply.connection.mine"});
    let (_, refusal) = gateway.admin().call("POST /queues", &reserved);
    assert!(refusal.to_string().contains("is reserved"), "{refusal}");

    let address = &addresses[0];
    gateway.http().header("Content-Type", "text/plain").publish_bytes(address, b"http").expect_status(202);
    for body in ["skip", "queue", "close"] {
        service.ok(&format!("PUSH {address} {body}"));
    }
    assert_eq!(devices[0].rest(), ["DIRECT http", "DIRECT queue"]);
    wait_until("the address to end", || {
        (gateway.admin().fetch(&format!("/queues/{address}")).status == 404).then_some(())
    });
    assert_starts(&[service.call(&format!("PUB {address} x"))], &["ERR not_found"]);
    for reason in ["undeliverable", "queue_auto_deleted"] {
        assert_eq!(problems(&gateway, reason), json!([]), "{reason}");
    }
    devices[1].ok("PUB up y address");
    assert_eq!(events.next_event().json()["replyto"], addresses[1]);
}

#[test]
fn a_closed_connection_publishes_within_limits_however_it_ends() {
    let gateway = start("");
    drop(connect(&gateway, &["PUSH dropped x", "WILL dropped 1 1"]));
    gateway.admin().wait_for_ready("dropped", 2);

    let mut silent = connect(&gateway, &["PUSH idle x", "WILL idle 1 1", "IDLE 20"]);
    assert_eq!(silent.rest(), ["TIMER idle", "CLOSED"]);
    gateway.admin().wait_for_ready("idle", 2);

    for (queue, will, stored) in [("many", "100 1", 16), ("large", "3 30000", 2)] {
        drop(connect(&gateway, &["PUB t x", &format!("WILL {queue} {will}")]));
        wait_until("the queue", || {
            (gateway.admin().fetch(&format!("/queues/{queue}")).status == 200).then_some(())
        });
        gateway.admin().wait_for_ready(queue, stored);
    }
    wait_until("both warnings", || {
        (gateway.log().matches("dropped a command of a closed connection").count() == 2).then_some(())
    });

    let _open = connect(&gateway, &["PUB t x", "WILL stopped 1 1"]);
    let gateway = gateway.restart();
    assert_eq!(["stopped", "many", "large"].map(|queue| ready(&gateway, queue)), [1, 16, 2]);
}

#[test]
fn a_delimited_body_may_fill_a_message_and_refused_input_is_listed() {
    const MIB: usize = 1 << 20;
    let gateway = start("[limits]\nmessage_bytes_max = 2097152\n");
    let mut client = connect(&gateway, &[]);
    // Neither packet has made the client log in.
    assert_eq!([client.call("WHAT"), client.call("WHAT")], ["ERR invalid unknown command"; 2]);
    let listed = problems(&gateway, "invalid");
    assert_eq!(
        [&listed[0]["detail"], &listed[0]["count"]],
        [&json!("unknown command"), &json!(2)],
        "{listed}"
    );

    let body = "x".repeat(MIB);
    client.write(format!("BODY q\n{body}\x1c"));
    client.write("\rCONSUME q\n");
    assert_eq!([client.line(), client.line()], ["OK", "OK"]);
    assert!(job(&mut client) == [body]);

    client.write(format!("BODY q\n{}", "x".repeat(2 * MIB + 64 * 1024)));
    assert_eq!(client.rest(), ["BYE too_large"]);
    assert_eq!(column(&problems(&gateway, "too_large"), "detail"), json!(["a packet exceeds 2162688 bytes"]));
}

#[test]
fn an_unfinished_body_counts_against_the_budget() {
    let gateway = start("");
    let mut client = connect(&gateway, &[]);
    client.write(format!("BODY q\n{}", "x".repeat(1 << 20)));
    wait_until("the charge", || (gateway.metric("framegate_unfinished_bytes") >= 1e6).then_some(()));
    client.write("\x1c\r");
    assert_eq!(client.line(), "OK");
    wait_until("its release", || (gateway.metric("framegate_unfinished_bytes") < 1e6).then_some(()));
}

#[test]
fn a_bad_datagram_is_dropped_alone_and_a_large_delivery_waits_for_allowance() {
    let gateway = start("");
    let peer = Peer::new(&gateway);
    for datagram in ["BODY q\nhalf", "rest\x1c\r\nACK x\nPUSH q dropped", "PUSH q a\nPUSH q b"] {
        peer.send(datagram);
    }
    assert_eq!([(); 3].map(|()| peer.receive()), ["ERR invalid unknown command\n", "OK\n", "OK\n"]);
    assert_eq!(ready(&gateway, "q"), 2);
    assert_eq!(problems(&gateway, "invalid")[0]["count"], 3);

    let large = "x".repeat(500);
    connect(&gateway, &[&format!("PUSH commands {large}"), "PUSH commands small"]);
    peer.send("CONSUME commands");
    assert_eq!(peer.receive(), "OK\n");
    gateway.admin().wait_for_ready("commands", 0);
    peer.send(&format!("WHERE {large} {large}"));
    assert_eq!(peer.receive(), "probe-udp Udp\n");
    assert!(peer.receive().ends_with(&format!(" {large}\n")) && peer.receive().ends_with(" small\n"));
}
