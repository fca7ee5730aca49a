//! Compares the broker events that the model expects with those the shard emits, and routes them as messages.
//! Simultaneous events may be emitted in any order.

use std::rc::Rc;

use framegate_frame::{Frame, FrameKind, Limits, names};

use super::routing::{Routing, matches};
use super::{Model, Queue};
use crate::types::definition::{BindTarget, BindingSpec};
use crate::types::event::{AMQ_EVENT, EventInfo, EventKind};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// An event that the shard must emit.
#[derive(Debug, Clone)]
pub(super) struct ExpectedEvent {
    kind: EventKind,
    subject: String,
    /// JSON members that the body must contain.
    fields: Vec<String>,
}

impl ExpectedEvent {
    fn matches(&self, info: &EventInfo) -> bool {
        let has_field = |field: &String| {
            info.body.contains(&format!("{field},")) || info.body.contains(&format!("{field}}}"))
        };
        self.kind == info.kind && self.subject == info.subject.as_str() && self.fields.iter().all(has_field)
    }
}

/// Formats a JSON member of an event body.
pub(super) fn field(name: &str, value: impl std::fmt::Debug) -> String {
    format!("\"{name}\":{value:?}")
}

/// Returns whether a message is a broker event, even if it has since been dead-lettered.
pub(super) fn is_event(envelope: &Envelope) -> bool {
    envelope.exchange == AMQ_EVENT || envelope.deaths.iter().any(|death| death.exchange == AMQ_EVENT)
}

impl Model {
    /// Expects an event if a binding matches it.
    pub(super) fn expect_event(&mut self, kind: EventKind, subject: &str, fields: &[String]) {
        let is_bound = |b: &BindingSpec| b.exchange == AMQ_EVENT && matches(&b.key, kind.name());
        if self.state.routing.bindings.iter().any(is_bound) {
            let subject = subject.to_owned();
            let fields = fields.to_vec();
            self.expected_events.push(ExpectedEvent { kind, subject, fields });
        }
    }

    /// Expects events for the exchanges and bindings removed since `before`.
    pub(super) fn expect_removal_events(&mut self, before: &Rc<Routing>) {
        let current = Rc::clone(&self.state.routing);
        if Rc::ptr_eq(before, &current) {
            return;
        }
        for binding in before.bindings.iter().filter(|b| !current.bindings.contains(b)) {
            self.expect_binding_event(EventKind::BindingDeleted, binding);
        }
        for name in before.exchanges.keys().filter(|name| !current.exchanges.contains_key(*name)) {
            self.expect_event(EventKind::ExchangeDeleted, name, &[field("exchange", name.as_str())]);
        }
    }

    pub(super) fn expect_binding_event(&mut self, kind: EventKind, binding: &BindingSpec) {
        let target = match &binding.target {
            BindTarget::Queue(name) => field("queue", name.as_str()),
            BindTarget::Exchange(name) => field("to_exchange", name.as_str()),
            BindTarget::Topic(name) => field("topic", name.as_str()),
        };
        let fields = [field("exchange", binding.exchange.as_str()), target];
        self.expect_event(kind, &binding.exchange, &fields);
    }

    /// Counts the given messages that are not themselves broker events.
    pub(super) fn count_non_events(queue: &Queue, uids: &[u64]) -> usize {
        queue.messages.iter().filter(|m| uids.contains(&m.uid) && !is_event(&m.envelope)).count()
    }

    /// Records the events that the shard emitted.
    pub(crate) fn adopt_events(&mut self, events: Vec<EventInfo>) {
        self.emitted_events.extend(events);
    }

    /// Routes the next emitted event. Returns `false` if there is none.
    pub(super) fn route_next_event(&mut self) -> bool {
        let Some(info) = self.emitted_events.pop_front() else { return false };
        let time = jiff::Timestamp::from_millisecond(info.time_ms as i64).unwrap_or_default().to_string();
        let attributes = [
            (names::TYPE, info.kind.name()),
            (names::DATACONTENTTYPE, "application/json"),
            (names::SUBJECT, info.subject.as_str()),
            (names::TIME, &time),
        ];
        let attributes = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        if let Ok(frame) = Frame::build(FrameKind::Event, attributes, info.body.as_bytes(), &Limits::GATEWAY)
        {
            let envelope = Envelope {
                exchange: Name::from_static(AMQ_EVENT),
                keys: smallvec::smallvec![Name::from_static(info.kind.name())],
                time_ms: info.time_ms,
                persistent: info.kind == EventKind::BrokerStopped,
                ..Envelope::default()
            };
            self.from_broker = true;
            self.route_and_store(&envelope, &frame);
            self.from_broker = false;
        }
        self.routed_events.push(info);
        true
    }

    /// Expects and verifies the final `broker.stopped` event.
    pub(crate) fn expect_stop_event(&mut self) -> Result<(), String> {
        self.expect_event(EventKind::BrokerStopped, "", &[]);
        while self.route_next_event() {}
        self.check_events_emitted()
    }

    /// Checks that the expected and emitted events are the same.
    pub(super) fn check_events_emitted(&mut self) -> Result<(), String> {
        for expected in std::mem::take(&mut self.expected_events) {
            let index = self.routed_events.iter().position(|info| expected.matches(info));
            let index = index.ok_or_else(|| {
                format!("expected {expected:?}, but the shard emitted {:?}", self.routed_events)
            })?;
            self.routed_events.remove(index);
            self.record_coverage(expected.kind.name());
        }
        match self.routed_events.first() {
            Some(info) => Err(format!("unexpected event {info:?}")),
            None => Ok(()),
        }
    }
}
