//! Lets the readers of a large body share one buffer, so that slow clients do not each hold a copy.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use framegate_storage::BodyRef;

use crate::lock::LockExt as _;

/// Smaller bodies are not worth a lock and an allocation.
const SHARED_BYTES_MIN: usize = 256 * 1024;

/// The large bodies that are in use. A buffer is freed when its last reader drops it.
#[derive(Default)]
pub(super) struct SharedBuffers(Mutex<HashMap<BodyRef, Weak<Bytes>>>);

impl SharedBuffers {
    /// Returns the buffer that is in use for `location`, or else registers `body` as that buffer.
    pub(super) fn share(&self, location: BodyRef, body: Bytes) -> Bytes {
        if body.len() < SHARED_BYTES_MIN {
            return body;
        }
        let mut buffers = self.0.locked();
        if let Some(buffer) = buffers.get(&location).and_then(Weak::upgrade) {
            return Bytes::from_owner(Buffer(buffer));
        }
        buffers.retain(|_, buffer| buffer.strong_count() > 0);
        let buffer = Arc::new(body);
        buffers.insert(location, Arc::downgrade(&buffer));
        Bytes::from_owner(Buffer(buffer))
    }
}

struct Buffer(Arc<Bytes>);

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
