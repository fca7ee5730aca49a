//! Text parsers. An input is the name of a parser, a space, and the text.

use framegate_adaptor_api::util::span_ms;
use framegate_adaptor_api::webhook::Sink;
use framegate_broker::{Cursor, Timing};
use framegate_cloudevents::{Attributes, Expression, Value};

struct SampleEvent;

impl Attributes for SampleEvent {
    fn attribute(&self, name: &str) -> Option<Value<'_>> {
        match name {
            "type" => Some(Value::Text("order.créé".into())),
            "min" => Some(Value::Int(i32::MIN)),
            "max" => Some(Value::Int(i32::MAX)),
            "urgent" => Some(Value::Bool(true)),
            _ => None,
        }
    }
}

/// Parses the input. CESQL expressions are also evaluated, and cursors must round-trip.
pub fn run(input: &[u8]) -> bool {
    match String::from_utf8_lossy(input).split_once(' ') {
        Some(("cesql", text)) => Expression::parse(text).is_ok_and(|expression| {
            let _ = expression.unknown_function();
            expression.evaluate(&SampleEvent).is_ok()
        }),
        Some(("cron", text)) => Timing::pattern(text, Some("UTC")).check().is_ok(),
        Some(("cursor", text)) => {
            let Ok(cursor) = text.parse::<Cursor>() else { return false };
            assert_eq!(cursor.to_string().parse::<Cursor>().ok(), Some(cursor));
            true
        }
        Some(("duration", text)) => span_ms(text).is_some(),
        Some(("url", text)) => Sink::parse(text, true).is_ok(),
        _ => false,
    }
}
