//! Converts a message to a record.
//!
//! In *raw mode* there is no codec: the value is the data and the headers are the attributes. A *lite topic*
//! `parent/lite` is stored in the engine's topic `parent`, with `lite` in a header. *Copies* are protocol
//! headers from the frame's private attribute that are repeated as plain attributes.

use std::borrow::Cow;

use bytes::Bytes;
use framegate_adaptor_api::Egress;
use framegate_adaptor_api::metadata::{self, DEFAULT_TYPE, RECORD_TIMESTAMP};
use framegate_broker::external::{ExternalMessage, parent_topic};
use framegate_broker::{AMQ_TOPIC, HeaderTable, HeaderValue, Name, Origin};
use framegate_engine::Record;
use framegate_frame::names::{
    CONTEXT, CONV, EMMQOFFSET, EMMQPARTITION, EMORIGIN, ERR, ETYPE, FRAMEGATEUSER, ID, JOBID, META, MODEL,
    PARTITIONKEY, SID, SOURCE, SPECVERSION, STREAM_REPLY_TO, TYPE,
};
use framegate_frame::{Event, Frame, FrameError, FrameKind, StreamChunk, StreamRequest, WireCodec};
use uuid::Uuid;

use super::attributes::{LIMITS, is_portable};
use super::binary::{BASE64, BinaryNames};
use super::decode::{is_position_id, lite_topic};
use super::envelope::{Envelope, TIME_MS_MAX};
use super::headers::{self, Headers};
use super::{FormatError, KEY, NO_KEY, RecordFormat, TOMBSTONE, private};

type Pairs<'a> = Vec<(&'a str, &'a str)>;

impl RecordFormat {
    /// Returns the record to send to the parent of the message's topic.
    pub(crate) fn encode(&self, message: &ExternalMessage) -> Result<Record, FormatError> {
        FormatError::catch_panic(|| self.to_record(message))
    }

    fn to_record(&self, message: &ExternalMessage) -> Result<Record, FormatError> {
        let frame = &message.frame;
        let parent = parent_topic(&message.topic);
        let lite = message.topic.get(parent.len() + 1..);
        let mut headers = Headers::new();
        if let Some(lite) = lite {
            lite_topic(parent, lite.as_bytes())?;
            headers.push((headers::LITE.to_owned(), Bytes::copy_from_slice(lite.as_bytes())));
        }
        let private = private::to_header(frame)?;
        let has_private = private.is_some();
        headers.extend(private.map(|value| (headers::PRIVATE.to_owned(), value)));

        let copies = self.copy_headers(frame);
        let mut attributes: Pairs<'_> = frame.attrs().filter(|(name, _)| is_portable(name)).collect();
        let mut copied: Pairs<'_> =
            copies.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let find = |wanted: &str| {
            attributes.iter().chain(&copied).rfind(|(name, _)| *name == wanted).map(|(_, value)| *value)
        };
        let is_event = frame.kind() == FrameKind::Event;
        let timestamp_ms = find(RECORD_TIMESTAMP).filter(|_| is_event).map(parse_timestamp).transpose()?;
        let is_tombstone = is_event && find(TOMBSTONE) == Some("true") && frame.data().is_empty();
        let is_null = is_tombstone && self.is_binary;
        let binary = BinaryNames::parse(find(BASE64).filter(|_| self.is_binary)).with_adapted_names();

        let mut buffer = Uuid::encode_buffer();
        let id = self.id(frame, &mut buffer);
        let own = |name: &'static str| Some((name, find(name).filter(|key| !key.is_empty())?));
        let position = read_position(frame).filter(|_| is_event);
        let is_id_generated =
            position.zip(id).is_some_and(|((partition, offset), id)| is_position_id(id, partition, offset));
        let key = as_key(lite).or_else(|| match (position, find(NO_KEY)) {
            (None, _) => own(PARTITIONKEY).or(own(KEY)).or(as_key(id)).or(as_key(frame.attr(SID))),
            // An event that was read from an engine keeps its record's key. RocketMQ has no empty keys.
            (Some(_), Some(marker)) => (marker == "empty" && self.is_binary).then_some(("", "")),
            (Some(_), None) => own(KEY).or(own(PARTITIONKEY)).or(as_key(id.filter(|_| !is_id_generated))),
        });
        let key_name = key.map(|(name, _)| name);
        let key = key.map(|(name, key)| binary.to_bytes(name, key));

        // A routed raw record gets no headers for the attributes that reading or the route generated.
        let is_routed_raw = position.is_some() && self.codecs.is_none();
        let is_plain = is_routed_raw && is_id_generated && frame.attr(SPECVERSION).is_none();
        // The record itself expresses these attributes, and reading it restores them.
        let has_binary_headers = self.is_binary && (is_null || self.codecs.is_none());
        let is_written = |(name, _): &(&str, &str)| match *name {
            RECORD_TIMESTAMP => !is_event,
            TOMBSTONE => !is_event || (is_tombstone && !is_null),
            BASE64 => !is_event || !has_binary_headers,
            NO_KEY => !is_event,
            ID => !is_plain,
            "framegatefromtopic" => !is_routed_raw,
            PARTITIONKEY => !(is_plain && key_name == Some(PARTITIONKEY)),
            KEY => !(is_routed_raw && key_name == Some(KEY)),
            _ => true,
        };
        attributes.retain(is_written);
        copied.retain(is_written);
        let own_count = attributes.len();
        attributes.extend(copied);

        let value = if is_null {
            self.write_null_headers(id, &attributes, &binary, &mut headers)?;
            None
        } else {
            Some(match self.encode_value(frame, id, &attributes, &binary, &mut headers) {
                // The copies are a convenience for other readers, so they must not make a message too large.
                Err(error) if error.is_too_large() && has_private && !copies.is_empty() => {
                    attributes.truncate(own_count);
                    self.encode_value(frame, id, &attributes, &binary, &mut headers)?
                }
                result => result?,
            })
        };

        let is_raw_chunk = self.codecs.is_none() && frame.kind() == FrameKind::StreamChunk;
        let copied = attributes.iter().skip(own_count).filter(|_| has_private);
        let envelope = Envelope {
            priority: message.priority,
            expires_at_ms: message.expires_at_ms,
            dedup: message.dedup,
            source: message.source,
            deaths: Cow::Borrowed(&message.deaths),
            origin: frame.attr(EMORIGIN).map(Cow::Borrowed),
            kind: Some(frame.kind()),
            seq: if is_raw_chunk { frame.seq() } else { 0 },
            done: is_raw_chunk && frame.flags().done(),
            copies: copied.map(|(name, _)| Cow::Borrowed(*name)).collect(),
        };
        headers.extend(envelope.to_header().map(|value| (headers::ENVELOPE.to_owned(), value)));
        let codecs = self.codecs.as_ref().filter(|_| !is_null);
        if let Some(content_type) = codecs.and_then(|codecs| codecs.plugin().content_type()) {
            headers.push((headers::CONTENT_TYPE.to_owned(), content_type.into()));
        }
        let mut record = Record::new(key, headers, value);
        record.timestamp_ms = timestamp_ms;
        if let Some((signer, user)) = self.signer.as_ref().zip(frame.attr(FRAMEGATEUSER)) {
            signer.sign(&message.topic, user, &mut record);
        }
        Ok(record)
    }

