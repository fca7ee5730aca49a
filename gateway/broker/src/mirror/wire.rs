//! The fields of the messages on a channel. Numbers are varints, and other fields start with their length.

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::{Generation, Lsn, put_varint, take_varint};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::invariant::Invariant as _;
use crate::record::{pack_envelope, unpack_envelope};
use crate::types::cursor::Cursor;
use crate::types::message::Envelope;
use crate::types::name::Name;

/// A smaller frame is copied, so that it does not keep the rest of its message in memory.
const SHARED_FRAME_BYTES_MIN: usize = 128 * 1024;

/// Builds a message.
#[derive(Default)]
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the message, and starts the next.
    pub(super) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.0).into()
    }

    pub(super) fn number(&mut self, number: impl Into<u64>) -> &mut Self {
        put_varint(&mut self.0, number.into());
        self
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }

    pub(super) fn name(&mut self, name: &Name) -> &mut Self {
        self.bytes(name.as_bytes())
    }

    pub(super) fn json(&mut self, value: &impl Serialize) -> &mut Self {
        let json = serde_json::to_vec(value).ok().invariant("the values on a channel are valid JSON");
        self.bytes(&json.unwrap_or_default())
    }

    pub(super) fn cursor(&mut self, cursor: Cursor) -> &mut Self {
        self.number(cursor.generation.0).number(cursor.position.0)
    }

    /// Writes the envelope of a message in the queue or topic called `name`.
    pub(super) fn envelope(&mut self, envelope: &Envelope, name: &Name) -> &mut Self {
        self.bytes(&pack_envelope(envelope, name))
    }

    pub(super) fn frame(&mut self, frame: &Frame) -> &mut Self {
        self.bytes(frame.as_bytes())
    }
}

/// Reads a message. Each method returns `None` if its field is malformed.
#[derive(Clone)]
pub(super) struct Reader<'a> {
    message: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(message: &'a Bytes) -> Self {
        Self { message, rest: message }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        take_varint(&mut self.rest)?.try_into().ok()
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length: usize = self.number()?;
        self.rest.split_off(..length)
    }

    pub(super) fn name(&mut self) -> Option<Name> {
        Name::new(str::from_utf8(self.bytes()?).ok()?).ok()
    }

    pub(super) fn json<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_slice(self.bytes()?).ok()
    }

    pub(super) fn cursor(&mut self) -> Option<Cursor> {
        Some(Cursor { generation: Generation(self.number()?), position: Lsn(self.number()?) })
    }

    pub(super) fn envelope(&mut self, name: &Name) -> Option<Envelope> {
        unpack_envelope(self.bytes()?, name)
    }

    pub(super) fn frame(&mut self) -> Option<Frame> {
        let bytes = self.bytes()?;
        let is_shared = bytes.len() >= SHARED_FRAME_BYTES_MIN;
        let bytes = if is_shared { self.message.slice_ref(bytes) } else { Bytes::copy_from_slice(bytes) };
        Frame::parse(bytes, &Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING)).ok()
    }
}
