//! Imports of edited files.

use harness::client::Client;
use harness::receiver::Receiver;
use serde_json::{Value, json};

use super::{admin, start};

/// `peer` is the address of a relay's target.
fn file(peer: &str) -> Value {
    let stream = json!({"x-queue-type": "stream", "x-max-age": "1D"});
    let url = format!("amqp://ann:hidden-1@{peer}");
    let mut file = json!({
        "users": [{"name": "ann", "password": "hidden-2", "tags": ["monitoring"], "framegate_topic_rules": ["read a"]}],
        "framegate_tokens": [{"name": "ci", "scopes": ["read:topic:a"], "secret_sha256": "A".repeat(43) + "="}],
        "policies": [{"name": "p", "pattern": "^q$", "definition": {"max-length": 5}}],
        "exchanges": [{"name": "x", "type": "direct"}],
        "queues": [{"name": "q", "framegate_delivery_limit": 3}, {"name": "s", "arguments": stream}],
        "framegate_topics": [{"name": "t", "age_ms_max": 1500}],
        "framegate_groups": [{"topic": "t", "name": "g", "max_attempts": 3}],
        "framegate_job_queues": [{"name": "jobs", "concurrency": 2, "paused": true}],
        "framegate_schedules": [{"name": "daily", "queue": "jobs", "every_ms": 86_400_000, "job": {"data": "1"}}],
        "framegate_routes": [
            {"name": "r", "from": "topic:t", "to": "queue:q"},
            {"name": "far", "from": "queue:out", "to": "queue:in", "to_url": url},
        ],
    });
    for entries in file.as_object_mut().into_iter().flat_map(|sections| sections.values_mut().skip(2)) {
        entries.as_array_mut().into_iter().flatten().for_each(|entry| entry["vhost"] = "/".into());
    }
    file
}

/// Sets the member at `pointer`, which need not exist.
fn edit(file: &Value, pointer: &str, value: Value) -> Value {
    let mut file = file.clone();
    let (parent, member) = pointer.rsplit_once('/').expect(pointer);
    file.pointer_mut(parent).expect(pointer)[member] = value;
    file
}

fn changes(admin: &Client, query: &str, file: &Value) -> Vec<String> {
    let report = admin.post(&format!("/definitions?{query}"), file.clone());
    assert!(!report.to_string().contains("hidden"), "{report}");
    let line = |change: &Value| {
        let differences = change["differences"].as_array().into_iter().flatten();
        let differences =
            differences.map(|found| format!(", {} {} {}", found["setting"], found["from"], found["to"]));
        format!(
            "{} {} {}{}",
            change["action"],
            change["kind"],
            change["name"],
            String::from_iter(differences)
        )
        .replace(['"', '\\'], "")
    };
    report["changes"].as_array().expect("changes").iter().map(line).collect()
}

#[test]
fn an_import_updates_in_place_what_its_dry_run_has_listed() {
    let peer = Receiver::start();
    let gateway = start();
    let admin = admin(&gateway);
    let mut file = file(peer.address());
    assert!(changes(&admin, "", &file).contains(&"create job queue jobs".to_owned()));
    let url = format!("amqp://ann:hidden-3@{}", peer.address());
    for (pointer, value, expected) in [
        ("/users/0/password", json!("hidden-4"), "user ann, password *** ***"),
        ("/users/0/framegate_topic_rules", json!(["read b"]), "user ann, topic_rules [read a] [read b]"),
        ("/framegate_tokens/0/scopes", json!([]), "token ci, scopes [read:topic:a] []"),
        ("/policies/0/definition/max-length", json!(6), "policy p, definition.max-length 5 6"),
        ("/queues/1/arguments/x-max-age", json!("2s"), "topic s, age_ms_max 86400000 2000"),
        ("/framegate_topics/0/age_ms_max", Value::Null, "topic t, age_ms_max 1500 none"),
        ("/framegate_groups/0/max_attempts", json!(9), "group g of t, max_attempts 3 9"),
        ("/framegate_job_queues/0/concurrency", Value::Null, "job queue jobs, concurrency 2 none"),
        (
            "/framegate_job_queues/0/rate",
            json!({"max": 1, "per_ms": 5}),
            "job queue jobs, rate none {max:1,per_ms:5}",
        ),
        ("/framegate_job_queues/0/paused", json!(false), "job queue jobs, paused true false"),
        ("/framegate_schedules/0/job/data", json!("2"), "schedule daily, job.data *** ***"),
        ("/framegate_routes/0/to", json!("queue:other"), "route r, to queue:q queue:other"),
        ("/framegate_routes/1/to_url", json!(url), "route far, to_url *** ***"),
    ] {
        file = edit(&file, pointer, value);
        for query in ["dry_run=true", ""] {
            assert_eq!(changes(&admin, query, &file), [format!("update {expected}")]);
        }
    }
    assert_eq!(changes(&admin, "", &file), [""; 0]);
    assert_eq!(admin.get("/topics/s")["age_ms_max"], 2000);
    assert_eq!(admin.get("/topics/t/groups/g")["max_attempts"], 9);
    gateway.http().token("root").publish_json("t", &json!(1)).expect_status(202);
    admin.wait_for_ready("other", 1);
    assert_eq!(admin.get("/queues/q")["ready"], 0);

    // As RabbitMQ does, its API keeps a stream that exists.
    let shorter = edit(&file, "/queues/1/arguments/x-max-age", json!("1s"));
    gateway.rabbitmq().token("root").expect(204, "POST /definitions", &shorter);
    assert_eq!(admin.get("/topics/s")["age_ms_max"], 2000);
}