    /// Writes the attributes of a record with a null value. An event is written in CloudEvents' binary mode.
    fn write_null_headers(
        &self,
        id: Option<&str>,
        attributes: &[(&str, &str)],
        binary: &BinaryNames,
        headers: &mut Headers,
    ) -> Result<(), FormatError> {
        let required = [
            (SPECVERSION, "1.0"),
            (ID, id.unwrap_or_default()),
            (SOURCE, &*self.source),
            (TYPE, DEFAULT_TYPE),
        ];
        let mut attributes = attributes.to_vec();
        let mut is_event = true;
        for (required, default) in required {
            if attributes.iter().any(|(name, value)| *name == required && !value.is_empty()) {
                continue;
            }
            if self.codecs.is_some() {
                attributes.retain(|(name, _)| *name != required);
                attributes.push((required, default));
            } else {
                is_event = false;
            }
        }
        headers::write(&attributes, binary, is_event, headers)
    }

    /// Returns the event id that the publisher set. If there is none, generates one unless in raw mode.
    fn id<'a>(&self, frame: &'a Frame, buffer: &'a mut [u8]) -> Option<&'a str> {
        let attribute = |name| frame.attr(name).filter(|value| !value.is_empty());
        // As in a delivery, the job id serves as the event id only if `prefer_json` is set.
        let job_id = || attribute(JOBID).filter(|_| self.prefers_json);
        let needs_id = self.codecs.is_some() && frame.kind() == FrameKind::Event;
        match attribute(ID) {
            None if needs_id => job_id().or_else(|| Some(Uuid::now_v7().hyphenated().encode_lower(buffer))),
            id => id,
        }
    }

