//! OTLP's JSON encoding, in which ids are hexadecimal and 64-bit numbers are strings.

use framegate_broker::trace::{AttributeValue, Span};
use serde_json::{Value, json};

use super::message::{Answer, Resource, SCOPE_NAME, STATUS_CODE_ERROR, VERSION, nanoseconds};

pub(super) const CONTENT_TYPE: &str = "application/json";

/// Encodes an `ExportTraceServiceRequest`.
pub(super) fn request(resource: &Resource, spans: &[Span]) -> Vec<u8> {
    let attributes: Value = resource.iter().map(|(key, value)| text_attribute(key, value)).collect();
    let mut request = json!({"resourceSpans": [{
        "resource": {"attributes": attributes},
        "scopeSpans": [{"scope": {"name": SCOPE_NAME, "version": VERSION}}],
    }]});
    // `json!` would copy the spans.
    request["resourceSpans"][0]["scopeSpans"][0]["spans"] = spans.iter().map(span).collect();
    request.to_string().into_bytes()
}

/// Decodes the partial success of an `ExportTraceServiceResponse`.
pub(super) fn partial_success(body: &[u8]) -> Option<Answer> {
    let response: Value = serde_json::from_slice(body).ok()?;
    let partial = response.get("partialSuccess")?;
    let rejected = &partial["rejectedSpans"];
    Some(Answer {
        rejected: rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()).unwrap_or(0),
        message: partial["errorMessage"].as_str().unwrap_or_default().to_owned(),
    })
}

/// Decodes the message of a `google.rpc.Status`, which is the body of an error response.
pub(super) fn error_message(body: &[u8]) -> Option<String> {
    let status: Value = serde_json::from_slice(body).ok()?;
    status["message"].as_str().map(str::to_owned)
}

fn span(span: &Span) -> Value {
    let mut encoded = json!({
        "traceId": format!("{:032x}", span.trace_id),
        "spanId": format!("{:016x}", span.span_id),
        "parentSpanId": format!("{:016x}", span.parent_id),
        "name": span.name,
        "kind": span.kind as u8,
        "startTimeUnixNano": nanoseconds(span.start_ms).to_string(),
        "endTimeUnixNano": nanoseconds(span.end_ms).to_string(),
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
