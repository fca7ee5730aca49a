//! A plugin's HTTP routes and tasks, which publish as their listener's user.

use harness::sse::Sse;
use harness::{Gateway, Options, http};
use serde_json::json;

const CONFIG: &str = r#"
protocols.syslog.topic = "logs"
[listeners]
syslog-http = { addr = "127.0.0.1:0", anonymous_user = "devices" }
stranger = { kind = "syslog-http", addr = "127.0.0.1:0", anonymous_user = "others" }
greeting = { kind = "bystander", addr = "127.0.0.1:0", anonymous_user = "devices" }
[auth]
users = [
    { name = "devices", scopes = ["write:topic:logs", "write:topic:greetings"] },
    { name = "others", scopes = ["write:topic:other"] },
]
[[auth.tokens]]
name = "admin"
token = "a token for tests"
tags = ["administrator"]
permissions = [{ configure = ".*", write = ".*", read = ".*" }]
"#;
const TOKEN: &str = "a token for tests";

fn start() -> Gateway {
    Gateway::start_with(Options::default().config(CONFIG))
}

fn stored(gateway: &Gateway, topic: &str) -> Sse {
    gateway.http().token(TOKEN).subscribe(&format!("topic={topic}&from=earliest"))
}

#[test]
fn a_route_stores_a_repeated_request_once_for_each_user_also_after_a_kill() {
    let post = |client: http::Client, key: &str, body: &str| {
        client.header("idempotency-key", key).send_bytes("POST /messages", body.as_bytes()).status
    };
    let device = |gateway: &Gateway| http::Client::new(&gateway.address("syslog-http"));
    let gateway = start();
    assert_eq!(post(device(&gateway), "1", "first"), 202);
    let gateway = gateway.kill_and_restart();
    assert_eq!(post(device(&gateway), "1", "first"), 202);
    assert_eq!(post(device(&gateway), "1", "changed"), 409);
    assert_eq!(post(device(&gateway).token(TOKEN), "1", "another user"), 202);
    assert_eq!(post(device(&gateway), "2", "last"), 202);
    let mut events = stored(&gateway, "logs");
    for text in ["first", "another user", "last"] {
        assert_eq!(events.next_event().json()["data"], text);
    }
}

#[test]
fn a_routes_refusals_have_a_fitting_status_and_are_listed() {
    let gateway = start();
    let client = |listener: &str| http::Client::new(&gateway.address(listener));
    assert_eq!(client("syslog-http").token("wrong").send_bytes("POST /messages", b"x").status, 401);
    for (listener, bytes, status, expected) in [
        ("stranger", 1, 403, ["write_forbidden", "others", "logs"]),
        ("syslog-http", 0, 400, ["invalid", "devices", "logs"]),
        ("syslog-http", 65_537, 413, ["too_large", "devices", "syslog-http"]),
    ] {
        assert_eq!(client(listener).send_bytes("POST /messages", &vec![b'x'; bytes]).status, status);
        let list = gateway.admin().token(TOKEN).get("/problems");
        let mut problems = list["problems"].as_array().expect("a list").iter();
        let is_listed = problems
            .any(|found| json!([found["reason"], found["user"], found["destination"]]) == json!(expected));
        assert!(is_listed, "{expected:?} is not in {list}");
    }
}

#[test]
fn the_user_of_a_plugins_listener_gets_nothing_but_its_routes() {
    let gateway = start();
    for (route, on_http) in
        [("POST /v1/topics/logs/events", 401), ("GET /admin/v1/queues", 401), ("GET /metrics", 200)]
    {
        let status =
            |listener: &str| http::Client::new(&gateway.address(listener)).send_bytes(route, b"").status;
        assert_eq!([status("syslog-http"), status("http")], [404, on_http], "{route}");
    }
    let page = http::Client::new(&gateway.address("syslog-http")).header("origin", "https://example.org");
    assert_eq!(page.send_bytes("POST /messages", b"x").status, 403);
}

#[test]
fn a_task_publishes_as_its_listeners_user() {
    let gateway = start();
    assert_eq!(stored(&gateway, "greetings").next_event().json()["data"], "devices, 403 elsewhere");
}
