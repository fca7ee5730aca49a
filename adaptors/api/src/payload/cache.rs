//! Shares the converted form of a large message between its consumers.
//!
//! An entry lives only while a consumer holds its bytes, so the cache needs no size limit or eviction.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use framegate_broker::lock::LockExt as _;
use framegate_frame::{Frame, Limits};

/// The smallest frame whose conversion is shared. Smaller ones are converted for each consumer, without
/// taking the lock.
pub(super) const SHARED_BYTES_MIN: usize = 256 << 10;
/// The limits of a converted frame.
pub(super) const LIMITS: Limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);

/// The kind of conversion. It is part of the cache key, because one frame can be converted in several ways.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Conversion {
    UnwrapEvent,
    RelabelNonEvent,
    PreferJson,
    LosslessJson,
    MessagePack,
    Encoding(&'static str),
}

/// Conversions by the address and length of their source.
#[derive(Default)]
pub(super) struct ConversionCache(Mutex<HashMap<(usize, usize, Conversion), Weak<Entry>>>);

struct Entry {
    /// Prevents another buffer from being allocated at the address in the key.
    _source: Bytes,
    result: OnceLock<Option<Bytes>>,
}

struct SharedBytes {
    bytes: Bytes,
    _entry: Arc<Entry>,
}

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ConversionCache {
    /// Returns the result of `convert`. Blocks while another thread performs the same conversion.
    pub(super) fn bytes(
        &self,
        source: &Bytes,
        conversion: Conversion,
        convert: impl FnOnce() -> Option<Bytes>,
    ) -> Option<Bytes> {
        if source.len() < SHARED_BYTES_MIN {
            return convert();
        }
        let entry = self.entry(source, conversion);
        let bytes = entry.result.get_or_init(convert).clone()?;
        Some(Bytes::from_owner(SharedBytes { bytes, _entry: entry }))
    }

    /// Like [`Self::bytes`], for a conversion that builds a frame.
    pub(super) fn frame(
        &self,
        source: &Frame,
        conversion: Conversion,
        convert: impl FnOnce() -> Option<Frame>,
    ) -> Option<Frame> {
        if source.as_bytes().len() < SHARED_BYTES_MIN {
            return convert();
        }
        Frame::parse(self.bytes(source.as_bytes(), conversion, || convert().map(Frame::into_bytes))?, &LIMITS)
            .ok()
    }

    fn entry(&self, source: &Bytes, conversion: Conversion) -> Arc<Entry> {
        let key = (source.as_ptr().addr(), source.len(), conversion);
        let mut entries = self.0.locked();
        entries.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            entries.retain(|_, entry| entry.strong_count() > 0);
            let entry = Arc::new(Entry { _source: source.clone(), result: OnceLock::new() });
            entries.insert(key, Arc::downgrade(&entry));
            entry
        })
    }
}