#[test]
fn an_entry_that_cannot_be_applied_fails_the_import_before_any_change() {
    let peer = Receiver::start();
    let gateway = start();
    let admin = admin(&gateway);
    admin.post("/definitions", file(peer.address()));
    let before = admin.get("/definitions?secrets=true");
    let file = edit(&file(peer.address()), "/policies/0/definition/max-length", json!(6));
    let file = edit(&file, "/users/0/tags", json!([]));
    let twice = json!([file["framegate_schedules"][0], file["framegate_schedules"][0]]);
    let circle = |from, to| json!({"vhost": "/", "from": from, "to": to});
    for (pointer, value, expected) in [
        (
            "/queues/0/framegate_delivery_limit",
            json!(9),
            "cannot change framegate_delivery_limit from 3 to 9",
        ),
        ("/queues/0/arguments", json!({"x-delivery-limit": 9}), "x-delivery-limit 9 differs from"),
        ("/queues/0/arguments", json!({"x-max-length": 9}), "cannot change x-max-length from none to 9"),
        ("/queues/1/arguments", json!({}), r#"cannot change x-queue-type from "stream" to "classic""#),
        (
            "/exchanges/0/type",
            json!("topic"),
            r#"exchange 'x' in vhost '/': cannot change type from "direct""#,
        ),
        ("/framegate_topics/0/age_ms", json!(1), "unknown field `age_ms`"),
        ("/framegate_topics/0/name", json!("t.#"), "wildcard"),
        ("/framegate_groups/0/distribution", json!("ordered"), "cannot change distribution"),
        ("/framegate_groups/0/max_attempts", json!(101), "101"),
        ("/framegate_groups/0/filter", json!("{}"), "requires a filtered or ordered group"),
        ("/framegate_job_queues/0/concurrency", json!(0), "invalid concurrency 0"),
        ("/framegate_job_queues/0/concurrency", json!("many"), "concurrency: invalid type"),
        ("/framegate_schedules/0/cron", json!("@daily"), "expected either cron"),
        ("/framegate_schedules/0/every_ms", json!(0), "schedule 'daily' in vhost '/': invalid"),
        ("/framegate_schedules/0/job/data", json!("{"), "invalid job.data"),
        (
            "/framegate_schedules",
            json!([{"vhost": "/", "name": "new", "queue": "jobs", "every_ms": 1000, "job": {"data": "***"}}]),
            "the file omits job.data",
        ),
        ("/framegate_schedules", twice, "defines it twice"),
        ("/framegate_routes/0/from", json!("exchange:gone"), "exchange 'gone' does not exist"),
        ("/framegate_routes/0/to_vhost", json!("gone"), "vhost 'gone' does not exist"),
        ("/framegate_routes/1/to_url", json!("amqp://ann:***@127.0.0.1:1"), "omits the password in to_url"),
        ("/framegate_routes", json!([circle("queue:a", "queue:b"), circle("queue:b", "queue:a")]), "cycle"),
        ("/framegate_tokens/0/secret_sha256", json!("hidden"), "expected a SHA-256 digest"),
        ("/framegate_tokens/0/name", json!("twin"), "has the secret of another token"),
        ("/framegate_tokens/0/name", json!("root"), "configuration file"),
        ("/framegate_tokens", json!([{"name": "new", "secret_sha256": "***"}]), "omits secret_sha256"),
        ("/users", json!([{"name": "new", "framegate_password_hash": "***"}]), "omits the password"),
    ] {
        for route in ["POST /definitions?dry_run=true", "POST /definitions"] {
            let (status, problem) = admin.call(route, &edit(&file, pointer, value.clone()));
            let detail = problem["detail"].as_str().unwrap_or_default();
            assert!(
                status == 400 && detail.contains(expected) && !detail.contains("hidden"),
                "{pointer}: {problem}"
            );
        }
    }
    for (text, expected) in [
        ("", "has no definitions"),
        ("{}", "has no definitions"),
        (r#"{"description": "an app"}"#, "has no definitions"),
        (r#"{"name": "app", "version": "1.0.0"}"#, "unknown member 'name'"),
    ] {
        let response =
            admin.clone().header("Content-Type", "application/json").send_text("POST /definitions", text);
        assert!(response.status == 400 && response.text().contains(expected), "{text}: {}", response.text());
    }
    assert_eq!(admin.get("/definitions?secrets=true"), before);
}

#[test]
fn an_export_of_0_1_4_imports_repeatably() {
    let export: Value =
        serde_json::from_str(include_str!("../../compat/formats/definitions.json")).expect("JSON");
    let gateway = start();
    let admin = admin(&gateway);
    admin.post("/definitions", export.clone());
    assert_eq!(changes(&admin, "", &export), [""; 0]);
    assert_eq!(admin.get("/queues/limited")["delivery_limit"], 3);
    let topics = json!([{"name": "audit", "age_ms_max": 90_000, "bytes_max": null, "vhost": "/"}]);
    assert_eq!(admin.get("/definitions")["framegate_topics"], topics);
    assert_eq!(gateway.admin().password("ann", "example").fetch("/whoami").status, 200);
}
