//! The example plugin for trackers, on a real server with the guide's permissions, over TCP and UDP.

#[path = "../../../docs/examples/tracker.rs"]
mod plugin;

use std::net::UdpSocket;

use framegate::testing::TestServer;
use framegate_adaptor_api::prelude::Command;
use harness::client::Client;
use harness::lines::Lines;
use harness::wait::WAIT_MAX;
use serde_json::{Value, json};

const LISTENERS: [&str; 2] = ["tracker", "tracker-udp"];
const ID: &str = "356938035643809";
const CONFIG: &str = r#"
listeners.tracker.anonymous_user = "trackers"
listeners.tracker-udp.anonymous_user = "trackers"
auth.users = [
    { name = "trackers", scopes = ["publish:topic:positions", "publish:topic:trackers", "read:queue:commands.*"] },
    { name = "admin", password = "secret", scopes = ["tag:administrator", "configure:vhost:/"] },
]
"#;

enum Device {
    Tcp(Lines),
    Udp(UdpSocket),
}

impl Device {
    fn connect(server: &TestServer, listener: &str) -> Self {
        let address = server.address(listener);
        if listener == "tracker" {
            return Self::Tcp(Lines::open(&address.to_string()));
        }
        let socket = UdpSocket::bind("127.0.0.1:0").expect("bind");
        socket.connect(address).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
        Self::Udp(socket)
    }

    /// Sends a line, and returns the next one.
    fn call(&mut self, verb: &str, arguments: &str) -> String {
        let line = format!("{verb} {ID} {arguments}\n");
        match self {
            Self::Tcp(lines) => lines.write(line),
            Self::Udp(socket) => assert_eq!(socket.send(line.as_bytes()).expect("send"), line.len()),
        }
        self.line()
    }

    fn line(&mut self) -> String {
        match self {
            Self::Tcp(lines) => lines.line(),
            Self::Udp(socket) => {
                let mut datagram = [0; 256];
                let len = socket.recv(&mut datagram).expect("a datagram");
                String::from_utf8_lossy(&datagram[..len]).trim_end().to_owned()
            }
        }
    }
}

fn admin(server: &TestServer) -> Client {
    Client::new(&server.address("http").to_string()).admin().password("admin", "secret")
}

/// Starts a server on which the device has a queue.
fn start() -> TestServer {
    let server = TestServer::start("tracker", CONFIG);
    admin(&server).post("/queues", json!({"name": format!("commands.{ID}")}));
    server
}

fn enqueue(server: &TestServer, command: &str) {
    server.publish(Command::enqueue(&format!("commands.{ID}"), command.as_bytes()));
}

/// Waits for `count` events, and returns one member of each event that the topic has.
fn stored(server: &TestServer, topic: &str, count: usize, member: &str) -> Value {
    let events = server.events(topic, count);
    let member_of = |body| serde_json::from_slice::<Value>(body).expect("JSON")[member].take();
    events.iter().map(|event| member_of(event.body())).collect()
}

#[test]
fn the_tracker_has_at_most_150_lines_and_uses_only_the_prelude() {
    let source = include_str!("../../../docs/examples/tracker.rs");
    assert!(source.lines().count() <= 150, "{} lines", source.lines().count());
    let imports: Vec<_> = source.lines().filter(|line| line.trim_start().starts_with("use ")).collect();
    assert_eq!(imports, ["use std::time::Duration;", "use framegate_adaptor_api::prelude::*;"]);
    assert_eq!(source.matches("framegate").count(), 1);
}

#[test]
fn a_resent_batch_is_stored_once_and_whole() {
    for listener in LISTENERS {
        let server = start();
        let northern = json!({"properties": {"lat": {"minimum": 0}}});
        admin(&server).put("/schemas/north", json!({"pattern": "positions", "schema": northern}));
        let batch = "7 1,52.5,13.4 2,-33.9,18.4 3,48.1,11.6";
        let mut device = Device::connect(&server, listener);
        assert_eq!(device.call("POS", batch), "ERR invalid", "{listener}");
        assert_eq!(device.call("POS", "6 0,50.1,8.7"), "OK 6", "{listener}");
        assert_eq!(stored(&server, "positions", 1, "time"), json!([0]), "{listener}");

        admin(&server).delete("/schemas/north");
        assert_eq!(device.call("POS", batch), "OK 7", "{listener}");
        assert_eq!(device.call("POS", &format!("0{batch}")), "OK 7", "{listener}");
        for other in LISTENERS {
            assert_eq!(Device::connect(&server, other).call("POS", batch), "OK 7", "{listener}, {other}");
        }
        assert_eq!(stored(&server, "positions", 4, "time"), json!([0, 1, 2, 3]), "{listener}");
        assert_eq!(stored(&server, "positions", 4, "device"), json!([ID, ID, ID, ID]), "{listener}");
    }
}

#[test]
fn commands_go_to_the_newest_connection_until_the_device_confirms_them() {
    for [old, new] in LISTENERS.into_iter().flat_map(|old| LISTENERS.map(|new| [old, new])) {
        let server = start();
        let mut stale = Device::connect(&server, old);
        assert_eq!(stale.call("PING", "60"), "OK", "{old}");
        enqueue(&server, "reboot");
        assert_eq!(stale.line(), "CMD reboot", "{old}");
        // Over UDP, this line also lets the server send enough bytes for the notice below.
        assert_eq!(stale.call("PING", "60"), "CMD reboot", "{old}");

        let mut device = Device::connect(&server, new);
        let mut lines = [device.call("POS", "1 1,52.5,13.4"), device.line()];
        lines.sort();
        assert_eq!(lines, ["CMD reboot", "OK 1"], "{old}, {new}");
        assert_eq!(stale.line(), "BYE taken_over", "{old}, {new}");
        assert_eq!(device.call("DONE", "another command"), "OK");
        assert_eq!(device.call("PING", "60"), "CMD reboot");
        assert_eq!(device.call("DONE", "reboot"), "OK");
        enqueue(&server, "locate");
        assert_eq!(device.line(), "CMD locate", "{old}, {new}");
        assert_eq!(stored(&server, "trackers", 3, "status"), json!(["online", "offline", "online"]));
    }
}

#[test]
fn a_silent_device_goes_offline() {
    let server = start();
    for (index, listener) in LISTENERS.into_iter().enumerate() {
        let mut device = Device::connect(&server, listener);
        assert_eq!(device.call("PING", "1"), "OK", "{listener}");
        assert_eq!(stored(&server, "trackers", 2 * index + 2, "status")[2 * index + 1], "offline");
    }
}

#[test]
fn a_device_without_a_queue_is_refused() {
    let server = TestServer::start("tracker", CONFIG);
    for listener in LISTENERS {
        assert_eq!(Device::connect(&server, listener).call("PING", "60"), "ERR forbidden", "{listener}");
    }
    admin(&server).post("/queues", json!({"name": format!("commands.{ID}")}));
    let mut device = Device::connect(&server, "tracker");
    assert_eq!(device.call("PING", "60"), "OK");
    assert_eq!(stored(&server, "trackers", 1, "status"), json!(["online"]));
}
