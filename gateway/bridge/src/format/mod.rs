//! The mapping between the broker's messages and an engine's records.
//!
//! # Layout
//!
//! The value is the output of the engine's codec, or the bare data in raw mode. The key is the lite name, or else
//! `partitionkey`, `framegatekey`, `id` or a stream's `sid`. The lite topic `parent/lite` is stored in `parent`. A
//! route keeps the key of a record that it reads, even a missing one.
//!
//! | Header | Content |
//! |---|---|
//! | `framegate-lite` | The lite name |
//! | `framegate-private` | Protocol-specific data, such as AMQP properties, as `<adaptor>:<base64>` |
//! | `framegate-envelope` | A URL query string of the fields below |
//! | `framegate-signature` | The base64 HMAC-SHA256 of the topic, key, headers and value, followed by the publisher |
//! | `framegate-attributes` | A URL query string of the attributes that fit nowhere else |
//!
//! The envelope has `priority`, `expires` (Unix ms), `dedup` (48 hex digits), `death` (the dead-letter history), `via`
//! (`dead-letter`, `broker-event`, or `best-effort` for QoS 0) and `origin`. It also has a stream frame's `kind`, `seq`
//! and `done`, and `copy` for each attribute that repeats a private header.
//!
//! A codec receives the event with `id`, `source` and `type` filled in, and with message headers as extensions.
//! `cloudevents-json` writes attributes as strings, and keeps the exact bytes of the data, as `data_base64` if
//! necessary. Stream frames become events of type `framegate.stream.request` and `framegate.stream.chunk`.
//!
//! Raw mode generates nothing, and can read every record. Headers are attributes, without a `ce_` prefix if there is a
//! `ce_specversion`. `content-type` is `datacontenttype`, and the key is `partitionkey`.
//!
//! A frame has EventMesh's limits. The other formats allow 64 MiB of data and 1,000 attributes of 1 MiB each, or 8 MiB
//! of attributes in total in raw mode. Protocol-specific data may take 512 KiB.
//!
//! # Attributes that describe a record
//!
//! Publishing an event with these attributes restores that part of the record that it was read from.
//!
//! | Attribute | Content |
//! |---|---|
//! | `framegatetimestamp` | The timestamp in Unix ms. Kafka therefore expires a routed record by its original age. |
//! | `framegatekey` | The key, if no other attribute gives it |
//! | `framegatenokey` | `empty` or `null`, for such a key. Only routes restore it. |
//! | `framegatebase64` | The URL-encoded, comma-separated names of the attributes that hold base64 |
//! | `framegatetombstone` | `true` for a null value. With CloudEvents headers, that is an event without data instead. |
//!
//! RocketMQ cannot store binary keys and headers, so there they stay base64. Its timestamp is the born time, or the
//! property `framegate-timestamp`.
//!
//! # Reading
//!
//! Except in raw mode, a record with the required `ce_` headers is a CloudEvent in binary mode, unless its content type
//! starts with `application/cloudevents`. Otherwise, a reader tries the configured codec, a frame, CloudEvents JSON and
//! other fallback codecs, and then binary mode, also without prefixes.
//!
//! Each event gets the attributes `emmqpartition` and `emmqoffset`, and the id `<topic>/<partition>/<offset>` if it has
//! none. Reserved attributes are removed, and protocol-specific data is dropped unless its adaptor's
//! `private_filter` accepts it.
//!
//! An undecodable record becomes an event of type `framegate.undecodable`. That event has the value, up to 64 MiB, and
//! the attributes `topic`, `partition`, `offset`, `reason`, `key` and `headers`, each cut at 1 KiB. `headers` is a URL
//! query string. A binary `key` is base64, and is listed in `framegatebase64`.

mod attributes;
mod binary;
mod codec;
mod deaths;
mod decode;
mod encode;
mod envelope;
mod error;
mod headers;
mod identity;
mod poison;
mod private;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

pub use error::FormatError;
use framegate_adaptor_api::WireCodecPlugin;
use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::codec::RAW;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{Broker, HeaderTable, Name};
use framegate_engine::{Record, RecordPosition};
use framegate_frame::Frame;

use self::codec::Codecs;
use self::identity::Signer;

/// The attribute that marks a message whose record has a null value.
const TOMBSTONE: &str = "framegatetombstone";
/// The attribute that holds the key of an event's record, if no other attribute does.
const KEY: &str = "framegatekey";
/// The attribute that is `empty` if a record's key is empty, and `null` if the record has no key although its
/// attributes would give it one.
const NO_KEY: &str = "framegatenokey";

/// Converts messages to records and back, with one `wire_codec` setting. Cheap to clone.
#[derive(Clone)]
pub struct RecordFormat {
    /// The codecs, or `None` in raw mode, where a record's value is the bare data.
    codecs: Option<Arc<Codecs>>,
    /// The registered adaptors. Holding the registry would be a reference cycle: its state owns the bridges.
    adaptor_names: Arc<[&'static str]>,
    headers: HeaderTable,
    prefers_json: bool,
    /// Whether the engine stores binary keys and headers, and null values.
    is_binary: bool,
    /// The vhost, which is hashed into deduplication keys.
    scope: Arc<str>,
    /// The `source` of an event that has none.
    source: Arc<str>,
    /// Without it, no record has a publisher's identity when it is read.
    signer: Option<Arc<Signer>>,
}

impl RecordFormat {
    /// Creates the format for the name of a registered codec, or `"raw"`.
    ///
    /// # Errors
    /// Fails if the name is unknown, or if the registered codecs conflict.
    pub fn new(codec: &str, adaptors: &Adaptors) -> Result<Self, FormatError> {
        let plugins = WireCodecPlugin::all()?;
        let codecs = match codec {
            RAW => None,
            name => Some(Arc::new(Codecs::new(WireCodecPlugin::find(name)?, &plugins))),
        };
        let format = Self {
            codecs,
            adaptor_names: adaptors.iter().map(|adaptor| adaptor.name()).collect(),
            headers: adaptors.headers().clone(),
            prefers_json: adaptors.converter().wants_json(Accept::Default),
            is_binary: true,
            scope: Arc::default(),
            source: Arc::default(),
            signer: None,
        };
        Ok(format.with_scope("/"))
    }

    /// Signs the records that name their publisher in `framegateuser`, so that they keep that attribute when
    /// they are read. The first call for a vhost stores a key in it. A failure is logged.
    pub async fn with_signatures(self, broker: &Broker, vhost: &Name) -> Self {
        let signer = Signer::load(broker, vhost).await.inspect_err(|error| {
            tracing::warn!(%vhost, error, "cannot load the signing key; events of engines will lack framegateuser");
        });
        Self { signer: signer.ok().map(Arc::new), ..self }
    }

    /// Sets the vhost, which is part of deduplication keys and of the generated `source`.
    #[must_use]
    pub(crate) fn with_scope(self, scope: &str) -> Self {
        Self { scope: scope.into(), source: encode::default_source(scope).into(), ..self }
    }

    #[must_use]
    pub(crate) fn with_binary(self, is_binary: bool) -> Self {
        Self { is_binary, ..self }
    }

    /// Returns the event that reports an undecodable record.
    pub(crate) fn poison_event(position: &RecordPosition, record: &Record, reason: &str) -> Frame {
        poison::event(position, record, reason)
    }
}

impl fmt::Debug for RecordFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let codec = self.codecs.as_ref().map_or(RAW, |codecs| codecs.plugin().name());
        f.debug_struct("RecordFormat")
            .field("codec", &codec)
            .field("scope", &self.scope)
            .finish_non_exhaustive()
    }
}
