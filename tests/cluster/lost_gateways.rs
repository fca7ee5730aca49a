//! The failure of a consumer's gateway is not that consumer's disconnect.

use std::convert::identity;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;

use harness::amqp_spec::{AUTO_DELETE, DURABLE, PERSISTENT, QUEUE_DECLARE_OK};
use harness::peers::amqp::{Amqp, Field};
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::gateways::{options, with_short_lease};
use crate::nats::Nats;

const PROTOCOLS: [&str; 3] = ["amqp", "sse", "ws"];

fn start(nats: &Nats, adjust: fn(Options) -> Options) -> [Gateway; 2] {
    let edge = options(nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true");
    [options(nats, "g0", ""), edge].map(adjust).map(Gateway::start_with)
}

/// Returns the names of a durable auto-delete queue, and of a queue without retries.
fn queues(protocol: &str) -> [String; 2] {
    ["auto-delete", "limited"].map(|kind| format!("{kind}-{protocol}"))
}

/// Declares the queues of all protocols, with one message each.
fn fill_queues(owner: &Gateway) {
    let mut publisher = Amqp::connect(&owner.address("amqp"));
    for protocol in PROTOCOLS {
        let limited = vec![("x-queue-type", Field::Text("quorum")), ("x-delivery-limit", Field::Int(0))];
        let declarations = [(DURABLE | AUTO_DELETE, vec![]), (DURABLE, limited)];
        for (queue, (flags, arguments)) in queues(protocol).iter().zip(declarations) {
            publisher.send_declare(1, queue, flags, &arguments);
            publisher.expect_method(QUEUE_DECLARE_OK);
            publisher.publish(1, "", queue, 0, PERSISTENT, b"held");
        }
    }
}

/// Returns consumers on `edge`, which hold the only message of each queue.
fn hold_messages(owner: &Gateway, edge: &Gateway) -> (Amqp, [Sse; 2], Ws) {
    fill_queues(owner);
    let mut amqp = Amqp::connect(&edge.address("amqp"));
    for queue in queues("amqp") {
        amqp.consume(&queue, &queue, 0);
        amqp.delivery();
    }
    let streams = queues("sse").map(|queue| {
        let mut stream = Sse::open(&edge.address("http"), &format!("queue={queue}&ack=explicit"), &[]);
        stream.next_event();
        stream
    });
    let mut socket = Ws::connect(&edge.address("http"));
    for queue in queues("ws") {
        socket.send(json!({"op": "subscribe", "sub": queue, "queue": queue, "ack": "explicit"}));
        while socket.message()["op"] != "event" {}
    }
    (amqp, streams, socket)
}

/// Waits until all consumers are gone, and returns the queues that have lost their message.
fn lost_messages(owner: &Gateway) -> Vec<String> {
    wait_until("the end of the consumers", || {
        owner.admin().fetch("/consumers").json()["consumers"].as_array()?.is_empty().then_some(())
    });
    let is_lost = |queue: &String| {
        let response = owner.http().fetch(&format!("/v1/queues/{queue}/events"));
        response.status != 200 || response.json() == json!([])
    };
    PROTOCOLS.into_iter().flat_map(queues).filter(is_lost).collect()
}

fn check_edge_failure(signal: Signal, adjust: fn(Options) -> Options) {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, adjust);
    let _consumers = hold_messages(&owner, &edge);
    edge.signal(signal);
    assert_eq!(lost_messages(&owner), [""; 0]);
}

#[test]
fn a_killed_edge_deletes_no_queue_and_fails_no_delivery() {
    check_edge_failure(Signal::SIGKILL, identity);
}

#[test]
fn a_frozen_edge_deletes_no_queue_and_fails_no_delivery() {
    check_edge_failure(Signal::SIGSTOP, with_short_lease);
}

#[test]
fn a_link_that_the_edge_gives_up_deletes_no_queue_and_fails_no_delivery() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, with_short_lease);
    let (amqp, streams, mut socket) = hold_messages(&owner, &edge);
    owner.signal(Signal::SIGSTOP);
    while socket.receive().is_ok() {}
    owner.signal(Signal::SIGCONT);
    drop((amqp, streams));
    let lost = lost_messages(&owner);
    assert!(queues("ws").iter().all(|queue| !lost.contains(queue)), "{lost:?}");
}

