//! Schemas that apply to certain event types.

use harness::peers::mqtt;
use serde_json::{Value, json};

use super::{assert_refused, publish_mqtt};
use crate::conservation::server::{ROOT, Server};
use crate::openapi::check_references;

fn schema(types: Value, member: &str) -> Value {
    json!({"pattern": "docs.*", "types": types, "schema": {"required": [member]}})
}

#[test]
fn a_schema_with_types_checks_only_events_of_those_types() {
    let mut server = Server::start();
    let admin = server.admin();
    admin.put("/schemas/added", schema(json!(["doc.added", "doc.changed"]), "title"));
    admin.put("/schemas/deleted", schema(json!(["doc.deleted"]), "reason"));
    admin.put("/schemas/all", schema(json!([]), "id"));
    for (types, detail) in [
        (json!("doc.added"), "an array"),
        (json!(["doc.*"]), "doc.*"),
        (json!([""]), "exact type"),
        (json!(vec!["t"; 51]), "at most 50"),
    ] {
        admin.fails("PUT /schemas/bad", schema(types, "id"), 400, detail);
    }
    let export = admin.get("/definitions");
    admin.delete("/schemas/added");
    admin.post("/definitions", export);
    assert_eq!(admin.get("/schemas/added")["types"], json!(["doc.added", "doc.changed"]));

    server.gateway().terminate();
    server.start_again(true);
    let login = server.login(ROOT);
    for (index, (event_type, data, refused_by)) in [
        ("doc.added", json!({"id": 1, "title": "a"}), None),
        ("doc.deleted", json!({"id": 1, "reason": "a"}), None),
        ("doc.viewed", json!({"id": 1}), None),
        ("doc.changed", json!({"id": 1, "reason": "a"}), Some("'added'")),
        ("doc.deleted", json!({"id": 1, "title": "a"}), Some("'deleted'")),
        ("doc.added", json!({"title": "a"}), Some("'all'")),
    ]
    .into_iter()
    .enumerate()
    {
        let id = index.to_string();
        let event = json!({"specversion": "1.0", "id": id, "source": "/", "type": event_type, "data": data});
        let wrapped = mqtt::message("docs/1", event.to_string());
        let job = json!({"name": event_type, "data": data});
        for outcome in [
            login
                .http("http")
                .try_ok(&format!("POST /v1/topics/docs.1/events?type={event_type}"), &data)
                .map(drop),
            login.http("http").try_ok("POST /v1/queues/docs.jobs/jobs", &job).map(drop),
            publish_mqtt(login, &wrapped.with_text(mqtt::CONTENT_TYPE, "application/cloudevents+json")),
        ] {
            match refused_by {
                Some(name) => assert_refused(outcome, name),
                None => assert_eq!(outcome, Ok(()), "{event}"),
            }
        }
    }

    let message = json!({"data": r#"{"id":1}"#, "headers": {"type": "doc.deleted"}});
    let explanation = server.admin().post("/topics/docs.1/explain", message).to_string();
    for expected in ["applies only to the types doc.added, doc.changed", "does not match schema 'deleted'"] {
        assert!(explanation.contains(expected), "{explanation}");
    }

    let document = login.http("http").get("/v1/asyncapi.json");
    check_references(&document);
    let messages = &document["channels"]["topic.docs.1"]["messages"];
    let reference = |name: &str| json!({"$ref": format!("#/components/schemas/{name}")});
    assert_eq!(messages["topic.docs.1"]["payload"], reference("all"));
    let deleted = &messages["topic.docs.1.doc.deleted"];
    assert_eq!(deleted["name"], "doc.deleted");
    assert_eq!(deleted["payload"]["allOf"], json!([reference("all"), reference("deleted")]));
}
