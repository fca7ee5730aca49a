//! Feed events, which are shared between subscribers and encoded once per output format.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bytes::Bytes;
use framegate_frame::Frame;
use smallvec::SmallVec;

use crate::lock::LockExt as _;
use crate::types::cursor::Cursor;
use crate::types::ids::{Offset, TopicId};
use crate::types::message::{Envelope, Origin, SharedEvent};
use crate::types::name::Name;

/// The approximate cost of an allocation beyond its contents, including the header of a shared buffer.
const ALLOCATION_BYTES: usize = 48;
/// A frame of this size fills much of any buffer that it shares.
const DETACH_BYTES_MAX: usize = 128 * 1024;
/// The unit of the number of holders in `Charge::state`. The bits below it hold the size.
const HOLDER: u64 = 1 << 36;

/// An immutable event shared by all subscribers.
#[derive(Debug)]
pub struct FeedEvent {
    /// The topic name, which is the routing key.
    pub topic: Name,
    /// The topic and offset at which the event is retained, or `None` for a live-only or ephemeral event.
    pub kept: Option<(TopicId, Offset)>,
    /// The cursor for resuming after this event.
    pub cursor: Cursor,
    /// The broker's metadata.
    pub envelope: Envelope,
    /// The message as published.
    pub frame: Frame,
    /// The source of generated attributes.
    pub origin: Origin,
    is_ephemeral: bool,
    /// Set once a client has removed the event from its topic.
    is_withdrawn: AtomicBool,
    /// Set by [`Self::is_first_read`] and [`Self::encoded`].
    was_read: AtomicBool,
    /// The cached encodings, by format name.
    encodings: Mutex<SmallVec<[(&'static str, Bytes); 2]>>,
    /// The copy for untrusted readers, once one has asked. It is `None` if they may read this event as it is.
    redacted: OnceLock<Option<SharedEvent>>,
    /// For such a copy, the event that the ring buffers hold, and that is charged for it.
    original: Weak<Self>,
    charge: Charge,
}

/// Counts an event's memory once for as long as any ring buffer holds it.
#[derive(Debug)]
struct Charge {
    /// The number of holders and the size, which change together without a lock. The lock on the encodings
    /// would make the shard wait for an encoder.
    state: AtomicU64,
    total: OnceLock<Arc<ChargeTotal>>,
}

/// The memory of the events that the ring buffers of one shard hold.
#[derive(Debug)]
pub(crate) struct ChargeTotal {
    /// Signed, because a concurrent release can overtake the charge for an encoding.
    pub(crate) bytes: AtomicI64,
    /// The most that one event is charged, so that a message larger than the budget can still be delivered.
    pub(crate) event_bytes_max: u64,
}

impl Charge {
    /// Adds `change` to the state, wrapping, and the resulting difference to the total.
    fn change(&self, change: u64) {
        let before = self.state.fetch_add(change, Ordering::AcqRel);
        let Some(total) = self.total.get() else { return };
        let charged =
            |state: u64| if state < HOLDER { 0 } else { (state % HOLDER).min(total.event_bytes_max) };
        let difference = charged(before.wrapping_add(change)).cast_signed() - charged(before).cast_signed();
        if difference != 0 {
            total.bytes.fetch_add(difference, Ordering::Relaxed);
        }
    }
}

impl FeedEvent {
    /// Creates an event with no cached encodings.
    #[must_use]
    pub fn new(
        topic: Name,
        kept: Option<(TopicId, Offset)>,
        cursor: Cursor,
        envelope: Envelope,
        frame: Frame,
        origin: Origin,
    ) -> Self {
        let keys: usize = envelope.keys.iter().map(|key| key.len() + ALLOCATION_BYTES).sum();
        let metadata = size_of::<Self>() + size_of_val(envelope.deaths.as_slice()) + keys;
        let bytes = metadata + frame.as_bytes().len() + 2 * ALLOCATION_BYTES;
        let charge = Charge { state: AtomicU64::new(bytes as u64), total: OnceLock::new() };
        Self {
            topic,
            kept,
            cursor,
            envelope,
            frame,
            origin,
            is_ephemeral: false,
            is_withdrawn: AtomicBool::new(false),
            was_read: AtomicBool::new(false),
            encodings: Mutex::default(),
            redacted: OnceLock::new(),
            original: Weak::new(),
            charge,
        }
    }

    pub(crate) fn into_ephemeral(self) -> Self {
        Self { is_ephemeral: true, ..self }
    }

    /// Returns whether the event was [published as ephemeral](crate::PublishKind::Ephemeral).
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.is_ephemeral
    }

    /// Makes the subscribers that have not read the event skip it.
    pub(crate) fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Returns whether missing the event is a loss that no replay can repair.
    pub(crate) fn is_live_only(&self) -> bool {
        self.kept.is_none() && !self.is_ephemeral
    }

    /// Returns `true` to the first caller, and perhaps to concurrent ones. That subscriber may be the only one, so it
    /// can skip the cost of [`Self::encoded`].
    #[inline]
    pub fn is_first_read(&self) -> bool {
        let is_first = !self.was_read.load(Ordering::Relaxed);
        if is_first {
            self.was_read.store(true, Ordering::Relaxed);
        }
        is_first
    }

    /// Returns whether no other subscriber has encoded the event or can do so later, as in a replay.
    #[inline]
    pub fn is_unshared(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) == 1 && !self.was_read.load(Ordering::Relaxed)
    }

