//! A change with `If-Match` or `If-None-Match` applies only to the object that its user has seen.

use harness::client::Client;
use harness::peers::amqp::Amqp;
use harness::peers::mqtt;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use super::console::start_secured;

/// Sends steps such as `POST /queues {"name": "q"}`, which are separated by semicolons.
fn run(admin: &Client, steps: &str) {
    for step in steps.split("; ").filter(|step| !step.is_empty()) {
        let (route, body) = request(step);
        admin.ok(route, &body);
    }
}

fn request(step: &str) -> (&str, Value) {
    step.find(" {")
        .map_or((step, Value::Null), |at| (&step[..at], serde_json::from_str(&step[at..]).expect(step)))
}

/// Returns the tag of an object, or of the only row of a list.
fn etag(admin: &Client, path: &str) -> String {
    let response = admin.fetch(path).expect_status(200);
    if !path.contains("etags") {
        return response.header("etag").expect(path).to_owned();
    }
    let tags = response.json_or_null()["etags"].take();
    let tags: Vec<_> = tags.as_object().expect(path).values().collect();
    assert_eq!(tags.len(), 1, "{path}");
    tags[0].as_str().expect("a tag").to_owned()
}

/// The steps that create an object, where its tag is read, what happens meanwhile, and the guarded change.
const CASES: &[[&str; 4]] = &[
    [
        r#"PUT /users/u {"tags": ["administrator"]}"#,
        "/users/u",
        r#"PUT /users/u {"tags": []}"#,
        r#"PUT /users/u {"tags": ["administrator"], "connections_max": 1}"#,
    ],
    [
        "",
        "/users/u",
        r#"PUT /users/u {"password": "new"}"#,
        r#"PUT /users/u/permissions {"configure": "", "write": "", "read": ".*"}"#,
    ],
    ["", "/users/u", "DELETE /users/u; PUT /users/u {}", "DELETE /users/u"],
    [
        r#"POST /tokens {"name": "t"}"#,
        "/tokens?etags&search=t&offset=1",
        "POST /tokens/t/rotate",
        "DELETE /tokens/t",
    ],
    ["PUT /vhosts/v", "/vhosts?etags&search=v", "DELETE /vhosts/v; PUT /vhosts/v", "DELETE /vhosts/v"],
    [
        r#"POST /queues {"name": "q"}; POST /queues/q/publish {"data": "old"}"#,
        "/queues/q/messages/1",
        r#"DELETE /queues/q; POST /queues {"name": "q"}; POST /queues/q/publish {"data": "new"}"#,
        "DELETE /queues/q/messages/1",
    ],
    ["", "/queues/q", r#"DELETE /queues/q; POST /queues {"name": "q"}"#, "POST /queues/q/purge"],
    [
        r#"POST /topics {"name": "t"}"#,
        "/topics/t",
        r#"PATCH /topics/t {"bytes_max": 5000}"#,
        r#"PATCH /topics/t {"age_ms_max": 5000000}"#,
    ],
    [
        r#"POST /exchanges {"name": "x", "kind": "topic"}"#,
        "/exchanges/x",
        r#"DELETE /exchanges/x; POST /exchanges {"name": "x", "kind": "direct"}"#,
        "DELETE /exchanges/x",
    ],
    [
        r#"POST /routes {"name": "r", "from": "queue:a", "to": "queue:b"}"#,
        "/routes/r",
        r#"DELETE /routes/r; POST /routes {"name": "r", "from": "queue:a", "to": "queue:c"}"#,
        "DELETE /routes/r",
    ],
    [
        r#"PUT /policies/p {"pattern": "^p", "definition": {"max-length": 1}}"#,
        "/policies/p",
        r#"PUT /policies/p {"pattern": "^p", "definition": {"max-length": 2}}"#,
        "DELETE /policies/p",
    ],
    [
        r#"PUT /schemas/s {"pattern": "s", "schema": true}"#,
        "/schemas/s",
        r#"PUT /schemas/s {"pattern": "s", "schema": false}"#,
        "DELETE /schemas/s",
    ],
    [
        r#"PUT /schedules/s {"queue": "j", "pattern": "@yearly"}"#,
        "/schedules/s",
        r#"PUT /schedules/s {"data": 1}"#,
        "DELETE /schedules/s",
    ],
    [
        r#"POST /job-queues/j/jobs {"id": "1", "data": 1, "delay_ms": 3600000}"#,
        "/job-queues/j/jobs?etags",
        "POST /jobs/1/promote",
        "DELETE /jobs/1",
    ],
    [
        r#"POST /retained {"key": "lamp", "data": "on"}"#,
        "/retained?etags",
        r#"POST /retained {"key": "lamp", "data": "off"}"#,
        "DELETE /retained?topic=lamp",
    ],
];

#[test]
fn a_change_is_refused_once_its_object_differs() {
    let (_gateway, admin, _) = start_secured();
    for [setup, path, meanwhile, change] in CASES {
        run(&admin, setup);
        let seen = etag(&admin, path);
        run(&admin, meanwhile);
        let current = etag(&admin, path);
        let (route, body) = request(change);
        admin.clone().header("If-Match", &seen).fails(
            route,
            body.clone(),
            412,
            "has changed since it was read",
        );
        assert_eq!(etag(&admin, path), current, "{change}");
        admin.clone().header("If-Match", &format!("\"other\", W/{current}")).ok(route, &body);
    }
    let guarded = admin.clone().header("If-Match", "*");
    guarded.fails("PUT /users/u", json!({"password": "back"}), 412, "user \"u\" no longer exists");
    guarded.fails("PUT /limits", json!({"queues_max": 1}), 400, "takes no precondition");
    admin.header("If-None-Match", "\"x\"").fails("PUT /users/u", json!({}), 400, "with the value *");
}

#[test]
fn traffic_does_not_change_a_tag() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    run(
        &admin,
        r#"POST /routes {"name": "r", "from": "topic:t", "to": "queue:q"}; PUT /schemas/s {"pattern": "t", "schema": true}"#,
    );
    gateway.http().get("/v1/topics/t/events?group=g&wait=0");
    let tags = || {
        ["/queues/q", "/topics/t", "/routes/r", "/schemas/s", "/topics/t/groups/g"]
            .map(|path| etag(&admin, path))
    };
    let before = tags();
    gateway.http().publish_json("t", &json!(1)).expect_status(202);
    admin.wait_for_ready("q", 1);
    assert_eq!(tags(), before);
}

