//! OTLP's binary encoding. The field numbers are those of `trace.proto`, `common.proto` and `trace_service.proto` in
//! opentelemetry-proto, whose own decoder checks them in `tests/interop/opentelemetry`.

use framegate_broker::trace::{AttributeValue, Span};
use framegate_storage::{put_varint, take_varint};

use super::message::{Answer, Resource, SCOPE_NAME, STATUS_CODE_ERROR, VERSION, nanoseconds};

pub(super) const CONTENT_TYPE: &str = "application/x-protobuf";

// The wire types, which are the low three bits of a field's tag.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// Encodes an `ExportTraceServiceRequest`.
pub(super) fn request(resource: &Resource, spans: &[Span]) -> Vec<u8> {
    let attributes = resource.iter().map(|(key, value)| attribute(key, text_value(value)));
    let resource = Message::default().repeated(1, attributes);
    let scope = Message::default().bytes(1, SCOPE_NAME).bytes(2, VERSION);
    let scope_spans = Message::default().message(1, scope).repeated(2, spans.iter().map(span));
    let resource_spans = Message::default().message(1, resource).message(2, scope_spans);
    Message::default().message(1, resource_spans).0
}

/// Decodes the partial success of an `ExportTraceServiceResponse`.
pub(super) fn partial_success(body: &[u8]) -> Option<Answer> {
    let partial = find(body, 1, LENGTH_DELIMITED)?;
    let rejected = find(partial, 1, VARINT).and_then(|mut value| take_varint(&mut value));
    Some(Answer {
        // The field is signed, and a negative count rejects nothing.
        rejected: rejected.filter(|count| i64::try_from(*count).is_ok()).unwrap_or(0),
        message: find_text(partial, 2).unwrap_or_default(),
    })
}

/// Decodes the message of a `google.rpc.Status`, which is the body of an error response.
pub(super) fn error_message(body: &[u8]) -> Option<String> {
    find_text(body, 2)
}

fn span(span: &Span) -> Message {
    let attributes = span.attributes.iter().map(|(key, value)| match value {
        AttributeValue::Text(text) => attribute(key, text_value(text)),
        AttributeValue::Integer(number) => attribute(key, Message::default().varint(3, *number)),
    });
    let status =
        span.error.map(|error| Message::default().bytes(2, error).varint(3, STATUS_CODE_ERROR.into()));
    Message::default()
        .bytes(1, span.trace_id.to_be_bytes())
        .bytes(2, span.span_id.to_be_bytes())
        .bytes(4, span.parent_id.to_be_bytes())
        .bytes(5, &span.name)
        .varint(6, span.kind as u64)
        .fixed_64(7, nanoseconds(span.start_ms))
        .fixed_64(8, nanoseconds(span.end_ms))
        .repeated(9, attributes)
        .repeated(15, status)
}

fn attribute(key: &str, value: Message) -> Message {
    Message::default().bytes(1, key).message(2, value)
}

fn text_value(text: &str) -> Message {
    Message::default().bytes(1, text)
}

/// An encoded message. Each method appends the field with the given number.
#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(mut self, field: u64, value: u64) -> Self {
        put_varint(&mut self.0, tag(field, VARINT));
        put_varint(&mut self.0, value);
        self
    }

    fn fixed_64(mut self, field: u64, value: u64) -> Self {
        put_varint(&mut self.0, tag(field, FIXED_64));
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn bytes(mut self, field: u64, value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref();
        put_varint(&mut self.0, tag(field, LENGTH_DELIMITED));
        put_varint(&mut self.0, value.len() as u64);
        self.0.extend_from_slice(value);
        self
    }

    fn message(self, field: u64, value: Self) -> Self {
        self.bytes(field, value.0)
    }

    fn repeated(self, field: u64, values: impl IntoIterator<Item = Self>) -> Self {
        values.into_iter().fold(self, |message, value| message.message(field, value))
    }
}

fn tag(field: u64, wire_type: u64) -> u64 {
    (field << 3) | wire_type
}

/// Returns the encoded value of a field, or `None` if the field is absent or the message is malformed.
fn find(mut message: &[u8], field: u64, wire_type: u64) -> Option<&[u8]> {
    loop {
        let found = take_varint(&mut message)?;
        let length = match found & 7 {
            VARINT => message.iter().position(|byte| *byte < 0x80)? + 1,
            FIXED_64 => 8,
            LENGTH_DELIMITED => usize::try_from(take_varint(&mut message)?).ok()?,
            FIXED_32 => 4,
            _ => return None,
        };
        let (value, rest) = message.split_at_checked(length)?;
        if found == tag(field, wire_type) {
            return Some(value);
        }
        message = rest;
    }
}

fn find_text(message: &[u8], field: u64) -> Option<String> {
    find(message, field, LENGTH_DELIMITED).map(|text| String::from_utf8_lossy(text).into_owned())
}
