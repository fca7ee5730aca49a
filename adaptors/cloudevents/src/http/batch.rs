//! Names the element that has caused the refusal of a batch.

use framegate_broker::{Answer, BrokerError, Name, Publish, PublishKind, Request};
use framegate_frame::Frame;
use framegate_frame::names::ID;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::problem::Problem;
use super::publish::{PreparedEvent, Target};

/// A longer id or topic of an invalid element is not repeated.
const REPEATED_BYTES_MAX: usize = 4096;

/// An event or job of a batch, as its publisher knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Culprit {
    index: usize,
    id: Option<String>,
    topic: Option<String>,
}

impl Culprit {
    pub(crate) fn new(index: usize, id: Option<String>) -> Self {
        Self { index, id, topic: None }
    }

    /// Reads what it can from an element that may be invalid. `fallback` is the topic of an event without a subject.
    pub(crate) fn read(index: usize, json: &[u8], target: Option<&Target>, fallback: Option<&str>) -> Self {
        #[derive(Default, Deserialize)]
        struct Members<'a> {
            #[serde(borrow)]
            id: Option<&'a RawValue>,
            #[serde(borrow)]
            subject: Option<&'a RawValue>,
        }

        let members: Members<'_> = serde_json::from_slice(json).unwrap_or_default();
        let text = |raw: &RawValue| {
            (raw.get().len() <= REPEATED_BYTES_MAX).then(|| serde_json::from_str(raw.get()).ok()).flatten()
        };
        let topic = match target {
            Some(Target::Topic(topic)) => Some(topic.to_string()),
            Some(_) => None,
            None => members.subject.map_or_else(|| fallback.map(str::to_owned), text),
        };
        Self { index, id: members.id.and_then(text), topic }
    }

    /// Returns the members of an error. In a WebSocket message, `id` is that of the operation.
    pub(crate) fn members(&self, id_member: &str) -> Map<String, Value> {
        let mut members = Map::from_iter([("index".to_owned(), self.index.into())]);
        for (name, text) in [(id_member, &self.id), ("topic", &self.topic)] {
            members.extend(text.as_deref().map(|text| (name.to_owned(), text.into())));
        }
        members
    }
}

/// What identifies an event while the broker has it. It shares the event's memory.
#[derive(Debug)]
pub(crate) struct Label {
    /// Set if the publisher chose the event's id.
    frame: Option<Frame>,
    topic: Option<Name>,
}

impl Label {
    pub(crate) fn of(PreparedEvent { publish, has_own_id, .. }: &PreparedEvent) -> Self {
        let is_to_topic = !matches!(publish.kind, PublishKind::Routed | PublishKind::Queue);
        Self {
            frame: has_own_id.then(|| publish.frame.clone()),
            topic: publish.keys.first().filter(|_| is_to_topic).cloned(),
        }
    }

    pub(crate) fn culprit(&self, index: usize) -> Culprit {
        let id = self.frame.as_ref().and_then(|frame| frame.attr(ID)).map(str::to_owned);
        Culprit { index, id, topic: self.topic.as_ref().map(Name::to_string) }
    }
}

/// Builds the request that publishes events atomically, with one reply for all of them.
pub(crate) fn request(events: Vec<PreparedEvent>) -> Request {
    match <[PreparedEvent; 1]>::try_from(events) {
        Ok([event]) => Request::Publish(event.publish),
        Err(events) => {
            let publishes = events.into_iter().map(|event| Publish { answer: Answer::Part, ..event.publish });
            Request::Atomic(publishes.map(Request::Publish).collect())
        }
    }
}

/// Converts the error of a [`request`] whose events have these labels.
pub(crate) fn refusal(
    error: BrokerError,
    labels: &[Label],
    convert: impl FnOnce(BrokerError) -> Problem,
) -> Problem {
    let (index, error) = error.at((labels.len() == 1).then_some(0)).split();
    let problem = convert(error);
    match index.and_then(|index| Some(labels.get(index)?.culprit(index))) {
        Some(culprit) => problem.caused_by(culprit),
        None => problem,
    }
}
