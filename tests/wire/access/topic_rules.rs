//! Users with `topic_rules`, as `framegate import mosquitto` creates them.

use harness::gateway::run;
use harness::peers::mqtt;
use harness::{Gateway, Options};
use serde_json::{Value, json};

use super::clients::Client;
use super::fixture::Fixture;
use super::table::{Row, check_outcomes, is_refused};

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
        "amqp" | "stomp" | "eventmesh" | "http" | "cloudevents-ws" => {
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
