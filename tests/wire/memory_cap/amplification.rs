//! Inputs that can take many times their size in memory: tiny values, conversions and fan-out.
//!
//! AMQP methods are given by class and method id: `queue.declare-ok` (50.11), `queue.bind` (50.20, 50.21),
//! `basic.consume` (60.20) and `basic.deliver` (60.60).

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use harness::amqp_spec::NO_PROPERTIES;
use harness::bunqueue::{Bunqueue, map};
use harness::peers::amqp::{Field, args};
use harness::{Gateway, Options, http};
use serde_json::{Value, json};
use tungstenite::ClientRequestBuilder;

use super::{
    EVENT_BATCH, JSON, MIB, READ_TIMEOUT, amqp, publish, send_job_packet, with_capped_server, with_string,
    with_tiny_values,
};

/// The number of consumers. One copy of a large message for each would exceed the memory cap.
const CONSUMERS: usize = 20;
/// A message size that exceeds the socket buffers but is quick to encode.
const LARGE_BYTES: usize = 8 * MIB;
const BINARY: &str = "application/octet-stream";

fn msgpack_array(item: &[u8], count: usize) -> Vec<u8> {
    [&[0xdd][..], &(count as u32).to_be_bytes(), &item.repeat(count)].concat()
}

/// Publishes one message of `len` bytes to many queues and returns their names.
fn fan_out(gateway: &Gateway, len: usize) -> [String; CONSUMERS] {
    fan_out_body(gateway, BINARY, &vec![0xff; len])
}

fn fan_out_body(gateway: &Gateway, content_type: &str, body: &[u8]) -> [String; CONSUMERS] {
    let queues = std::array::from_fn(|index| format!("q{index}"));
    let mut client = amqp(gateway);
    for queue in &queues {
        client.declare(queue);
        client.send(1, 50, 20, args().short(0).text(queue).text("amq.fanout").text("").octet(0).table(&[]));
        client.expect(50, 21);
    }
    publish(gateway, "amq.fanout", content_type, body);
    queues
}

/// Creates the topic `q` with one message of `len` bytes.
fn create_topic_with_message(gateway: &Gateway, len: usize) {
    let mut client = amqp(gateway);
    client.send_declare(1, "q", 2, &[("x-queue-type", Field::Text("stream"))]);
    client.expect(50, 11);
    publish(gateway, "", BINARY, &vec![0xff; len]);
}

fn connect(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).expect("connect");
    socket.set_read_timeout(Some(READ_TIMEOUT)).expect("set timeout");
    socket
}

fn send_request(address: &str, method: &str, path: &str, headers: &str) -> TcpStream {
    let mut socket = connect(address);
    write!(socket, "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n")
        .expect("send request");
    socket
}

/// Opens a WebSocket, sends `op` and returns the underlying socket.
fn open_websocket(address: &str, path: &str, protocol: Option<&str>, op: Option<Value>) -> TcpStream {
    let request = ClientRequestBuilder::new(format!("ws://{address}{path}").parse().expect("parse URL"));
    let request = protocol.into_iter().fold(request, ClientRequestBuilder::with_sub_protocol);
    let (mut socket, _) = tungstenite::client(request, connect(address)).expect("upgrade");
    if let Some(op) = op {
        socket.send(op.to_string().into()).expect("send operation");
    }
    socket.get_ref().try_clone().expect("clone socket")
}

/// Stops reading once the input is long enough to contain the start of a large event.
fn stall(mut socket: TcpStream) -> TcpStream {
    socket.read_exact(&mut [0; 8192]).expect("read the start of the event");
    socket
}

fn start_download(gateway: &Gateway, path: &str) -> TcpStream {
    stall(send_request(&gateway.address("http"), "GET", path, ""))
}

