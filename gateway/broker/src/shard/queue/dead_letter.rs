//! Builds the message that is sent to a queue's dead-letter exchange.

use std::sync::Arc;

use framegate_frame::Frame;

use super::death_history::record_death;
use crate::record::Body;
use crate::shard::bodies::BodyCache;
use crate::shard::ids::is_volatile;
use crate::shard::log::{ShardLog, frame_len, is_in_open_block};
use crate::state::QueueState;
use crate::topology::{Targets, Topology};
use crate::types::ids::{QueueId, Seq};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::properties::{Overflow, QueueProperties};

/// Where a message had to go when it died. Definitions that change while its body is read do not affect it.
#[derive(Debug)]
pub(crate) struct SavedRoute {
    pub(crate) topology: Arc<Topology>,
    pub(crate) exchange: Name,
    pub(crate) key: Option<Name>,
}

/// A message addressed to a dead-letter exchange. At least one of `frame` and `body` is set.
#[derive(Debug)]
pub(crate) struct DeadLetter {
    pub(crate) vhost: Name,
    pub(crate) envelope: Envelope,
    pub(crate) frame: Option<Frame>,
    /// The stored body, which the copies can share.
    pub(crate) body: Option<Body>,
    /// The length of the frame in bytes.
    pub(crate) len: u32,
    /// The queue that it leaves.
    pub(crate) source: QueueId,
    /// Replaces the current definitions.
    pub(crate) route: Option<Arc<SavedRoute>>,
}

impl DeadLetter {
    /// Returns `None` if the queue has no dead-letter exchange.
    fn new(
        state: &QueueState,
        mut envelope: Envelope,
        reason: DeathReason,
        route: Option<Arc<SavedRoute>>,
        now_ms: u64,
    ) -> Option<Self> {
        let (exchange, key) = match (&route, state.properties()) {
            (Some(route), _) => (&route.exchange, &route.key),
            (None, properties) => (properties.dead_letter_exchange.as_ref()?, &properties.dead_letter_key),
        };
        record_death(&mut envelope, &state.spec.name, reason, now_ms);
        envelope.exchange = exchange.clone();
        if let Some(key) = key {
            envelope.keys = smallvec::smallvec![key.clone()];
        }
        let vhost = state.vhost.clone();
        Some(Self { vhost, envelope, frame: None, body: None, len: 0, source: state.id, route })
    }

    /// Builds the dead letter for a message in a queue.
    pub(crate) fn stored(
        queue: QueueId,
        seq: Seq,
        reason: DeathReason,
        route: Option<Arc<SavedRoute>>,
        log: &ShardLog,
        bodies: &BodyCache,
        now_ms: u64,
    ) -> Option<Self> {
        let state = log.queue(queue)?;
        Some(Self {
            frame: bodies.frame(queue, seq.0).cloned(),
            body: log.body_reference(queue, seq),
            len: state.slots.get(seq.0)?.len,
            ..Self::new(state, state.envelope(seq)?, reason, route, now_ms)?
        })
    }

    /// Builds the dead letter for a publish that a full queue rejected.
    pub(super) fn rejected(
        state: &QueueState,
        envelope: &Envelope,
        frame: &Frame,
        body: Option<Body>,
        now_ms: u64,
    ) -> Option<Self> {
        Some(Self {
            frame: Some(frame.clone()),
            body,
            len: frame_len(frame),
            ..Self::new(state, envelope.clone(), DeathReason::MaxLen, None, now_ms)?
        })
    }

    /// Returns whether any target needs the frame in memory, rather than a reference to the stored body.
    pub(crate) fn needs_frame(&self, targets: &Targets, log: &ShardLog) -> bool {
        let in_open_block = self.body.is_some_and(is_in_open_block);
        let queue_needs_frame = |queue: &QueueId| {
            // Only logged messages can refer to the open block.
            let is_unlogged = is_volatile(*queue) || !self.envelope.persistent;
            // A byte limit needs the payload size, and a full queue may dead-letter the message again.
            let inspects = |p: &QueueProperties| {
                p.bytes_max.is_some() || p.overflow == Overflow::RejectPublishDeadLetter
            };
            (in_open_block && is_unlogged) || log.properties(*queue).is_some_and(inspects)
        };
        !targets.topics.is_empty()
            || !targets.watches.is_empty()
            || !targets.sessions.is_empty()
            || targets.queues.iter().any(queue_needs_frame)
    }
}
