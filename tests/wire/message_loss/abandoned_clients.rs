//! Clients whose input ends, with or without a stall of a server or gateway. The cluster tests share these checks.

use std::io::{Read, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use harness::amqp_spec::*;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{framed, message, string, tcp, v3, websocket};
use harness::wait::wait_until_stopped;
use harness::websocket::Ws;
use harness::{Gateway, wait_until};
use nix::sys::signal::Signal;
use serde_json::json;

/// More than the server reads at once, and less than a new socket buffers.
const BACKLOG_BYTES: usize = 70_000;

/// Runs its argument while the gateway cannot serve clients.
pub(crate) type Stall<'a> = &'a dyn Fn(&mut dyn FnMut());

/// Makes a stall last long enough for the server to assume that clients have given up.
#[expect(clippy::disallowed_methods, reason = "the length of the stall is the input of the test")]
pub(crate) fn prolong_stall() {
    std::thread::sleep(Duration::from_millis(1200));
}

pub(crate) fn freeze(gateway: &Gateway, meanwhile: &mut dyn FnMut()) {
    gateway.signal(Signal::SIGSTOP);
    wait_until_stopped(gateway.pid());
    meanwhile();
    prolong_stall();
    gateway.signal(Signal::SIGCONT);
}

/// Ends the input as a close does, but keeps a socket on which to see when the server has finished.
fn give_up(socket: &TcpStream) -> TcpStream {
    socket.shutdown(Shutdown::Write).expect("shut down");
    socket.try_clone().expect("clone the socket")
}

fn send_and_give_up(gateway: &Gateway, listener: &str, input: &[u8]) -> TcpStream {
    let mut socket = tcp(&gateway.address(listener));
    socket.write_all(input).expect("write");
    give_up(&socket)
}

pub(crate) fn read_to_close(mut socket: impl Read) -> Vec<u8> {
    let mut output = Vec::new();
    if let Err(error) = socket.read_to_end(&mut output) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    output
}

/// Shuts down the sending side right after each request, as `nc -N` does, and expects the complete reply.
pub(crate) fn check_half_closes(gateway: &Gateway) {
    let mut owner = MessageX::connect(&gateway.address("messagex"));
    owner.declare("empty");
    let probe = http_request("GET /v1/queues/empty/events?ack=auto");
    let is_answered =
        || read_to_close(send_and_give_up(gateway, "http", probe.as_bytes())).starts_with(b"HTTP/1.1 2");
    // A busy machine can stall the server at any time. It then refuses every half-closed request for 5 s, so an
    // attempt may fail only if the probe does too.
    let expect_served = |what: &str, attempt: &dyn Fn() -> Result<(), String>| {
        wait_until(what, || {
            (0..3).all(|_| is_answered()).then_some(())?;
            let result = attempt();
            assert!(result.is_ok() || !is_answered(), "{what} failed without a stall: {result:?}");
            result.ok()
        });
    };
    let mut check = |queue: &str, request: &dyn Fn() -> TcpStream| {
        let body = format!("body of {queue}");
        owner.declare(queue);
        owner.publish(queue, &json!(body));
        expect_served(queue, &|| {
            let output = String::from_utf8_lossy(&read_to_close(request())).into_owned();
            output.contains(&body).then_some(()).ok_or(output)
        });
        assert_eq!(stored_messages(gateway, queue), Some(0), "{queue}");
    };
    check("get", &|| {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.send_method(1, BASIC_GET, args().short(0).text("get").octet(1));
        give_up(client.socket())
    });
    check("mx-get", &|| {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.try_send("GET", json!({"queueName": "mx-get", "autoAck": true})).expect("sent");
        give_up(client.socket())
    });
    for (queue, route) in
        [("poll", "GET /v1/queues/poll/events?ack=auto"), ("take", "POST /admin/v1/queues/take/get")]
    {
        check(queue, &|| send_and_give_up(gateway, "http", http_request(route).as_bytes()));
    }

    let mut watcher = v3("watcher").open(gateway);
    watcher.subscribe("t", 1);
    let input = [v3("c").stored().encode(), message("t", "once").with_qos(2).with_id(1).encode(false)];
    expect_served("CONNACK and PUBREC", &|| {
        let output = read_to_close(send_and_give_up(gateway, "mqtt", &input.concat()));
        let is_complete = output == b"\x20\x02\0\0\x50\x02\0\x01";
        if !is_complete {
            // The next attempt needs a new session too.
            v3("c").open(gateway).disconnect();
        }
        is_complete.then_some(()).ok_or_else(|| format!("{output:?}"))
    });
    assert_eq!(watcher.take().body(), "once");
}

fn http_request(route: &str) -> String {
    let body = if route.ends_with("/get") { r#"{"outcome":"ack"}"# } else { "" };
    let headers =
        format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    format!("{route} HTTP/1.1\r\n{headers}\r\n\r\n{body}")
}

fn stored_messages(gateway: &Gateway, queue: &str) -> Option<usize> {
    gateway.admin().fetch(&format!("/queues/{queue}/messages")).json()["messages"].as_array().map(Vec::len)
}

/// Abandons MQTT connections whose client ids have live successors.
pub(crate) fn check_takeovers(gateway: &Gateway, stall: Stall<'_>) {
    let mut watcher = v3("watcher").open(gateway);
    watcher.subscribe("t", 1);
    let connects = [v3("tcp").stored(), v3("clean"), v3("ws").stored()];
    let mut successors = connects.each_ref().map(|connect| connect.open(gateway));
    let mut backlog_successor = v3("backlog").open(gateway);
    let backlog = message("none", "x".repeat(BACKLOG_BYTES)).with_qos(0).encode(false);
    let backlog = [v3("backlog").encode(), backlog].concat();
    let [stored, clean, over_websocket] = connects.map(|connect| {
        let publishes = [1, 2].map(|qos| {
            let body = format!("{} {qos}", connect.client_id);
            message("t", body).with_qos(qos).with_id(qos.into()).encode(false)
        });
        [connect.with_will(message("t", "will")).encode(), publishes.concat()].concat()
    });
    let mut page = websocket(&gateway.address("http"), &[]).expect("an upgrade");
    let mut sockets = Vec::new();
    stall(&mut || {
        sockets.extend([&stored, &clean, &backlog].map(|input| send_and_give_up(gateway, "mqtt", input)));
        page.close_after(over_websocket.clone());
    });
    assert_eq!(read_to_close(&sockets[0]), b"", "a stored session was not resumed");
    assert!(read_to_close(&sockets[1]).starts_with(b"\x20\x02\0\0"));
    read_to_close(&sockets[2]);
    backlog_successor.publish(&message("none", "still connected"));
    let mut bodies = [(); 4].map(|()| watcher.take().body());
    bodies.sort();
    assert_eq!(bodies, ["clean 1", "clean 2", "tcp 1", "ws 1"]);
    for successor in &mut successors {
        successor.publish(&message("t", "new").with_qos(2).with_id(2));
    }
    assert_eq!(watcher.bodies(), ["new"; 3]);
}

/// Publishes retained MQTT messages without waiting for `CONNACK`, and ends the input.
pub(crate) fn retain_and_give_up(gateway: &Gateway, client_id: &str, messages: &[(&str, &str)]) -> TcpStream {
    let mut input = v3(client_id).encode();
    for (id, (topic, body)) in (1..).zip(messages) {
        input.extend(message(topic, body).retained().with_id(id).encode(false));
    }
    send_and_give_up(gateway, "mqtt", &input)
}

/// Returns the topics and payloads of the retained messages that match a filter.
pub(crate) fn retained(gateway: &Gateway, filter: &str) -> Vec<String> {
    let mut client = v3("").open(gateway);
    client.subscribe(filter, 0);
    client.take_all().iter().map(|found| format!("{}={}", found.topic, found.body())).collect()
}

/// Abandons several connections of one client, which all retain a message for the same topic.
pub(crate) fn check_retained_order(gateway: &Gateway, stall: Stall<'_>) {
    let mut sockets = Vec::new();
    stall(&mut || {
        // The earlier connections have more to publish first, so they reach the topic later.
        for (body, count) in [("first", 400), ("second", 200), ("third", 0)] {
            let messages = [vec![("filler", "x"); count], vec![("ordered", body)]].concat();
            sockets.push(retain_and_give_up(gateway, "ordered", &messages));
        }
    });
    let outputs: Vec<_> = sockets.into_iter().map(read_to_close).collect();
    assert_eq!(outputs[2], b"\x20\x02\0\0\x40\x02\0\x01", "CONNACK and PUBACK");
    assert_eq!(retained(gateway, "ordered"), ["ordered=third"]);
}

/// Abandons a request with automatic acks for each of several queues, followed by a publish where possible.
pub(crate) fn check_consumers(gateway: &Gateway, stall: Stall<'_>) {
    let queues =
        ["get", "consume", "mx-get", "mx-consume", "stomp", "poll", "long-poll", "take", "sse", "ws"];
    let mut owner = MessageX::connect(&gateway.address("messagex"));
    owner.declare("sent");
    for queue in queues {
        owner.declare(queue);
        owner.publish(queue, &json!(queue));
    }
    let address = gateway.address("http");
    let mut amqp = [(); 2].map(|()| Amqp::connect(&gateway.address("amqp")));
    let mut messagex = [(); 2].map(|()| MessageX::connect(&gateway.address("messagex")));
    let mut ws = Some(Ws::connect(&address));
    ws.iter_mut().for_each(|ws| ws.subscribe("greeting", "t"));
    let has_websocket = || gateway.admin().fetch("/connections").text().contains("websocket");
    wait_until("the WebSocket to be listed", || has_websocket().then_some(()));

    let mut sockets = Vec::new();
    stall(&mut || {
        amqp[0].send_method(1, BASIC_GET, args().short(0).text("get").octet(1));
        amqp[1].send_method(
            1,
            BASIC_CONSUME,
            args().short(0).text("consume").text("c").octet(NO_ACK).table(&[]),
        );
        for client in &mut amqp {
            client.publish(1, "", "sent", 0, PERSISTENT, &[b'x'; BACKLOG_BYTES]);
            sockets.push(give_up(client.socket()));
        }
        for (client, (command, queue)) in
            messagex.iter_mut().zip([("GET", "mx-get"), ("CONSUME", "mx-consume")])
        {
            client.try_send(command, json!({"queueName": queue, "autoAck": true})).expect("sent");
            client.try_send("PUBLISH", json!({"routingKey": "sent", "body": 1})).expect("sent");
            sockets.push(give_up(client.socket()));
        }
        let stomp = b"CONNECT\naccept-version:1.2\n\n\0SUBSCRIBE\nid:1\ndestination:/amq/queue/stomp\n\n\0\
            SEND\ndestination:/amq/queue/sent\n\nstomp\0";
        sockets.push(send_and_give_up(gateway, "stomp", stomp));
        for route in [
            "GET /v1/queues/poll/events?ack=auto",
            "GET /v1/queues/long-poll/events?ack=auto&wait=20",
            "GET /v1/sse?queue=sse&ack=auto",
            "POST /admin/v1/queues/take/get",
        ] {
            sockets.push(send_and_give_up(gateway, "http", http_request(route).as_bytes()));
        }
        if let Some(mut ws) = ws.take() {
            ws.send(json!({"op": "subscribe", "sub": "s", "queue": "ws", "ack": "auto"}));
        }
    });
    for socket in sockets {
        let output = String::from_utf8_lossy(&read_to_close(socket)).into_owned();
        assert!(!output.starts_with("HTTP/1.1 4"), "{output}");
    }
    wait_until("the WebSocket to close", || (!has_websocket()).then_some(()));

    let counts = |queue: &str| stored_messages(gateway, queue);
    assert_eq!(queues.map(|queue| (queue, counts(queue))), queues.map(|queue| (queue, Some(1))));
    assert_eq!(counts("sent"), Some(5));
    for queue in queues {
        wait_until(queue, || owner.get(queue));
    }
}

/// Abandons a shared subscription with QoS 0, whose deliveries the server acknowledges, on an open connection.
pub(crate) fn check_shared_subscriptions(gateway: &Gateway, stall: Stall<'_>) {
    let connect = v3("member").stored();
    let mut member = connect.open(gateway);
    // With QoS 1, the backlog would be kept for this member in any case.
    member.subscribe("$share/g/work", 0);
    member.disconnect();
    let mut publisher = v3("producer").open(gateway);
    publisher.publish(&message("work", "waiting"));

    let mut socket = tcp(&gateway.address("mqtt"));
    socket.write_all(&v3("leaver").encode()).expect("write");
    socket.read_exact(&mut [0; 4]).expect("CONNACK");
    stall(&mut || {
        socket.write_all(&framed(0x82, &[&[0, 1], &string("$share/g/work"), &[0]])).expect("write");
        give_up(&socket);
    });
    read_to_close(&socket);
    publisher.publish(&message("work", "later"));
    assert_eq!(connect.resume(gateway).take().body(), "waiting");
}

/// Abandons the only consumers of durable auto-delete queues, and of queues that allow no failed delivery.
pub(crate) fn check_queues_are_kept(gateway: &Gateway, stall: Stall<'_>) {
    let kinds = ["auto-delete", "limited"];
    let clients = ["amqp", "get", "mx", "stomp", "client", "bye", "sse", "explicit-sse", "poll", "ws"];
    let queues: Vec<_> = kinds.iter().flat_map(|kind| clients.map(|name| format!("{kind}-{name}"))).collect();
    let mut publisher = Amqp::connect(&gateway.address("amqp"));
    let limit = [("x-queue-type", Field::Text("quorum")), ("x-delivery-limit", Field::Int(0))];
    for queue in &queues {
        match queue.starts_with("limited") {
            true => publisher.send_declare(1, queue, DURABLE, &limit),
            false => publisher.send_declare(1, queue, DURABLE | AUTO_DELETE, &[]),
        }
        publisher.expect_method(QUEUE_DECLARE_OK);
        publisher.publish(1, "", queue, 0, PERSISTENT, b"kept");
    }
    for queue in &queues {
        wait_until(queue, || (stored_messages(gateway, queue) == Some(1)).then_some(()));
    }
    let mut open = kinds.map(|kind| {
        let mut ws = Ws::connect(&gateway.address("http"));
        ws.subscribe("greeting", "t");
        let amqp = [(); 2].map(|()| Amqp::connect(&gateway.address("amqp")));
        (kind, amqp, MessageX::connect(&gateway.address("messagex")), Some(ws))
    });
    let websockets = || gateway.admin().fetch("/connections").text().contains("websocket");
    wait_until("the WebSockets to be listed", || websockets().then_some(()));

    let mut sockets = Vec::new();
    stall(&mut || {
        for (kind, [consumer, getter], messagex, ws) in &mut open {
            let queue = |client: &str| format!("{kind}-{client}");
            let consume = args().short(0).text(&queue("amqp")).text("c").octet(0).table(&[]);
            consumer.send_method(1, BASIC_CONSUME, consume);
            getter.send_method(1, BASIC_GET, args().short(0).text(&queue("get")).octet(0));
            messagex.try_send("CONSUME", json!({"queueName": queue("mx"), "autoAck": false})).expect("sent");
            sockets.extend([
                give_up(consumer.socket()),
                give_up(getter.socket()),
                give_up(messagex.socket()),
            ]);
            for (name, ack, end) in
                [("stomp", "auto", ""), ("client", "client", ""), ("bye", "client", "DISCONNECT\n\n\0")]
            {
                let subscribe = format!("SUBSCRIBE\nid:1\nack:{ack}\ndestination:/amq/queue/{}", queue(name));
                let input = format!("CONNECT\naccept-version:1.2\n\n\0{subscribe}\n\n\0{end}");
                sockets.push(send_and_give_up(gateway, "stomp", input.as_bytes()));
            }
            for route in [
                format!("GET /v1/sse?queue={kind}-sse&ack=auto"),
                format!("GET /v1/sse?queue={kind}-explicit-sse&ack=explicit"),
                format!("GET /v1/queues/{kind}-poll/events?ack=explicit"),
            ] {
                sockets.push(send_and_give_up(gateway, "http", http_request(&route).as_bytes()));
            }
            if let Some(mut ws) = ws.take() {
                ws.send(json!({"op": "subscribe", "sub": "s", "queue": queue("ws"), "ack": "explicit"}));
            }
        }
    });
    for socket in sockets {
        let output = String::from_utf8_lossy(&read_to_close(socket)).into_owned();
        assert!(!output.contains("framegateackid"), "{output}");
    }
    wait_until("the WebSockets to close", || (!websockets()).then_some(()));
    wait_until("the end of the consumers", || {
        gateway.admin().fetch("/consumers").json()["consumers"].as_array()?.is_empty().then_some(())
    });
    let lost: Vec<_> = queues.iter().filter(|queue| stored_messages(gateway, queue) != Some(1)).collect();
    assert!(lost.is_empty(), "{lost:?}");
    let mut successor = MessageX::connect(&gateway.address("messagex"));
    for queue in &queues {
        wait_until(queue, || successor.get(queue));
    }
}