/// Fails unless the consumers that `open` adds share the encoding of a `LARGE_BYTES` message.
fn assert_shared(gateway: &Gateway, open: impl FnMut(usize) -> TcpStream) {
    let mut consumers = (0..CONSUMERS).map(open).map(stall);
    let _first = consumers.next();
    let before = gateway.rss_kib();
    let _others: Vec<_> = consumers.collect();
    let growth = gateway.rss_kib().saturating_sub(before) as usize * 1024;
    assert!(growth < CONSUMERS / 2 * LARGE_BYTES, "memory grew by {} MiB", growth / MIB);
}

fn stall_event_streams(gateway: &Gateway, queries: [String; CONSUMERS]) {
    let _streams = queries.map(|query| start_download(gateway, &format!("/v1/sse?{query}")));
}

#[test]
fn batch_of_tiny_jobs() {
    with_capped_server(|gateway| {
        let push = |count| {
            let head = b"\x83\xa3cmd\xa5PUSHB\xa5queue\xa1q\xa4jobs";
            send_job_packet(gateway, &[&head[..], &msgpack_array(b"\x81\xa4data\x01", count)].concat())
                .unwrap()
        };
        assert_eq!(push(100_000).get("ids").list().len(), 100_000);
        assert!(push(100_001).get("error").text().contains("100000"));
    });
}

