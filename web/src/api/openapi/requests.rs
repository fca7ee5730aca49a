//! The schemas of request bodies.

use framegate_adaptor_api::openapi::{Document, closed, list, number, one_of, or_null, schema, text};
use framegate_broker::limits::BROWSE_MESSAGES_MAX;
use serde_json::{Value, json};

use super::{Members, boolean, count, integer, object, properties};

/// Returns the schema of a body, which may not have unknown members.
fn body(required: &[&str], members: Members<'_>) -> Value {
    closed(required, properties(members).into())
}

pub(super) fn add_schemas(document: Document) -> Document {
    let positive = || json!({"type": "integer", "minimum": 1});
    let topic_permission = body(&["exchange", "write", "read"], &[(text(), "vhost exchange write read")]);
    document.schemas([
        (
            "NewQueue",
            body(
                &["name"],
                &[
                    (text(), "name dead_letter_exchange dead_letter_key"),
                    (boolean(), "durable auto_delete deliver_durable single_active"),
                    (number(1, 255), "max_priority"),
                    (count(), "message_ttl_ms expires_ms length_max bytes_max delivery_limit"),
                    (one_of(&["drop-head", "reject-publish", "reject-publish-dlx"]), "overflow"),
                ],
            ),
        ),
        (
            "NewExchange",
            body(
                &["name", "kind"],
                &[
                    (text(), "name kind alternate"),
                    (boolean(), "durable auto_delete internal"),
                    (object(), "arguments"),
                ],
            ),
        ),
        (
            "NewBinding",
            body(&["exchange"], &[(text(), "exchange queue to_exchange key"), (object(), "arguments")]),
        ),
        ("NewTopic", body(&["name"], &[(text(), "name"), (count(), "age_ms_max bytes_max")])),
        ("Retention", body(&[], &[(or_null(count()), "age_ms_max bytes_max")])),
        ("Position", body(&[], &[(one_of(&["earliest", "latest"]), "to"), (count(), "offset time_ms")])),
        ("NewRoute", body(&["from", "to"], &[(text(), "name vhost from to filter")])),
        (
            "NewMessage",
            body(
                &[],
                &[
                    (text(), "data data_base64 key content_type"),
                    (object(), "headers"),
                    (boolean(), "persistent"),
                    (integer(), "priority"),
                    (count(), "ttl_ms"),
                ],
            ),
        ),
        (
            "Take",
            body(
                &[],
                &[
                    (number(1, BROWSE_MESSAGES_MAX.into()), "count"),
                    (one_of(&["ack", "requeue", "reject"]), "outcome"),
                ],
            ),
        ),
        ("Move", body(&["target"], &[(text(), "target origin"), (positive(), "count")])),
        (
            "NewJob",
            body(
                &["data"],
                &[
                    (json!({}), "data"),
                    (text(), "name id"),
                    (integer(), "priority"),
                    (count(), "delay_ms"),
                    (positive(), "attempts_max"),
                ],
            ),
        ),
        (
            "NewPolicy",
            body(
                &["pattern", "definition"],
                &[(text(), "pattern apply_to"), (object(), "definition"), (integer(), "priority")],
            ),
        ),
        ("NewLimits", body(&[], &[(or_null(count()), "queues_max connections_max")])),
        ("NewPermission", body(&["configure", "write", "read"], &[(text(), "vhost configure write read")])),
        ("NewTopicPermission", body(&["write", "read"], &[(text(), "write read")])),
        (
            "NewUser",
            body(
                &[],
                &[
                    (or_null(text()), "password"),
                    (text(), "password_hash"),
                    (list(text()), "tags"),
                    (or_null(count()), "connections_max channels_max"),
                    (list(schema("NewPermission")), "permissions"),
                ],
            ),
        ),
        (
            "NewToken",
            body(
                &["name"],
                &[
                    (text(), "name"),
                    (list(text()), "tags"),
                    (list(schema("NewPermission")), "permissions"),
                    (list(topic_permission), "topic_permissions"),
                    (positive(), "expires_in_ms"),
                ],
            ),
        ),
        ("NewVhost", body(&[], &[(text(), "description default_queue_type"), (list(text()), "tags")])),
    ])
}
