//! Encodes spans in OTLP's JSON format, in which ids are hexadecimal and 64-bit numbers are strings.

use std::collections::BTreeMap;

use framegate_broker::trace::{AttributeValue, Span};
use serde_json::{Value, json};

use crate::config::Config;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const STATUS_CODE_ERROR: u8 = 2;

/// Describes this server. Later entries override earlier ones.
pub(super) fn resource(config: &Config) -> Value {
    let section = &config.tracing;
    let node = config.cluster.node_name();
    let mut attributes = BTreeMap::<&str, &str>::new();
    attributes.extend([
        ("service.name", "framegate"),
        ("service.version", VERSION),
        ("service.instance.id", node.as_str()),
    ]);
    attributes.extend(section.resource_attributes.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    attributes.extend(section.service_name.as_deref().map(|name| ("service.name", name)));
    let attributes: Value = attributes.into_iter().map(|(key, value)| text_attribute(key, value)).collect();
    json!({"attributes": attributes})
}

/// Returns the body of an `ExportTraceServiceRequest`.
pub(super) fn request(resource: &Value, spans: &[Span]) -> String {
    let mut request = json!({"resourceSpans": [{
        "resource": resource,
        "scopeSpans": [{"scope": {"name": "framegate", "version": VERSION}}],
    }]});
    // `json!` would copy the spans.
    request["resourceSpans"][0]["scopeSpans"][0]["spans"] = spans.iter().map(span).collect();
    request.to_string()
}

fn span(span: &Span) -> Value {
    let nanoseconds = |ms: u64| ms.saturating_mul(1_000_000).to_string();
    let mut encoded = json!({
        "traceId": format!("{:032x}", span.trace_id),
        "spanId": format!("{:016x}", span.span_id),
        "parentSpanId": format!("{:016x}", span.parent_id),
        "name": span.name,
        "kind": span.kind as u8,
        "startTimeUnixNano": nanoseconds(span.start_ms),
        "endTimeUnixNano": nanoseconds(span.end_ms),
    });
    encoded["attributes"] = span.attributes.iter().map(|(key, value)| attribute(key, value)).collect();
    if let Some(message) = span.error {
        encoded["status"] = json!({"code": STATUS_CODE_ERROR, "message": message});
    }
    encoded
}

fn attribute(key: &str, value: &AttributeValue) -> Value {
    match value {
        AttributeValue::Text(text) => text_attribute(key, text),
        AttributeValue::Integer(number) => json!({"key": key, "value": {"intValue": number.to_string()}}),
    }
}

fn text_attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}
