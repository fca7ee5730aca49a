//! Stored sessions in the admin API, the command line, the metrics, the flow graph and the inspector.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::gateway::run;
use harness::wait::WAIT_MAX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use harness::client::{Client, column};

const CONFIG: &str = r#"
shards = 2
vhosts = ["/", "billing"]
placement.billing = 1
[listeners.mqtt]
addr = "127.0.0.1:0"
[protocols.mqtt]
queued_messages_max = 2
[[auth.users]]
name = "ann"
password = "ann"
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "root"
token = "root"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
[[auth.tokens]]
name = "mona"
token = "mona"
tags = ["monitoring"]
permissions = [{ vhost = "/" }]
[[auth.tokens]]
name = "bob"
token = "bob"
permissions = [{ vhost = "/", configure = "bob", write = "bob", read = "bob" }]
"#;

fn start() -> (Gateway, Client) {
    let gateway = Gateway::start_with(Options::default().config(CONFIG));
    let admin = gateway.admin().token("root");
    (gateway, admin)
}

fn text(value: &str) -> Vec<u8> {
    [&(value.len() as u16).to_be_bytes()[..], value.as_bytes()].concat()
}

/// An MQTT 3.1.1 client with a persistent session. Its packets are shorter than 128 bytes.
struct Device(TcpStream);

impl Device {
    /// Connects, and returns whether the session existed.
    fn connect_as(gateway: &Gateway, user: &str, id: &str) -> (Self, bool) {
        let mut device = Self(TcpStream::connect(gateway.address("mqtt")).expect("a connection"));
        device.0.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        device.send(0x10, &[&text("MQTT"), &[4, 0xc0, 0, 0], &text(id), &text(user), &text("ann")]);
        let answer = device.expect(0x20);
        assert_eq!(answer[1], 0, "{id:?} was refused");
        (device, answer[0] == 1)
    }

    fn connect(gateway: &Gateway, id: &str) -> Self {
        Self::connect_as(gateway, "ann", id).0
    }

    fn send(&mut self, first: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        let length = i8::try_from(body.len()).expect("a short packet").cast_unsigned();
        self.0.write_all(&[&[first, length][..], &body[..]].concat()).expect("a write");
    }

    fn expect(&mut self, first: u8) -> Vec<u8> {
        let mut header = [0; 2];
        self.0.read_exact(&mut header).expect("a header");
        assert_eq!(header[0], first);
        let mut body = vec![0; header[1].into()];
        self.0.read_exact(&mut body).expect("a body");
        body
    }

    fn subscribe(&mut self, filter: &str, qos: u8) {
        self.send(0x82, &[&[0, 1], &text(filter), &[qos]]);
        assert_eq!(self.expect(0x90), [0, 1, qos]);
    }

    /// Publishes with QoS 1.
    fn publish(&mut self, topic: &str, retain: bool) {
        self.send(0x32 | u8::from(retain), &[&text(topic), &[0, 1], b"x"]);
        self.expect(0x40);
    }
}

/// Leaves the offline session `id` with two waiting messages and three dropped ones, and a retained message.
/// Returns the publisher, whose session is `sensor`.
fn overflow(gateway: &Gateway, admin: &Client, id: &str) -> Device {
    let mut absent = Device::connect(gateway, id);
    absent.subscribe("rooms/+/heat", 1);
    absent.subscribe("$share/workers/jobs/#", 1);
    drop(absent);
    wait_until("the disconnect", || (admin.get("/sessions/totals")["connected"] == 0).then_some(()));
    let mut sensor = Device::connect(gateway, "sensor");
    (0..5).for_each(|_| sensor.publish("rooms/hall/heat", true));
    sensor
}

fn ids(admin: &Client, query: &str) -> (Value, Value) {
    let mut page = admin.get(&format!("/sessions{query}"));
    (column(&page["sessions"], "id"), page["total"].take())
}

