//! Users with `topic_rules`, as `framegate import mosquitto` creates them.

use harness::gateway::run;
use harness::peers::mqtt;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::clients::Client;
use super::fixture::Fixture;
use super::table::{Row, check_outcomes, is_refused};
use crate::operations::identity::reload;

const USERS: &str = r#"
[[auth.users]]
name = "dina"
password = "dina"
topic_rules = ["deny alice.#", "readwrite alice.#", "readwrite shared.#"]
[[auth.users]]
name = "cleo"
password = "cleo"
topic_rules = ["readwrite alice.{client_id}", "readwrite shared.#"]
"#;

/// Selects the rows about topics whose client can send a password, because a token cannot have rules.
fn is_selected(row: &Row) -> bool {
    match row.transport {
        "mqtt" => true,
        "amqp" | "amqp10" | "stomp" | "eventmesh" | "http" | "cloudevents-ws" => {
            row.needs_topic_permission && row.expected == "refused"
        }
        _ => false,
    }
}

#[test]
fn rules_grant_neither_other_topics_nor_the_names_of_subscribers() {
    let fixture = Fixture::populated_with("alice", USERS);
    fixture.messagex("bob").declare("bob.q");
    let _subscriber =
        fixture.gateway.http().token("alice").open("GET /v1/sse?topic=shared.room", &Value::Null);
    let presence = "GET /v1/topics/shared.room/presence";
    assert!(fixture.gateway.http().token("bob").ok(presence, &Value::Null).to_string().contains("alice"));

    for (user, login) in [("dina", "Basic ZGluYTpkaW5h"), ("cleo", "Basic Y2xlbzpjbGVv")] {
        let headers = [("Authorization", login)];
        let client = Client { headers: Some(&headers), ..Client::new(&fixture, user) };
        check_outcomes(&client, is_selected);

        let present = client.send("http", presence, Value::Null).expect("a readable topic");
        assert!(!present.contains("alice"), "{present}");
        for topic in ["$presence.shared.room", "$SYS.broker.version"] {
            assert!(is_refused(&client.send("mqtt", "SUBSCRIBE", json!({"topic": topic}))), "{topic}");
        }
    }
}

#[test]
fn a_user_that_is_added_at_run_time_gets_its_own_and_the_shared_rules() {
    let config = |shared: &str| {
        format!(
            "auth.topic_rules = ['{shared}']\nlisteners.mqtt.addr = '127.0.0.1:0'\n[[auth.tokens]]\nname = 'root'\n\
             token = 'root'\ntags = ['administrator']\npermissions = [{{ vhost = '*', read = '.*' }}]\n"
        )
    };
    let gateway = Gateway::start_with(Options::default().config(&config("write tele.{username}.#")));
    std::fs::write(gateway.home().join("password"), "secret").expect("a password file");
    let cli = |gateway: &Gateway, args: &[&str]| {
        let env = [("FRAMEGATE_URL", &*gateway.address("http")), ("FRAMEGATE_TOKEN", "root")];
        let (code, _, errors) = run(args, &env, gateway.home());
        assert_eq!((code, errors.as_str()), (Some(0), ""), "{args:?}");
    };
    let login = mqtt::v5("").with_login("plug7", "secret");
    let may_write = |gateway: &Gateway| {
        let mut device = login.open(gateway);
        ["tele/plug7/a", "tele/plug8/a", "time"].map(|topic| {
            let is_allowed = device.try_publish(&mqtt::message(topic, "1")).is_ok();
            let path = format!("/topics/{}/explain?user=plug7&client_id=plug", topic.replace('/', "."));
            let explanation = gateway.admin().token("root").post(&path, json!({"data": "1"}));
            assert_eq!(explanation["reason"] != "write_forbidden", is_allowed, "{explanation}");
            is_allowed
        })
    };
    cli(&gateway, &["users", "add", "plug7", "--new-password-file", "password", "--topic-rules"]);
    assert_eq!(may_write(&gateway), [true, false, false]);
    cli(&gateway, &["users", "set-topic-rules", "plug7", "write time"]);
    let gateway = gateway.kill_and_restart();
    assert_eq!(may_write(&gateway), [true, false, true]);
    let admin = gateway.admin().token("root");
    let user = admin.get("/users/plug7");
    assert_eq!(user["topic_rules"], json!(["write time", "write tele.{username}.#"]));
    assert_eq!(user["own_topic_rules"], json!(["write time"]));

    let mut device = login.open(&gateway);
    assert!(reload(&gateway, &config("write tele.plug8.#")).contains("reloaded"));
    assert_eq!(device.closed().code, 0x87);
    assert_eq!(may_write(&gateway), [false, true, true]);

    let permissions = json!([{"configure": "", "write": ".*", "read": ""}]);
    admin.fails("PUT /users/plug7", json!({"topic_rules": ["write a/#"]}), 400, "as in 'a.#'");
    admin.fails("PUT /users/plug7", json!({"permissions": permissions}), 409, "users set-topic-rules");
    admin.put("/users/plug8", json!({"permissions": permissions}));
    admin.fails("PUT /users/plug8", json!({"topic_rules": []}), 409, "cannot be combined");
    cli(&gateway, &["users", "set-topic-rules", "plug7", "--clear"]);
    assert_eq!(login.code(&gateway), 0x87);
}

