//! Payload schemas in the admin API and in definitions.

use harness::Gateway;
use serde_json::{Value, json};

use harness::client::column;

#[test]
fn schemas_are_stored_exported_and_imported() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let body =
        json!({"pattern": "orders.*", "apply_to": "topics", "mode": "warn", "schema": {"required": ["id"]}});
    for status in [201, 200] {
        assert_eq!(admin.call("PUT /schemas/order", &body).0, status);
    }
    admin.fails("PUT /schemas/order", json!({"pattern": "#", "schema": {}, "mod": "warn"}), 400, "mod");
    let stored = admin.get("/schemas/order");
    assert_eq!(stored["schema"], body["schema"]);

    admin.put("/vhosts/copy", json!({}));
    admin.post("/definitions?vhost=copy", admin.get("/definitions?vhost=%2F"));
    assert_eq!(column(&admin.get("/schemas?all_vhosts=true")["schemas"], "vhost"), json!(["/", "copy"]));

    let export = admin.get("/definitions");
    admin.delete("/schemas/order");
    let mut invalid = export.clone();
    invalid["framegate_schemas"][1]["schema"] = json!({"type": "text"});
    admin.fails("POST /definitions", invalid, 400, "schema 'order' in vhost 'copy'");
    assert_eq!(admin.post("/definitions?dry_run=true", export.clone())["counts"]["schemas"], 2);
    admin.fails("DELETE /schemas/order", Value::Null, 404, "does not exist");
    admin.post("/definitions", export);
    assert_eq!(admin.get("/schemas/order"), stored);
}
