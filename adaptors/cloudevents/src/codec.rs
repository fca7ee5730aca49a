//! The registered adaptor as the transports use it. Every message is converted here.

use std::any::Any;
use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::payload::{Accept, Converter};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, ServerState, WireField, WireRef};
use framegate_broker::{Delivery, FeedEvent, HeaderTable};
use framegate_frame::Frame;
use framegate_frame::names::{DATASCHEMA, FRAMEGATEUSER, SOURCE};

use crate::adaptor::{NAME, NOW_MS};
use crate::event::{BareData, DataChunks, DataFormat, Event, JsonFormat, Receipt};
use crate::metrics::Counters;

/// A larger event gets a buffer of its own, which the connection writes by reference.
pub(crate) const COPIED_BYTES_MAX: usize = 4096;

/// Converts messages through the registry's adaptor and counts lossy conversions.
#[derive(Clone)]
pub(crate) struct Codec {
    adaptor: Arc<dyn FrameAdaptor>,
    has_layers: bool,
    converter: Converter,
    accept: Accept,
    pub(crate) state: ServerState,
    pub(crate) headers: HeaderTable,
    pub(crate) counters: Arc<Counters>,
}

/// An event in the JSON format. Large data is encoded only as it is written.
pub(crate) struct ChunkedEvent {
    /// The whole event, unless there is a `rest`.
    pub(crate) head: Bytes,
    pub(crate) rest: Option<DataChunks>,
}

/// Returns whether only the caller reads an event, and it is small enough to copy into the output.
pub(crate) fn is_unshared(event: &Arc<FeedEvent>) -> bool {
    event.is_unshared() && event.frame.as_bytes().len() <= COPIED_BYTES_MAX
}

/// JSON text in two parts. Large data is in `tail`, where consumers share it.
pub(crate) struct SplitJson {
    pub(crate) head: Bytes,
    pub(crate) tail: Bytes,
}

impl From<Bytes> for SplitJson {
    fn from(head: Bytes) -> Self {
        Self { head, tail: Bytes::new() }
    }
}

