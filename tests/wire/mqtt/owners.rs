//! What other logins of a name, and changed permissions, do to a session and its will.

use harness::client::column;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::*;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::permissions::{USERS, root};
use super::{start, subscriber};
use crate::access::fixture::{Fixture, jwt};

/// Creates the user `eve`, or changes it and keeps its password.
fn put_user(gateway: &Gateway, password: Option<&str>, write: &str, read: &str) {
    let mut user = json!({"permissions": [{"vhost": "/", "configure": "", "write": write, "read": read}]});
    if let Some(password) = password {
        user["password"] = password.into();
    }
    gateway.admin().token("root").ok("PUT /users/eve", &user);
}

fn restart(gateway: Gateway, config: &str) -> Gateway {
    gateway.kill_and_restart_with(with_optional_listeners(Options::default().config(config)))
}

/// Creates a token that may read every topic, and returns the reply.
fn create_token(gateway: &Gateway, name: &str) -> Value {
    let permissions = json!([{"configure": "", "write": "", "read": ".*"}]);
    gateway.admin().token("root").post("/tokens", json!({"name": name, "permissions": permissions}))
}

fn device(id: &str, token: &Value) -> Connect {
    v5(id).stored().with_login("", token["token"].as_str().expect("a secret"))
}

#[test]
fn anonymous_session_passes_to_the_first_user_who_may_read_all_its_subscriptions() {
    let gateway = start("");
    for connect in [v3("a"), v3("b").with_login("guest", "guest"), v3("clean")] {
        subscriber(&gateway, &connect.stored(), "own/t", 1).disconnect();
    }
    ["secret", "own/t"].iter().for_each(|topic| v3("").open(&gateway).publish(&message(topic, "x")));
    let gateway = restart(gateway, USERS);
    let login = |id: &str, user: &str| v3(id).stored().with_login(user, user);
    for id in ["a", "b"] {
        assert_eq!(login(id, "names").resume(&gateway).take().topic, "own/t");
    }
    assert!(!v3("clean").with_login("ann", "ann").open(&gateway).connack.session_present);

    let gateway = gateway.kill_and_restart();
    assert_eq!(login("a", "ann").code(&gateway), 5);
    login("a", "names").resume(&gateway);
}

#[test]
fn login_that_may_not_read_all_subscriptions_gets_a_session_beside_the_anonymous_one() {
    for (key, value) in
        [("FRAMEGATE_AUTH__ALLOW_ANONYMOUS", "true"), ("FRAMEGATE_LISTENERS__MQTT__ANONYMOUS_USER", "bob")]
    {
        let gateway = Gateway::start_with(Fixture::options(None).env(key, value));
        let publish = |gateway: &Gateway, topic: &str| {
            v5("").with_login("", "root").open(gateway).publish(&message(topic, topic).with_qos(2));
        };
        let device = v5("d").stored();
        let mut online = subscriber(&gateway, &device, "bob/news", 1);
        online.subscribe("bob/orders/#", 1);
        let mut silent = v5("silent").stored().open(&gateway);
        let token = jwt("eve", "subscribe:topic:bob.news subscribe:topic:bob.orders.1", 3600.0);
        let page = device.clone().with_login("", &token);
        for connect in [v5("d"), v5("silent")] {
            connect.with_login("", &token).open(&gateway).disconnect();
        }
        online.ping();
        silent.ping();
        online.disconnect();
        publish(&gateway, "bob/orders/2");

        let mut client = page.open(&gateway);
        assert!(!client.connack.session_present);
        client.subscribe("bob/news", 2);
        publish(&gateway, "bob/news");
        // The unfinished exchange is stored under the separate session, and must not reach the device.
        let unfinished = client.expect(PUBLISH);
        client.ack(PUBREC, unfinished.id);
        client.expect(PUBREL);
        drop(client);

        let gateway = gateway.kill_and_restart();
        let mut client = page.resume(&gateway);
        assert_eq!(client.expect(PUBREL).id, unfinished.id);
        let mut online = device.resume(&gateway);
        assert_eq!([online.take().topic, online.take().topic], ["bob/orders/2", "bob/news"]);
        client.ping();
        online.disconnect();
        let sessions = gateway.admin().token("root").get("/sessions");
        assert_eq!(column(&sessions["sessions"], "id"), json!(["d", "d (jwt:eve)", "silent"]));

        let successor = jwt("ann", "subscribe:topic:bob.news subscribe:topic:bob.orders.#", 3600.0);
        let successor = device.clone().with_login("", &successor);
        let adopted = wait_until("the device's claim to end", || successor.try_open(&gateway).ok());
        assert!(adopted.connack.session_present);
        page.resume(&gateway);
    }
}

