//! Incremental encoding of large event data, so that its consumers do not each hold an encoded copy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::payload::Converter;
use framegate_frame::Frame;

/// Data up to this size is encoded at once.
pub(super) const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// A multiple of 3, so that only the last base64 chunk has padding.
const CHUNK_BYTES: usize = 96 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkEncoding {
    Json,
    Text,
    Base64,
}

/// Yields the data member of an event, followed by the event's closing brace.
pub(crate) struct DataChunks {
    encoding: ChunkEncoding,
    prefix: Option<&'static str>,
    remaining: Bytes,
    suffix: Option<&'static str>,
}

impl DataChunks {
    /// Returns whether a frame's data is large enough to be chunked.
    pub(crate) fn applies_to(frame: &Frame) -> bool {
        frame.data().len() > BUFFERED_BYTES_MAX
    }

    pub(super) fn new(encoding: ChunkEncoding, data: Bytes) -> Self {
        let (prefix, suffix) = match encoding {
            ChunkEncoding::Json => (r#","data":"#, "}"),
            ChunkEncoding::Text => (r#","data":""#, r#""}"#),
            ChunkEncoding::Base64 => (r#","data_base64":""#, r#""}"#),
        };
        Self { encoding, prefix: Some(prefix), remaining: data, suffix: Some(suffix) }
    }

    /// Yields only the data: text and JSON as they are, and binary data in base64.
    pub(super) fn bare(encoding: ChunkEncoding, data: Bytes) -> Self {
        let encoding = if encoding == ChunkEncoding::Text { ChunkEncoding::Json } else { encoding };
        Self { encoding, prefix: None, remaining: data, suffix: None }
    }

    /// Joins the chunks into a buffer that all consumers of the same data share.
    pub(crate) fn into_shared(self, converter: &Converter) -> Bytes {
        let data = self.remaining.clone();
        let (format, size_hint) = match self.encoding {
            ChunkEncoding::Json => ("cloudevents/json", data.len()),
            ChunkEncoding::Text => ("cloudevents/text", data.len()),
            ChunkEncoding::Base64 => ("cloudevents/base64", data.len().div_ceil(3) * 4),
        };
        let join = || {
            let mut out = Vec::with_capacity(size_hint + 32);
            self.for_each(|chunk| out.extend_from_slice(&chunk));
            Some(out.into_boxed_slice().into())
        };
        converter.encode_shared(&data, format, join).unwrap_or_default()
    }

    /// Text is never split inside a UTF-8 sequence or a CRLF.
    fn can_split_at(&self, index: usize) -> bool {
        self.encoding == ChunkEncoding::Base64
            || !matches!(self.remaining.get(index - 1..=index), Some([_, 0x80..=0xBF] | b"\r\n"))
    }
}

impl Iterator for DataChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if let Some(prefix) = self.prefix.take() {
            return Some(prefix.into());
        }
        if self.remaining.is_empty() {
            return self.suffix.take().map(Bytes::from);
        }
        let len = self.remaining.len();
        let end = (CHUNK_BYTES..len).find(|index| self.can_split_at(*index)).unwrap_or(len);
        let chunk = self.remaining.split_to(end);
        Some(match self.encoding {
            ChunkEncoding::Json => chunk,
            ChunkEncoding::Base64 => STANDARD.encode(chunk).into(),
            ChunkEncoding::Text => {
                let quoted =
                    serde_json::to_vec(&String::from_utf8_lossy(&chunk)).expect("a string serializes");
                let end = quoted.len() - 1;
                Bytes::from(quoted).slice(1..end)
            }
        })
    }
}
