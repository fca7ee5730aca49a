//! Schemas as people and generators write them: formats, older drafts, unknown keywords and unions.

use harness::Gateway;
use serde_json::{Value, json};

use super::{Outcome, assert_refused};

/// Sets the schema of the topic `notes`, and returns the reply.
fn set(gateway: &Gateway, schema: &Value) -> Value {
    gateway.admin().put("/schemas/note", json!({"pattern": "notes", "schema": schema}))
}

fn publish(gateway: &Gateway, data: &Value) -> Outcome {
    gateway.http().try_ok("POST /v1/topics/notes/events", data).map(drop)
}

#[test]
fn formats_are_checked_unless_turned_off_which_survives_a_restart_and_an_export() {
    let gateway = Gateway::start();
    let schema = json!({"properties": {"at": {"type": "string", "format": "time"}}});
    let local_time = json!({"at": "09:30:00"});
    assert_eq!(set(&gateway, &schema)["check_formats"], true);
    assert_refused(publish(&gateway, &local_time), "set the schema's check_formats to false");
    // An export omits the default.
    assert_eq!(gateway.admin().get("/definitions")["framegate_schemas"][0].get("check_formats"), None);

    let mut body = json!({"pattern": "notes", "schema": schema, "check_formats": false});
    gateway.admin().put("/schemas/note", body.clone());
    let gateway = gateway.kill_and_restart();
    let admin = gateway.admin();
    assert_eq!(publish(&gateway, &local_time), Ok(()));
    assert_refused(publish(&gateway, &json!({"at": 9})), "at '/at'");

    let export = admin.get("/definitions");
    admin.delete("/schemas/note");
    admin.post("/definitions", export);
    assert_eq!(admin.get("/schemas/note")["check_formats"], false);

    body["check_formats"] = "no".into();
    admin.fails("PUT /schemas/note", body, 400, "true or false");
}

#[test]
fn an_older_draft_is_named_in_the_stored_schema_unless_it_would_ignore_a_keyword() {
    let gateway = Gateway::start();
    let tuple = json!({"items": [{"type": "string"}], "additionalItems": false});
    let closed = json!({"properties": {"pair": tuple}, "unevaluatedProperties": false});
    let bound = json!({"minimum": 0, "exclusiveMinimum": true});
    for (schema, draft, valid, invalid) in [
        (&tuple, "draft-07", json!(["a"]), json!(["a", "b"])),
        (&closed, "2019-09", json!({"pair": ["a"]}), json!({"other": 1})),
        (&bound, "draft-04", json!(1), json!(0)),
    ] {
        let stored = set(&gateway, schema);
        assert!(stored["schema"]["$schema"].as_str().unwrap().contains(draft), "{stored}");
        assert_eq!(publish(&gateway, &valid), Ok(()), "{schema}");
        assert_refused(publish(&gateway, &invalid), "does not match schema");
    }
    let current = json!({"prefixItems": [{"type": "string"}]});
    assert_eq!(set(&gateway, &current)["schema"], current);

    for schema in [
        json!({"prefixItems": {"type": "string"}}),
        json!({"minimum": 0, "exclusiveMinimum": true, "const": 1}),
        json!({"$schema": "https://json-schema.org/draft/2020-12/schema", "items": [{}]}),
    ] {
        let body = json!({"pattern": "notes", "schema": schema});
        gateway.admin().fails("PUT /schemas/note", body, 400, "invalid schema");
    }
}

#[test]
fn unknown_keywords_cause_a_warning_except_annotations_and_extensions() {
    let gateway = Gateway::start();
    for (schema, expected) in [
        (json!({"item": "cup", "total": 12.5}), r#"unknown keyword "item" at the top level"#),
        (json!({"type": "object", "require": ["total"]}), r#"unknown keyword "require""#),
        (
            json!({"properties": {"a": {"nullable": true}}}),
            "'/properties/a' of the schema is ignored; to allow null",
        ),
        (json!({"$defs": {"a": {"anyOf": [{"maxlength": 1}]}}}), "at '/$defs/a/anyOf/0'"),
        (json!({"$schema": "http://json-schema.org/draft-07/schema#", "prefixItems": [{}]}), "newer draft"),
    ] {
        let stored = set(&gateway, &schema);
        assert!(stored["warnings"][0].as_str().unwrap_or_default().contains(expected), "{stored}");
        let report = gateway.admin().post("/definitions?dry_run=true", gateway.admin().get("/definitions"));
        let warnings = report["warnings"].as_array().unwrap();
        assert!(warnings.iter().any(|warning| warning.as_str().unwrap().contains(expected)), "{report}");
    }
    let data = json!({"total": 1});
    let described = json!({
        "title": "Note",
        "x-owner": data,
        "examples": [data],
        "properties": {"total": {"const": data, "default": data}},
    });
    assert_eq!(set(&gateway, &described).get("warnings"), None);
}

#[test]
fn a_tagged_union_explains_the_alternative_that_the_tag_selects() {
    let gateway = Gateway::start();
    let event = |kind: &str, member: &str| {
        let properties = json!({"kind": {"const": kind}, member: {"type": "number"}, "cause": {"$ref": "#"}});
        json!({"type": "object", "required": ["kind", member], "properties": properties})
    };
    let paid = event("paid", "total");
    let sent = event("sent", "weight");
    let references = json!([{"$ref": "#/$defs/Paid"}, {"$ref": "#/$defs/Sent"}]);
    let valid = json!({"kind": "paid", "total": 9});
    let invalid = json!({"kind": "paid", "total": "9"});
    let nested =
        (0..60).fold(invalid.clone(), |cause, _| json!({"kind": "sent", "weight": 1, "cause": cause}));
    for schema in [
        json!({"oneOf": [paid, sent]}),
        json!({"anyOf": [paid, sent]}),
        json!({"oneOf": references, "$defs": {"Paid": paid, "Sent": sent}}),
    ] {
        set(&gateway, &schema);
        assert_eq!(publish(&gateway, &valid), Ok(()), "{schema}");
        assert_refused(publish(&gateway, &invalid), "at '/total'");
        assert_refused(publish(&gateway, &json!({"kind": "sent"})), "weight");
        assert_refused(publish(&gateway, &json!({"kind": "lost"})), "at '/kind'");
        assert_refused(publish(&gateway, &json!({"total": 9})), "is a required property");
        assert_refused(publish(&gateway, &nested), "at '/cause/cause/");
    }

    // A value that the union accepts without a tag is not blamed for an error that follows it.
    let optional = json!({"type": "object", "properties": {"kind": {"const": "note"}}});
    let union = json!({"anyOf": [{"$ref": "#/$defs/Note"}, sent, {"type": "null"}]});
    set(&gateway, &json!({"items": union, "$defs": {"Note": optional}}));
    assert_refused(publish(&gateway, &json!([null, {}, {"kind": "sent", "weight": "1"}])), "at '/2/weight'");
}