#[test]
fn user_with_topic_rules_adopts_an_anonymous_session_only_if_they_cover_its_wildcards() {
    let cases = [
        ("own", "'read cmd.{client_id}.#'", true),
        ("wide", "'read cmd.#'", true),
        ("shallow", "'read cmd.shallow', 'read cmd.shallow.*'", false),
        ("denied", "'deny cmd.denied.secret', 'read cmd.#'", false),
    ];
    let gateway = start("");
    let mut config = USERS.to_owned();
    for (id, rules, _) in cases {
        subscriber(&gateway, &v3(id).stored(), &format!("cmd/{id}/#"), 1).disconnect();
        config += &format!("\n[[auth.users]]\nname = '{id}'\npassword = '{id}'\ntopic_rules = [{rules}]\n");
    }
    let gateway = restart(gateway, &config);
    for (id, _, is_adopted) in cases {
        let client = v3(id).stored().with_login(id, id).open(&gateway);
        assert_eq!(client.connack.session_present, is_adopted, "{id}");
    }
}

#[test]
fn separate_sessions_count_towards_the_limit() {
    let gateway = start_with_anonymous_user("[protocols.mqtt]\nsessions_max = 2");
    subscriber(&gateway, &v3("d").stored(), "t", 1).disconnect();
    v3("other").stored().with_login("", "root").open(&gateway).disconnect();
    assert_eq!(v3("d").stored().with_login("names", "names").code(&gateway), 3);
    v3("d").stored().resume(&gateway);
}

/// Starts a server whose MQTT clients may connect without credentials, as the user `dev`.
fn start_with_anonymous_user(config: &str) -> Gateway {
    let listener = "[listeners.mqtt]\naddr = '127.0.0.1:0'\nanonymous_user = 'dev'\n";
    let user = "[[auth.users]]\nname = 'dev'\npermissions = [{ vhost = '/', write = '^t$', read = '^t$' }]\n";
    Gateway::start_with(Options::default().config(&format!("{config}\n{listener}{user}{USERS}")))
}

#[test]
fn session_of_an_anonymous_user_passes_to_a_login_also_while_connected_or_after_a_kill() {
    let gateway = start_with_anonymous_user("");
    for id in ["offline", "killed"] {
        subscriber(&gateway, &v3(id).stored(), "t", 1).disconnect();
    }
    v3("").open(&gateway).publish(&message("t", "kept"));
    let mut online = subscriber(&gateway, &v5("online").stored(), "t", 1);
    let login = |id: &str| v3(id).stored().with_login("", "root");
    assert_eq!(login("offline").resume(&gateway).take().body(), "kept");
    let _successor = login("online").resume(&gateway);
    assert_eq!(online.closed().code, 0x8e);
    for id in ["offline", "online"] {
        assert_eq!(v3(id).stored().code(&gateway), 5, "{id} now has an owner");
    }

    let gateway = gateway.kill_and_restart();
    assert_eq!(login("killed").resume(&gateway).take().body(), "kept");
    assert_eq!(v3("offline").stored().code(&gateway), 5);
}

#[test]
fn clients_of_an_anonymous_user_leave_half_of_the_sessions_and_connections_to_logins() {
    let gateway = start_with_anonymous_user("[protocols.mqtt]\nsessions_max = 4");
    let codes = ["a", "b", "c"].map(|id| v3(id).stored().code(&gateway));
    assert_eq!(codes, [0, 0, 3]);
    let codes = ["c", "d", "e"].map(|id| v3(id).stored().with_login("", "root").code(&gateway));
    assert_eq!(codes, [0, 0, 3]);

    let gateway = start_with_anonymous_user("");
    gateway.admin().token("root").put("/limits", json!({"connections_max": 4}));
    let _open = ["a", "b"].map(|id| v5(id).open(&gateway));
    assert!(v5("c").try_open(&gateway).is_err());
    v5("c").with_login("", "root").open(&gateway);
}

#[test]
fn sessions_are_deleted_with_their_token() {
    let gateway = start(USERS);
    let [old, new] = ["old", "new"].map(|name| create_token(&gateway, name));
    subscriber(&gateway, &device("offline", &old), "t", 1).disconnect();
    let mut online = subscriber(&gateway, &device("online", &old), "t", 1);
    assert_eq!(device("offline", &new).code(&gateway), 0x87);
    gateway.admin().token("root").delete("/tokens/old");
    assert_eq!(online.closed().code, 0x87);
    let list = || gateway.admin().token("root").get("/sessions");
    wait_until("the sessions to end", || (list()["sessions"] == json!([])).then_some(()));
    for id in ["offline", "online"] {
        assert!(!device(id, &new).open(&gateway).connack.session_present, "{id}");
    }
}

