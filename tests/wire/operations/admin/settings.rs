//! Retention, policies and limits.

use harness::Gateway;
use serde_json::{Value, json};

#[test]
fn retention_of_a_topic_changes_in_place() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let default_age = admin.post("/topics", json!({"name": "t", "bytes_max": 4096}))["age_ms_max"].take();
    let topic = admin.ok("PATCH /topics/t", &json!({"age_ms_max": 60_000}));
    assert_eq!([&topic["age_ms_max"], &topic["bytes_max"]], [60_000, 4096]);
    assert_eq!(admin.ok("PATCH /topics/t", &json!({"age_ms_max": null}))["age_ms_max"], default_age);
    admin.fails("PATCH /topics/t", json!({}), 400, "expected age_ms_max or bytes_max");
    admin.fails("PATCH /topics/none", json!({"bytes_max": 1}), 404, "'none' does not exist");
}

#[test]
fn policies_and_limits_apply_to_queues() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    admin.post("/queues", json!({"name": "orders"}));
    for (path, field, length) in [("/policies", "policy", 5), ("/operator-policies", "operator_policy", 2)] {
        let policy = json!({"pattern": "^ord", "apply_to": "queues", "definition": {"max-length": length}});
        let statuses = [(); 2].map(|()| admin.call(&format!("PUT {path}/cap"), &policy).0);
        assert_eq!(statuses, [201, 200]);
        assert_eq!(admin.get(&format!("{path}/cap"))["definition"], policy["definition"]);
        assert_eq!(admin.get(path)["total"], 1);
        let queue = admin.get("/queues/orders");
        assert_eq!([&queue[field], &queue["effective_policy"]], [&json!("cap"), &policy["definition"]]);
    }
    admin.delete("/operator-policies/cap");
    admin.fails("DELETE /operator-policies/cap", Value::Null, 404, "policy \"cap\" does not exist");
    let misspelt = json!({"pattern": "", "definition": {"max-length": 1}, "aply_to": "queues"});
    admin.fails("PUT /policies/p", misspelt, 400, "'aply_to'; did you mean 'apply_to'?");
    admin.fails("PUT /policies/p", json!({"pattern": "", "definition": {"max-len": 1}}), 400, "max-len");

    let limits = json!({"queues_max": 1, "connections_max": 5});
    assert_eq!(admin.put("/limits", limits.clone()), limits);
    admin.fails("POST /queues", json!({"name": "second"}), 429, "at most 1");
    assert_eq!(admin.put("/limits", json!({"queues_max": null}))["connections_max"], 5);
    admin.post("/queues", json!({"name": "second"}));
}