#[test]
fn sessions_are_listed_with_their_subscriptions_and_backlog() {
    let (gateway, admin) = start();
    let mut sensor = overflow(&gateway, &admin, "panel");
    let sessions = admin.get("/sessions")["sessions"].take();
    assert!(sessions[0]["offline_ms"].is_u64(), "{sessions}");
    let expected = json!({
        "protocol": "mqtt", "id": "panel", "user": "ann", "connection": null, "expiry_ms": null,
        "offline_ms": sessions[0]["offline_ms"], "subscription_count": 2,
        "subscriptions": [
            {"pattern": "rooms.*.heat", "filter": "rooms/+/heat", "group": null, "group_ready": null},
            {"pattern": "jobs.#", "filter": "jobs/#", "group": "workers", "group_ready": 0},
        ],
        "ready": 2, "unacked": 0, "dropped": 3, "has_will": false,
    });
    assert_eq!(sessions[0], expected);
    assert_eq!(admin.get(&format!("/connections/{}", sessions[1]["connection"]))["protocol"], "mqtt");
    let totals = json!({"sessions": 2, "connected": 1, "subscriptions": 2, "messages": 2, "dropped": 3, "retained": 1});
    assert_eq!(admin.get("/sessions/totals"), totals);

    // The console's overview shows this total as its subscribers.
    assert_eq!(admin.get("/connections?topic=%23")["total"], 0);
    sensor.subscribe("commands/+", 0);
    assert_eq!(admin.get("/connections?topic=%23")["total"], 1);
}

#[test]
fn sessions_are_searched_and_paged() {
    let (gateway, admin) = start();
    for id in ["b2", "a1", "b1", "c", "b3"] {
        Device::connect(&gateway, id);
    }
    assert_eq!(ids(&admin, "?offset=1&max=2"), (json!(["b1", "b2"]), json!(5)));
    assert_eq!(ids(&admin, "?search=b&offset=2"), (json!(["b3"]), json!(3)));
    assert_eq!(ids(&admin, &format!("?offset={}", u64::MAX)), (json!([]), json!(5)));
    admin.fails("GET /sessions?max=1001", Value::Null, 400, "invalid max 1001: expected at most 1000");
    admin.fails("GET /sessions?sort=ready", Value::Null, 400, "unknown query parameter 'sort'");
    admin.fails("GET /sessions?all_vhosts=true", Value::Null, 400, "unknown query parameter 'all_vhosts'");
}

#[test]
fn session_with_any_id_is_deleted_on_its_shard_and_stays_deleted() {
    let (gateway, admin) = start();
    let _same_id = Device::connect(&gateway, "..");
    for (id, encoded) in [("..", ".."), ("a/b?c&d=%é+\n", "a%2Fb%3Fc%26d%3D%25%C3%A9%2B%0A")] {
        let (mut device, _) = Device::connect_as(&gateway, "billing:ann", id);
        assert_eq!(ids(&admin, "?vhost=billing").0, json!([id]));
        let route = format!("DELETE /sessions?vhost=billing&protocol=mqtt&id={encoded}");
        admin.ok(&route, &Value::Null);
        assert_eq!(device.0.read(&mut [0]).expect("the end of the connection"), 0);
        let missing = format!("session {id:?} of protocol \"mqtt\" does not exist in vhost 'billing'");
        admin.fails(&route, Value::Null, 404, &missing);
        let logged = format!("action=\"delete session\" vhost=\"billing\" object={:?}", format!("mqtt {id}"));
        wait_until("the log of the change", || gateway.log().contains(&logged).then_some(()));
    }
    admin.fails("DELETE /sessions?protocol=mqtt", Value::Null, 400, "missing query parameter id");
    admin.fails("DELETE /sessions?protocol=other&id=..", Value::Null, 404, "of protocol \"other\"");

    let gateway = gateway.kill_and_restart();
    assert!(Device::connect_as(&gateway, "ann", "..").1);
    assert!(!Device::connect_as(&gateway, "billing:ann", "..").1);
}

