//! With 256 MiB of memory and default settings, heavy loads succeed within that memory.
//!
//! Creating a cgroup needs privileges, so the tests state the memory in `limits.memory_bytes` and measure the peak.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value, map};
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, wait_until};

const MIB: usize = 1 << 20;
const MEMORY_MIB: u64 = 256;
/// A publisher may have to wait for all the others.
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(300));

fn start() -> Gateway {
    let config = format!("limits.memory_bytes = '{MEMORY_MIB}MiB'\n");
    // The allocator keeps memory for each thread, so their number must not depend on the machine.
    Gateway::start_with(Options::default().config(&config).env("TOKIO_WORKER_THREADS", "2"))
}

/// Fails if the peak so far, less the pages of the program, which the kernel can reclaim, exceeds `max_mib`.
fn assert_peak_below(gateway: &Gateway, max_mib: u64) {
    let peak_mib = (gateway.peak_rss_kib() - gateway.file_rss_kib()) / 1024;
    println!("peak: {peak_mib} MiB");
    assert!(peak_mib < max_mib, "the server has used {peak_mib} MiB");
}

/// The loads of small messages must also leave room for a message of the largest size.
fn assert_within_budgets(gateway: &Gateway) {
    assert_peak_below(gateway, MEMORY_MIB / 2);
}

fn amqp(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.socket().set_read_timeout(TIMEOUT).expect("a timeout");
    client.socket().set_write_timeout(TIMEOUT).expect("a timeout");
    client
}

/// Publishes `count` persistent messages without a pause, and waits until all are confirmed.
fn publish(gateway: &Gateway, queue: &str, body: &[u8], count: u64) {
    let mut client = amqp(gateway);
    client.declare(queue);
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    (0..count).for_each(|_| client.publish(1, "", queue, 0, PERSISTENT, body));
    while client.expect_method(BASIC_ACK).longlong_at(0) < count {}
}

#[test]
fn budgets_are_logged_and_the_largest_message_passes() {
    let gateway = start();
    let line = wait_until("the budgets", || {
        gateway.log().lines().find(|line| line.contains("memory budgets")).map(str::to_owned)
    });
    assert!(line.contains("256.0 MiB") && line.contains("index_bytes_max=\"83.3 MiB\""), "{line}");
    publish(&gateway, "q", &vec![7; 64 * MIB], 1);
    assert_eq!(amqp(&gateway).get("q").unwrap().1.body.len(), 64 * MIB);
    assert!(!gateway.log().contains("resource alarm"), "{}", gateway.log());
    assert_peak_below(&gateway, MEMORY_MIB);
}

#[test]
fn stalled_event_streams() {
    let gateway = start();
    let address = gateway.address("http");
    let subscribe = |index: usize| {
        let mut socket = TcpStream::connect(&address).unwrap();
        socket.set_read_timeout(TIMEOUT).expect("a timeout");
        write!(socket, "GET /v1/sse?topic=t{} HTTP/1.1\r\nHost: {address}\r\n\r\n", index % 10).unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        socket
    };
    let _streams: Vec<_> = (0..400).map(subscribe).collect();
    let body = "x".repeat(500_000);
    for index in 0..160 {
        let path = format!("/v1/topics/t{}/events", index % 10);
        assert_eq!(gateway.http().post_large(&path, "text/plain", &body), 202);
    }
    assert_within_budgets(&gateway);
}

#[test]
fn backlog_of_400_mb() {
    let gateway = start();
    publish(&gateway, "q", &vec![7; 100_000], 4000);
    assert_within_budgets(&gateway);
}

#[test]
fn stalled_consumers() {
    let gateway = start();
    // A message must exceed the socket's buffers to stay in the server.
    publish(&gateway, "q", &vec![7; 12 * MIB], 16);
    let consume = |_| {
        let mut consumer = amqp(&gateway);
        consumer.consume("q", "c", 0);
        consumer
    };
    let _consumers: Vec<_> = (0..120).map(consume).collect();
    wait_until("a warning", || gateway.log().contains("bytes of unread deliveries").then_some(()));
    assert_within_budgets(&gateway);
}

#[test]
fn job_results_before_and_after_a_restart() {
    const BATCH: usize = 50;
    let gateway = start();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    for first in (0..6000).step_by(BATCH) {
        let ids: Vec<Value> = (first..first + BATCH).map(|id| format!("j{id}").into()).collect();
        let jobs: Vec<_> = ids.iter().map(|id| map([("customId", id.clone())])).collect();
        client.ok("PUSHB", [("queue", "q".into()), ("jobs", jobs.into())]);
        client.ok("PULLB", [("queue", "q".into()), ("count", 50.into())]);
        let results = vec![Value::from("x".repeat(50_000)); BATCH];
        client.ok("ACKB", [("ids", ids.into()), ("results", results.into())]);
    }
    assert_within_budgets(&gateway);

    let gateway = gateway.kill_and_restart();
    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    assert_eq!(client.ok("GetResult", [("id", "j5999".into())]).get("result").text().len(), 50_000);
    assert_within_budgets(&gateway);
}

#[test]
fn publishers_of_large_messages() {
    let gateway = start();
    let body = vec![7; 16_000_000];
    thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| publish(&gateway, "q", &body, 2));
        }
    });
    assert_peak_below(&gateway, MEMORY_MIB);
}
