//! The node's queue of messages for the owner, which stays bounded while the channel is stalled.
//!
//! Batches wait for room, and reports are dropped if there is none. Every other message belongs to a client
//! that is connected or that the owner has been told about, so it needs no limit of its own.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::encoding::encode;
use super::message::ToOwner;
use crate::shared::mailbox;
use crate::types::ids::ConnectionId;

/// The limit on unsent batches, and that on unsent reports. A larger batch is queued alone.
const UNSENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The memory of a queued message besides its bytes.
const OVERHEAD_BYTES: usize = 64;

/// A message, and the room that it occupies until it is sent.
pub(super) type Unsent = (Bytes, Option<OwnedSemaphorePermit>);

/// Without a channel, messages are discarded.
pub(super) struct Link {
    queue: Option<mailbox::Sender<Unsent>>,
    batch_room: Arc<Semaphore>,
    report_room: Arc<Semaphore>,
    has_warned: Cell<bool>,
}

impl Default for Link {
    fn default() -> Self {
        let [batch_room, report_room] = [UNSENT_BYTES_MAX; 2].map(|bytes| Arc::new(Semaphore::new(bytes)));
        Self { queue: None, batch_room, report_room, has_warned: Cell::new(false) }
    }
}

impl Link {
    /// Starts the queue of a new channel.
    pub(super) fn open(&mut self) -> mailbox::Receiver<Unsent> {
        let (sender, receiver) = mailbox::channel();
        self.queue = Some(sender);
        self.has_warned = Cell::new(false);
        receiver
    }

    pub(super) fn close(&mut self) {
        self.queue = None;
    }

    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    pub(super) fn send(&self, id: ConnectionId, message: &ToOwner) {
        self.push((encode(id, message), None));
    }

    /// Sends a message that only causes broker events. Returns `false` if it is dropped.
    pub(super) fn report(&self, id: ConnectionId, message: &ToOwner) -> bool {
        let Some(queue) = &self.queue else { return false };
        let message = encode(id, message);
        let Ok(room) = Arc::clone(&self.report_room).try_acquire_many_owned(cost(&message)) else {
            if !self.has_warned.replace(true) {
                tracing::warn!("the link to the shard's owner is congested; dropping connection events");
            }
            return false;
        };
        queue.send((message, Some(room)));
        true
    }

    /// Waits until there is room for an encoded batch.
    pub(super) fn reserve(&self, batch: Bytes) -> impl Future<Output = Unsent> + use<> {
        let room = Arc::clone(&self.batch_room);
        async move {
            let room = room.acquire_many_owned(cost(&batch)).await.ok();
            (batch, room)
        }
    }

    pub(super) fn push(&self, message: Unsent) {
        if let Some(queue) = &self.queue {
            queue.send(message);
        }
    }
}

fn cost(message: &Bytes) -> u32 {
    (message.len() + OVERHEAD_BYTES).min(UNSENT_BYTES_MAX) as u32
}
