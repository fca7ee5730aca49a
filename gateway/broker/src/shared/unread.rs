//! Bounds the memory of deliveries that clients have not read yet.
//!
//! A connection's window bounds its small messages, and shrinks while all windows together hold too much.
//! A large message can exceed any window, so it is charged until the last reference to its frame is dropped.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::BodyRef;

use crate::lock::LockExt as _;
use crate::types::error::BrokerError;

/// The smallest frame that is charged on its own.
pub(crate) const LARGE_BYTES_MIN: usize = 128 * 1024;
/// Frames from this size have a separate share, so that a few of them cannot hold back the smaller ones.
const HUGE_BYTES_MIN: usize = 4 * 1024 * 1024;

/// The budget of one shard. Its shares are a quarter for windows, a quarter for large frames, and half for
/// huge ones.
#[derive(Debug)]
pub(crate) struct UnreadBudget {
    bytes_max: usize,
    window_bytes: AtomicI64,
    frames: Mutex<Frames>,
}

#[derive(Debug, Default)]
struct Frames {
    /// By address and length, so that a message with many consumers counts once.
    buffers: BTreeMap<(usize, usize), Buffer>,
    /// The sums of the large and of the huge frames.
    bytes: [usize; 2],
}

#[derive(Debug)]
struct Buffer {
    deliveries: usize,
    body: Option<BodyRef>,
}

fn class(len: usize) -> usize {
    usize::from(len >= HUGE_BYTES_MIN)
}

impl UnreadBudget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, window_bytes: 0.into(), frames: Mutex::default() }
    }

    pub(crate) fn used(&self) -> usize {
        self.window_bytes() + self.frames().bytes.iter().sum::<usize>()
    }

    pub(super) fn add_window_bytes(&self, change: i64) {
        self.window_bytes.fetch_add(change, Ordering::Relaxed);
    }

    pub(super) fn are_windows_full(&self) -> bool {
        self.window_bytes() > self.bytes_max / 4
    }

    /// Checks that a large frame of `len` bytes, stored at `body`, may be delivered now. One frame may exceed
    /// its share, and one that is already in memory for another consumer is free.
    pub(crate) fn check(&self, len: usize, body: Option<BodyRef>) -> Result<(), BrokerError> {
        let frames = self.frames();
        let share = [self.bytes_max / 4, self.bytes_max / 2][class(len)];
        let is_shared = || body.is_some() && frames.buffers.values().any(|buffer| buffer.body == body);
        if frames.bytes[class(len)] <= share || is_shared() {
            return Ok(());
        }
        Err(BrokerError::Limit { what: "bytes of unread deliveries", max: self.bytes_max as u64 })
    }

    /// Returns the same large frame, charged for as long as any part of it is referenced.
    pub(crate) fn charge(self: &Arc<Self>, frame: Frame, body: Option<BodyRef>) -> Frame {
        let key = key(&frame);
        let mut frames = self.frames();
        let buffer = frames.buffers.entry(key).or_insert(Buffer { deliveries: 0, body });
        buffer.deliveries += 1;
        if buffer.deliveries == 1 {
            frames.bytes[class(key.1)] += key.1;
        }
        drop(frames);
        let bytes = Bytes::from_owner(Charged { frame: frame.clone(), budget: Arc::clone(self) });
        Frame::parse(bytes, &Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING)).unwrap_or(frame)
    }

    fn window_bytes(&self) -> usize {
        usize::try_from(self.window_bytes.load(Ordering::Relaxed)).unwrap_or(0)
    }

    fn frames(&self) -> MutexGuard<'_, Frames> {
        self.frames.locked()
    }
}

fn key(frame: &Frame) -> (usize, usize) {
    (frame.as_bytes().as_ptr().addr(), frame.as_bytes().len())
}

struct Charged {
    frame: Frame,
    budget: Arc<UnreadBudget>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        self.frame.as_bytes()
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        let key = key(&self.frame);
        let mut frames = self.budget.frames();
        let Some(buffer) = frames.buffers.get_mut(&key) else { return };
        buffer.deliveries -= 1;
        if buffer.deliveries == 0 {
            frames.buffers.remove(&key);
            frames.bytes[class(key.1)] -= key.1;
        }
    }
}
