//! Converts a record to a message. Any client of the engine can write records, so nothing in them is trusted.
//!
//! In *raw mode* there is no codec: the value is the data and the headers are the attributes. A *lite topic*
//! `parent/lite` is stored in the engine's topic `parent`, with `lite` in a header.

use std::borrow::Cow;

use framegate_adaptor_api::metadata::RECORD_TIMESTAMP;
use framegate_broker::external::ExternalMessage;
use framegate_broker::{Dedup, Name};
use framegate_engine::{Record, RecordPosition};
use framegate_frame::names::{
    EMMQOFFSET, EMMQPARTITION, EMORIGIN, FRAMEGATEUSER, ID, PARTITIONKEY, SID, is_user_header,
};
use framegate_frame::{Frame, FrameHead, FrameKind};
use sha2::{Digest, Sha256};

use super::attributes::{Attributes, is_portable};
use super::binary::to_text;
use super::envelope::{Envelope, TIME_MS_MAX};
use super::private::Filtered;
use super::{FormatError, KEY, NO_KEY, RecordFormat, TOMBSTONE, headers};

/// The parts of a frame, as read by a codec, from CloudEvents binary mode or in raw mode.
struct Content<'a> {
    kind: FrameKind,
    seq: i32,
    done: bool,
    attributes: Attributes<'a>,
    data: &'a [u8],
}

impl RecordFormat {
    /// Returns whether a record has a null value and does not claim to be a CloudEvent without data.
    pub(crate) fn is_bare_tombstone(record: &Record) -> bool {
        record.value.is_none()
            && !headers::has_event_prefixes(record)
            && headers::read_binary_mode(record).is_err()
    }

    /// Returns the message in a record. A null value is read as an empty one, and marked with an attribute.
    pub(crate) fn decode(
        &self,
        position: &RecordPosition,
        record: &Record,
    ) -> Result<ExternalMessage, FormatError> {
        FormatError::catch_panic(|| self.to_message(position, record))
    }

    fn to_message(&self, position: &RecordPosition, record: &Record) -> Result<ExternalMessage, FormatError> {
        let topic = self.topic(position, record)?;
        let envelope = record.header(headers::ENVELOPE).map(|text| Envelope::parse(text)).unwrap_or_default();
        let value = record.value.clone().unwrap_or_default();
        let kind = envelope.kind.unwrap_or(FrameKind::Event);
        let codecs = self.codecs.as_ref().filter(|_| !Self::is_bare_tombstone(record));
        let decoded = codecs
            .filter(|_| record.value.is_some() && !headers::is_binary_mode(record))
            .and_then(|codecs| codecs.decode(&value, kind));
        let mut content = match (codecs, &decoded) {
            (None, _) => Content::raw(record, &envelope, &value),
            (Some(_), Some(frame)) => Content::decoded(record, frame),
            (Some(codecs), None) => {
                let attributes =
                    headers::read_binary_mode(record).map_err(|why| codecs.error(&value, kind, &why))?;
                Content { kind: FrameKind::Event, seq: 0, done: false, attributes, data: &value }
            }
        };
        if content.kind == FrameKind::Event {
            content.add_key(position, record, codecs.is_none());
        }

        let private = record.header(headers::PRIVATE).and_then(|header| Filtered::from_header(header));
        if private.is_some() && !envelope.copies.is_empty() {
            // The private attribute has these headers with their original names and types.
            content.attributes.retain(|name, _| !envelope.copies.iter().any(|copy| copy == name));
        }
        let private = private.or_else(|| Filtered::from_frame(decoded.as_ref()?));
        // The origin only selects a consumer's default representation. EventMesh stores it in the frame.
        let origin = envelope.origin.as_deref().or_else(|| decoded.as_ref()?.attr(EMORIGIN));
        if let Some(origin) = origin.filter(|origin| self.adaptor_names.iter().any(|name| name == origin)) {
            content.attributes.set(EMORIGIN, origin);
        }

        content.attributes.retain(|name, _| !is_user_header(name));
        if content.kind == FrameKind::Event {
            if let Some(user) = self.signer.as_ref().and_then(|signer| signer.verify(&topic, record)) {
                content.attributes.set(FRAMEGATEUSER, user);
            }
            content.describe_record(record);
        }

        let mut message = ExternalMessage::new(topic, content.into_frame(position, private.as_ref())?);
        message.priority = envelope.priority;
        message.expires_at_ms = envelope.expires_at_ms;
        message.dedup = envelope.dedup.map(|dedup| self.scope_dedup_key(dedup, &message.topic));
        message.source = envelope.source;
        message.deaths = envelope.deaths.into_owned();
        Ok(message)
    }

    fn topic(&self, position: &RecordPosition, record: &Record) -> Result<Name, FormatError> {
        let parent = &*position.partition.topic;
        match record.header(headers::LITE).map(|lite| lite_topic(parent, lite)) {
            Some(Ok(topic)) => Ok(topic),
            Some(Err(error)) if self.codecs.is_some() => Err(error),
            // Raw mode delivers every record.
            Some(Err(_)) | None => {
                Name::topic(parent).map_err(|error| FormatError::new(error.to_string(), false))
            }
        }
    }