#[test]
fn a_new_rule_that_would_match_nothing_is_refused_with_the_right_form() {
    let config = "listeners.mqtt.addr = '127.0.0.1:0'\nauth.allow_anonymous = true\n";
    let gateway = Gateway::start_with(Options::default().config(config));
    for (rule, remedy) in [
        ("deny tele/door/front", "as in 'tele.door.front'"),
        ("deny tele/+/state", "as in 'tele.*.state'"),
        ("deny tele.>", "as in 'tele.#'"),
        ("deny home.%u.#", "write {username}"),
        ("read home/%c", "write {client_id}"),
    ] {
        gateway.admin().fails("PUT /users/plug", json!({"topic_rules": [rule, "read #"]}), 400, remedy);
        for setting in [
            "auth.topic_rules = ['RULE']",
            "auth.users = [{ name = 'a', password = 'a', topic_rules = ['RULE'] }]",
        ] {
            let refusal = reload(&gateway, &format!("{config}{}", setting.replace("RULE", rule)));
            assert!(refusal.contains(remedy), "{refusal}");
        }
    }

    // A dot in an MQTT topic is a slash in a rule, which is how `import mosquitto` writes it too.
    std::fs::write(gateway.home().join("acl"), "pattern deny 10.0.0.1/key\n").expect("an ACL");
    std::fs::write(gateway.home().join("m.conf"), "allow_anonymous true\nlistener 0\nacl_file acl\n")
        .expect("a file");
    let (_, imported, errors) = run(&["import", "mosquitto", "m.conf"], &[], gateway.home());
    let rule = "deny 10[/]0[/]0[/]1.key";
    assert!(imported.contains(rule), "{imported}{errors}");
    gateway.admin().put("/users/plug", json!({"password": "plug", "topic_rules": [rule, "write #"]}));
    let mut device = mqtt::v5("").with_login("plug", "plug").open(&gateway);
    let topics = ["10.0.0.1/key", "10.0.0.1/state"];
    assert_eq!(topics.map(|topic| device.try_publish(&mqtt::message(topic, "1")).is_ok()), [false, true]);
}

#[test]
fn an_open_mosquitto_opens_only_its_own_listeners() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let conf = "allow_anonymous true\nlistener 0\nlistener 0\nprotocol websockets\n";
    std::fs::write(dir.path().join("mosquitto.conf"), conf).expect("the configuration");
    let (code, config, error) = run(&["import", "mosquitto", "mosquitto.conf"], &[], dir.path());
    assert_eq!(code, Some(0), "{error}");
    let gateway = Gateway::start_with(Options::default().config(&config.replace("0.0.0.0", "127.0.0.1")));

    let socket = mqtt::websocket(&gateway.address("mqtt-ws"), &[]).expect("an upgrade");
    let mut page = mqtt::v5("").over(socket).expect("accepted");
    page.subscribe("#", 1);
    let mut device = mqtt::v3("plug").with_login("DVES_USER", "DVES_PASS").open(&gateway);
    device.publish(&mqtt::message("tele/plug", "ON"));
    assert_eq!(page.take().body(), "ON");

    for path in ["/admin/v1/users", "/v1/topics/a/history"] {
        assert_eq!(gateway.http().fetch(path).status, 401, "{path}");
    }
}
