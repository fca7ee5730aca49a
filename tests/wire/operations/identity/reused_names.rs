//! Who gets the data of a name after its user, token or vhost was deleted, rotated or removed from the configuration.

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_broker::{Broker, Config, KvEntry, KvStore, Name};
use framegate_storage_journal::Journal;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::{Connect, v5};
use harness::receiver::Receiver;

use super::*;

/// The result of [`reach`] for the owner and for a new user.
const OWNER: (Result<bool, u8>, bool) = (Ok(true), true);
const NEW: (Result<bool, u8>, bool) = (Ok(false), false);

type Entries = BTreeMap<String, Value>;

fn options(config: &str) -> Options {
    with_optional_listeners(Options::default().config(&with_root(config)))
}

fn put_user(gateway: &Gateway, name: &str) {
    gateway
        .admin()
        .authorization(ROOT)
        .put(&format!("/users/{name}"), json!({"password": "pw", "permissions": full_access("/")}));
}

fn user(name: &str) -> (Connect, String) {
    (v5(name).stored().with_login(name, "pw"), basic(name, "pw"))
}

fn add_token(gateway: &Gateway) -> (Connect, String) {
    let token = json!({"name": "app", "permissions": full_access("/")});
    let created = gateway.admin().authorization(ROOT).send("POST /tokens", &token).json();
    let secret = created["token"].as_str().expect("a secret");
    (v5("app").stored().with_login("", secret), format!("Bearer {secret}"))
}

fn leave_session_and_task(gateway: &Gateway, (connect, login): &(Connect, String)) {
    connect.open(gateway).disconnect();
    gateway.http().authorization(ROOT).put("/a2a/agents/private/card?via=queue", json!({"name": "private"}));
    gateway
        .http()
        .authorization(login)
        .post("/a2a/tasks", json!({"targetAgent": "private", "message": "text"}));
}

/// Returns whether a login resumes its session or the code that refuses it, and whether it has a task.
fn reach(gateway: &Gateway, (connect, login): &(Connect, String)) -> (Result<bool, u8>, bool) {
    let session = connect.try_open(gateway).map(|client| client.connack.session_present);
    let tasks = gateway.http().authorization(login).fetch("/a2a/tasks");
    assert_eq!(tasks.status, 200, "{}", tasks.text());
    (session.map_err(|connack| connack.code), tasks.text().contains("private"))
}

/// Stops the server, and starts it again after `work` has used its data.
pub(super) fn with_broker(mut gateway: Gateway, work: impl AsyncFnOnce(&Broker)) -> Gateway {
    gateway.terminate();
    assert!(gateway.wait().success(), "{}", gateway.log());
    let journal = Journal::open(framegate_storage_journal::Options::new(gateway.home().join("data")));
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let store = Arc::new(journal.expect("the journal"));
        let broker = Broker::start(store, Config::default()).expect("a broker");
        work(&broker).await;
        broker.stop().await.expect("a clean stop");
    });
    gateway.kill_and_restart()
}

pub(super) async fn read(store: &KvStore) -> Entries {
    let parse = |entry: KvEntry| (entry.key.to_string(), serde_json::from_slice(&entry.value).expect("JSON"));
    store.scan("", None).await.expect("the entries").into_iter().map(parse).collect()
}

#[test]
fn a_user_who_is_stored_and_configured_keeps_its_session_when_one_definition_is_removed() {
    let entry = |name: &str| format!("[[auth.users]]\nname = '{name}'\npassword = 'pw'\n{ALL}");
    let resumes = |gateway: &Gateway, name: &str| user(name).0.open(gateway).connack.session_present;
    let names = ["stored", "configured", "replaced"];
    let gateway = Gateway::start_with(options(""));
    for name in names {
        put_user(&gateway, name);
        user(name).0.open(&gateway).disconnect();
    }
    let gateway = gateway.kill_and_restart_with(options(&names.map(entry).concat()));
    assert_eq!(names.map(|name| resumes(&gateway, name)), [true; 3]);
    gateway.admin().authorization(ROOT).delete("/users/configured");
    gateway.admin().authorization(ROOT).delete("/users/replaced");

    let gateway = gateway.kill_and_restart_with(options(&entry("configured")));
    put_user(&gateway, "replaced");
    assert_eq!(names.map(|name| resumes(&gateway, name)), [true, true, false]);
}

