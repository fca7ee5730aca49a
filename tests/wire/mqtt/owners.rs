//! What other logins of a name, and changed permissions, do to a session and its will.

use harness::Gateway;
use harness::peers::mqtt::*;
use serde_json::json;

use super::permissions::{USERS, root};
use super::{call, start, subscriber};
use crate::access::fixture::{Fixture, jwt};

/// Creates the user `eve`, or changes it and keeps its password.
fn put_user(gateway: &Gateway, password: Option<&str>, write: &str, read: &str) {
    let mut user = json!({"permissions": [{"vhost": "/", "configure": "", "write": write, "read": read}]});
    if let Some(password) = password {
        user["password"] = password.into();
    }
    call(gateway, "root", "PUT /admin/v1/users/eve", &user);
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
fn narrower_jwt_cannot_resume_a_backlog_that_it_may_not_read() {
    let gateway = Fixture::empty().gateway;
    let login = |scopes: &str| v5("c").stored().with_login("", &jwt("ann", scopes, 3600.0));
    let (wide, narrow) = (login("read:topic:a.#"), login("read:topic:a.x"));
    subscriber(&gateway, &wide, "#", 1).disconnect();
    let mut publisher = v5("").with_login("", &jwt("bob", "write:topic:#", 3600.0)).open(&gateway);
    publisher.publish(&message("a/y", "kept"));
    assert_eq!([&narrow, &login("write:topic:a.#")].map(|connect| connect.code(&gateway)), [0x87; 2]);
    let mut client = wide.resume(&gateway);
    assert_eq!(client.take().body(), "kept");
    client.disconnect();

    // Neither login may read the first message.
    ["b", "a/x"].iter().for_each(|topic| publisher.publish(&message(topic, "x")));
    assert_eq!(narrow.resume(&gateway).take().topic, "a/x");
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
            call(&gateway, "root", &format!("DELETE /admin/v1/sessions?protocol=mqtt&id={id}"), &json!(null));
        }
        assert_eq!(watcher.bodies(), expected);
    }
}

#[test]
fn backlog_waits_until_a_user_may_read_it_again() {
    let (gateway, eve) = (start(USERS), v5("c").stored().with_login("eve", "eve"));
    put_user(&gateway, Some("eve"), "a", "a|b");
    subscriber(&gateway, &eve, "+", 1).disconnect();
    ["a", "b"].iter().for_each(|topic| root().open(&gateway).publish(&message(topic, *topic)));
    for read in ["", "b"] {
        put_user(&gateway, None, "a", read);
        assert_eq!(eve.code(&gateway), 0x87, "{read}");
    }
    put_user(&gateway, None, "a", "a|b");
    let mut client = eve.resume(&gateway);
    assert_eq!([(); 2].map(|()| client.take().body()), ["a", "b"]);
}

#[test]
fn login_that_may_not_read_the_backlog_leaves_its_client_connected() {
    let gateway = Fixture::empty().gateway;
    let login = |scopes: &str| v5("c").stored().with_login("", &jwt("ann", scopes, 3600.0));
    let mut holder = subscriber(&gateway, &login("read:topic:a.#"), "#", 1);
    root().open(&gateway).publish(&message("a/y", "unacknowledged"));
    holder.expect(PUBLISH);
    assert_eq!(login("read:topic:a.x").code(&gateway), 0x87);
    holder.ping();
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
