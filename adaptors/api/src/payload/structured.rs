//! CloudEvents in structured mode, as the body of another protocol's message.

use std::sync::Arc;

use bytes::Bytes;
use framegate_broker::HeaderTable;
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, EMCORRELATIONID, REPLYTO, SPECVERSION, TYPE, is_notice_type};

use super::cache::LIMITS;
use super::json::valid_json;
use super::media::{BINARY, CLOUDEVENTS_JSON, JSON, TEXT, compression, essence};
use crate::metadata::{header_text, visit_extensions};
use crate::{Egress, FrameAdaptor, WireMessage};

/// Reads and writes the JSON event format through the registered CloudEvents adaptor.
pub(super) struct EventFormat {
    pub(super) adaptor: Arc<dyn FrameAdaptor>,
    pub(super) headers: HeaderTable,
}

/// Returns whether the data is labelled as an event, and is not the payload of an outer event.
#[must_use]
pub fn is_structured(frame: &Frame) -> bool {
    has_event_type(frame) && frame.attr(SPECVERSION).is_none()
}

pub(super) fn has_event_type(frame: &Frame) -> bool {
    let is_event_type = |text: &str| {
        text.len() >= CLOUDEVENTS_JSON.len() && essence(text).eq_ignore_ascii_case(CLOUDEVENTS_JSON)
    };
    frame.attr(DATACONTENTTYPE).is_some_and(is_event_type)
}

impl EventFormat {
    /// Returns the event in the data of `carrier`, or `None` if it is invalid.
    ///
    /// The carrier's headers become extensions. Only its reply address and correlation override the event's.
    pub(super) fn decode(&self, carrier: &Frame) -> Option<Frame> {
        let event = self.parse(carrier)?;
        let mut inherited = Vec::new();
        visit_extensions(carrier, &self.headers, &mut |name, value| {
            if matches!(name, EMCORRELATIONID | REPLYTO) || event.attr(name).is_none() {
                inherited.extend(header_text(&value).map(|text| (name.to_owned(), text.into_owned())));
            }
        });
        if inherited.is_empty() {
            return Some(event);
        }
        let changes: Vec<_> =
            inherited.iter().map(|(name, text)| (name.as_str(), Some(text.as_str()))).collect();
        event.with_attributes(&changes, &LIMITS).ok()
    }

    /// Labels the data by its content. Returns `None` if it is an event or is compressed.
    pub(super) fn relabel(&self, frame: &Frame) -> Option<Frame> {
        let media_type = match frame.data() {
            _ if compression(frame).is_some() || self.parse(frame).is_some() => return None,
            data if valid_json(data).is_some() => JSON,
            data if str::from_utf8(data).is_ok() => TEXT,
            _ => BINARY,
        };
        frame.with_attributes(&[(DATACONTENTTYPE, Some(media_type))], &LIMITS).ok()
    }

    fn parse(&self, carrier: &Frame) -> Option<Frame> {
        let message = WireMessage { head: carrier.data_bytes(), body: Bytes::new() };
        let event = self.adaptor.to_frame(message).ok()?.frame;
        // The broker does not look into a body, so any publisher could forge a notice there.
        Some(event).filter(|event| !event.attr(TYPE).is_some_and(is_notice_type))
    }

    pub(super) fn encode(&self, message: Egress<'_>) -> Option<Bytes> {
        Some(self.adaptor.to_wire(message).ok()?.head)
    }
}
