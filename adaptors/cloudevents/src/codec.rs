//! The registered adaptor as the transports use it. Every message is converted here.

use std::any::Any;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{
    AdaptError, Adaptors, Egress, FrameAdaptor, Inbound, ServerState, WireField, WireRef,
};
use framegate_broker::{Delivery, FeedEvent, HeaderTable};
use framegate_frame::names::{DATASCHEMA, EMTTL, SOURCE};

use crate::adaptor::{NAME, NOW_MS};
use crate::event::{DataChunks, Event, JsonFormat, Receipt};
use crate::metrics::Counters;

/// Converts messages through the registry's adaptor and counts lossy conversions.
pub(crate) struct Codec {
    adaptor: Arc<dyn FrameAdaptor>,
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

impl Codec {
    pub(crate) fn new(adaptors: &Adaptors) -> Arc<Self> {
        let state = adaptors.state().clone();
        Arc::new(Self {
            adaptor: adaptors.resolve(NAME),
            headers: adaptors.headers().clone(),
            counters: state.get(),
            state,
        })
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> Arc<Self> {
        Self::new(&Adaptors::collect().unwrap())
    }

    pub(crate) fn warn_ignored(&self, option: &str, reason: &'static str) {
        self.state.warn_ignored(NAME, option, reason);
    }

    pub(crate) fn decode(&self, event: &Event, now_ms: u64) -> Result<Inbound, AdaptError> {
        let fields = [(NOW_MS, WireField::Number(now_ms))];
        let inbound = self.adaptor.decode(WireRef::default().with_fields(&fields).with_context(event))?;
        for attribute in &event.attributes {
            match attribute.name.as_str() {
                SOURCE | DATASCHEMA if !attribute.value.is_ascii() => self.counters.iri_values.add(1),
                name @ (EMTTL | "expirytime") if inbound.ttl_ms.is_none() => {
                    self.warn_ignored(name, "the value is malformed, so the event does not expire");
                }
                _ => {}
            }
        }
        Ok(inbound)
    }

    /// Encodes a message in one of the formats of the `event` module.
    pub(crate) fn encode(&self, message: Egress<'_>, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        // These formats have no head, so the buffer never allocates.
        self.adaptor.encode(message, format, &mut BytesMut::new())
    }

    pub(crate) fn json(&self, message: Egress<'_>) -> Result<Bytes, AdaptError> {
        Ok(self.encode_json(message, JsonFormat::default())?.head)
    }

    /// Like [`Self::json`], but without buffering large data.
    pub(crate) fn chunked_json(
        &self,
        message: Egress<'_>,
        receipt: Option<Receipt>,
    ) -> Result<ChunkedEvent, AdaptError> {
        self.encode_json(message, JsonFormat { receipt, allows_chunks: true, ..JsonFormat::default() })
    }

    fn encode_json(&self, message: Egress<'_>, mut format: JsonFormat) -> Result<ChunkedEvent, AdaptError> {
        let head = self.encode(message, &mut format)?;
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
