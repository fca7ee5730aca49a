//! Broker events, which are published to `amq.framegate.event` and kept in a ring for queries.
//!
//! An event is built only if a binding may match it. It is routed when it occurs but published at the end
//! of the pass, so that it never interrupts the operation it describes. Events do not cause further events.
//!
//! Only `broker.stopped` is a persistent message, because its consumers have disconnected by the time it is
//! published.

mod body;
mod emitter;

use std::collections::{BTreeMap, VecDeque};

use framegate_frame::{Frame, FrameKind, Limits, names};

use crate::limits::{EVENTS_KEPT_MAX, EVENTS_PAGE_MAX};
use crate::metrics::Metrics;
use crate::shard::context::Context;
use crate::topology::Targets;
use crate::types::event::{AMQ_EVENT, EventInfo, EventKind};
use crate::types::message::Envelope;
use crate::types::name::Name;

pub(crate) use emitter::Emitter;

/// A routed event that has yet to be published.
pub(crate) struct PendingEvent {
    pub(crate) vhost: Name,
    pub(crate) envelope: Envelope,
    pub(crate) frame: Frame,
    pub(crate) targets: Targets,
}

#[derive(Default)]
pub(crate) struct Events {
    pending: VecDeque<PendingEvent>,
    /// The latest events of each vhost, oldest first.
    recent: BTreeMap<Name, VecDeque<EventInfo>>,
}

impl Events {
    pub(crate) fn pop_pending(&mut self) -> Option<PendingEvent> {
        self.pending.pop_front()
    }

    pub(crate) fn remove_vhost(&mut self, vhost: &Name) {
        self.recent.remove(vhost);
    }

    /// Returns up to `max` recent events with sequence numbers above `after`.
    pub(crate) fn recent(&self, vhost: &Name, after: u64, max: usize) -> Vec<EventInfo> {
        let Some(ring) = self.recent.get(vhost) else { return Vec::new() };
        let first = ring.partition_point(|event| event.seq <= after);
        ring.range(first..).take(max.min(EVENTS_PAGE_MAX)).cloned().collect()
    }

    fn push(
        &mut self,
        vhost: &Name,
        kind: EventKind,
        subject: &str,
        body: String,
        targets: Targets,
        ctx: &Context,
    ) {
        let time_ms = ctx.now.wall_ms;
        let time = i64::try_from(time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let time = time.unwrap_or_default().to_string();
        let attributes = [
            (names::TYPE, kind.name()),
            (names::DATACONTENTTYPE, "application/json"),
            (names::SUBJECT, subject),
            (names::TIME, &time),
        ];
        let attributes = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        let frame = Frame::build(FrameKind::Event, attributes, body.as_bytes(), &Limits::GATEWAY);
        let Some(frame) = frame.ok().filter(|frame| ctx.shared.check_body(frame).is_ok()) else {
            return ctx.shared.messages.count_dropped_event();
        };
        Metrics::add(&ctx.shared.metrics.events, 1);
        let envelope = Envelope {
            exchange: Name::from_static(AMQ_EVENT),
            keys: smallvec::smallvec![Name::from_static(kind.name())],
            time_ms,
            // This event can only be consumed after a restart.
            persistent: kind == EventKind::BrokerStopped,
            ..Envelope::default()
        };
        self.pending.push_back(PendingEvent { vhost: vhost.clone(), envelope, frame, targets });

        let ring = self.recent.entry(vhost.clone()).or_default();
        let seq = ring.back().map_or(1, |last| last.seq + 1);
        if ring.len() == EVENTS_KEPT_MAX {
            ring.pop_front();
        }
        ring.push_back(EventInfo {
            seq,
            kind,
            subject: Name::new(subject).unwrap_or_default(),
            time_ms,
            body,
        });
    }
}
