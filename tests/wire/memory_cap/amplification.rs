//! Inputs that can take many times their size in memory: tiny values, conversions and fan-out.

use std::io::{Read, Write};
use std::net::TcpStream;

use harness::Gateway;
use harness::bunqueue::{Bunqueue, map};
use harness::peers::amqp::{Field, args};

use super::{
    EVENT_BATCH, JSON, MIB, READ_TIMEOUT, amqp, post, publish, send_job_packet, with_capped_server,
    with_tiny_values,
};

/// One copy of a large message per consumer would exceed the cap.
const CONSUMERS: usize = 20;
const BINARY: &str = "application/octet-stream";

fn msgpack_array(item: &[u8], count: usize) -> Vec<u8> {
    [&[0xdd][..], &(count as u32).to_be_bytes(), &item.repeat(count)].concat()
}

/// Publishes one message of `len` bytes to many queues and returns their names.
fn fan_out(gateway: &Gateway, len: usize) -> [String; CONSUMERS] {
    let queues = std::array::from_fn(|index| format!("q{index}"));
    let mut client = amqp(gateway);
    for queue in &queues {
        client.declare(queue);
        client.send(1, 50, 20, args().short(0).text(queue).text("amq.fanout").text("").octet(0).table(&[]));
        client.expect(50, 21);
    }
    publish(gateway, "amq.fanout", BINARY, &vec![0xff; len]);
    queues
}

/// Sends a GET and stops reading once the response is long enough to contain the start of a large event.
fn start_download(gateway: &Gateway, path: &str) -> TcpStream {
    let address = gateway.address("http");
    let mut socket = TcpStream::connect(&address).expect("connect");
    socket.set_read_timeout(Some(READ_TIMEOUT)).expect("set timeout");
    write!(socket, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")
        .expect("send request");
    socket.read_exact(&mut [0; 8192]).expect("read the start of the event");
    socket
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
        assert_eq!(post(&gateway.address("http"), "/v1/topics/t/events", EVENT_BATCH, &batch), 413);
        let job = with_tiny_values(r#"{"data":@}"#, 8 * MIB);
        assert_eq!(post(&gateway.address("bunqueue-http"), "/queues/q/jobs", JSON, &job), 200);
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
fn fan_out_to_stalled_sse_consumers() {
    with_capped_server(|gateway| {
        stall_event_streams(gateway, fan_out(gateway, 64 * MIB).map(|queue| format!("queue={queue}")));
    });
}

#[test]
fn replay_to_stalled_sse_subscribers() {
    with_capped_server(|gateway| {
        let mut client = amqp(gateway);
        client.send_declare(1, "q", 2, &[("x-queue-type", Field::Text("stream"))]);
        client.expect(50, 11);
        publish(gateway, "", BINARY, &vec![0xff; 64 * MIB]);
        stall_event_streams(gateway, std::array::from_fn(|_| "topic=q&from=earliest".to_owned()));
    });
}