#[test]
fn consumers_that_leave_a_healthy_edge_delete_queues_and_fail_deliveries() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, identity);
    drop(hold_messages(&owner, &edge));
    assert_eq!(lost_messages(&owner), PROTOCOLS.map(queues).concat());
}

/// Declares the queue `polled`, and returns the connection.
fn declare_polled(owner: &Gateway) -> Amqp {
    let mut publisher = Amqp::connect(&owner.address("amqp"));
    publisher.send_declare(1, "polled", DURABLE, &[]);
    publisher.expect_method(QUEUE_DECLARE_OK);
    publisher
}

/// Sends a poll of `polled` with a short lease. `connection` is the value of that header.
fn send_poll(edge: &Gateway, connection: &str) -> TcpStream {
    let address = edge.address("http");
    let mut socket = TcpStream::connect(&address).expect("a connection");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let path = "/v1/queues/polled/events?wait=20&lease=4";
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: {connection}\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("write");
    socket
}

/// Returns a poll through `edge` that has been answered with the only message, and whose link stays open.
fn answer_poll(owner: &Gateway, edge: &Gateway) -> TcpStream {
    let mut publisher = declare_polled(owner);
    let mut poll = send_poll(edge, "keep-alive");
    publisher.publish(1, "", "polled", 0, PERSISTENT, b"held");
    poll.read_exact(&mut [0]).expect("a response");
    poll
}

fn wait_for_long_poll(owner: &Gateway) {
    wait_until("the long poll", || {
        let listed = owner.admin().fetch("/connections").json();
        listed["connections"].as_array()?.iter().any(|row| row["transport"] == "long-poll").then_some(())
    });
}

/// Waits until the message of `polled` is ready again, and returns the number of its next attempt.
fn next_attempt(owner: &Gateway) -> Option<u64> {
    owner.http().fetch("/v1/queues/polled/events?wait=20").json()[0]["framegateattempt"].as_u64()
}

#[test]
fn a_poll_that_is_answered_through_a_frozen_edge_uses_no_attempt() {
    for connection in ["keep-alive", "close"] {
        let nats = Nats::single();
        let [owner, edge] = start(&nats, identity);
        let mut publisher = declare_polled(&owner);
        let _poll = send_poll(&edge, connection);
        wait_for_long_poll(&owner);
        edge.signal(Signal::SIGSTOP);
        publisher.publish(1, "", "polled", 0, PERSISTENT, b"held");
        assert_eq!(next_attempt(&owner), Some(1), "{connection}");
    }
}

#[test]
fn a_poll_that_is_answered_through_a_healthy_edge_uses_an_attempt() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, identity);
    let _poll = answer_poll(&owner, &edge);
    assert_eq!(next_attempt(&owner), Some(2));
}

