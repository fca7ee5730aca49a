//! Broker events: what the model has seen happen beside what the broker told of it, and the messages that tell it. In which
//! order things of one moment happened is the broker's to say.

use std::rc::Rc;

use framegate_frame::{Frame, FrameKind, Limits, names};

use super::routing::{Routing, matches};
use super::{Model, Queue};
use crate::types::definition::{BindTarget, BindingSpec};
use crate::types::event::{AMQ_EVENT, EventInfo, EventKind};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Something that happened while somebody was bound for it.
#[derive(Debug, Clone)]
pub(super) struct Told {
    kind: EventKind,
    subject: String,
    /// What is in its body, among others.
    fields: Vec<String>,
}

impl Told {
    fn is(&self, info: &EventInfo) -> bool {
        let has = |field: &String| {
            info.body.contains(&format!("{field},")) || info.body.contains(&format!("{field}}}"))
        };
        self.kind == info.kind && self.subject == info.subject.as_str() && self.fields.iter().all(has)
    }
}

/// A field of an event's body.
pub(super) fn field(name: &str, value: impl std::fmt::Debug) -> String {
    format!("\"{name}\":{value:?}")
}

/// A message is an event itself, also one that died.
pub(super) fn is_event(envelope: &Envelope) -> bool {
    envelope.exchange == AMQ_EVENT || envelope.deaths.iter().any(|death| death.exchange == AMQ_EVENT)
}

impl Model {
    /// Something happened.
    pub(super) fn tell(&mut self, kind: EventKind, subject: &str, fields: &[String]) {
        let hears = |b: &BindingSpec| b.exchange == AMQ_EVENT && matches(&b.key, kind.name());
        if self.world.routing.bindings.iter().any(hears) {
            let (subject, fields) = (subject.to_owned(), fields.to_vec());
            self.told.push(Told { kind, subject, fields });
        }
    }

    /// Exchanges and bindings that went since then.
    pub(super) fn tell_gone(&mut self, before: &Rc<Routing>) {
        let now = Rc::clone(&self.world.routing);
        if Rc::ptr_eq(before, &now) {
            return;
        }
        for binding in before.bindings.iter().filter(|b| !now.bindings.contains(b)) {
            self.tell_binding(EventKind::BindingDeleted, binding);
        }
        for name in before.exchanges.keys().filter(|name| !now.exchanges.contains_key(*name)) {
            self.tell(EventKind::ExchangeDeleted, name, &[field("exchange", name.as_str())]);
        }
    }

    pub(super) fn tell_binding(&mut self, kind: EventKind, binding: &BindingSpec) {
        let target = match &binding.target {
            BindTarget::Queue(name) => field("queue", name.as_str()),
            BindTarget::Exchange(name) => field("to_exchange", name.as_str()),
            BindTarget::Topic(name) => field("topic", name.as_str()),
        };
        let fields = [field("exchange", binding.exchange.as_str()), target];
        self.tell(kind, &binding.exchange, &fields);
    }

    /// Messages of a queue, as far as they are no events themselves.
    pub(super) fn told_of(queue: &Queue, uids: &[u64]) -> usize {
        queue.messages.iter().filter(|m| uids.contains(&m.uid) && !is_event(&m.envelope)).count()
    }

    /// The broker told of these, in this order.
    pub(crate) fn adopt_events(&mut self, events: Vec<EventInfo>) {
        self.happened.extend(events);
    }

    /// The next event comes into the queues that are bound for it; false when there is none.
    pub(super) fn release_event(&mut self) -> bool {
        let Some(info) = self.happened.pop_front() else { return false };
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
            self.by_itself = true;
            self.place(&envelope, &frame);
            self.by_itself = false;
        }
        self.made.push(info);
        true
    }

    /// The last thing that happens.
    pub(crate) fn tell_stopped(&mut self) -> Result<(), String> {
        self.tell(EventKind::BrokerStopped, "", &[]);
        while self.release_event() {}
        self.all_told()
    }

    /// What happened was told, and nothing else.
    pub(super) fn all_told(&mut self) -> Result<(), String> {
        for told in std::mem::take(&mut self.told) {
            let found = self.made.iter().position(|info| told.is(info));
            let found =
                found.ok_or_else(|| format!("nobody was told of {told:?}, but of {:?}", self.made))?;
            self.made.remove(found);
            self.met(told.kind.name());
        }
        match self.made.first() {
            Some(info) => Err(format!("{info:?} did not happen")),
            None => Ok(()),
        }
    }
}
