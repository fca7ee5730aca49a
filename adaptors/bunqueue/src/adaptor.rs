//! Converts between job payloads and frames. Ids, times and states belong to the broker.
//!
//! | bunqueue | frame |
//! |---|---|
//! | `data` | The data, byte for byte, as `application/msgpack`. Empty for `undefined`. |
//! | `name` | The `type` attribute, omitted for "default". |
//! | options that are echoed to clients | A MessagePack map in the private attribute `~bunqueue`. |
//! | `backoff.maxDelay`, a negative `delay` | Also the attributes `jobmaxbackoff` and `joboverdue`, which the broker applies. |
//!
//! Data from other protocols is converted by content type: JSON to the equivalent value, text to a string,
//! and anything else to binary.
//!
//! Job data stays MessagePack if its JSON would exceed 128 MiB or, unless JSON is preferred, 64 levels. JSON
//! deeper than 127 levels reaches a worker as a string.

use std::any::Any;
use std::borrow::Cow;

use bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::payload::{Accept, Converter, MSGPACK};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireField, WireMessage, WireRef};
use framegate_broker::{JOB_MAX_BACKOFF_ATTRIBUTE, JOB_OVERDUE_ATTRIBUTE};
use framegate_frame::{Frame, FrameBuilder, FrameHead, FrameKind, Limits, Private, names, unescape_bytes};

use crate::codec::{Item, MapWriter, Raw};
use crate::commands::numbers::{duration_ms, numeric};
use crate::commands::{Fields, is_valid_name};
use crate::limits::BACKOFF_CAP_MS_MAX;

/// Registry name; the private attribute is `~bunqueue`.
pub(crate) const ADAPTOR: &str = "bunqueue";
/// The name of a job that was pushed without one.
pub(crate) const DEFAULT_NAME: &str = "default";
/// The name of the stored option that marks a job whose name was submitted inside its data.
pub(crate) const LEGACY: &str = "legacy";
/// Options that are stored verbatim and echoed to clients. See also `is_stored`.
const STORED_OPTIONS: [&str; 12] = [
    "backoff",
    "delay",
    "tags",
    "keepLogs",
    "sizeLimit",
    "debounceId",
    "debounceTtl",
    "durable",
    "stallTimeout",
    "groupId",
    "repeat",
    LEGACY,
];

/// The `format` argument of `encode_data`: how one client receives job data.
#[derive(Default)]
pub(crate) struct DataFormat {
    pub(crate) converter: Converter,
    pub(crate) accept: Accept,
    /// Output: the MessagePack header of a string or of binary data. It is kept separate, so that the data is
    /// not copied.
    pub(crate) header: BytesMut,
}

/// Collects the parsed fields that [`Bunqueue::decode`] expects: the name, then the stored options.
pub(crate) fn wire_fields<'a>(
    name: &'a str,
    options: &Fields<'a>,
    name_in_data: bool,
) -> [(&'static str, WireField<'a>); STORED_OPTIONS.len() + 1] {
    let mut fields = [("name", WireField::Text(name)); STORED_OPTIONS.len() + 1];
    for (field, option) in fields[1..].iter_mut().zip(STORED_OPTIONS) {
        let value = match options.raw(option) {
            _ if option == LEGACY => WireField::Flag(name_in_data),
            Some(raw) if is_stored(option, raw) => WireField::Bytes(raw.bytes()),
            _ => WireField::Absent,
        };
        *field = (option, value);
    }
    fields
}

/// Returns whether the frame must hold an option. The broker's own options cover a usual backoff or delay.
fn is_stored(option: &str, value: Raw<'_>) -> bool {
    match (option, value.item()) {
        ("backoff", Item::Map(map)) => {
            let is_usual =
                matches!(map.get("type").map(Raw::item), Some(Item::Text("fixed" | "exponential")));
            !is_usual || max_backoff_ms(&Fields::new(map)).is_some()
        }
        ("backoff", _) => false,
        ("delay", item) => numeric(item).is_some_and(|ms| ms < 0.0),
        _ => value != Raw::NIL,
    }
}

/// Reads the `maxDelay` of a backoff. An imported job may have an invalid one, which bunqueue ignores too.
pub(crate) fn max_backoff_ms(backoff: &Fields<'_>) -> Option<u64> {
    backoff.numeric("maxDelay").filter(|ms| (0.0..=BACKOFF_CAP_MS_MAX as f64).contains(ms)).map(duration_ms)
}

