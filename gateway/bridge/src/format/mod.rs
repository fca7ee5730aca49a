//! The mapping between the broker's messages and an engine's records. See `docs/reference/records.md`.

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
use framegate_adaptor_api::codec::RAW;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{Adaptors, WireCodecPlugin};
use framegate_broker::{Broker, HeaderTable, Name};
use framegate_engine::RecordPosition;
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
    pub(crate) fn poison_event(position: &RecordPosition, value: &[u8], reason: &str) -> Frame {
        poison::event(position, value, reason)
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