#[test]
fn http_bodies_of_tiny_values() {
    with_capped_server(|gateway| {
        let batch = with_tiny_values("@", 16 * MIB);
        assert_eq!(gateway.http().post_large("/v1/topics/t/events", EVENT_BATCH, &batch), 413);
        let job = with_tiny_values(r#"{"data":@}"#, 8 * MIB);
        assert_eq!(gateway.http_on("bunqueue-http").post_large("/queues/q/jobs", JSON, &job), 200);
    });
}

#[test]
fn schema_refuses_tiny_values_without_parsing_them() {
    with_capped_server(|gateway| {
        let address = gateway.address("http");
        let path = "/v1/topics/t/events";
        let schema = br#"{"pattern":"t","schema":{"type":"array"}}"#;
        assert_eq!(http::Client::new(&address).admin().send_bytes("PUT /schemas/s", schema).status, 201);
        let before_kib = gateway.peak_rss_kib();
        for (content_type, body) in [
            (JSON, with_tiny_values("@", MIB).into_bytes()),
            ("application/msgpack", msgpack_array(&[0x91, 0x91, 0x91, 0], MIB / 4 - 2)),
        ] {
            let reply = http::Client::new(&address)
                .header("Content-Type", content_type)
                .send_bytes(&format!("POST {path}"), &body)
                .text();
            assert!(reply.contains("too many elements"), "{content_type}: {reply}");
        }
        let growth = gateway.peak_rss_kib().saturating_sub(before_kib) as usize * 1024;
        assert!(growth < 64 * MIB, "memory grew by {} MiB", growth / MIB);

        // Ordinary records can fill the size limit.
        let record = r#"{"id":12345,"name":"widget","price":12.5},"#;
        let records = format!("[{}0]", record.repeat(MIB / record.len() - 1));
        assert_eq!(http::Client::new(&address).post_large(path, JSON, &records), 202);
    });
}

#[test]
fn data_that_grows_sixfold_as_json() {
    let control_characters = ("text/plain", vec![1; 64 * MIB]);
    let booleans = ("application/msgpack", msgpack_array(&[0xc2], 64 * MIB - 5));
    for (content_type, body) in [control_characters, booleans] {
        with_capped_server(|gateway| {
            amqp(gateway).declare("q");
            publish(gateway, "", content_type, &body);
            let mut response = start_download(gateway, "/v1/queues/q/events");
            let received = std::io::copy(&mut response, &mut std::io::sink()).unwrap();
            assert!(received > body.len() as u64, "{content_type}: received {received} bytes");
        });
    }
}

#[test]
fn fan_out_to_stalled_amqp_consumers() {
    with_capped_server(|gateway| {
        let mut consumers = fan_out(gateway, 64 * MIB).map(|queue| {
            let mut consumer = amqp(gateway);
            consumer.consume(&queue, "c", 0);
            consumer.expect(60, 60);
            consumer
        });
        assert_eq!(consumers[CONSUMERS - 1].content().body.len(), 64 * MIB);
    });
}

#[test]
fn fan_out_to_stalled_job_workers() {
    with_capped_server(|gateway| {
        let _workers = fan_out(gateway, 60 * MIB).map(|queue| {
            let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
            worker.socket().set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            worker.send("PULL", map([("queue", queue.into())]));
            let mut length = [0; 4];
            worker.socket().read_exact(&mut length).unwrap();
            assert!(u32::from_be_bytes(length) as usize > 60 * MIB);
            worker
        });
    });
}

#[test]
fn stalled_job_workers_share_converted_json() {
    with_capped_server(|gateway| {
        let queues = fan_out_body(gateway, JSON, with_string("@", LARGE_BYTES).as_bytes());
        assert_shared(gateway, |index| {
            let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
            worker.send("PULL", map([("queue", queues[index].as_str().into())]));
            worker.socket().try_clone().unwrap()
        });
    });
}

#[test]
fn stalled_consumers_share_converted_messagepack() {
    let string = [&[0xdb][..], &(LARGE_BYTES as u32).to_be_bytes(), &vec![b'x'; LARGE_BYTES]].concat();
    with_capped_server(|gateway| {
        let queues = fan_out_body(gateway, "application/msgpack", &string);
        assert_shared(gateway, |index| {
            send_request(
                &gateway.address("http"),
                "GET",
                &format!("/v1/sse?queue={}&ack=auto", queues[index]),
                "",
            )
        });
    });
    with_capped_server(|gateway| {
        let queues = fan_out_body(gateway, "application/msgpack", &string);
        assert_shared(gateway, |index| {
            let mut consumer = amqp(gateway);
            let consume = args().short(0).text(&queues[index]).text("c").octet(0);
            consumer.send(1, 60, 20, consume.table(&[("x-accept", Field::Text(JSON))]));
            consumer.socket().try_clone().unwrap()
        });
    });
}

#[test]
fn fan_out_to_stalled_sse_consumers() {
    with_capped_server(|gateway| {
        stall_event_streams(
            gateway,
            fan_out(gateway, 64 * MIB).map(|queue| format!("queue={queue}&ack=auto")),
        );
    });
}

#[test]
fn replay_to_stalled_sse_subscribers() {
    with_capped_server(|gateway| {
        create_topic_with_message(gateway, 64 * MIB);
        stall_event_streams(gateway, std::array::from_fn(|_| "topic=q&from=earliest".to_owned()));
    });
}

#[test]
fn fan_out_to_stalled_websocket_consumers() {
    with_capped_server(|gateway| {
        let _sockets = fan_out(gateway, 64 * MIB).map(|queue| {
            let path = format!("/v1/ws?queue={queue}&ack=auto");
            stall(open_websocket(&gateway.address("http"), &path, Some("cloudevents.json"), None))
        });
    });
}

#[test]
fn replay_to_stalled_websocket_subscribers() {
    for op in [
        json!({"op": "subscribe", "sub": "s", "topic": "q", "from": "earliest"}),
        json!({"op": "subscribe", "sub": "s", "topic": "q", "from": "earliest", "encoding": "data"}),
        json!({"op": "history", "id": 1, "topic": "q"}),
    ] {
        with_capped_server(|gateway| {
            create_topic_with_message(gateway, LARGE_BYTES);
            assert_shared(gateway, |_| {
                open_websocket(&gateway.address("http"), "/v1/ws", None, Some(op.clone()))
            });
        });
    }
}

#[test]
fn fan_out_to_stalled_webhooks() {
    let config = "[protocols.cloudevents.webhooks]\nplain_http = true\nhandshake_required = false\n\
                  allow_addresses = ['127.0.0.1']\ntimeout_ms = 120000\n";
    for mode in ["structured", "batched", "binary"] {
        let gateway = &Gateway::start_with(Options::default().config(config));
        create_topic_with_message(gateway, LARGE_BYTES);
        let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
        let sink = format!("http://{}/", receiver.local_addr().unwrap());
        let source = json!({"topic": "q", "from": "earliest"});
        let spec = json!({"config": source, "sink": sink, "mode": mode, "handshake": false}).to_string();
        receiver.set_nonblocking(true).unwrap();
        assert_shared(gateway, |_| {
            assert_eq!(gateway.http().post_large("/v1/subscriptions", JSON, &spec), 201);
            let (socket, _) = harness::wait_until("a webhook request", || receiver.accept().ok());
            socket.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            socket
        });
    }
}

#[test]
fn fan_out_to_stalled_eventmesh_subscribers() {
    for (route, upgrades) in [("poll", false), ("stream", false), ("stream", true)] {
        with_capped_server(|gateway| {
            create_topic_with_message(gateway, LARGE_BYTES);
            let address = gateway.address("eventmesh-http");
            assert_shared(gateway, |index| {
                let client = format!("c{index}");
                let body = json!({"clientId": client, "topic": "q", "mode": "BROADCAST", "from": "earliest"});
                assert_eq!(
                    http::Client::new(&address).post_large("/events/subscribe", JSON, &body.to_string()),
                    200
                );
                let path = format!("/events/{route}?clientId={client}&timeoutMs=300000");
                if upgrades {
                    open_websocket(&address, &path, None, None)
                } else {
                    send_request(&address, "GET", &path, "")
                }
            });
        });
    }
}

#[test]
fn one_reply_to_many_stalled_callers() {
    with_capped_server(|gateway| {
        let address = gateway.address("http");
        let mut service = amqp(gateway);
        service.declare("service");
        service.send(
            1,
            50,
            20,
            args().short(0).text("service").text("amq.topic").text("t").octet(0).table(&[]),
        );
        service.expect(50, 21);
        service.consume("service", "c", 2);
        let mut callers = Vec::new();
        let mut addresses = args();
        for index in 0..CONSUMERS {
            let headers = "Prefer: wait=300\r\nce-emcorrelationid: c\r\n";
            callers.push(send_request(&address, "POST", "/v1/topics/t/request", headers));
            let mut event = json!({"specversion": "1.0", "source": "/", "type": "t", "emcorrelationid": "c"});
            event["id"] = index.to_string().into();
            let op = json!({"op": "request", "id": 1, "topic": "t", "timeout": 300_000, "event": event});
            callers.push(open_websocket(&address, "/v1/ws", None, Some(op)));
        }
        // Collect each request's `reply-to` property (flag 0x0200).
        for _ in &callers {
            addresses =
                addresses.octet(b'S').long_text(service.delivery().2.text(0x0200).unwrap().as_bytes());
        }
        // The CC header routes one message to every reply queue. 0x2400 selects `headers` and
        // `correlation-id`.
        let headers = args().text("CC").octet(b'A').long_text(&addresses.0);
        service.publish(
            1,
            "",
            "",
            0,
            &args().short(0x2400).long_text(&headers.0).text("c").0,
            &vec![0xff; 48 * MIB],
        );
        let _stalled: Vec<_> = callers.into_iter().map(stall).collect();
    });
}

#[test]
fn idle_subscriptions_do_not_keep_their_last_large_event() {
    with_capped_server(|gateway| {
        let mut subscriber = harness::peers::stomp::Stomp::connect(gateway);
        let mut publisher = amqp(gateway);
        let body = vec![b'x'; 24 * MIB];
        for index in 0..48 {
            let key = format!("k{index}");
            let destination = format!("/topic/k{index}");
            subscriber.call("SUBSCRIBE", &[("id", &key), ("destination", &destination)], b"");
            publisher.publish(1, "amq.topic", &key, 0, NO_PROPERTIES, &body);
            assert_eq!(subscriber.expect("MESSAGE").body.len(), body.len());
        }
    });
}