fn build(name: &str, data: &[u8], private: Option<&[u8]>, timing: &Fields<'_>) -> Result<Frame, AdaptError> {
    let backoff = timing.map("backoff").ok().flatten();
    let max_backoff = backoff.and_then(|backoff| max_backoff_ms(&backoff)).map(|ms| ms.to_string());
    let overdue = timing.numeric("delay").map(|ms| duration_ms(-ms).to_string());
    let attributes = [
        (names::TYPE, (name != DEFAULT_NAME).then_some(name)),
        (names::DATACONTENTTYPE, (!data.is_empty()).then_some(MSGPACK)),
        (JOB_MAX_BACKOFF_ATTRIBUTE, max_backoff.as_deref()),
        (JOB_OVERDUE_ATTRIBUTE, overdue.as_deref()),
    ];
    let attributes = attributes.into_iter().filter_map(|(name, value)| value.map(|value| (name, value)));
    let head = FrameHead::new(FrameKind::Event).private(private.map(|bytes| Private::bytes(ADAPTOR, bytes)));
    let mut builder = FrameBuilder::new(head, attributes, data.len(), &Limits::GATEWAY)?;
    builder.push(data)?;
    Ok(builder.finish()?)
}

/// Returns the encoded map of a job's stored options, or no bytes if it has none.
pub(crate) fn stored_options(frame: &Frame) -> Cow<'_, [u8]> {
    let attribute = frame.private().filter(|(adaptor, _)| *adaptor == ADAPTOR);
    attribute.and_then(|(_, escaped)| unescape_bytes(escaped).ok()).unwrap_or_default()
}

/// Parses an encoded map. Any other input yields no fields.
pub(crate) fn parse_fields(bytes: &[u8]) -> Fields<'_> {
    match Raw::parse(bytes) {
        Some(raw) => match raw.item() {
            Item::Map(map) => Fields::new(map),
            _ => Fields::default(),
        },
        _ => Fields::default(),
    }
}

/// Returns the job name, which for a message from another protocol is its event type.
pub(crate) fn job_name(frame: &Frame) -> &str {
    frame.attr(names::TYPE).filter(|name| is_valid_name(name)).unwrap_or(DEFAULT_NAME)
}

/// Joins the header and the body of a MessagePack value.
pub(crate) fn join_value(header: &[u8], body: Bytes) -> Bytes {
    if header.is_empty() { body } else { [header, &body].concat().into() }
}

/// The `bunqueue` adaptor. A message's head is a map of `name` and the stored options, and its body is the
/// data.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bunqueue;

impl FrameAdaptor for Bunqueue {
    fn name(&self) -> &'static str {
        ADAPTOR
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        let invalid = |field, reason| Err(AdaptError::invalid(field, reason));
        if !message.body.is_empty() && Raw::parse(&message.body).is_none() {
            return invalid("data", "must be one MessagePack value");
        }
        let head = parse_fields(&message.head);
        let name = head.text("name").unwrap_or(DEFAULT_NAME);
        if !is_valid_name(name) {
            return invalid("name", "must be 1 to 256 characters");
        }
        let is_undefined = Raw::parse(&message.body).is_some_and(|raw| raw.is_undefined());
        let data = if is_undefined { &[][..] } else { &message.body[..] };
        self.decode(WireRef::new(&[], data).with_fields(&wire_fields(name, &head, head.is_truthy(LEGACY))))
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let Some(name) = message.text("name") else { return self.to_frame(message.to_message()?) };
        let is_set = |value: &WireField<'_>| matches!(value, WireField::Bytes(_) | WireField::Flag(true));
        if !message.fields.iter().any(|(_, value)| is_set(value)) {
            return build(name, message.body, None, &Fields::default()).map(Inbound::new);
        }
        let mut private = BytesMut::with_capacity(64);
        let mut map = MapWriter::begin(&mut private);
        for (option, value) in message.fields.iter().filter(|(_, value)| is_set(value)) {
            match value {
                WireField::Bytes(bytes) => map.raw(option, bytes),
                _ => map.bool(option, true),
            }
        }
        map.end();
        // Most jobs have neither option, and their map is not parsed again.
        let has_timing = message
            .fields
            .iter()
            .any(|(option, value)| matches!(*option, "backoff" | "delay") && is_set(value));
        let timing = if has_timing { parse_fields(&private) } else { Fields::default() };
        build(name, message.body, Some(&private), &timing).map(Inbound::new)
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        if let Some(DataFormat { converter, accept, header }) = format.downcast_mut() {
            return Ok(converter.to_msgpack(frame, *accept, header));
        }
        let mut format = DataFormat::default();
        let body = self.encode_data(frame, &mut format)?;
        Ok(join_value(&format.header, body))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let private = stored_options(message.frame);
        let options = parse_fields(&private);
        let mut head = BytesMut::new();
        let mut map = MapWriter::begin(&mut head);
        map.text("name", job_name(message.frame));
        for field in STORED_OPTIONS {
            if let Some(raw) = options.raw(field) {
                map.name(field).put_slice(raw.bytes());
            }
        }
        map.end();
        Ok(WireMessage { head: head.freeze(), body: self.encode_data(message.frame, &mut ())? })
    }
}
