//! Tries every route of `rabbitmq.txt` as users with each tag, on objects that they must not access.

use std::sync::LazyLock;

use harness::Gateway;
use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::peers::amqp::Amqp;
use harness::receiver::Receiver;
use regex_lite::Regex;
use serde_json::{Value, json};

use super::fixture::{Fixture, INTERNAL_QUEUES, all_access, jwt};

const LISTENER: &str = "amqp-http";
/// Read at run time, so that editing the table needs no rebuild.
static TABLE: LazyLock<String> = LazyLock::new(|| {
    std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/wire/access/rabbitmq.txt"))
        .expect("the access table")
});
const ROUTES: &str = include_str!("../../../adaptors/amqp/src/management/routes.rs");
const TAGGED_USERS: [(&str, &str); 3] =
    [("manager", "management"), ("maker", "policymaker"), ("watcher", "monitoring")];

/// Returns the heading and the `METHOD /api/path` of each row.
fn rows() -> Vec<(&'static str, String)> {
    let mut heading = "";
    let mut rows = Vec::new();
    for line in TABLE.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.strip_suffix(':'), line.split_once(' ')) {
            (Some(users), _) => heading = users,
            (None, Some((method, paths))) => {
                rows.extend(paths.split(", ").map(|path| (heading, format!("{method} /api/{path}"))));
            }
            (None, None) => panic!("invalid line: {line}"),
        }
    }
    rows
}

/// A body that is valid for every route.
fn body() -> Value {
    json!({
        "name": "framegate", "type": "fanout", "payload": "classified", "ackmode": "ack_requeue_false",
        "value": 1, "pattern": "^$", "definition": {"max-length": 1},
        "exchange": "x", "configure": "", "write": "", "read": "",
    })
}

fn start() -> Fixture {
    let mut options = Fixture::options(None);
    for (name, tag) in TAGGED_USERS {
        let grant = "vhost = '/', configure = 'own.*', write = 'own.*', read = 'own.*'";
        let entry =
            format!("name = '{name}'\ntoken = '{name}'\ntags = ['{tag}']\npermissions = [{{ {grant} }}]");
        options = options.config(&format!("[[auth.tokens]]\n{entry}\n"));
    }
    Fixture { gateway: Gateway::start_with(options), receiver: Receiver::start(), ids: Vec::new() }
}

#[test]
fn tags_and_permissions_guard_every_route() {
    let fixture = start();
    let root = |route: &str| fixture.gateway.http_on(LISTENER).token("root").ok(route, &body());
    for route in [
        "PUT /api/queues/%2F/alice.queue",
        "PUT /api/exchanges/%2F/alice.exchange",
        "PUT /api/exchanges/%2F/alice.exchange2",
        "POST /api/bindings/%2F/e/alice.exchange/q/alice.queue",
        "POST /api/bindings/%2F/e/alice.exchange/e/alice.exchange2",
        "POST /api/exchanges/%2F/alice.exchange/publish",
    ] {
        root(route);
    }
    let mut alice = Amqp::login_as(&fixture.gateway.address("amqp"), "/", b"\0alice\0alice");
    alice.expect_method(CONNECTION_OPEN_OK);
    alice.open(1);
    alice.declare("alice.idle");
    alice.consume("alice.idle", "alice.consumer", 0);
    let connection = root("GET /api/connections")[0]["name"].clone();
    let connection = connection.as_str().expect("a name").replace(' ', "%20").replace('>', "%3E");
    let snapshot =
        || ["definitions", "queues?columns=messages,consumers"].map(|path| root(&format!("GET /api/{path}")));

    let before = snapshot();
    let mut failures = Vec::new();
    let logins = ["bob", "manager", "maker", "watcher", "carol"].map(|user| (user, user.to_owned()));
    let own = ["queue", "topic", "exchange"].map(|kind| all_access(kind, "own*")).concat();
    let jwts = TAGGED_USERS.map(|(user, tag)| (user, jwt(user, &format!("{own}tag:{tag}"), 3600.0)));
    for (user, token) in logins.into_iter().chain(jwts) {
        for (heading, route) in rows() {
            let request = fixture
                .gateway
                .http_on(LISTENER)
                .token(&token)
                .open(&route.replace("$connection", &connection), &body());
            let response = request.finish().expect("a response");
            let status = response.status;
            let text = response.text();
            let is_allowed = heading.split(' ').any(|allowed| allowed == user);
            let may_see = user == "watcher" || user == "carol";
            let leaks = text.contains("classified") || (status < 300 && !may_see && text.contains("alice"));
            if is_allowed == (status == 401) || leaks {
                failures.push(format!("{route} as {user}: {status} {text:.200}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(snapshot(), before);

    for queue in INTERNAL_QUEUES.map(|queue| queue.replace('/', "%2F")) {
        for (_, route) in rows().into_iter().filter(|(_, route)| route.contains("queues/%2F/alice.queue")) {
            let route = route.replace("alice.queue", &queue);
            assert_eq!(
                fixture.gateway.http_on(LISTENER).token("root").open(&route, &body()).status,
                401,
                "{route}"
            );
        }
    }
}

#[test]
fn the_table_lists_every_route() {
    let rows = rows();
    let parameter = Regex::new(r"\{\w+\}").expect("a pattern");
    let declaration = Regex::new(r#"(?m)^\s+([A-Z]+) "(.+)" \w+ [\w:]+;$"#).expect("a pattern");
    let routes: Vec<_> = declaration.captures_iter(ROUTES).collect();
    assert_eq!(routes.len(), rows.len(), "rabbitmq.txt needs one row for each route");
    for route in routes {
        let pattern = format!("^{} /api/{}$", &route[1], parameter.replace_all(&route[2], "[^/]+"));
        let pattern = Regex::new(&pattern).expect("a pattern");
        assert!(rows.iter().any(|(_, row)| pattern.is_match(row)), "add {} to rabbitmq.txt", &route[0]);
    }
}
