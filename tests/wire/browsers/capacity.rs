//! Connection limits, and the connections that subscribers leave to other clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{tcp, v3};
use harness::wait::WAIT_MAX;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};

const SSE: &str = "GET /v1/sse?topic=t HTTP/1.1\r\nHost: localhost\r\nOrigin: http://localhost:3000\r\n\r\n";
const WEBSOCKET: &str = "GET /v1/ws HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
const LONG_POLL: &str = "GET /v1/topics/idle/events?group=g&wait=300 HTTP/1.1\r\nHost: localhost\r\n\r\n";
const HEALTH: &str = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
/// The preface, empty settings, and `GET /v1/sse?topic=t` as stream 1.
const SSE_OVER_HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\
    \0\0\x1e\x01\x05\0\0\0\x01\x82\x86\x04\x0f/v1/sse?topic=t\x41\x09localhost";

fn send(gateway: &Gateway, request: impl AsRef<[u8]>) -> TcpStream {
    let mut socket = TcpStream::connect(gateway.address("http")).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set socket option");
    socket.write_all(request.as_ref()).expect("write");
    socket
}

fn status(socket: &mut TcpStream) -> String {
    let mut start = [0; 12];
    socket.read_exact(&mut start).expect("a status line");
    String::from_utf8_lossy(&start[9..]).into_owned()
}

fn read_to_close(mut socket: TcpStream) -> String {
    let mut response = Vec::new();
    socket.read_to_end(&mut response).expect("the server closes the connection");
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn subscribers_leave_connections_and_request_slots_to_other_clients() {
    let gateway =
        Gateway::start_with(Options::default().config("limits.connections_max = 12\nhttp.requests_max = 2"));
    let address = gateway.address("http");
    let listed = || gateway.admin().fetch("/connections").text().matches(r#""listener":"http""#).count();
    let mut subscribers = Vec::new();
    for request in [LONG_POLL, LONG_POLL, LONG_POLL, SSE, SSE] {
        let mut socket = send(&gateway, request);
        // A stream is listed before it subscribes, and holds its request slot until it responds.
        if request == SSE {
            assert_eq!(status(&mut socket), "200");
        }
        subscribers.push(socket);
        wait_until("the subscriber", || (listed() == subscribers.len()).then_some(()));
    }
    let mut websocket = Ws::connect(&address);
    websocket.subscribe("s", "t");

    // The refused clients outnumber the connections, and do not close their own.
    let mut refused = Vec::new();
    for request in [SSE, WEBSOCKET, LONG_POLL].repeat(5) {
        let socket = send(&gateway, request);
        refused.push(socket.try_clone().expect("a second handle"));
        let response = read_to_close(socket);
        for expected in ["HTTP/1.1 503", "retry-after: 1", "too_many_streams", "6 subscriber connections"] {
            assert!(response.contains(expected), "{request}{response}");
        }
        assert!(request != SSE || response.contains("access-control-allow-origin"), "{response}");
    }
    let response = read_to_close(send(&gateway, SSE_OVER_HTTP2));
    assert!(response.contains("too_many_streams"), "{response}");

    assert_eq!(
        (gateway.http().publish_bytes("t", b"x").status, gateway.http().fetch("/readyz").status),
        (202, 200)
    );
    assert_eq!(websocket.message()["op"], "event");
    let (_, output, error) =
        harness::gateway::run(&["status", "--url", &format!("http://{address}")], &[], gateway.home());
    assert!(output.contains("16 (subscriber connections)"), "{output}{error}");
    assert!(gateway.log().contains("subscriber connections"), "{}", gateway.log());

    drop(websocket);
    wait_until("room for a subscriber", || (status(&mut send(&gateway, SSE)) == "200").then_some(()));
}

#[test]
fn default_limits_follow_the_open_file_limit() {
    // The server raises a soft limit, and the hard limit is what remains.
    let raised = Gateway::start_with(Options::default().ulimit("-S -n 128"));
    let limited = Gateway::start_with(Options::default().ulimit("-n 256"));
    for (gateway, admitted) in [(&raised, 200..=200), (&limited, 100..=160)] {
        let open = |_| {
            Some(send(gateway, SSE)).and_then(|mut socket| (status(&mut socket) == "200").then_some(socket))
        };
        let streams: Vec<_> = (0..200).filter_map(open).collect();
        assert!(admitted.contains(&streams.len()), "{} streams\n{}", streams.len(), gateway.log());
        assert_eq!(gateway.http().publish_bytes("t", b"x").status, 202);
    }
    // No default stops short of the limit.
    let files =
        raised.admin().fetch("/nodes").json()["nodes"][0]["descriptors_max"].as_u64().expect("a limit");
    let log = raised.log();
    let subscribers = log.split("subscribers_max=").nth(1).and_then(|rest| rest.split_whitespace().next());
    let subscribers: u64 = subscribers.and_then(|number| number.parse().ok()).expect(&log);
    assert!(subscribers > files.min(1_000_000) * 2 / 3, "{subscribers} of {files}");
}

#[test]
fn clients_of_tcp_protocols_leave_connections_to_http_requests() {
    // A configured limit is available to them in full, while one that the descriptors set includes the reserve.
    for (options, admitted) in [
        (Options::default().ulimit("-n 192"), 40),
        (Options::default().config("limits.connections_max = 20"), 20),
    ] {
        let gateway = Gateway::start_with(with_optional_listeners(options));
        let mut devices: Vec<_> = (0..admitted).map(|n| v3(&format!("device-{n}")).open(&gateway)).collect();
        let connect = |n| {
            let mut socket = tcp(&gateway.address("mqtt"));
            socket.write_all(&v3(&format!("late-{n}")).encode()).expect("write");
            socket
        };
        let mut late: Vec<_> = (0..100).map(connect).collect();
        wait_until("the connection limit", || gateway.log().contains("new ones wait").then_some(()));

        for _ in 0..10 {
            assert_eq!(gateway.http().fetch("/healthz").status, 200);
            assert_eq!(gateway.admin().fetch("/connections").status, 200);
            assert_eq!(gateway.http().publish_bytes("t", b"x").status, 202);
        }
        assert_eq!(status(&mut send(&gateway, SSE)), "503");

        devices.iter_mut().for_each(|device| device.ping());
        drop(devices);
        let mut last = late.pop().expect("a client");
        drop(late);
        let mut connack = [0; 4];
        last.read_exact(&mut connack).expect("a waiting client is served once there is room");
        assert_eq!(connack, [0x20, 2, 0, 0]);
    }
}

#[test]
fn idle_connections_make_room_before_any_timeout() {
    let config = "limits.connections_max = 8\nhttp.head_timeout_ms = '1h'";
    let gateway = Gateway::start_with(Options::default().config(config));
    let mut idle: Vec<_> = (0..16).map(|_| send(&gateway, HEALTH)).collect();
    idle.iter_mut().for_each(|socket| assert_eq!(status(socket), "200"));
    assert_eq!(gateway.http().publish_bytes("t", b"x").status, 202);
    let nodes = gateway.admin().fetch("/nodes").json();
    assert!(nodes["nodes"][0]["limit_refusals"]["connections"].as_u64() > Some(0), "{nodes}");
}