#[test]
fn only_monitoring_users_of_the_vhost_see_sessions_and_their_metrics() {
    let (gateway, admin) = start();
    let series = |token: &str| -> Vec<String> {
        let path = format!("/metrics?access_token={token}");
        let page = gateway.http().fetch(&path).text();
        let names = page.lines().filter_map(|line| line.strip_prefix("framegate_"));
        names
            .filter(|line| line.starts_with("session") || line.starts_with("retained_messages"))
            .map(str::to_owned)
            .collect()
    };
    assert_eq!(series("root"), [""; 0]);
    let _sensor = overflow(&gateway, &admin, "panel");
    let _other = Device::connect_as(&gateway, "billing:ann", "meter");
    let expected = [
        r#"retained_messages{vhost="/"} 1"#,
        r#"session_messages{vhost="/"} 2"#,
        r#"session_messages_dropped_total{vhost="/"} 3"#,
        r#"session_subscriptions{vhost="/"} 2"#,
        r#"sessions{vhost="/"} 2"#,
        r#"sessions_connected{vhost="/"} 1"#,
    ];
    assert_eq!(series("mona"), expected);
    assert!(series("root").iter().any(|line| line == r#"sessions{vhost="billing"} 1"#));
    assert_eq!([series("bob"), series("wrong")].concat(), [""; 0]);

    let monitor = gateway.admin().token("mona");
    let user = gateway.admin().token("bob");
    monitor.fails("DELETE /sessions?protocol=mqtt&id=panel", Value::Null, 403, "needs the tag administrator");
    for path in ["/sessions", "/sessions/totals", "/flow"] {
        user.fails(&format!("GET {path}"), Value::Null, 403, "needs the tag");
        monitor.fails(&format!("GET {path}?vhost=billing"), Value::Null, 403, "refused for user 'mona'");
    }
    assert_eq!(ids(&monitor, "").0, json!(["panel", "sensor"]));
}

#[test]
fn command_line_lists_and_deletes_sessions_and_escapes_their_ids() {
    let (gateway, admin) = start();
    let url = gateway.address("http");
    let call =
        |args: &[&str]| run(&[args, &["--url", &url, "--token", "root"]].concat(), &[], gateway.home());
    let lines = |args: &[&str]| -> Vec<String> {
        let (code, output, error) = call(args);
        assert_eq!(code, Some(0), "{error}");
        output.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
    };
    assert!(!lines(&["status"]).iter().any(|line| line.starts_with("session")));
    let id = "a/\u{1b}[2J\n";
    let _sensor = overflow(&gateway, &admin, id);

    let list = lines(&["sessions", "list", "--max", "1"]);
    assert!(list[1].starts_with(r"mqtt a/\u{1b}[2J\n ann - "), "{list:?}");
    assert!(list[1].ends_with(" never 2 0 3 rooms/+/heat, jobs/# (group workers)"), "{list:?}");
    assert_eq!(list[2..], ["1 more; continue with --offset 1"]);
    let status = lines(&["status"]);
    for expected in ["sessions 2", "sessions connected 1", "session messages dropped 3"] {
        assert!(status.iter().any(|line| line == expected), "{status:?}");
    }

    let shown = lines(&["sessions", "show", "mqtt", id]);
    assert!(shown.iter().any(|line| line.starts_with("subscriptions rooms/+/heat")), "{shown:?}");
    assert_eq!(lines(&["sessions", "delete", "mqtt", id]), [r"deleted session a/\u{1b}[2J\n"]);
    assert_eq!(lines(&["sessions"]).len(), 2);
    let (code, _, error) = call(&["sessions", "delete", "mqtt", id]);
    assert!(code == Some(1) && error.contains("404: session ") && !error.contains('\u{1b}'), "{error}");
}

#[test]
fn command_line_shows_whose_messages_wait() {
    let (mut gateway, admin) = start();
    let mut sensor = overflow(&gateway, &admin, "panel");
    sensor.publish("jobs/1", false);
    let url = gateway.address("http");
    let (_, list, error) = run(&["sessions", "--url", &url, "--token", "root"], &[], gateway.home());
    assert!(list.contains("jobs/# (group workers, 1 ready)"), "{list}{error}");

    gateway.kill();
    let (_, report, error) = run(&["inspect", "data"], &[], gateway.home());
    for queue in ["(mqtt session panel) 2 messages", "(mqtt group workers jobs.#) 1 messages"] {
        assert!(report.contains(queue), "{report}{error}");
    }
    let (_, report, error) = run(&["inspect", "data", "--json"], &[], gateway.home());
    for member in [r#""name":"framegate.engine-outbound.(session)""#, r#""label":"(mqtt session panel)""#] {
        assert!(report.contains(member), "{report}{error}");
    }
}

#[test]
fn flow_graph_has_one_node_for_all_sessions() {
    let (gateway, _) = start();
    let monitor = gateway.admin().token("mona");
    let mut sensor = Device::connect(&gateway, "sensor");
    let mut panels = ["panel-1", "panel-2"].map(|id| Device::connect(&gateway, id));
    panels.iter_mut().for_each(|panel| panel.subscribe("heat", 0));
    let expected = [
        ("publisher:mqtt", "exchange:amq.topic"),
        ("exchange:amq.topic", "sessions:all"),
        ("sessions:all", "consumer:mqtt"),
    ];
    let flow = wait_until("a sample with traffic on every path", || {
        sensor.publish("heat", false);
        panels.iter_mut().for_each(|panel| drop(panel.expect(0x30)));
        let flow = monitor.get("/flow");
        let has_traffic = |(from, to): &(&str, &str)| {
            let mut edges = flow["edges"].as_array().expect("edges").iter();
            edges.any(|edge| edge["from"] == *from && edge["to"] == *to && edge["rate"].as_f64() > Some(0.0))
        };
        expected.iter().all(has_traffic).then_some(flow)
    });
    assert_eq!(column(&flow["nodes"], "kind"), json!(["publisher", "exchange", "consumer", "sessions"]));
    let history = monitor.get("/history");
    assert_eq!(column(&history["protocols"], "name"), json!(["mqtt"]));
    for rates in [&history, &history["protocols"][0]].map(|of| [&of["published"], &of["delivered"]]).concat()
    {
        assert!(rates.as_array().expect("rates").iter().any(|rate| rate.as_f64() > Some(0.0)), "{history}");
    }
    let visible = format!("{flow} {} {}", monitor.get("/consumers"), monitor.get("/queues"));
    assert!(!visible.contains("framegate.session"), "{visible}");
}

#[test]
fn inspector_explains_an_mqtt_delivery_in_fields() {
    let (_gateway, admin) = start();
    admin.post("/topics", json!({"name": "rooms.hall"}));
    let message =
        json!({"key": "rooms.hall", "data": "21.5", "content_type": "text/plain", "headers": {"unit": "C"}});
    admin.post("/exchanges/amq.topic/publish", message);
    let inspection = admin.get("/topics/rooms.hall/messages/0");
    let mut deliveries = inspection["deliveries"].as_array().expect("deliveries").iter();
    let delivery = deliveries.find(|delivery| delivery["adaptor"] == "mqtt").expect("a preview");
    assert_eq!([&delivery["head"]["bytes"], &delivery["body"]["text"]], [&json!(0), &json!("21.5")]);
    let fields = delivery["fields"].as_array().expect("fields");
    for (name, value) in
        [("topic", "rooms/hall"), ("qos", "1"), ("content_type", "text/plain"), ("user_properties.unit", "C")]
    {
        assert!(fields.contains(&json!({"name": name, "value": value})), "{fields:?}");
    }
}