#[test]
fn any_login_replaces_the_session_of_a_removed_user_or_an_expired_token() {
    let gateway = start(USERS);
    let [old, new] = ["old", "new"].map(|name| create_token(&gateway, name));
    device("expired", &old).open(&gateway).disconnect();
    v5("removed").stored().with_login("ann", "ann").open(&gateway).disconnect();
    gateway.admin().token("root").post("/tokens/old/rotate", json!({"expires_in_ms": 1000}));
    let gateway = restart(gateway, &USERS.replace("name = 'ann'", "name = 'other'"));
    for id in ["removed", "expired"] {
        let client = wait_until("the id to be free", || device(id, &new).try_open(&gateway).ok());
        assert!(!client.connack.session_present, "{id}");
    }
}

#[test]
fn rotating_a_token_closes_its_connection_and_keeps_its_messages() {
    let gateway = start(USERS);
    let old = device("c", &create_token(&gateway, "app"));
    let mut client = subscriber(&gateway, &old, "t", 1);
    let new = device("c", &gateway.admin().token("root").post("/tokens/app/rotate", Value::Null));
    assert_eq!(client.closed().code, 0x87);
    root().open(&gateway).publish(&message("t", "kept"));
    assert_eq!(old.code(&gateway), 0x86);
    assert_eq!(new.resume(&gateway).take().body(), "kept");
}

#[test]
fn token_with_the_name_of_a_user_is_another_owner() {
    let token =
        "[[auth.tokens]]\nname = 'eve'\ntoken = 'other'\npermissions = [{ vhost = '/', read = '.*' }]";
    let gateway = start(&format!("{USERS}{token}"));
    put_user(&gateway, Some("eve"), "t", "t");
    let eve = v5("c").stored().with_login("eve", "eve");
    let codes =
        |gateway: &Gateway| [v5("c"), v5("c").stored()].map(|c| c.with_login("", "other").code(gateway));
    let mut holder = subscriber(&gateway, &eve, "t", 1);
    assert_eq!(codes(&gateway), [0x87; 2]);
    holder.ping();
    holder.disconnect();
    root().open(&gateway).publish(&message("t", "kept"));
    assert_eq!(codes(&gateway), [0x87; 2]);
    let gateway = gateway.kill_and_restart();
    assert_eq!(codes(&gateway), [0x87; 2]);
    assert_eq!(eve.resume(&gateway).take().body(), "kept");
}

#[test]
fn narrower_login_resumes_its_session_without_what_it_may_not_read() {
    let gateway = Fixture::empty().gateway;
    let login = |scopes: &str| v5("c").stored().with_login("", &jwt("ann", scopes, 3600.0));
    let wide = login("read:topic:a.#");
    let narrow = login("read:topic:a.x");
    subscriber(&gateway, &wide, "#", 1).disconnect();
    let mut publisher = v5("").with_login("", &jwt("bob", "write:topic:#", 3600.0)).open(&gateway);
    ["a/y", "a/x"].iter().for_each(|topic| publisher.publish(&message(topic, "x")));
    assert_eq!(v5("c").with_login("", &jwt("bob", "read:topic:#", 3600.0)).code(&gateway), 0x87);
    assert_eq!(narrow.resume(&gateway).take().topic, "a/x");
    let is_warning = |line: &str| line.contains("MQTT client may not read") && line.contains("client_id");
    wait_until("a warning", || gateway.log().lines().any(is_warning).then_some(()));
    let metrics = gateway.http().token("root").fetch("/metrics");
    assert!(metrics.text().contains("framegate_mqtt_skipped_forbidden_total 1\n"), "{}", metrics.text());
}

#[test]
fn will_depends_only_on_the_permission_to_write_it() {
    for (write, expected) in [("wills|other", &["online", "offline"][..]), ("other", &[])] {
        let gateway = start(USERS);
        put_user(&gateway, Some("eve"), "wills", "a");
        let mut watcher = subscriber(&gateway, &root(), "wills", 1);
        let eve = |id: &str, delay| {
            v5(id)
                .stored()
                .with_login("eve", "eve")
                .with_will(message("wills", id).with_number(WILL_DELAY, delay))
        };
        let mut online = eve("online", 0).open(&gateway);
        drop(eve("offline", 1000).open(&gateway));
        put_user(&gateway, None, write, "b");
        assert_eq!(online.closed().code, 0x87);
        for id in ["online", "offline"] {
            gateway.admin().token("root").delete(&format!("/sessions?protocol=mqtt&id={id}"));
        }
        assert_eq!(watcher.bodies(), expected);
    }
}

#[test]
fn will_that_does_not_fit_leaves_the_client_of_its_id_connected() {
    let gateway = start("limits.index_bytes_max = 1048576");
    let with_will = |id: &str, topic: &str| v5(id).with_will(message(topic, [7; 40_000]));
    let _full = ["a", "b"].map(|id| with_will(id, "wills").open(&gateway));
    let mut holder = v5("c").open(&gateway);
    assert_eq!(with_will("c", "wills").code(&gateway), 0x97);
    holder.ping();
    // A will needs no room beside the one that it replaces.
    with_will("a", "other").open(&gateway);
}