#[test]
fn a_user_who_is_stored_and_configured_keeps_its_tasks_when_one_definition_is_removed() {
    let entry = |name: &str| format!("[[auth.users]]\nname = '{name}'\npassword = 'pw'\n{ALL}");
    let names = ["stored", "configured", "replaced"];
    let gateway = Gateway::start_with(options(""));
    for name in names {
        put_user(&gateway, name);
    }
    let gateway = gateway.kill_and_restart_with(options(&names.map(entry).concat()));
    for name in names {
        leave_session_and_task(&gateway, &user(name));
    }
    gateway.admin().authorization(ROOT).delete("/users/configured");
    gateway.admin().authorization(ROOT).delete("/users/replaced");

    let gateway = gateway.kill_and_restart_with(options(&entry("configured")));
    put_user(&gateway, "replaced");
    assert_eq!(names.map(|name| reach(&gateway, &user(name))), [OWNER, OWNER, NEW]);
}

#[test]
fn a_configured_user_inherits_no_tasks_from_the_override_of_a_deleted_user() {
    let entry = format!("[[auth.users]]\nname = 'ann'\npassword = 'pw'\n{ALL}");
    let gateway = Gateway::start_with(options(""));
    put_user(&gateway, "ann");
    let gateway = gateway.kill_and_restart_with(options(&entry));
    leave_session_and_task(&gateway, &user("ann"));
    let gateway = gateway.kill_and_restart_with(options(""));
    assert_eq!(reach(&gateway, &user("ann")), OWNER);
    gateway.admin().authorization(ROOT).delete("/users/ann");
    // The later deletion of an overridden user does not release the first user's tasks.
    put_user(&gateway, "ann");

    let gateway = gateway.kill_and_restart_with(options(&entry));
    assert_eq!(reach(&gateway, &user("ann")), NEW);
    gateway.admin().authorization(ROOT).delete("/users/ann");
    assert!(!reach(&gateway, &user("ann")).1);
}

#[test]
fn a_new_user_does_not_resume_the_push_notifications_of_a_deleted_one() {
    let receiver = Receiver::start();
    let settings = "[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']";
    let gateway = Gateway::start_with(options(settings));
    let login = basic("ann", "pw");
    put_user(&gateway, "ann");
    gateway.http().authorization(ROOT).put("/a2a/agents/private/card?via=queue", json!({"name": "private"}));
    let task = json!({"targetAgent": "private", "message": "text"});
    let task = gateway.http().authorization(&login).send("POST /a2a/tasks", &task).json();
    let id = task["taskId"].as_str().expect("a task ID");
    let route = format!("POST /a2a/agents/private/tasks/{id}/pushNotificationConfigs");
    gateway.http().authorization(&login).ok(&route, &json!({"url": receiver.url()}));
    let status =
        |gateway: &Gateway| gateway.http().authorization(&login).fetch(&format!("/a2a/tasks/{id}")).status;
    assert_eq!(status(&gateway), 200);
    gateway.admin().authorization(ROOT).delete("/users/ann");
    put_user(&gateway, "ann");

    // The task is deleted with its account, and so is its push configuration.
    let gateway = with_broker(gateway, async |broker| {
        let entries = read(&broker.kv_store(&Name::from_static("/"), "a2a")).await;
        assert!(!entries.keys().any(|key| key.starts_with("task/")), "{entries:?}");
    });
    assert_eq!(status(&gateway), 404);
    assert!(!gateway.log().contains("resuming A2A delivery"), "{}", gateway.log());
}

#[test]
fn a_stored_user_does_not_resume_the_push_notifications_of_a_removed_configured_one() {
    let receiver = Receiver::start();
    let settings = "[protocols.a2a]\nplain_http = true\nallow_addresses = ['127.0.0.0/8']";
    let configured = format!("[[auth.users]]\nname = 'ann'\npassword = 'pw'\n{ALL}{settings}");
    let gateway = Gateway::start_with(options(&configured));
    let login = basic("ann", "pw");
    gateway.http().authorization(ROOT).put("/a2a/agents/private/card?via=queue", json!({"name": "private"}));
    let task = json!({"targetAgent": "private", "message": "text"});
    let task = gateway.http().authorization(&login).send("POST /a2a/tasks", &task).json();
    let id = task["taskId"].as_str().expect("a task ID");
    let route = format!("POST /a2a/agents/private/tasks/{id}/pushNotificationConfigs");
    gateway.http().authorization(&login).ok(&route, &json!({"url": receiver.url()}));
    let suspensions = |gateway: &Gateway| gateway.log().matches("suspending A2A delivery").count();

    let gateway = gateway.kill_and_restart_with(options(settings));
    wait_until("the notifier to be suspended", || (suspensions(&gateway) == 1).then_some(()));
    put_user(&gateway, "ann");

    let gateway = gateway.kill_and_restart();
    wait_until("the notifier to be suspended again", || (suspensions(&gateway) == 2).then_some(()));
    assert!(!gateway.log().contains("resuming A2A delivery"), "{}", gateway.log());
}

