//! The MQTT sessions, wills and A2A tasks on an intact shard, after shard 0 has lost their users.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::Gateway;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{Connect, WILL_DELAY, message, v5};
use serde_json::json;

use super::shop::{expect_exit, stop};
use super::{config, copy_files, remove_journal};

const CONFIG: &str = "shards = 2\nvhosts = ['/', 'shop']\nplacement.shop = 1
[[auth.tokens]]
name = 'root'
token = 'root'
tags = ['administrator']
permissions = [{ vhost = '*', configure = '.*', write = '.*', read = '.*' }]";

/// Creates a user, and returns its login with this client id.
fn add_user(gateway: &Gateway, name: &str, id: &str) -> Connect {
    let permissions = json!([{"vhost": "*", "configure": "", "write": ".*", "read": ".*"}]);
    gateway
        .admin()
        .token("root")
        .put(&format!("/users/{name}"), json!({"password": "pw", "permissions": permissions}));
    v5(id).stored().with_login(&format!("shop:{name}"), "pw")
}

fn delete_user(gateway: &Gateway, name: &str) {
    gateway.admin().token("root").delete(&format!("/users/{name}"));
}

/// Leaves a session with one waiting message.
fn leave_session(gateway: &Gateway, login: &Connect) {
    let mut client = login.open(gateway);
    client.subscribe(&login.client_id, 1);
    client.disconnect();
    add_user(gateway, "publisher", "publisher").open(gateway).publish(&message(&login.client_id, "kept"));
}

#[test]
fn a_user_who_is_added_again_keeps_its_sessions_unless_it_was_deleted() {
    let mut gateway = Gateway::start_with(with_optional_listeners(config(CONFIG)));
    for (name, id) in [("ann", "a1"), ("ann", "a2"), ("eve", "e")] {
        leave_session(&gateway, &add_user(&gateway, name, id));
    }
    delete_user(&gateway, "eve");
    gateway.kill();
    remove_journal(&gateway.home().join("data"));
    expect_exit(&gateway, &["recreate-shard", "0"], 0);

    let gateway = gateway.kill_and_restart();
    assert!(!add_user(&gateway, "eve", "e").open(&gateway).connack.session_present);
    assert_eq!(add_user(&gateway, "ann", "a1").resume(&gateway).take().body(), "kept");
    // A deletion also covers the sessions that the user has not resumed yet.
    delete_user(&gateway, "ann");
    for id in ["a1", "a2"] {
        assert!(!add_user(&gateway, "ann", id).open(&gateway).connack.session_present, "{id}");
    }
}

#[test]
fn a_restored_user_neither_gets_nor_discards_the_sessions_of_its_successor() {
    let mut gateway = Gateway::start_with(with_optional_listeners(config(CONFIG)));
    let login = add_user(&gateway, "ann", "a");
    stop(&mut gateway);
    let data = gateway.home().join("data");
    let older = gateway.home().join("older");
    copy_files(&data, &older);
    let mut gateway = gateway.kill_and_restart();
    delete_user(&gateway, "ann");
    leave_session(&gateway, &add_user(&gateway, "ann", "a"));
    stop(&mut gateway);
    remove_journal(&data);
    copy_files(&older, &data);

    let gateway = gateway.kill_and_restart();
    assert_eq!(login.code(&gateway), 0x87);
    // The operator repeats the changes.
    delete_user(&gateway, "ann");
    assert_eq!(add_user(&gateway, "ann", "a").resume(&gateway).take().body(), "kept");
}

#[test]
fn a_user_who_is_added_again_keeps_its_will_and_tasks_unless_it_was_deleted() {
    let mut gateway =
        Gateway::start_with(with_optional_listeners(config(&format!("placement.'/' = 1\n{CONFIG}"))));
    let a2a = |gateway: &Gateway, login: &str, method: &str, path: &str, body: &str| {
        let headers = [("Content-Type", "application/json"), ("Authorization", login)];
        let response =
            gateway.http().headers(&headers).send_bytes(&format!("{method} {path}"), body.as_bytes());
        assert!(response.status < 300, "{}", response.text());
        response.text().contains("private")
    };
    let basic = |name: &str| format!("Basic {}", STANDARD.encode(format!("{name}:pw")));
    a2a(&gateway, "Bearer root", "PUT", "/a2a/agents/private/card?via=queue", r#"{"name":"private"}"#);
    for name in ["eve", "ann"] {
        let will = message("wills", name).with_number(WILL_DELAY, 1000);
        drop(add_user(&gateway, name, name).with_will(will).open(&gateway));
        let task = r#"{"targetAgent":"private","message":"text"}"#;
        a2a(&gateway, &basic(name), "POST", "/a2a/tasks", task);
    }
    delete_user(&gateway, "eve");
    stop(&mut gateway);
    remove_journal(&gateway.home().join("data"));
    expect_exit(&gateway, &["recreate-shard", "0"], 0);

    let gateway = gateway.kill_and_restart();
    let mut watcher = add_user(&gateway, "watcher", "watcher").open(&gateway);
    watcher.subscribe("wills", 1);
    for (name, has_task) in [("eve", false), ("ann", true)] {
        add_user(&gateway, name, name);
        assert_eq!(a2a(&gateway, &basic(name), "GET", "/a2a/tasks", ""), has_task, "{name}");
    }
    // The end of a session publishes its will.
    gateway.admin().token("root").delete("/sessions?vhost=shop&protocol=mqtt&id=ann");
    assert_eq!(watcher.take().body(), "ann");
}
