//! The event that reports an undecodable record.

use std::borrow::Cow;

use framegate_engine::{Record, RecordPosition};
use framegate_frame::names::{DATACONTENTTYPE, EMMQOFFSET, EMMQPARTITION, ID, TYPE};
use framegate_frame::{Frame, FrameKind};

use super::attributes::LIMITS;
use super::binary::{BASE64, to_text};
use super::decode::position_id;

const EVENT_TYPE: &str = "framegate.undecodable";
/// The limit on each attribute, which keeps the event deliverable over every protocol.
const VALUE_BYTES_MAX: usize = 1024;

pub(super) fn event(position: &RecordPosition, record: &Record, reason: &str) -> Frame {
    let value = record.value.as_deref().unwrap_or_default();
    let (data, reason) = match LIMITS.data_bytes_max {
        max if value.len() > max => (
            &[][..],
            format!("the value is omitted because its {} bytes exceed {max}; {reason}", value.len()),
        ),
        _ => (value, reason.to_owned()),
    };
    let id = position_id(position);
    let partition = position.partition.index.to_string();
    let offset = position.offset.to_string();
    let key = record.key.as_deref().map(to_text);
    let headers = (!record.headers.is_empty()).then(|| headers_as_query(record));
    let attributes = [
        (ID, Some(id.as_str())),
        (TYPE, Some(EVENT_TYPE)),
        (DATACONTENTTYPE, Some("application/octet-stream")),
        ("topic", Some(&*position.partition.topic)),
        ("broker", position.partition.broker.as_deref()),
        ("partition", Some(partition.as_str())),
        ("offset", Some(offset.as_str())),
        ("reason", Some(reason.as_str())),
        ("key", key.as_deref()),
        (BASE64, matches!(key, Some(Cow::Owned(_))).then_some("key")),
        ("headers", headers.as_deref()),
        (EMMQPARTITION, Some(partition.as_str())),
        (EMMQOFFSET, Some(offset.as_str())),
    ];
    let attributes: Vec<_> =
        attributes.into_iter().filter_map(|(name, value)| Some((name, printable(value?)))).collect();
    let pairs = attributes.iter().map(|(name, value)| (*name, value.as_str()));
    Frame::build(FrameKind::Event, pairs, data, &LIMITS)
        .expect("the attributes and data are within the limits")
}

/// Joins the headers into one value. As attributes of their own, they could replace the event's or make it expire.
fn headers_as_query(record: &Record) -> String {
    let encode = |bytes: &[u8]| form_urlencoded::byte_serialize(bytes).collect::<String>();
    let pairs =
        record.headers.iter().map(|(name, value)| format!("{}={}", encode(name.as_bytes()), encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

/// Truncates `text` and replaces control characters, for which several protocols would drop the attribute.
fn printable(text: &str) -> String {
    text[..text.floor_char_boundary(VALUE_BYTES_MAX)].replace(char::is_control, " ")
}
