//! Dead-lettering: routes rejected, expired and overflowing messages to their queue's dead-letter exchange.

use std::cell::Cell;

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Pos};
use smallvec::SmallVec;

use super::Shard;
use super::dead_letter_retry::Accepted;
use super::death_history::{is_cycle, is_death_header, record_death, visit_death_headers};
use crate::limits::LETTERS_MAX;
use crate::metrics::Metrics;
use crate::record::{Body, SeqSet};
use crate::routing::{Parts, Targets};
use crate::state::{OPEN_BLOCK, VOLATILE_BIT, is_group};
use crate::types::definition::Overflow;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;

/// A message on its way to a dead-letter exchange.
#[derive(Debug)]
pub(super) struct Letter {
    vhost: Name,
    envelope: Envelope,
    frame: Option<Frame>,
    body: Option<Body>,
    len: u32,
}

/// Where it goes can only be said, or done, with its frame in memory.
struct NeedsFrame;

impl Shard {
    /// Moves messages that are no longer ready to the queue's dead-letter exchange, or drops them when it has none. They
    /// leave the queue in the same block as the copies come in. Those whose frame has to be read first follow later.
    pub(super) fn dead_letter(&mut self, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
        if is_group(queue) {
            return self.kill(queue, seqs, reason);
        }
        let Some(state) = self.state(queue).queue(queue) else { return };
        if state.spec.properties.dead_letter_exchange.is_none() {
            let reason = match reason {
                DeathReason::Rejected => RemovalReason::Rejected,
                DeathReason::Expired => RemovalReason::Expired,
                DeathReason::MaxLen => RemovalReason::MaxLength,
                DeathReason::DeliveryLimit => RemovalReason::DeliveryLimit,
                DeathReason::Undeliverable => return self.keep_undeliverable(queue, seqs),
            };
            return self.remove(queue, seqs, reason);
        }
        let is_undeliverable = reason == DeathReason::Undeliverable;
        let at_least_once = state.spec.properties.dead_letters_at_least_once() && !is_undeliverable;
        let mut gone = Vec::new();
        for seq in seqs.iter() {
            let Some(letter) = self.letter(queue, seq, reason) else { continue };
            let earlier = || self.live.get(&queue)?.dead_letter_retries.as_ref()?.accepted(seq);
            let mut accepted = at_least_once.then(|| earlier().unwrap_or_default());
            match (self.send_letter(letter, accepted.as_mut()), accepted) {
                (Err(NeedsFrame), _) => self.hold_dying(queue, seq, reason),
                (Ok(RemovalReason::DeadLettered), _) => gone.push((RemovalReason::DeadLettered, seq)),
                (Ok(_), Some(accepted)) => self.defer_dead_letter(queue, seq, reason, accepted),
                (Ok(_), None) if is_undeliverable => self.keep_undeliverable(queue, &SeqSet::one(seq)),
                (Ok(failure), None) => gone.push((failure, seq)),
            }
        }
        Metrics::add(&self.shared.metrics.dead_lettered, gone.len() as u64);
        for run in gone.chunk_by(|a, b| a.0 == b.0) {
            self.remove(queue, &SeqSet::from_unsorted(run.iter().map(|(_, seq)| *seq).collect()), run[0].0);
        }
    }

    /// A message of a queue as a dead letter.
    fn letter(&self, queue: QueueId, seq: Seq, reason: DeathReason) -> Option<Letter> {
        let state = self.state(queue).queue(queue)?;
        let (envelope, slot) = (state.envelope(seq)?, state.slots.get(seq.0)?);
        let frame = self.live.get(&queue).and_then(|l| l.frames.get(&seq.0).cloned());
        let body = slot.body().map(Body::At).or((slot.block == OPEN_BLOCK).then_some(Body::At(BodyRef {
            block: Pos(slot.block),
            offset: slot.offset,
            len: slot.len,
        })));
        let len = slot.len;
        self.buried(queue, envelope, reason).map(|(vhost, envelope)| Letter {
            vhost,
            envelope,
            frame,
            body,
            len,
        })
    }