#[test]
fn an_http_pull_that_is_answered_through_a_frozen_edge_uses_no_attempt() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, identity);
    let call = |method, path, body: &str| {
        owner.http_on("bunqueue-http").send_bytes(&format!("{method} {path}"), body.as_bytes()).json()
    };
    let path = "/queues/q/jobs?timeout=20000";
    let mut pull = TcpStream::connect(edge.address("bunqueue-http")).expect("a connection");
    write!(pull, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("write");
    wait_for_long_poll(&owner);
    edge.signal(Signal::SIGSTOP);
    call("POST", "/queues/q/jobs", r#"{"jobId": "j", "data": 1, "maxAttempts": 1, "timeout": 4000}"#);
    assert_eq!(call("GET", path, "")["job"]["id"], "j");
}

#[test]
fn stops_of_edges_do_not_dead_letter_the_event_of_an_eventmesh_stream() {
    let nats = Nats::single();
    let owner = Gateway::start_with(options(&nats, "g0", ""));
    let post = |path: &str, body: &str| {
        owner.http_on("eventmesh-http").send_bytes(&format!("POST {path}"), body.as_bytes()).status
    };
    assert_eq!(post("/events/subscribe", r#"{"clientId": "c", "topic": "t", "mode": "BROADCAST"}"#), 200);
    let event = r#"{"specversion": "1.0", "id": "held", "source": "/t", "type": "kind", "data": {"n": 1}}"#;
    assert_eq!(post("/events/publish?topic=t", event), 202);
    // Six counted attempts would dead-letter the event.
    for n in 0..7 {
        let edge =
            Gateway::start_with(options(&nats, &format!("e{n}"), "").env("FRAMEGATE_CLUSTER__EDGE", "true"));
        let mut stream =
            Sse::request(&edge.address("eventmesh-http"), "GET", "/events/stream?clientId=c", &[], b"");
        let delivery = stream.try_next().expect("a readable stream").expect("an event");
        assert_eq!(delivery.json()["event"]["id"], "held");
        edge.terminate();
        while let Ok(Some(_)) = stream.try_next() {}
    }
}

fn with_stomp(options: Options) -> Options {
    options.env("FRAMEGATE_LISTENERS__STOMP__ADDR", "127.0.0.1:0")
}

/// Returns a STOMP consumer that holds the messages of two queues, and times out unless it sends heartbeats.
fn hold_with_heartbeats(owner: &Gateway, edge: &Gateway) -> Stomp {
    fill_queues(owner);
    let mut client = Stomp::open(&edge.address("stomp"));
    client.send("CONNECT", &[("accept-version", "1.2"), ("heart-beat", "1000,0")], b"");
    client.expect("CONNECTED");
    for queue in queues("amqp") {
        let destination = format!("/amq/queue/{queue}");
        client.send("SUBSCRIBE", &[("id", &queue), ("destination", &destination), ("ack", "client")], b"");
        client.expect("MESSAGE");
    }
    client
}

#[test]
fn a_heartbeat_timeout_behind_a_frozen_edge_deletes_no_queue_and_fails_no_delivery() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, with_stomp);
    let _consumer = hold_with_heartbeats(&owner, &edge);
    edge.signal(Signal::SIGSTOP);
    assert_eq!(lost_messages(&owner), [""; 0]);
}

#[test]
fn a_heartbeat_timeout_behind_a_healthy_edge_deletes_queues_and_fails_deliveries() {
    let nats = Nats::single();
    let [owner, edge] = start(&nats, with_stomp);
    let _consumer = hold_with_heartbeats(&owner, &edge);
    assert_eq!(lost_messages(&owner), queues("amqp"));
}

/// Copies the connections of `listener` to `target`, and returns their sockets in the order of arrival.
/// `before_end` runs before the end of an input is passed on.
pub(crate) fn proxy(
    listener: TcpListener,
    target: Arc<OnceLock<String>>,
    before_end: fn(),
) -> Arc<Mutex<Vec<TcpStream>>> {
    let sockets = Arc::<Mutex<Vec<TcpStream>>>::default();
    let list = Arc::downgrade(&sockets);
    thread::spawn(move || {
        while let (Ok((client, _)), Some(list)) = (listener.accept(), list.upgrade()) {
            let Ok(server) = TcpStream::connect(target.wait()) else { return };
            for sockets in [[&client, &server], [&server, &client]] {
                let [mut from, mut to] = sockets.map(|socket| socket.try_clone().expect("a socket"));
                thread::spawn(move || {
                    let _ = io::copy(&mut from, &mut to);
                    before_end();
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
            list.lock().expect("lock").extend([client, server]);
        }
    });
    sockets
}

#[test]
fn links_that_break_beside_the_heartbeat_link_delete_no_queue_and_fail_no_delivery() {
    let nats = Nats::single();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let target = Arc::default();
    let sockets = proxy(listener, Arc::clone(&target), || ());
    let owner = Gateway::start_with(options(&nats, "g0", "").env("FRAMEGATE_CLUSTER__ADVERTISE", &address));
    target.get_or_init(|| owner.address("cluster"));
    let edge = Gateway::start_with(options(&nats, "e0", "").env("FRAMEGATE_CLUSTER__EDGE", "true"));
    let _own_links = std::mem::take(&mut *sockets.lock().expect("lock"));
    let _consumers = hold_messages(&owner, &edge);
    let _poll = answer_poll(&owner, &edge);
    for socket in sockets.lock().expect("lock").drain(..) {
        let _ = socket.shutdown(Shutdown::Both);
    }
    assert_eq!(lost_messages(&owner), [""; 0]);
    assert_eq!(next_attempt(&owner), Some(1));
}
