//! One event of a task, as its agent said it, and as clients of the other generation hear it.

use std::sync::OnceLock;

use bytes::Bytes;

use crate::document;
use crate::shape::{Version, result_down, result_up};

/// What was said.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Body {
    /// A result: an event, a task or a message.
    Result {
        /// Its generation.
        version: Version,
        /// Its JSON.
        raw: Bytes,
        /// It is a whole task.
        whole: bool,
    },
    /// The JSON of a JSON-RPC error.
    Error(Bytes),
    /// Nothing follows for now.
    End,
}

/// What somebody who wants one answer gets with this event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Settles {
    /// Nothing yet.
    No,
    /// The event itself.
    Itself,
    /// The task as it is then.
    Task,
}

/// An event.
#[derive(Debug)]
pub(crate) struct Event {
    /// Its number in the task.
    pub(crate) seq: u64,
    /// Streams end behind it.
    pub(crate) last: bool,
    pub(crate) settles: Settles,
    pub(crate) body: Body,
    other: OnceLock<Bytes>,
}

impl Event {
    pub(super) fn new(seq: u64, body: Body, last: bool, settles: Settles) -> Self {
        Self { seq, last, settles, body, other: OnceLock::new() }
    }

    /// The result as a client of that generation hears it: unchanged when the agent speaks the same.
    pub(crate) fn result(&self, wanted: Version) -> Option<Bytes> {
        let Body::Result { version, raw, .. } = &self.body else { return None };
        if *version == wanted {
            return Some(raw.clone());
        }
        Some(self.other.get_or_init(|| convert(raw, wanted)).clone())
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.body {
            Body::Result { raw, .. } | Body::Error(raw) => raw.len() + 128,
            Body::End => 128,
        }
    }
}

fn convert(raw: &Bytes, wanted: Version) -> Bytes {
    let value = document::parse_trusted(raw).unwrap_or_default();
    let converted = match wanted {
        Version::V1 => result_up(value),
        Version::V03 => result_down(value),
    };
    Bytes::from(document::to_string(&converted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_generation_hears_the_very_bytes() {
        let raw = Bytes::from_static(br#"{ "statusUpdate" : {"status":{"state":"TASK_STATE_COMPLETED"}}}"#);
        let body = Body::Result { version: Version::V1, raw: raw.clone(), whole: false };
        let event = Event::new(1, body, true, Settles::Task);
        assert_eq!(event.result(Version::V1), Some(raw));
        let old: serde_json::Value = serde_json::from_slice(&event.result(Version::V03).unwrap()).unwrap();
        assert_eq!((&old["kind"], &old["final"]), (&"status-update".into(), &true.into()));
    }
}