    /// The envelope of a message that dies in a queue, on its way to the queue's dead-letter exchange, if it has one.
    fn buried(
        &self,
        queue: QueueId,
        mut envelope: Envelope,
        reason: DeathReason,
    ) -> Option<(Name, Envelope)> {
        let state = self.state(queue).queue(queue)?;
        let properties = &state.spec.properties;
        let exchange = properties.dead_letter_exchange.clone()?;
        record_death(&mut envelope, &state.spec.name, reason, self.now.wall_ms);
        envelope.exchange = exchange;
        if let Some(key) = &properties.dead_letter_key {
            envelope.keys = smallvec::smallvec![key.clone()];
        }
        Some((state.vhost.clone(), envelope))
    }

    /// A message that a full queue refused is a dead letter too. It is sent when the publish is done.
    pub(super) fn refuse_into_letter(&mut self, queue: QueueId, envelope: &Envelope, frame: Option<&Frame>) {
        let Some(frame) = frame.filter(|_| self.letters.len() < LETTERS_MAX) else { return };
        if let Some((vhost, envelope)) = self.buried(queue, envelope.clone(), DeathReason::MaxLen) {
            let len = u32::try_from(frame.as_bytes().len()).unwrap_or(u32::MAX);
            self.letters.push_back(Letter { vhost, envelope, frame: Some(frame.clone()), body: None, len });
        }
    }

    /// Sends the next of the refused messages; false when there is none.
    pub(super) fn next_letter(&mut self) -> bool {
        let Some(letter) = self.letters.pop_front() else { return false };
        // one that needs its frame has it
        let _ = self.send_letter(letter, None);
        Metrics::add(&self.shared.metrics.dead_lettered, 1);
        true
    }

    /// Routes a dead letter and returns `DeadLettered`, or why that failed.
    ///
    /// Without `accepted`, one target is enough. With it, every target must take the message, and those that
    /// do are recorded there.
    fn send_letter(
        &mut self,
        letter: Letter,
        accepted: Option<&mut Accepted>,
    ) -> Result<RemovalReason, NeedsFrame> {
        let Letter { vhost, envelope, frame, body, len } = letter;
        let mut targets = Targets::default();
        let (headers, asked) = (self.shared.headers.clone(), Cell::new(false));
        let read = |visit: &mut dyn FnMut(&str, crate::types::definition::HeaderValue<'_>)| {
            asked.set(true);
            if let Some(frame) = &frame {
                headers.read(frame, &mut |name, value| {
                    if !is_death_header(name) {
                        visit(name, value);
                    }
                });
                visit_death_headers(&envelope.deaths, visit);
            }
        };
        let property = |property| {
            asked.set(true);
            frame.as_ref().and_then(|frame| crate::types::headers::property(frame, property))
        };
        let parts = Parts { keys: &envelope.keys, headers: &read, property: &property, delayed: false };
        if self.editor.current().route_parts(&vhost, &envelope.exchange, &parts, &mut targets).is_err() {
            return Ok(RemovalReason::NoRoute);
        }
        let routed = targets.queues.len();
        targets.queues.retain(|queue| {
            let name = self.state(*queue).queue(*queue).map(|q| &q.spec.name);
            name.is_some_and(|name| !is_cycle(name, &envelope.deaths))
        });
        if frame.is_none() && (asked.get() || self.needs_frame(&targets, &envelope, body)) {
            return Err(NeedsFrame);
        }
        // `place` does this too, but not every letter reaches it.
        if targets.watches.is_empty() {
            self.note_unretained(&vhost, &envelope, &targets);
        }
        // Live subscribers store nothing, so they do not satisfy at-least-once.
        let has_other = !targets.topics.is_empty() || (accepted.is_none() && !targets.watches.is_empty());
        if targets.queues.is_empty() && !has_other {
            Metrics::add(&self.shared.metrics.unroutable, u64::from(accepted.is_none()));
            return Ok(if routed > 0 { RemovalReason::DeadLetterCycle } else { RemovalReason::NoRoute });
        }
        if let Some(accepted) = &accepted {
            targets.queues.retain(|queue| !accepted.queues.contains(queue));
            if accepted.topics {
                targets.topics.clear();
                targets.watches.clear();
            }
        }
        let refused = match frame {
            Some(frame) => self.place(&vhost, envelope, &frame, body, &targets).refused,
            None => self.place_unread(&envelope, body, len, &targets),
        };
        let is_done = match accepted {
            Some(accepted) => {
                // A queue that dead-letters what it refuses would do so again on every retry.
                let must_retry =
                    |queue: &QueueId| refused.contains(queue) && !self.dead_letters_overflow(*queue);
                accepted.queues.extend(targets.queues.iter().filter(|queue| !must_retry(queue)));
                accepted.topics |= has_other || !targets.watches.is_empty();
                !refused.iter().any(must_retry)
            }
            None => has_other || refused.len() < targets.queues.len(),
        };
        Ok(if is_done { RemovalReason::DeadLettered } else { RemovalReason::TargetFull })
    }

