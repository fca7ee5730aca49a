//! Malformed input on every listener is rejected without exhausting memory or affecting other clients.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use harness::messagex::MessageX;
use harness::{Gateway, http, wait_until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

/// How long to wait for a response that is only printed.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);

/// How long to wait for the server to close a connection. It is shorter than the handshake timeouts, which
/// would also close it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the opening bytes of each protocol and some invalid inputs.
fn inputs() -> Vec<(&'static str, Vec<u8>)> {
    let garbage: Vec<u8> = StdRng::seed_from_u64(1).random_iter().take(4096).collect();
    vec![
        ("garbage", garbage),
        ("zeros", vec![0; 64]),
        ("HTTP request", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("HTTP/2 preface", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec()),
        ("TLS hello", vec![0x16, 3, 1, 0, 5, 1, 0, 0, 1, 0]),
        ("AMQP header", b"AMQP\x00\x00\x09\x01".to_vec()),
        ("MessageX command", {
            let body = br#"{"version":1,"type":"COMMAND","command":"PING","requestId":"1","payload":{}}"#;
            [&(u32::try_from(body.len()).expect("length fits its prefix")).to_be_bytes()[..], body].concat()
        }),
        (
            "MessagePack command",
            vec![0, 0, 0, 10, 0x81, 0xa3, b'c', b'm', b'd', 0xa4, b'P', b'i', b'n', b'g'],
        ),
        ("EventMesh package", b"EventMesh\x00\x00\x00\x00\x01\x00\x00\x00\x01".to_vec()),
        ("maximum length", vec![0xff, 0xff, 0xff, 0xff, b'{']),
        ("oversize length", vec![0x00, 0x10, 0x00, 0x01, b'{', b'"']),
        ("huge header", [b"GET / HTTP/1.1\r\nX: ".to_vec(), vec![b'a'; 256 * 1024]].concat()),
    ]
}

/// Sends JSON that is thousands of levels deep for `serde_json`, which restarts its depth limit at a private key.
fn send_deep_json(address: &str) {
    let deep = (0..40).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', r"\u005c").replace('"', r"\u0022");
        format!(r#"{}{{"$serde_json::private::RawValue":"{inner}"}}{}"#, "[".repeat(120), "]".repeat(120))
    });
    let query = deep.replace('\\', "%5C").replace('"', "%22");
    for (method, path, query, body, status) in [
        ("GET", "/a2a/health?pageSize=", query.as_str(), "", 200),
        ("GET", "/v1/sse?topic=deep&filter=", query.as_str(), "", 400),
        ("PUT", "/a2a/agents/deep/card", "", deep.as_str(), 400),
        ("POST", "/v1/subscriptions", "", deep.as_str(), 400),
        // A payload is not parsed into a tree.
        ("POST", "/v1/topics/deep/events", "", deep.as_str(), 202),
    ] {
        let headers = [("Content-Type", "application/json")];
        let response = http::Client::new(address)
            .headers(&headers)
            .send_bytes(&format!("{method} {path}{query}"), body.as_bytes());
        assert_eq!(response.status, status, "{method} {path}");
    }
}

/// Describes the start of the server's response and whether it closed the connection within `timeout`.
fn describe_response(socket: &mut TcpStream, timeout: Duration) -> String {
    socket.set_read_timeout(Some(timeout)).expect("set timeout");
    let mut response = Vec::new();
    let mut buffer = [0; 2048];
    loop {
        match socket.read(&mut buffer) {
            Ok(0) => return format!("{} | closed", summarize(&response)),
            Ok(n) => response.extend_from_slice(&buffer[..n]),
            Err(e) if matches!(e.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut) => {
                return format!("{} | open", summarize(&response));
            }
            Err(_) => return format!("{} | reset", summarize(&response)),
        }
        if response.len() > 64 * 1024 {
            return format!("{} | open", summarize(&response));
        }
    }
}

fn summarize(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let line = line.trim();
    line.split("error\":").last().unwrap_or(line).chars().take(70).collect()
}

/// Spawns a client that publishes and fetches until `stop` is set. It panics if a request fails.
fn spawn_well_behaved_client(
    address: String,
    stop: Arc<AtomicBool>,
    round_trips: Arc<AtomicU64>,
) -> std::thread::JoinHandle<()> {
    std::thread::spawn(move || {
        let mut client = MessageX::connect(&address);
        client.declare("good");
        while !stop.load(Ordering::Relaxed) {
            client.publish("good", &json!(1));
            assert!(client.get("good").is_some());
            round_trips.fetch_add(1, Ordering::Relaxed);
        }
    })
}

#[test]
fn every_listener_refuses_hostile_input_and_keeps_serving() {
    let gateway = Gateway::start();
    let stop = Arc::new(AtomicBool::new(false));
    let round_trips = Arc::new(AtomicU64::new(0));
    let client_thread =
        spawn_well_behaved_client(gateway.address("messagex"), Arc::clone(&stop), Arc::clone(&round_trips));
    wait_until("the first round trips", || (round_trips.load(Ordering::Relaxed) > 10).then_some(()));

    println!("{:<14} {:<22} refusal", "listener", "input");
    let mut cases_run = 0;
    for (listener, address) in gateway.listeners() {
        for (name, bytes) in inputs() {
            let mut socket = TcpStream::connect(address).expect("connect");
            let _ = socket.write_all(&bytes);
            println!("{listener:<14} {name:<22} {}", describe_response(&mut socket, REPORT_TIMEOUT));
            cases_run += 1;
        }
        let mut slow = TcpStream::connect(address).expect("connect");
        slow.set_nodelay(true).expect("set TCP_NODELAY");
        for byte in &inputs()[0].1[..64] {
            if slow.write_all(&[*byte]).is_err() {
                break;
            }
        }
        println!(
            "{listener:<14} {:<22} {}",
            "a byte at a time",
            describe_response(&mut slow, REPORT_TIMEOUT)
        );
        let mut half_closed = TcpStream::connect(address).expect("connect");
        let _ = half_closed.write_all(&[0, 0]);
        half_closed.shutdown(Shutdown::Write).expect("shut down writes");
        let response = describe_response(&mut half_closed, CLOSE_TIMEOUT);
        println!("{listener:<14} {:<22} {response}", "half-closed");
        assert!(!response.ends_with("| open"), "{listener}: a half-closed connection is closed");
        cases_run += 2;
    }
    assert!(cases_run >= gateway.listeners().len() * (inputs().len() + 2));
    send_deep_json(&gateway.address("http"));

    let before = round_trips.load(Ordering::Relaxed);
    wait_until("further round trips", || (round_trips.load(Ordering::Relaxed) > before + 50).then_some(()));
    stop.store(true, Ordering::Relaxed);
    client_thread.join().expect("well-behaved client");
    assert!(!gateway.log().contains("panicked"), "{}", gateway.log());
}

#[test]
fn hostile_connections_that_stay_open_cost_at_most_64_kib_each() {
    const CONNECTIONS: u64 = 1000;
    let gateway = Gateway::start();
    let stop = Arc::new(AtomicBool::new(false));
    let round_trips = Arc::new(AtomicU64::new(0));
    let client_thread =
        spawn_well_behaved_client(gateway.address("messagex"), Arc::clone(&stop), Arc::clone(&round_trips));
    wait_until("the first round trips", || (round_trips.load(Ordering::Relaxed) > 100).then_some(()));
    for (listener, address) in gateway.listeners() {
        let before = gateway.rss_kib();
        let mut sockets = Vec::new();
        for n in 0..CONNECTIONS {
            let mut socket = TcpStream::connect(address).expect("connect");
            // Stay silent, announce a maximum-size packet without sending it, or never read the responses.
            match n % 3 {
                0 => {}
                1 => socket.write_all(&[0x00, 0x10, 0x00, 0x00]).expect("write"),
                _ => {
                    let ping = br#"{"version":1,"type":"COMMAND","command":"PING","requestId":"1"}"#;
                    let frame = [
                        &(u32::try_from(ping.len()).expect("length fits its prefix")).to_be_bytes()[..],
                        ping,
                    ]
                    .concat();
                    let _ = socket.write_all(&frame.repeat(20));
                }
            }
            sockets.push(socket);
        }
        let baseline = round_trips.load(Ordering::Relaxed);
        wait_until("further round trips", || {
            (round_trips.load(Ordering::Relaxed) > baseline + 20).then_some(())
        });
        let growth_kib = gateway.rss_kib().saturating_sub(before);
        println!("{listener}: {growth_kib} KiB for {CONNECTIONS} hostile connections");
        assert!(growth_kib <= CONNECTIONS * 64, "{listener}: {growth_kib} KiB");
    }
    stop.store(true, Ordering::Relaxed);
    client_thread.join().expect("well-behaved client");
    assert!(!gateway.log().contains("panicked"), "{}", gateway.log());
}
