//! Compares the OpenAPI document with the router.

use std::collections::BTreeSet;

use harness::Gateway;
use serde_json::json;

use crate::openapi::check_references;

#[test]
fn documented_methods_are_those_that_the_router_serves() {
    let gateway = Gateway::start();
    let document = gateway.admin().get("/openapi.json");
    check_references(&document);
    let mut ids = BTreeSet::new();
    for (path, operations) in document["paths"].as_object().expect("paths") {
        let operations = operations.as_object().expect("operations");
        let documented: BTreeSet<_> = operations.keys().map(|method| method.to_uppercase()).collect();
        let response = gateway.http().send_bytes(&format!("TRACE {}", path.replace(['{', '}'], "")), b"");
        let allowed = response.header("allow").unwrap_or_else(|| panic!("{path}: {}", response.status));
        let served =
            allowed.split(',').map(|method| method.trim().to_owned()).filter(|method| method != "HEAD");
        assert_eq!(served.collect::<BTreeSet<_>>(), documented, "{path}");
        for operation in operations.values() {
            assert!(ids.insert(operation["operationId"].to_string()), "{path} repeats an operation id");
        }
    }
    assert!(ids.len() > 70, "{ids:?}");
}

#[test]
fn status_and_route_responses_match_their_schemas() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/routes", json!({"name": "r", "from": "topic:a", "to": "queue:b"}));
    assert_eq!(admin.get("/routes")["total"], 1);
    admin.delete("/routes/r");
    admin.post("/queues", json!({"name": "events"}));
    admin.post("/bindings", json!({"exchange": "amq.framegate.event", "queue": "events", "key": "queue.#"}));
    admin.post("/queues", json!({"name": "q"}));
    assert_ne!(admin.get("/events")["events"], json!([]));
    for path in ["/listeners", "/engines", "/views", "/whoami", "/bindings", "/exchanges/amq.default"] {
        admin.get(path);
    }
}