    fn dead_letters_overflow(&self, queue: QueueId) -> bool {
        let properties = self.state(queue).queue(queue).map(|q| &q.spec.properties);
        properties.is_some_and(|p| {
            p.overflow == Overflow::RejectPublishDeadLetter && p.dead_letter_exchange.is_some()
        })
    }

    /// Whether the targets need the frame in memory rather than a reference to the stored body.
    fn needs_frame(&self, targets: &Targets, envelope: &Envelope, body: Option<Body>) -> bool {
        let weighed = |queue: &QueueId| {
            let properties = self.state(*queue).queue(*queue).map(|q| &q.spec.properties);
            properties.is_some_and(|p| {
                // a full queue may send it on
                p.bytes_max.is_some() || p.overflow == Overflow::RejectPublishDeadLetter
            })
        };
        // what the log does not know refers to no open block
        let moving = matches!(body, Some(Body::At(at)) if at.block.0 == OPEN_BLOCK);
        let unlogged = |queue: &QueueId| queue.0 & VOLATILE_BIT != 0 || !envelope.persistent;
        (moving && targets.queues.iter().any(unlogged))
            || !targets.topics.is_empty()
            || !targets.watches.is_empty()
            || targets.queues.iter().any(weighed)
    }

    /// Enqueues a reference to a stored body, and returns the queues that refused it.
    fn place_unread(
        &mut self,
        envelope: &Envelope,
        mut body: Option<Body>,
        len: u32,
        targets: &Targets,
    ) -> SmallVec<[QueueId; 2]> {
        let mut refused = SmallVec::new();
        for queue in targets.queues.iter().copied() {
            if self.refuses_unread(queue) {
                refused.push(queue);
            } else {
                (_, _, body) = self.enqueue(queue, envelope.clone(), None, body, len);
            }
        }
        refused
    }

    /// A message that dies as soon as its frame has been read. Until then it is neither ready nor gone.
    fn hold_dying(&mut self, queue: QueueId, seq: Seq, reason: DeathReason) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        if live.dying.insert(seq.0, reason).is_none() {
            live.held += 1;
        }
        self.load(queue);
    }

    /// Frames of a queue have been read: messages that waited for theirs die now.
    pub(super) fn bury_dying(&mut self, queue: QueueId) {
        let Some(live) = self.live.get_mut(&queue).filter(|l| !l.dying.is_empty()) else { return };
        let mut read = Vec::new();
        live.dying.retain(|seq, reason| {
            let there = live.frames.contains_key(seq);
            if there {
                read.push((Seq(*seq), *reason));
            }
            !there
        });
        live.held -= read.len() as u64;
        for (seq, reason) in read {
            self.dead_letter(queue, &SeqSet::one(seq), reason);
        }
    }
}
