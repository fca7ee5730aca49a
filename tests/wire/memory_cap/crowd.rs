//! 500 connections that each hold as much as they are allowed.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use harness::amqp_spec::*;
use harness::peers::amqp::args;
use harness::{Gateway, http, wait_until};

use super::{JSON, MIB, amqp, with_capped_server, with_tiny_values};

/// The connections of each of the ten kinds.
const EACH: usize = 50;
/// A client stops sending when the server has not read for this long.
const STALL: Duration = Duration::from_secs(2);

fn connect(gateway: &Gateway, listener: &str) -> TcpStream {
    TcpStream::connect(gateway.address(listener)).expect("connect")
}

/// Opens `EACH` connections. Each sends `head`, and `part` up to `count` times, until the server stalls or
/// closes it.
fn flood(open: impl Fn() -> TcpStream, head: &[u8], part: &[u8], count: usize) -> Vec<TcpStream> {
    let sockets: Vec<_> = (0..EACH).map(|_| open()).collect();
    std::thread::scope(|scope| {
        for mut socket in &sockets {
            socket.set_write_timeout(Some(STALL)).expect("set timeout");
            scope.spawn(move || {
                let mut parts = std::iter::once(head).chain(std::iter::repeat_n(part, count));
                parts.all(|part| socket.write(part).is_ok_and(|written| written == part.len()))
            });
        }
    });
    sockets
}

fn amqp_frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&args().octet(kind).short(1).long_text(payload).0[..], &[0xce]].concat()
}

/// The method and header frames of a publish.
fn amqp_head(body_bytes: usize) -> Vec<u8> {
    let method = args().short(60).short(40).short(0).text("").text("q").octet(0);
    let header = args().short(60).short(0).longlong(body_bytes as u64).short(0);
    [amqp_frame(1, &method.0), amqp_frame(FRAME_HEADER, &header.0)].concat()
}

fn amqp_socket(gateway: &Gateway) -> TcpStream {
    amqp(gateway).socket().try_clone().expect("clone socket")
}

/// Declares `EACH` queues with `count` messages each, and returns their names.
fn fill_queues(gateway: &Gateway, prefix: &str, bytes: usize, count: usize) -> Vec<String> {
    let mut publisher = amqp(gateway);
    let body = vec![7; bytes];
    let queues: Vec<_> = (0..EACH).map(|index| format!("{prefix}{index}")).collect();
    for queue in &queues {
        publisher.declare(queue);
        (0..count).for_each(|_| publisher.publish(1, "", queue, 0, NO_PROPERTIES, &body));
    }
    // The reply follows the last publish.
    publisher.declare("q");
    queues
}

/// Starts a consumer that never reads.
fn stall_consumer(gateway: &Gateway, queue: &str) -> TcpStream {
    let mut consumer = amqp(gateway);
    consumer.consume(queue, "c", 0);
    consumer.socket().try_clone().expect("clone socket")
}

fn open_transactions(gateway: &Gateway) -> Vec<TcpStream> {
    let part = vec![7; 125_000];
    let select = amqp_frame(1, &args().short(90).short(10).0);
    let message = [amqp_head(part.len()), amqp_frame(FRAME_BODY, &part)].concat();
    let mut sockets = flood(|| amqp_socket(gateway), &select, &message, 100);
    let begin = b"CONNECT\naccept-version:1.2\n\n\0BEGIN\ntransaction:t\n\n\0";
    let send =
        [&b"SEND\ndestination:/queue/q\ntransaction:t\ncontent-length:125000\n\n"[..], &part[..], b"\0"]
            .concat();
    sockets.extend(flood(|| connect(gateway, "stomp"), begin, &send, 100));
    // The server closed the connections that it refused, so these take what is left and stay open.
    sockets.extend(flood(|| amqp_socket(gateway), &select, &message, 20));
    sockets
}

/// Starts messages and requests of nearly the largest size, and never finishes them.
fn leave_unfinished(gateway: &Gateway) -> Vec<TcpStream> {
    let part = &vec![b' '; 125_000];
    let address = &gateway.address("http");
    let request = |route| {
        let headers = format!("Host: {address}\r\nContent-Type: {JSON}\r\nContent-Length: 16000000");
        format!("{route} HTTP/1.1\r\n{headers}\r\n\r\n").into_bytes()
    };
    let websocket = || {
        let upgraded = tungstenite::client(format!("ws://{address}/v1/ws"), connect(gateway, "http"));
        upgraded.expect("upgrade").0.get_ref().try_clone().expect("clone socket")
    };
    let websocket_head = [&[0x81, 0xff][..], &1_000_000_u64.to_be_bytes(), &[0; 4]].concat();
    std::thread::scope(|scope| {
        let floods = [
            scope.spawn(|| {
                flood(|| amqp_socket(gateway), &amqp_head(64 * MIB), &amqp_frame(FRAME_BODY, part), 500)
            }),
            scope.spawn(|| flood(|| connect(gateway, "bunqueue"), &64_000_000_u32.to_be_bytes(), part, 500)),
            scope.spawn(|| {
                flood(|| connect(gateway, "http"), &request("POST /v1/topics/t/events"), part, 127)
            }),
            scope.spawn(|| {
                flood(|| connect(gateway, "http"), &request("PUT /admin/v1/policies/p"), part, 127)
            }),
            scope.spawn(|| flood(websocket, &websocket_head, part, 7)),
        ];
        floods.into_iter().flat_map(|flood| flood.join().expect("flood")).collect()
    })
}

#[test]
fn five_hundred_connections_that_hold_all_they_may_leave_the_server_answering() {
    with_capped_server(|gateway| {
        let queues = [fill_queues(gateway, "large", 8 * MIB, 1), fill_queues(gateway, "small", 100_000, 50)];
        let mut sockets = open_transactions(gateway);
        sockets.extend(leave_unfinished(gateway));
        // The consumers come last, because the server closes them after 30 s.
        sockets.extend(queues.iter().flatten().map(|queue| stall_consumer(gateway, queue)));
        assert_eq!(sockets.len(), 500);

        for limit in ["unread deliveries", "transactions", "unfinished messages"] {
            wait_until(limit, || gateway.log().contains(&format!("bytes of {limit}")).then_some(()));
        }
        let input =
            gateway.metric("framegate_unfinished_bytes") + gateway.metric("framegate_client_held_bytes");
        assert!(input >= (256 * MIB) as f64, "the budget is not exhausted: {input} bytes");
        let address = gateway.address("http");
        let wide = with_tiny_values(r#"{"queues":@}"#, MIB);
        assert!(matches!(
            http::Client::new(&address).post_large("/admin/v1/definitions", JSON, &wide),
            413 | 503
        ));

        let mut client = amqp(gateway);
        client.declare("served");
        client.send_method(1, TX_SELECT, args());
        client.expect_method(TX_SELECT_OK);
        client.publish(1, "", "served", 0, NO_PROPERTIES, &[7; 10_000]);
        client.send_method(1, TX_COMMIT, args());
        client.expect_method(TX_COMMIT_OK);
        assert_eq!(client.get("served").expect("a message").1.body.len(), 10_000);
        assert_eq!(http::Client::new(&address).post_large("/v1/topics/served/events", JSON, "{}"), 202);
        assert_eq!(
            http::Client::new(&address).post_large("/admin/v1/queues", JSON, r#"{"name":"declared"}"#),
            201
        );
        assert_eq!(http::Client::new(&address).fetch("/readyz").status, 200);
    });
}
