//! Tests of the record format, and their fixtures.

mod properties;
mod raw;
mod reading;
mod untrusted;
mod writing;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, Protocol, WireMessage, inventory};
use framegate_broker::external::ExternalMessage;
use framegate_broker::{HeaderValue, Name};
use framegate_cloudevents as _;
use framegate_engine::{Partition, Record, RecordPosition};
use framegate_frame::{Frame, FrameKind, Limits};

use super::{FormatError, RecordFormat};

const JSON: &str = "cloudevents-json";
const FORMATS: [&str; 3] = ["frame", JSON, "raw"];

/// A protocol whose private attribute lists its headers as `name=value,...`.
struct Listed;

impl FrameAdaptor for Listed {
    fn name(&self) -> &'static str {
        "listed"
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        Ok(Inbound::new(event(&[], &message.body)))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Ok(WireMessage { body: message.frame.data_bytes(), ..WireMessage::default() })
    }
}

fn listed_headers(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    for (name, value) in frame.private().unwrap().1.split(',').filter_map(|pair| pair.split_once('=')) {
        visit(name, HeaderValue::Text(value.into()));
    }
}

/// Rejects a list with an invalid entry, and removes the header `user`.
fn listed_filter(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    assert_ne!(bytes, b"panic", "injected");
    let pairs: Vec<_> =
        str::from_utf8(bytes).ok()?.split(',').filter(|pair| !pair.starts_with("user=")).collect();
    pairs.iter().all(|pair| pair.contains('=')).then(|| pairs.join(",").into_bytes().into())
}

inventory::submit! {
    Protocol::new("listed", &[])
        .adaptor(|| Arc::new(Listed))
        .headers(listed_headers)
        .private_filter(listed_filter)
        .named_adaptor("unfiltered", || Arc::new(Listed))
        .headers(listed_headers)
}

fn format(codec: &str) -> RecordFormat {
    RecordFormat::new(codec, &Adaptors::collect().unwrap()).unwrap()
}

fn position() -> RecordPosition {
    RecordPosition::new(Partition::new("orders", 2), 17)
}

fn event(attributes: &[(&str, &str)], data: &[u8]) -> Frame {
    Frame::build(FrameKind::Event, attributes.iter().copied(), data, &Limits::GATEWAY).unwrap()
}

fn message(frame: Frame) -> ExternalMessage {
    ExternalMessage::new(Name::from_static("orders"), frame)
}

fn record(headers: &[(&str, &str)], value: &[u8]) -> Record {
    let headers = headers.iter().map(|(name, value)| (name.to_string(), Bytes::from(value.to_string())));
    Record::new(None, headers.collect(), Some(Bytes::copy_from_slice(value)))
}

fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    record.header(name).map(|value| str::from_utf8(value).unwrap())
}

fn decode(codec: &str, record: &Record) -> Result<ExternalMessage, FormatError> {
    format(codec).decode(&position(), record)
}

fn round_trip(codec: &str, message: &ExternalMessage) -> ExternalMessage {
    decode(codec, &format(codec).encode(message).unwrap()).unwrap()
}

/// Lists a frame's attributes, after checking and removing its position. The marker of a missing key is left out.
fn attributes(frame: &Frame) -> String {
    assert_eq!((frame.attr("emmqpartition"), frame.attr("emmqoffset")), (Some("2"), Some("17")));
    let pairs = frame.attrs().filter(|(name, _)| !name.starts_with("emmq") && *name != super::NO_KEY);
    pairs.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_plugin_that_panics_fails_only_its_message() {
    let format = format("frame");
    let round_trip = |private: &str| {
        let record = format.encode(&message(event(&[("~listed", private)], b"")))?;
        format.decode(&position(), &record).map(drop)
    };
    assert_eq!(round_trip("panic").unwrap_err().to_string(), "a plugin failed to convert it");
    assert_eq!(round_trip("a=b"), Ok(()));
}
