//! JSON Schemas of webhook subscriptions.

use framegate_adaptor_api::openapi::{closed, nullable, number, one_of, schema, time};
use framegate_broker::limits::RETRY_DELAY_MS_MAX;
use serde_json::{Value, json};

use super::schemas::{accept, pattern, start_position, topic};
use crate::limits::{
    WEBHOOK_BATCH_MAX, WEBHOOK_BATCH_WAIT_MAX, WEBHOOK_HEADER_BYTES_MAX, WEBHOOK_HEADERS_MAX,
    WEBHOOK_ID_BYTES_MAX, WEBHOOK_INFLIGHT_MAX, WEBHOOK_TYPES_MAX,
};
use crate::webhook::ID_PATTERN;

/// `whsec_` followed by 24 to 64 bytes in base64, or `whsk_` followed by 32 bytes.
const SECRET: &str = concat!(
    "^(?:whsec_(?:(?:[A-Za-z0-9+/]{4}){8,20}(?:[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?",
    "|(?:[A-Za-z0-9+/]{4}){8,21}(?:[A-Za-z0-9+/][AQgw]==)?)",
    "|whsk_(?:[A-Za-z0-9+/]{4}){10}[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)$"
);

/// The body that creates a subscription.
pub(crate) fn new_subscription() -> Value {
    let mut schema = subscription();
    schema["properties"]["id"] = json!({
        "type": "string", "pattern": ID_PATTERN, "maxLength": WEBHOOK_ID_BYTES_MAX,
        "description": "Unique in the vhost. The server generates one by default.",
    });
    schema
}

/// The body that replaces a subscription.
pub(crate) fn subscription() -> Value {
    let mut properties = spec_properties();
    properties["sinkcredential"] = json!({"anyOf": [credential(), {"type": "null"}]});
    closed(&["config", "sink"], properties)
}

/// A merge patch (RFC 7396), in which `null` restores a member's default.
pub(crate) fn patch() -> Value {
    let mut properties = spec_properties();
    properties["sinkcredential"] = credential();
    let sink = properties["sink"].clone();
    let mut properties = nullable(properties);
    properties.insert("sink".to_owned(), sink);
    for name in ["config", "ordered", "deadLetterTopic"] {
        properties[name] = json!({"readOnly": true, "description": "Cannot be changed."});
    }
    closed(&[], properties.into())
}

/// A subscription in a response.
pub(crate) fn view() -> Value {
    let mut properties = spec_properties();
    properties["sinkcredential"] =
        closed(&["credentialtype"], json!({"credentialtype": one_of(&["PLAIN", "ACCESSTOKEN"])}));
    let read_only = json!({
        "id": {"type": "string"},
        "status": one_of(&["pending", "active", "paused", "disabled", "deleting"]),
        "reason": {"type": "string"},
        "lastError": {"type": "string", "description": "Why the latest request failed, if it did."},
        "nextAttemptAt": {"type": "string", "format": "date-time",
            "description": "The time of the next attempt. Present only while the sender is paused."},
        "warnings": {"type": "array", "items": {"type": "string"}},
        "disabledAt": time(),
        "owner": {"type": "string"},
        "created": time(),
        "allowedRate": {"type": "integer", "minimum": 1},
        "secret": {"type": "string", "description": "A generated secret, returned only by the creation and its repeats."},
        "secrets": {"type": "integer", "minimum": 0, "description": "The number of active signing secrets."},
        "publicKey": {"type": "string"},
    });
    for (name, schema) in read_only.as_object().into_iter().flatten() {
        properties[name] = schema.clone();
    }
    closed(&["id", "status", "owner", "created", "secrets", "config", "sink"], properties)
}

fn credential() -> Value {
    // The token must fit in the `Authorization` header.
    let token_max = WEBHOOK_HEADER_BYTES_MAX - "Bearer ".len();
    let value = json!({"type": "string", "pattern": "^[ -~]*$", "maxLength": token_max});
    let name = json!({"type": "string", "pattern": "^[^:]*$"});
    let plain =
        json!({"credentialtype": {"const": "PLAIN"}, "identifier": name, "secret": {"type": "string"}});
    let token = json!({"credentialtype": {"const": "ACCESSTOKEN"}, "accesstoken": value});
    json!({"oneOf": [
        closed(&["credentialtype", "identifier", "secret"], plain),
        closed(&["credentialtype", "accesstoken"], token),
    ]})
}

fn spec_properties() -> Value {
    let text = json!({"type": "string", "minLength": 1});
    let headers = json!({
        "type": "object",
        "description": "Additional headers. `ce-`, `webhook-` and connection headers are reserved.",
        "maxProperties": WEBHOOK_HEADERS_MAX,
        "propertyNames": {"pattern": "^[!#$%&'*+.^_`|~0-9A-Za-z-]+$"},
        "additionalProperties": {"type": "string", "pattern": "^[ -~]*$", "maxLength": 4096},
    });
    let mut retry = json!({
        "maxAttempts": super::schemas::max_attempts(),
        "scheduleMs": super::schemas::retry_schedule(),
        "clientErrors": one_of(&["reject", "retry"]),
    });
    retry["maxAgeMs"] = nullable(json!({"maxAgeMs": number(1, 10 * RETRY_DELAY_MS_MAX)}))["maxAgeMs"].clone();
    let encoding = one_of(&["percent", "none"]);
    let method = json!({"enum": ["POST", null]});
    let mut properties = json!({
        "types": {"type": "array", "items": text, "maxItems": WEBHOOK_TYPES_MAX},
        "config": closed(&["topic"], json!({"topic": pattern(), "from": start_position()})),
        "filters": {"type": "array", "items": schema("Filter")},
        "sink": {"type": "string", "format": "uri", "description": "The receiver's URL; https, unless `plain_http` is set."},
        "protocol": {"const": "HTTP"},
        "protocolsettings": closed(&[], json!({"headers": headers, "method": method, "headerEncoding": encoding})),
        "mode": one_of(&["binary", "structured", "batched"]),
        "maxBatch": number(1, WEBHOOK_BATCH_MAX.into()),
        "maxWaitMs": number(0, WEBHOOK_BATCH_WAIT_MAX.as_millis() as u64),
        "ordered": {"type": "boolean", "description": "Sends the events of each `partitionkey` one at a time, in order."},
        "retry": closed(&[], retry),
        "handshake": {"type": "boolean", "description": "May be false only if `handshake_required` is off."},
    });
    let optional = nullable(json!({
        "source": text,
        "accept": accept(),
        "deadLetterTopic": topic(),
        "attemptTopic": topic(),
        "secret": {"type": "string", "pattern": SECRET},
        "rate": number(1, 1_000_000),
        "maxInflight": number(1, WEBHOOK_INFLIGHT_MAX.into()),
    }));
    for (name, schema) in optional {
        properties[name] = schema;
    }
    properties["maxInflight"]["description"] =
        "The most concurrent requests. By default, their number adapts to the receiver, or is 4 if `ordered` is set."
            .into();
    properties
}