    /// Hashes the vhost and topic into a deduplication key. The broker has one deduplication table, and a
    /// record must not suppress the messages of another topic.
    fn scope_dedup_key(&self, dedup: Dedup, topic: &str) -> Dedup {
        let mut hash = Sha256::new();
        for part in ["record".as_bytes(), self.scope.as_bytes(), topic.as_bytes(), &dedup.key[..]] {
            hash.update((part.len() as u16).to_be_bytes());
            hash.update(part);
        }
        Dedup { key: *hash.finalize().first_chunk().expect("a SHA-256 hash has 32 bytes"), ..dedup }
    }
}

impl<'a> Content<'a> {
    fn raw(record: &'a Record, envelope: &Envelope<'_>, data: &'a [u8]) -> Self {
        let attributes = headers::read_raw(record);
        let is_stream = |_: &FrameKind| attributes.get(SID).is_some() && str::from_utf8(data).is_ok();
        let kind = envelope.kind.filter(is_stream).unwrap_or(FrameKind::Event);
        let is_chunk = kind == FrameKind::StreamChunk;
        Self {
            kind,
            seq: if is_chunk { envelope.seq } else { 0 },
            done: is_chunk && envelope.done,
            attributes,
            data,
        }
    }

    fn decoded(record: &'a Record, frame: &'a Frame) -> Self {
        let mut attributes = Attributes::new();
        for (name, value) in frame.attrs().filter(|(name, _)| is_portable(name)) {
            attributes.set(name, value);
        }
        if frame.kind() != FrameKind::Event {
            headers::read_escaped(record, &mut attributes);
        }
        Self {
            kind: frame.kind(),
            seq: frame.seq(),
            done: frame.flags().done(),
            attributes,
            data: frame.data(),
        }
    }

    /// Describes the record's key in an attribute, unless a route would write the same key without one.
    fn add_key(&mut self, position: &RecordPosition, record: &'a Record, is_raw: bool) {
        self.attributes.retain(|name, _| name != NO_KEY);
        let attribute = |name| self.attributes.get(name).filter(|value| !value.is_empty());
        let id = attribute(ID).filter(|id| !is_position_id(id, position.partition.index, position.offset));
        let implied = attribute(KEY).or(attribute(PARTITIONKEY)).or(id);
        let key = match &record.key {
            None if implied.is_none() => return,
            None => return self.attributes.set(NO_KEY, "null"),
            Some(key) if key.is_empty() => return self.attributes.set(NO_KEY, "empty"),
            Some(key) => key,
        };
        let text = to_text(key);
        let is_implied = record.header(headers::LITE) == Some(key)
            || implied.is_some_and(|implied| implied == &*text || implied.as_bytes() == &key[..]);
        let is_free = self.attributes.get(KEY).is_none() && self.attributes.get(PARTITIONKEY).is_none();
        let name = if is_raw && is_free { PARTITIONKEY } else { KEY };
        if !is_implied && headers::fits(name, &text) {
            self.attributes.binary.set(name, matches!(text, Cow::Owned(_)));
            self.attributes.set(name, text);
        }
    }

    /// Adds the attributes that let a later write restore the record's timestamp, null value and binary parts.
    fn describe_record(&mut self, record: &Record) {
        match record.timestamp_ms.filter(|ms| (1..=TIME_MS_MAX).contains(ms)) {
            Some(ms) => self.attributes.set(RECORD_TIMESTAMP, ms.to_string()),
            None => self.attributes.retain(|name, _| name != RECORD_TIMESTAMP),
        }
        if record.value.is_none() {
            self.attributes.set(TOMBSTONE, "true");
        }
        self.attributes.list_binary();
    }

    /// Builds the frame, which copies the data. Events get their position, and an id if they have none.
    fn into_frame(
        mut self,
        position: &RecordPosition,
        private: Option<&Filtered<'_>>,
    ) -> Result<Frame, FormatError> {
        let private = private.map(Filtered::as_private);
        if self.kind != FrameKind::Event {
            let head = FrameHead::new(self.kind).seq(self.seq).done(self.done).private(private);
            return Ok(self.attributes.to_frame(head, self.data)?);
        }
        if self.attributes.get(ID).is_none_or(str::is_empty) {
            self.attributes.set(ID, position_id(position));
        }
        self.attributes.set(EMMQPARTITION, position.partition.index.to_string());
        self.attributes.set(EMMQOFFSET, position.offset.to_string());
        Ok(self.attributes.to_event(private, self.data)?)
    }
}

/// Returns an event id that is the same for every reader of the record.
pub(super) fn position_id(position: &RecordPosition) -> String {
    format!("{}/{}", position.partition, position.offset)
}

/// Returns whether an id has the form that [`position_id`] gives it at this partition and offset.
pub(super) fn is_position_id(id: &str, partition: u32, offset: u64) -> bool {
    let mut numbers = id.rsplit('/').map(|part| part.parse::<u64>().ok());
    numbers.next() == Some(Some(offset))
        && numbers.next() == Some(Some(u64::from(partition)))
        && numbers.next().is_some()
}

/// Returns the name of the topic `parent/lite`.
pub(super) fn lite_topic(parent: &str, lite: &[u8]) -> Result<Name, FormatError> {
    let name = str::from_utf8(lite).ok().filter(|lite| !lite.is_empty());
    name.and_then(|lite| Name::topic(&format!("{parent}/{lite}")).ok()).ok_or_else(|| {
        let shown = String::from_utf8_lossy(&lite[..lite.len().min(80)]);
        let expected = "text without wildcards or control characters, at most 255 bytes with its parent";
        FormatError::new(format!("invalid lite topic {shown:?}: expected {expected}"), false)
    })
}