    /// Returns the cached encoding for `format`, calling `encode` on first use. Concurrent callers wait for
    /// the result.
    ///
    /// `format` must identify the format and every option that affects the output.
    pub fn encoded(&self, format: &'static str, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        let mut encodings = self.encodings.locked();
        if let Some((_, bytes)) = encodings.iter().find(|(name, _)| *name == format) {
            return bytes.clone();
        }
        self.was_read.store(true, Ordering::Relaxed);
        // An encoder's buffer often has spare capacity.
        let (capacity, bytes) = match encode(self).try_into_mut() {
            Ok(buffer) => (buffer.capacity(), buffer.freeze()),
            Err(shared) => (shared.len(), shared),
        };
        self.original
            .upgrade()
            .as_deref()
            .unwrap_or(self)
            .charge
            .change((capacity + ALLOCATION_BYTES) as u64);
        encodings.push((format, bytes.clone()));
        bytes
    }

    /// Returns the copy for untrusted readers, unless `redact` finds nothing to remove. Only the first call runs it.
    pub(crate) fn redacted(
        self: &Arc<Self>,
        redact: impl FnOnce(&Frame) -> Option<Frame>,
    ) -> Option<&SharedEvent> {
        let create = || {
            let frame = redact(&self.frame)?;
            let Self { topic, kept, cursor, envelope, origin, .. } = &**self;
            let copy = Self::new(topic.clone(), *kept, *cursor, envelope.clone(), frame, origin.clone());
            self.charge.change(copy.memory_bytes() as u64);
            Some(Arc::new(Self { is_ephemeral: self.is_ephemeral, original: Arc::downgrade(self), ..copy }))
        };
        self.redacted.get_or_init(create).as_ref()
    }

    /// Returns the memory of the event, with its frame and its cached encodings.
    pub(crate) fn memory_bytes(&self) -> usize {
        (self.charge.state.load(Ordering::Relaxed) % HOLDER) as usize
    }

    /// Counts the event's memory in `total` until every such call is matched by [`release`](Self::release).
    pub(crate) fn hold(&self, total: &Arc<ChargeTotal>) {
        self.charge.total.get_or_init(|| Arc::clone(total));
        self.charge.change(HOLDER);
    }

    pub(crate) fn release(&self) {
        self.charge.change(HOLDER.wrapping_neg());
    }
}

/// Copies a small frame for an event. It may be a slice of a much larger read buffer, which the event would
/// keep alive without counting it.
pub(crate) fn detach(frame: Frame) -> Frame {
    if frame.as_bytes().len() >= DETACH_BYTES_MAX { frame } else { frame.into_detached() }
}

/// An item yielded by a subscription.
#[derive(Debug, Clone)]
pub enum FeedItem {
    /// An event.
    Event(SharedEvent),
    /// A notice that events were lost. It precedes the first event after the gap.
    Lost {
        /// The requested cursor, or `None` if a running subscription fell behind retention.
        requested: Option<String>,
        /// The cursor at which the feed continues.
        resumed_from: Cursor,
    },
}
