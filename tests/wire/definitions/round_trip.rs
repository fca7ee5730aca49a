//! Random objects of every kind are exported and imported into an empty server, whose APIs must then agree.
//!
//! `DEFINITIONS_SEED` selects other objects. The operations and the lists come from the OpenAPI documents, so a new
//! kind of object fails this test until `objects.rs` creates it and an export has it.

use std::collections::{BTreeMap, BTreeSet};

use harness::Gateway;
use harness::receiver::Receiver;
use serde_json::{Value, json};

use super::objects::{Objects, SECRET, VHOSTS, encode};
use super::{admin, start};

/// The operations that configure nothing, or nothing beyond those that `objects.rs` calls.
const NOT_DEFINITIONS: &str = "
    publishToQueue publishToExchange publish publishBySubject request requestQueue settle setRetained
    explainQueuePublish explainExchangePublish explainTopicPublish moveMessage moveMessages getMessages purgeQueue
    seekGroup resendGroupDeadLetters addJob addJobs promoteJob retryJob retryFailedJobs rescheduleJob resumeJobQueue
    setSchedule changeRoute importDefinitions refreshStream revokeUser handOver
    consent testSubscription replaySubscription resendDeadLetters
    retrySubscription resendEvent replaceSubscription changeSubscription enableSubscription";
/// The resources of the admin API that show no definitions.
const NOT_COMPARED: &str =
    "
    openapi.json overview alarms health metrics listeners connections consumers nodes history events backup definitions
    flow problems";
/// The members that count traffic, or that depend on the time or the order of creation.
const NOT_SETTINGS: &str =
    "idle_ms group created counts rates state error created_at_ms next_ms nextRun nextRunAt";

fn without_state(value: &mut Value) {
    match value {
        Value::Array(items) => {
            // The name of a webhook's group has the time of its creation.
            items.retain(|item| !item["name"].as_str().is_some_and(|name| name.starts_with("webhook-")));
            items.iter_mut().for_each(without_state);
            if items.iter().all(Value::is_object) {
                items.sort_by_cached_key(|item| {
                    ([&item["id"], &item["name"]].map(Value::to_string), item.to_string())
                });
            }
        }
        Value::Object(members) => {
            members.retain(|name, _| !NOT_SETTINGS.split_whitespace().any(|state| state == name));
            // An export names the default type, which the importing vhost might not have.
            members.retain(|name, value| {
                !(["x-queue-type", "default_queue_type"].contains(&name.as_str())
                    && (value.is_null() || value == "classic"))
            });
            members.values_mut().for_each(without_state);
            members.sort_keys();
        }
        _ => {}
    }
}

/// Reads each list of the admin API, and the settings that only the job APIs show.
fn settings(gateway: &Gateway) -> BTreeMap<String, Value> {
    let root = gateway.http().token("root");
    let jobs = gateway.http_on("bunqueue-http").token("root");
    let document = root.get("/admin/v1/openapi.json");
    let mut settings = BTreeMap::new();
    for vhost in VHOSTS.map(encode) {
        for (path, item) in document["paths"].as_object().expect("paths") {
            let is_state = NOT_COMPARED.split_whitespace().any(|name| path.split('/').nth(3) == Some(name));
            if item["get"].is_object() && !path.contains('{') && !is_state {
                let takes_vhost = item["get"]["parameters"].to_string().contains(r#""vhost""#);
                let path = if takes_vhost { format!("{path}?vhost={vhost}") } else { path.clone() };
                settings.insert(path.clone(), root.get(&path));
            }
        }
        for path in ["schedules", "subscriptions"].map(|list| format!("/v1/{list}?vhost={vhost}")) {
            settings.insert(path.clone(), root.get(&path));
        }
        let of_queues =
            (0..4).flat_map(|n| ["stall-config", "dlq-config"].map(|name| format!("/queues/jobs{n}/{name}")));
        for path in of_queues.chain(["/crons".to_owned()]).map(|path| format!("{path}?vhost={vhost}")) {
            settings.insert(path.clone(), jobs.get(&path));
        }
    }
    settings.values_mut().for_each(without_state);
    settings
}

fn compare(path: &str, source: &Value, copy: &Value, found: &mut Vec<String>) {
    match (source, copy) {
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).for_each(|(a, b)| compare(&format!("{path} {}", a["name"]), a, b, found));
        }
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            a.iter().for_each(|(name, a)| compare(&format!("{path} {name}"), a, &b[name], found));
        }
        _ if source != copy => found.push(format!("{path}: {source} became {copy}")),
        _ => {}
    }
}

#[test]
fn random_objects_of_every_kind_survive_an_export_and_an_import() {
    let seed = std::env::var("DEFINITIONS_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let receiver = Receiver::start();
    let source = start();
    let objects = Objects::create(&source, receiver.address(), seed);
    let classified = objects.used.iter().map(String::as_str).chain(NOT_DEFINITIONS.split_whitespace());
    let documented = BTreeSet::from_iter(objects.operations.keys().map(String::as_str));
    let unknown = Vec::from_iter(documented.difference(&classified.collect()).map(|id| (*id).to_owned()));
    assert!(unknown.is_empty(), "call {unknown:?} in objects.rs, or list them in NOT_DEFINITIONS");

    let export = admin(&source).get("/definitions?secrets=true");
    let public = admin(&source).get("/definitions");
    let for_rabbitmq = source.rabbitmq().token("root").get("/definitions").to_string();
    assert!(export.to_string().contains(SECRET) && !for_rabbitmq.contains(SECRET));
    let digest = export["framegate_tokens"][0]["secret_sha256"].as_str().expect("a digest");
    for secret in [SECRET, "$argon2", digest] {
        assert!(!public.to_string().contains(secret), "seed {seed}: {secret}");
    }

    let copy = start();
    let empty = admin(&copy).get("/definitions");
    admin(&copy).fails("POST /definitions", public.clone(), 400, "--secrets");
    let predicted = admin(&copy).post("/definitions?dry_run=true", export.clone());
    assert_eq!(admin(&copy).get("/definitions"), empty, "seed {seed}");
    let report = admin(&copy).post("/definitions", export.clone());
    let mut found = Vec::new();
    compare("dry run", &predicted["changes"], &report["changes"], &mut found);
    compare("warnings", &json!([]), &report["warnings"], &mut found);
    assert!(!report.to_string().contains(SECRET));

    for (server, file) in [(&copy, &export), (&copy, &public), (&source, &export)] {
        let (status, report) = admin(server).call("POST /definitions", file);
        let outcome = if status == 200 { &report["changes"] } else { &report };
        compare("second import", &json!([]), outcome, &mut found);
    }
    for (user, secret) in &objects.logins {
        let client = user
            .as_ref()
            .map_or_else(|| copy.http().token(secret), |user| copy.http().password(user, secret));
        assert_ne!(client.fetch("/admin/v1/whoami").status, 401, "seed {seed}: {user:?}");
    }
    assert_eq!(copy.http().token("other").fetch("/admin/v1/whoami").status, 401);
    let copied = settings(&copy);
    compare("export", &export, &admin(&copy).get("/definitions?secrets=true"), &mut found);
    for (path, expected) in settings(&source) {
        compare(&path, &expected, &copied[&path], &mut found);
    }
    assert!(found.is_empty(), "seed {seed}: {}", found.join("\n"));
}
