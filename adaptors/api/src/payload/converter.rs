//! Selects and applies the conversions of a delivery.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_broker::HeaderTable;
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, JOBID};

use super::accept::Accept;
use super::cache::{Conversion, ConversionCache};
use super::json::{is_untyped, lossless_json, prefer_json};
use super::media::{JSON, MSGPACK, MediaClass, compression, essence};
use super::structured::{EventFormat, has_event_type, is_structured};
use crate::msgpack::{self, Raw};
use crate::text::{BYTE_ORDER_MARK, strip_byte_order_mark};
use crate::{Egress, FrameAdaptor};

/// Maximum data size of a structured event. Such an event includes per-queue attributes, so its consumers
/// cannot share one copy.
const STRUCTURED_BYTES_MAX: usize = 1 << 20;

/// Converts payloads for consumers. Cheap to clone; see [`Adaptors::converter`](crate::adaptor::Adaptors::converter).
///
/// Conversions do not fail: data that is malformed, compressed or larger than 128 MiB as JSON stays as it is.
/// Consumers share the result for a frame of 256 KiB or more, so write it by reference or in chunks.
#[derive(Clone, Default)]
pub struct Converter {
    prefer_json: bool,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    cache: ConversionCache,
    /// The codec for structured events, or `None` if the CloudEvents adaptor is not linked in.
    events: Option<EventFormat>,
}

impl Converter {
    pub(crate) fn new(event_adaptor: Option<Arc<dyn FrameAdaptor>>, headers: HeaderTable) -> Self {
        let events = event_adaptor.map(|adaptor| EventFormat { adaptor, headers });
        Self { prefer_json: false, shared: Arc::new(Shared { events, cache: ConversionCache::default() }) }
    }

    pub(crate) fn set_prefer_json(&mut self, prefer_json: bool) {
        self.prefer_json = prefer_json;
    }

    /// Resolves a consumer's choice against the server's default.
    #[inline]
    #[must_use]
    pub fn wants_json(&self, accept: Accept) -> bool {
        match accept {
            Accept::Default => self.prefer_json,
            Accept::Json => true,
            Accept::Original => false,
        }
    }

