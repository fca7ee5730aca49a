//! Warnings about a command that is accepted, but probably does not do what its sender meant.

use std::borrow::Cow;

use framegate_adaptor_api::Warnings;

use crate::commands::Op;
use crate::envelope::Envelope;
use crate::errors::truncated;
use crate::output::Framing;
use crate::schema::{Key, Kind, Payload, first_unknown};

/// Checks a command. `payload` is `None` if it is invalid.
pub(crate) fn find(envelope: &Envelope<'_>, payload: Option<&Payload<'_>>, framing: Framing) -> Warnings {
    let mut warnings = Warnings::default();
    let command = envelope.command;
    if let Some(name) = &envelope.unknown {
        warnings.push(format_args!(
            "unknown member '{}' is ignored; the fields of {} belong in 'payload'",
            truncated(name).escape_debug(),
            command.name
        ));
    }
    let unknown = match payload {
        Some(payload) => payload.unknown().map(Cow::Borrowed),
        None if framing == Framing::Lines => first_unknown(command.fields, envelope.payload),
        None => None,
    };
    if let Some(name) = unknown.as_deref() {
        let fields = command.fields.iter().filter(|field| !matches!(field.kind, Kind::Unsupported(_)));
        let names: Vec<_> = fields.map(|field| field.name).collect();
        let advice = match name {
            "cursor" if names.contains(&"from") => "a cursor as 'from'".to_owned(),
            _ if names.is_empty() => "no fields".to_owned(),
            _ => names.join(", "),
        };
        warnings.push(format_args!(
            "unknown member '{}' is ignored; {} takes {advice}",
            truncated(name).escape_debug(),
            command.name
        ));
    }
    let Some(payload) = payload else { return warnings };
    if command.op == Op::TopicSubscribe {
        let topics = payload.texts(Key::Topics).unwrap_or_default().iter().map(|topic| &**topic);
        topics.chain(payload.text(Key::Topic)).for_each(|pattern| warnings.check_pattern(pattern));
    } else if command.op == Op::TopicPublish {
        warnings.check_topic(payload.text(Key::Topic).unwrap_or_default());
    }
    warnings
}