    /// Returns the headers in the private attribute as attributes, which the engine's own clients can read.
    fn copy_headers(&self, frame: &Frame) -> Vec<(String, String)> {
        let table = &self.headers;
        let mut copies = Vec::new();
        let mut has_headers = false;
        if frame.private().is_some() {
            table.read(frame, &mut |name, _| has_headers = has_headers || frame.attr(name).is_none());
        }
        if !has_headers {
            return copies;
        }
        let mut copy = |name: &str, value: HeaderValue<'_>| {
            if is_portable(name) && !CONTEXT.contains(&name) && frame.attr(name).is_none() {
                let text = metadata::header_text(&value).filter(|text| headers::fits(name, text));
                copies.extend(text.map(|text| (name.to_owned(), text.into_owned())));
            }
        };
        if self.codecs.is_some() {
            metadata::visit_extensions(frame, table, &mut copy);
        } else {
            metadata::visit_headers(frame, table, &mut copy);
        }
        copies
    }

    /// Encodes the record's value, and adds headers for the attributes that the value cannot hold. On
    /// failure, `headers` is unchanged.
    fn encode_value(
        &self,
        frame: &Frame,
        id: Option<&str>,
        attributes: &[(&str, &str)],
        binary: &BinaryNames,
        headers: &mut Headers,
    ) -> Result<Bytes, FormatError> {
        let Some(codecs) = &self.codecs else { return encode_raw(frame, attributes, binary, headers) };
        let codec = codecs.writer();
        let (value, fields) = match frame.kind() {
            FrameKind::Event => return Ok(self.encode_event(codec, frame, id, attributes)?),
            FrameKind::StreamRequest => (
                codec.encode_request(&StreamRequest::from_frame(frame)?)?,
                [SID, STREAM_REPLY_TO, MODEL, CONV],
            ),
            FrameKind::StreamChunk => {
                (codec.encode_chunk(&StreamChunk::from_frame(frame)?)?, [SID, ERR, ETYPE, META])
            }
        };
        let others: Pairs<'_> =
            attributes.iter().copied().filter(|(name, _)| !fields.contains(name)).collect();
        headers::write_escaped(&others, headers)?;
        Ok(value)
    }

    fn encode_event(
        &self,
        codec: &dyn WireCodec,
        frame: &Frame,
        id: Option<&str>,
        attributes: &[(&str, &str)],
    ) -> Result<Bytes, FrameError> {
        if attributes.len() > headers::ATTRIBUTES_MAX {
            return Err(FrameError::AttributeCount { have: attributes.len(), max: headers::ATTRIBUTES_MAX });
        }
        let event = Event::from_frame(frame)?;
        codec.encode_event(&Event {
            private: None,
            id,
            source: event.source.filter(|source| !source.is_empty()).or(Some(&self.source)),
            event_type: event.event_type.filter(|name| !name.is_empty()).or(Some(DEFAULT_TYPE)),
            extensions: attributes.into(),
            ..event
        })
    }
}

/// Returns a key that is never base64, and so needs no attribute name.
fn as_key(text: Option<&str>) -> Option<(&'static str, &str)> {
    text.filter(|text| !text.is_empty()).map(|text| ("", text))
}

/// Returns the partition and offset of an event that was read from an engine. Clients cannot set them.
fn read_position(frame: &Frame) -> Option<(u32, u64)> {
    Some((frame.attr(EMMQPARTITION)?.parse().ok()?, frame.attr(EMMQOFFSET)?.parse().ok()?))
}

fn parse_timestamp(text: &str) -> Result<u64, FormatError> {
    text.parse().ok().filter(|ms| (1..=TIME_MS_MAX).contains(ms)).ok_or_else(|| {
        let expected = format!("Unix milliseconds from 1 to {TIME_MS_MAX}");
        FormatError::new(format!("invalid {RECORD_TIMESTAMP} \"{text:.32}\": expected {expected}"), false)
    })
}

fn encode_raw(
    frame: &Frame,
    attributes: &[(&str, &str)],
    binary: &BinaryNames,
    headers: &mut Headers,
) -> Result<Bytes, FormatError> {
    if frame.data().len() > LIMITS.data_bytes_max {
        return Err(FrameError::DataLength { have: frame.data().len(), max: LIMITS.data_bytes_max }.into());
    }
    match frame.kind() {
        FrameKind::Event => {}
        FrameKind::StreamRequest => _ = StreamRequest::from_frame(frame)?,
        FrameKind::StreamChunk => _ = StreamChunk::from_frame(frame)?,
    }
    headers::write(attributes, binary, false, headers)?;
    Ok(frame.data_bytes())
}

/// Returns the `source` that a delivery from a local topic of this vhost would have.
pub(super) fn default_source(vhost: &str) -> String {
    let envelope =
        framegate_broker::Envelope { exchange: Name::from_static(AMQ_TOPIC), ..Default::default() };
    let origin = Origin { vhost: Name::new(vhost).unwrap_or_default(), name: Name::default(), id: 0, seq: 0 };
    let frame =
        Frame::build(FrameKind::Event, [], &[], &LIMITS).expect("an empty frame is within the limits");
    let headers = HeaderTable::default();
    metadata::default_source(Egress {
        envelope: &envelope,
        frame: &frame,
        origin: &origin,
        headers: &headers,
    })
}