    /// Returns the frame unchanged, unless the consumer wants JSON.
    ///
    /// In that case a structured CloudEvent is unwrapped, MessagePack becomes JSON, untyped data is labelled
    /// as JSON or text if it is either, and a job's id becomes the message's `id`.
    #[inline]
    #[must_use]
    pub fn convert<'f>(&self, frame: &'f Frame, accept: Accept) -> Cow<'f, Frame> {
        if self.wants_json(accept) && !is_plain_json(frame) {
            self.apply(self.unwrap_event(frame), Conversion::PreferJson, prefer_json)
        } else {
            Cow::Borrowed(frame)
        }
    }

    /// Like [`Self::convert`], but always unwraps a structured CloudEvent.
    #[must_use]
    pub fn to_binary_event<'f>(&self, frame: &'f Frame, accept: Accept) -> Cow<'f, Frame> {
        if self.wants_json(accept) { self.convert(frame, accept) } else { self.unwrap_event(frame) }
    }

    /// Like [`Self::to_binary_event`], but always converts MessagePack that has a JSON form.
    #[must_use]
    pub fn to_event<'f>(&self, frame: &'f Frame, accept: Accept) -> Cow<'f, Frame> {
        if is_plain_json(frame) {
            return Cow::Borrowed(frame);
        }
        let frame = self.to_binary_event(frame, accept);
        if !self.wants_json(accept) && class_of(&frame) == MediaClass::MessagePack {
            return self.apply(frame, Conversion::LosslessJson, lossless_json);
        }
        frame
    }

    /// Replaces a message whose body is a valid structured CloudEvent with that event.
    #[must_use]
    pub fn unwrap_event<'f>(&self, frame: &'f Frame) -> Cow<'f, Frame> {
        match &self.shared.events {
            Some(events) if is_structured(frame) => {
                self.apply(Cow::Borrowed(frame), Conversion::UnwrapEvent, |frame| events.decode(frame))
            }
            _ => Cow::Borrowed(frame),
        }
    }

    /// Corrects the content type of data that is labelled as a structured CloudEvent but is not one.
    ///
    /// EventMesh's Java client labels all data this way, and a receiver would mistake binary mode for
    /// structured mode.
    #[must_use]
    pub fn relabel_non_event<'f>(&self, frame: Cow<'f, Frame>) -> Cow<'f, Frame> {
        match &self.shared.events {
            Some(events) if has_event_type(&frame) => {
                self.apply(frame, Conversion::RelabelNonEvent, |frame| events.relabel(frame))
            }
            _ => frame,
        }
    }

    /// Encodes a message as a structured CloudEvent.
    ///
    /// Returns `None` if its data exceeds 1 MiB or the CloudEvents adaptor is not linked in.
    #[must_use]
    pub fn to_structured_event(&self, message: Egress<'_>) -> Option<Bytes> {
        let events = self.shared.events.as_ref()?;
        if message.frame.data().len() > STRUCTURED_BYTES_MAX {
            return None;
        }
        events.encode(Egress { frame: &self.to_event(message.frame, Accept::Default), ..message })
    }

    /// Converts the data to one MessagePack value: the bytes appended to `header`, followed by the result.
    ///
    /// JSON becomes the equivalent value, text a string, and anything else binary. Both parts are empty if
    /// there is no data.
    #[must_use]
    pub fn to_msgpack(&self, frame: &Frame, accept: Accept, header: &mut BytesMut) -> Bytes {
        let wants_json = self.wants_json(accept);
        let frame = if wants_json { self.unwrap_event(frame) } else { Cow::Borrowed(frame) };
        let class = msgpack_source_class(&frame, wants_json);
        let data = frame.data();
        let is_absent = || {
            wants_json && class != MediaClass::Text || frame.attr(DATACONTENTTYPE).is_none_or(str::is_empty)
        };
        match class {
            MediaClass::MessagePack if data.is_empty() || Raw::parse(data).is_some() => {
                return frame.data_bytes();
            }
            _ if data.is_empty() && is_absent() => return Bytes::new(),
            MediaClass::Json => {
                if let Some(value) =
                    self.shared.cache.bytes(frame.as_bytes(), Conversion::MessagePack, || pack(data))
                {
                    return value;
                }
            }
            _ => {}
        }
        if matches!(class, MediaClass::Json | MediaClass::Text) && str::from_utf8(data).is_ok() {
            msgpack::put_string_header(header, data.len());
        } else {
            msgpack::put_bytes_header(header, data.len());
        }
        frame.data_bytes()
    }

    /// Returns the result of `encode`, which must depend only on `data` and the name `format`.
    ///
    /// For 256 KiB or more, consumers of the same buffer share one result while any of them holds it.
    pub fn encode_shared(
        &self,
        data: &Bytes,
        format: &'static str,
        encode: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Bytes> {
        self.shared.cache.bytes(data, Conversion::Encoding(format), encode)
    }

    fn apply<'f>(
        &self,
        frame: Cow<'f, Frame>,
        conversion: Conversion,
        convert: impl FnOnce(&Frame) -> Option<Frame>,
    ) -> Cow<'f, Frame> {
        self.shared.cache.frame(&frame, conversion, || convert(&frame)).map_or(frame, Cow::Owned)
    }
}

impl fmt::Debug for Converter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converter").field("prefer_json", &self.prefer_json).finish_non_exhaustive()
    }
}

/// Returns whether the frame is of the most common kind, which no consumer needs converted.
#[inline]
fn is_plain_json(frame: &Frame) -> bool {
    frame.has_attr(DATACONTENTTYPE, JSON)
        && frame.attr(JOBID).is_none()
        && !frame.data().starts_with(BYTE_ORDER_MARK)
}

fn class_of(frame: &Frame) -> MediaClass {
    frame
        .attr(DATACONTENTTYPE)
        .filter(|_| compression(frame).is_none())
        .map_or(MediaClass::Binary, MediaClass::of)
}

/// Returns the media class that [`Converter::to_msgpack`] first tries to read the data as.
fn msgpack_source_class(frame: &Frame, wants_json: bool) -> MediaClass {
    let media_type = frame.attr(DATACONTENTTYPE).unwrap_or_default();
    if compression(frame).is_some() {
        return MediaClass::Binary;
    }
    if essence(media_type).eq_ignore_ascii_case(MSGPACK) {
        return MediaClass::MessagePack;
    }
    let is_text_type =
        media_type.trim_start().get(..5).is_some_and(|kind| kind.eq_ignore_ascii_case("text/"));
    match MediaClass::of(media_type) {
        _ if wants_json && is_untyped(media_type) => MediaClass::Json,
        class if wants_json || class == MediaClass::Json => class,
        _ if is_text_type || media_type.is_empty() => MediaClass::Text,
        // Job workers expect XML, forms and the aliases of MessagePack as binary data.
        _ => MediaClass::Binary,
    }
}

/// Converts JSON to MessagePack.
fn pack(json: &[u8]) -> Option<Bytes> {
    let mut buffer = BytesMut::with_capacity(json.len() + 5);
    msgpack::from_json(strip_byte_order_mark(json), &mut buffer).then(|| buffer.freeze())
}