#[test]
fn a_user_who_is_deleted_while_a_password_is_hashed_stays_deleted() {
    let (_gateway, admin, _) = start_secured();
    for _ in 0..3 {
        admin.put("/users/u", json!({"tags": ["administrator"]}));
        let guarded = admin.clone().header("If-Match", &etag(&admin, "/users/u"));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                guarded.send("PUT /users/u", &json!({"password": "again", "tags": ["administrator"]}))
            });
            // These give the other request time to pass its first check.
            (0..3).for_each(|_| drop(admin.get("/users/u")));
            admin.delete("/users/u");
        });
        admin.fails("GET /users/u", Value::Null, 404, "does not exist");
    }
}

#[test]
fn a_connection_with_the_id_of_an_earlier_one_is_not_closed() {
    let connect = |gateway: &Gateway| {
        let mut client = Amqp::connect(&gateway.address("amqp"));
        client.declare("q");
        client.consume("q", "c", 0);
        (client, gateway.admin().get("/consumers")["consumers"][0]["connection"].take())
    };
    let gateway = Gateway::start();
    let _earlier = connect(&gateway);
    let seen = etag(&gateway.admin(), "/consumers?etags");
    assert_eq!(etag(&gateway.admin(), "/connections?etags&clients_only"), seen);
    let gateway = gateway.kill_and_restart();
    let (_later, id) = connect(&gateway);
    let close = format!("DELETE /connections/{id}");
    gateway.admin().header("If-Match", &seen).fails(&close, Value::Null, 412, "has changed");
    gateway.admin().header("If-Match", &etag(&gateway.admin(), "/consumers?etags")).ok(&close, &Value::Null);
}

#[test]
fn a_session_whose_client_has_returned_is_not_deleted() {
    let gateway = Gateway::start_with(Options::default().config("listeners.mqtt.addr = '127.0.0.1:0'"));
    let admin = gateway.admin();
    let _first = mqtt::v5("lamp").open(&gateway);
    let seen = etag(&admin, "/sessions?etags");
    let _second = mqtt::v5("lamp").open(&gateway);
    let current =
        wait_until("the takeover", || Some(etag(&admin, "/sessions?etags")).filter(|tag| *tag != seen));
    let delete = "DELETE /sessions?protocol=mqtt&id=lamp";
    admin.clone().header("If-Match", &seen).fails(delete, Value::Null, 412, "has changed");
    admin.header("If-Match", &current).ok(delete, &Value::Null);
}

#[test]
fn only_a_new_object_is_reported_as_created() {
    let (_gateway, admin, _) = start_secured();
    let creating = admin.clone().header("If-None-Match", "*");
    for step in [
        r#"POST /queues {"name": "n"}"#,
        r#"POST /topics {"name": "t"}"#,
        r#"POST /exchanges {"name": "n", "kind": "topic"}"#,
        r#"POST /routes {"from": "queue:a", "to": "queue:b"}"#,
        r#"PUT /policies/n {"pattern": "^p", "definition": {"max-length": 1}}"#,
        r#"PUT /schedules/n {"queue": "j", "pattern": "@yearly"}"#,
        "PUT /users/n {}",
        "PUT /vhosts/n {}",
    ] {
        let (route, body) = request(step);
        creating.expect(201, route, &body);
        admin.expect(200, route, &body);
        creating.fails(route, body, 412, "already exists");
    }
}