impl Codec {
    pub(crate) fn new(adaptors: &Adaptors, state: &ServerState) -> Arc<Self> {
        Arc::new(Self {
            adaptor: adaptors.resolve(NAME),
            has_layers: adaptors.has_layers(),
            converter: adaptors.converter().clone(),
            accept: Accept::Default,
            headers: adaptors.headers().clone(),
            counters: state.get(),
            state: state.clone(),
        })
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Arc<Self> {
        Self::new(&Adaptors::collect().unwrap(), &ServerState::default())
    }

    /// Returns the codec for a consumer. `Accept::Default` keeps this codec's representation.
    pub(crate) fn with_accept(self: &Arc<Self>, accept: Accept) -> Arc<Self> {
        if accept == Accept::Default {
            Arc::clone(self)
        } else {
            Arc::new(Self { accept, ..Self::clone(self) })
        }
    }

    pub(crate) fn accept(&self) -> Accept {
        self.accept
    }

    pub(crate) fn with_converter(&self, converter: Converter) -> Arc<Self> {
        Arc::new(Self { converter, ..self.clone() })
    }

    /// Returns the server's `prefer_json` setting.
    pub(crate) fn prefers_json(&self) -> bool {
        self.converter.wants_json(Accept::Default)
    }

    pub(crate) fn wants_json(&self) -> bool {
        self.converter.wants_json(self.accept)
    }

    /// Returns the frame as the consumer receives it in the JSON format.
    pub(crate) fn to_event<'f>(&self, frame: &'f Frame) -> Cow<'f, Frame> {
        self.converter.to_event(frame, self.accept)
    }

    pub(crate) fn to_binary_event<'f>(&self, frame: &'f Frame) -> Cow<'f, Frame> {
        self.converter.to_binary_event(frame, self.accept)
    }

    /// Like [`Self::to_event`], but cheaper, because `id`, the content type and the data are not converted.
    pub(crate) fn unwrap_event<'f>(&self, frame: &'f Frame) -> Cow<'f, Frame> {
        self.converter.unwrap_event(frame)
    }

    pub(crate) fn warn_ignored(&self, option: &str, reason: &'static str) {
        self.state.warn_ignored(NAME, option, reason);
    }

    pub(crate) fn decode(&self, event: &Event, now_ms: u64) -> Result<Inbound, AdaptError> {
        let fields = [(NOW_MS, WireField::Number(now_ms))];
        let inbound = self.adaptor.decode(WireRef::default().with_fields(&fields).with_context(event))?;
        for attribute in event.attributes.iter() {
            if matches!(attribute.name, SOURCE | DATASCHEMA) && !attribute.value.is_ascii() {
                self.counters.iri_values.add(1);
            }
        }
        Ok(inbound)
    }

    /// Encodes a converted message in one of the formats of the `event` module.
    pub(crate) fn encode(&self, message: Egress<'_>, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        // These formats have no head, so the buffer never allocates.
        self.adaptor.encode(message, format, &mut BytesMut::new())
    }

    pub(crate) fn json(&self, event: &FeedEvent) -> Result<Bytes, AdaptError> {
        let format = JsonFormat { allows_chunks: false, ..JsonFormat::for_feed(event) };
        Ok(self.encode_json(self.feed_event(event), format)?.head)
    }

    /// Appends an event, or nothing if it fails. For an event with one reader, this saves a buffer and a copy.
    pub(crate) fn put_json(
        &self,
        message: Egress<'_>,
        format: JsonFormat,
        out: &mut BytesMut,
    ) -> Result<(), AdaptError> {
        let mut format = JsonFormat { allows_chunks: false, ..format };
        // A layer must see the whole event.
        if self.has_layers {
            out.extend_from_slice(&self.encode_json(message, format)?.head);
            return Ok(());
        }
        format.put(Egress { frame: &self.to_event(message.frame), ..message }, out)?;
        self.counters.dropped_attributes.add(format.dropped_attributes);
        Ok(())
    }

    /// Like [`Self::json`], but without buffering large data.
    pub(crate) fn chunked_json(
        &self,
        message: Egress<'_>,
        receipt: Option<Receipt>,
    ) -> Result<ChunkedEvent, AdaptError> {
        self.encode_json(message, JsonFormat::for_delivery(receipt))
    }

    /// Like [`Self::json`], but without a copy of large data for each consumer.
    pub(crate) fn split_json(&self, message: Egress<'_>) -> Result<SplitJson, AdaptError> {
        Ok(self.share(self.chunked_json(message, None)?))
    }

    /// Like [`Self::split_json`], for a topic's subscribers.
    pub(crate) fn split_feed_json(&self, event: &FeedEvent) -> Result<SplitJson, AdaptError> {
        Ok(self.share(self.encode_json(self.feed_event(event), JsonFormat::for_feed(event))?))
    }

    /// Like [`Self::chunked_json`], with the event's offset and cursor.
    pub(crate) fn chunked_history_json(&self, event: &FeedEvent) -> Result<ChunkedEvent, AdaptError> {
        self.encode_json(self.feed_event(event), JsonFormat::for_history(event))
    }

    /// Like [`Self::split_json`], with the event's offset and cursor.
    pub(crate) fn history_json(&self, event: &FeedEvent) -> Result<SplitJson, AdaptError> {
        Ok(self.share(self.chunked_history_json(event)?))
    }

    fn share(&self, ChunkedEvent { head, rest }: ChunkedEvent) -> SplitJson {
        SplitJson { head, tail: rest.map(|rest| rest.into_shared(&self.converter)).unwrap_or_default() }
    }

    /// Encodes only the `data` or `data_base64` member, after `user` if the message names its publisher.
    pub(crate) fn data_member(&self, message: Egress<'_>) -> Result<SplitJson, AdaptError> {
        let data = self.data_only(message)?;
        let Some(user) = message.frame.attr(FRAMEGATEUSER) else { return Ok(data.into()) };
        let separator = if data.is_empty() { "" } else { "," };
        let head = format!("\"user\":{}{separator}", serde_json::Value::from(user));
        Ok(SplitJson { head: head.into(), tail: data })
    }

    /// Encodes the data without its event.
    pub(crate) fn bare_data(&self, message: Egress<'_>) -> Result<BareData, AdaptError> {
        let mut bare: Option<BareData> = None;
        self.encode(Egress { frame: &self.to_event(message.frame), ..message }, &mut bare)?;
        bare.ok_or_else(|| AdaptError::Undeliverable { reason: "the adaptor produced no data".to_owned() })
    }

    fn data_only(&self, message: Egress<'_>) -> Result<Bytes, AdaptError> {
        let mut format = DataFormat::default();
        let member = self.encode(Egress { frame: &self.to_event(message.frame), ..message }, &mut format)?;
        Ok(format.chunks.map_or(member, |chunks| {
            // Strip the leading comma and the event's closing brace from the shared buffer.
            let tail = chunks.into_shared(&self.converter);
            tail.slice(1..tail.len() - 1)
        }))
    }

    pub(crate) fn encode_json(
        &self,
        message: Egress<'_>,
        mut format: JsonFormat,
    ) -> Result<ChunkedEvent, AdaptError> {
        let head = self.encode(Egress { frame: &self.to_event(message.frame), ..message }, &mut format)?;
        self.counters.dropped_attributes.add(format.dropped_attributes);
        Ok(ChunkedEvent { head, rest: format.rest })
    }

    pub(crate) fn delivery<'a>(&'a self, delivery: &'a Delivery) -> Egress<'a> {
        Egress::from_delivery(delivery, &self.headers)
    }

    pub(crate) fn feed_event<'a>(&'a self, event: &'a FeedEvent) -> Egress<'a> {
        Egress {
            envelope: &event.envelope,
            frame: &event.frame,
            origin: &event.origin,
            headers: &self.headers,
        }
    }
}
