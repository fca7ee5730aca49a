//! A group on a pattern admits only the logins that may read every matching topic.

use harness::{Gateway, http};
use serde_json::{Value, json};

use super::fixture::{Fixture, jwt};

const USERS: &str = r#"
[[auth.users]]
name = "denied"
password = "denied"
topic_rules = ["deny tenants.b.#", "readwrite tenants.#"]
[[auth.users]]
name = "a"
password = "a"
permissions = [{ vhost = "/", configure = ".*", read = ".*" }]
topic_permissions = [{ read = 'tenants\.{username}\..*' }]
[[auth.users]]
name = "except"
password = "except"
permissions = [{ vhost = "/", configure = ".*", read = 'tenants\.[^b]+\..*' }]
[[auth.users]]
name = "prefix"
password = "prefix"
permissions = [{ vhost = "/", read = 'tenants\..*' }]
"#;
const POLL: &str = "GET /v1/topics/tenants.*.orders/events?group=g&lease=600";

fn with_scopes(gateway: &Gateway, subject: &str, scopes: &str) -> http::Client {
    gateway.http().token(&jwt(subject, scopes, 3600.0))
}

#[test]
fn a_login_that_may_read_a_part_of_the_pattern_cannot_join_or_settle() {
    let gateway = Gateway::start_with(Fixture::options(None).config(USERS));
    let root = gateway.http().token("root");
    root.ok(POLL, &Value::Null);
    root.publish_json("tenants.b.orders", &json!(1)).expect_status(202);
    let worker = gateway.http().password("prefix", "prefix");
    let acks = json!({"acks": [worker.ok(&format!("{POLL}&wait=20"), &Value::Null)[0]["framegateackid"]]});

    let users = ["denied", "a", "except"].map(|user| (user, gateway.http().password(user, user)));
    let tokens = [
        ("a", "read:topic:tenants.a.orders"),
        ("a", "read:topic:tenants.{sub}.orders"),
        ("*", "read:topic:tenants.{sub}.orders"),
        ("a", "subscribe:topic:tenants.#"),
        ("a", "read:topic:tenants.a.orders subscribe:topic:tenants.#"),
    ]
    .map(|(subject, scopes)| (scopes, with_scopes(&gateway, subject, scopes)));
    for (login, client) in users.into_iter().chain(tokens) {
        assert_eq!(client.send(POLL, &Value::Null).status, 403, "{login}");
        let status = client.send("POST /v1/acks", &acks).status;
        assert!(matches!(status, 403 | 404), "{login}: {status}");
    }
    let reader = with_scopes(&gateway, "a", "read:topic:tenants.*.orders");
    assert_eq!(reader.post("/v1/acks", acks)["settled"], 1);
}

#[test]
fn creating_a_group_needs_configure_on_the_whole_pattern() {
    let gateway = Fixture::empty().gateway;
    // As a name, `t.#` is one of the topics that `t.*` matches.
    for (scopes, status) in [
        ("read:topic:t.#", 403),
        ("read:topic:t.# configure:topic:t.*", 403),
        ("read:topic:t.* configure:topic:t.#", 403),
        ("read:topic:t.# configure:topic:t.#", 200),
    ] {
        let response = with_scopes(&gateway, "ann", scopes).fetch("/v1/topics/t.%23/events?group=g");
        assert_eq!(response.status, status, "{scopes}");
        let groups = gateway.admin().token("root").get("/groups");
        assert_eq!(groups["total"], u8::from(status == 200), "{scopes}");
    }
}