#[test]
fn a_stored_user_or_token_inherits_nothing_from_a_removed_configured_one() {
    let configured = format!(
        "[[auth.users]]\nname = 'ann'\npassword = 'pw'\n{ALL}[[auth.tokens]]\nname = 'app'\ntoken = 'secret'\n{ALL}"
    );
    let gateway = Gateway::start_with(options(&configured));
    for login in [user("ann"), (v5("app").stored().with_login("", "secret"), "Bearer secret".to_owned())] {
        leave_session_and_task(&gateway, &login);
        assert_eq!(reach(&gateway, &login), OWNER);
    }
    let gateway = gateway.kill_and_restart_with(options(""));
    put_user(&gateway, "ann");
    assert_eq!([user("ann"), add_token(&gateway)].map(|login| reach(&gateway, &login)), [NEW; 2]);
}

#[test]
fn a_task_of_0_1_1_does_not_pass_to_the_successor_of_a_deleted_user_or_token() {
    let gateway = Gateway::start_with(options(""));
    for name in ["kept", "replaced", "successor"] {
        put_user(&gateway, name);
    }
    gateway.admin().authorization(ROOT).delete("/users/successor");
    put_user(&gateway, "successor");
    for login in [user("kept"), user("replaced"), add_token(&gateway), user("successor")] {
        leave_session_and_task(&gateway, &login);
    }
    let gateway = with_broker(gateway, async |broker| {
        let store = broker.kv_store(&Name::from_static("/"), "a2a");
        let mut count = 0;
        for (key, mut value) in read(&store).await.into_iter().filter(|(key, _)| key.starts_with("task/")) {
            if value.as_object_mut().and_then(|record| record.remove("account")).is_some() {
                store.put(&key, value.to_string().as_bytes()).await.expect("a write");
                count += 1;
            }
        }
        assert_eq!(count, 4);
    });
    gateway.admin().authorization(ROOT).delete("/users/replaced");
    put_user(&gateway, "replaced");
    gateway.admin().authorization(ROOT).delete("/tokens/app");
    let logins = [user("kept"), user("replaced"), add_token(&gateway), user("successor")];
    assert_eq!(logins.map(|login| reach(&gateway, &login)), [OWNER, NEW, NEW, OWNER]);
}

#[test]
fn a_rotated_token_keeps_its_session_and_tasks() {
    let gateway = Gateway::start_with(options(""));
    let rotate = |name: &str, body: Value| {
        gateway.admin().authorization(ROOT).send(&format!("POST /tokens/{name}/rotate"), &body)
    };
    let old = add_token(&gateway);
    leave_session_and_task(&gateway, &old);
    assert_eq!(rotate("app", json!({"expires_in_ms": 1000})).status, 200);
    assert!(!is_accepted(&gateway, &old.1));
    wait_until("the token to expire", || (rotate("app", Value::Null).status == 409).then_some(()));
    assert_eq!(["root", "missing"].map(|name| rotate(name, Value::Null).status), [409, 404]);

    let rotated = rotate("app", json!({"expires_in_ms": 3_600_000})).json();
    let secret = rotated["token"].as_str().expect("a secret");
    let new = (v5("app").stored().with_login("", secret), format!("Bearer {secret}"));
    assert_eq!(reach(&gateway.kill_and_restart(), &new), OWNER);
}

#[test]
fn a_vhost_that_left_the_configuration_is_listed_until_it_is_deleted_or_added_with_a_warning() {
    let gateway = start("vhosts = ['/', 'empty', 'old', 'shop']");
    for vhost in ["old", "shop"] {
        gateway.admin().authorization(ROOT).post(&format!("/queues?vhost={vhost}"), json!({"name": "q"}));
    }
    gateway
        .admin()
        .authorization(ROOT)
        .put("/users/ann", json!({"password": "pw", "permissions": full_access("old")}));
    let gateway = gateway.kill_and_restart_with(options(""));
    let call = |route: &str| {
        gateway.http().authorization(ROOT).send(&route.replacen(' ', " /admin/v1", 1), &Value::Null)
    };
    let names = || -> Vec<Value> {
        let list = call("GET /vhosts").json();
        list["vhosts"].as_array().expect("a list").iter().map(|vhost| vhost["name"].clone()).collect()
    };
    assert_eq!(names(), ["/", "old", "shop"]);
    gateway.admin().authorization(ROOT).delete("/vhosts/old");
    assert_eq!(names(), ["/", "shop"]);
    assert_eq!(call("GET /permissions?user=ann").json()["permissions"], json!([]));
    for (vhost, has_data) in [("old", false), ("shop", true)] {
        let created = call(&format!("PUT /vhosts/{vhost}"));
        assert_eq!((created.status, created.json()["warnings"].is_array()), (201, has_data), "{vhost}");
        assert_eq!(call(&format!("GET /queues/q?vhost={vhost}")).status == 200, has_data, "{vhost}");
    }
}
