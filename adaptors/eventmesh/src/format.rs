//! The two body formats.
//!
//! A TCP subscriber does not say which one it expects. It gets the format that its process last published,
//! or else the configured format, or else the format in which the message was published.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use framegate_broker::lock::LockExt as _;
use framegate_frame::{Frame, Limits, names};

use crate::adaptor;
use crate::limits::FORMAT_HINTS_MAX;

/// The attribute in which Apache EventMesh records the `protocoltype` of a publish.
const PROTOCOL_TYPE: &str = "protocoltype";

/// Records that an event was published with `protocoltype: cloudevents`, unless it has no room for an attribute.
pub(crate) fn mark_as_cloudevent(frame: Frame) -> Frame {
    let change = (PROTOCOL_TYPE, Some(Format::CloudEvents.as_str()));
    frame.with_attributes(&[change], &Limits::GATEWAY).unwrap_or(frame)
}

/// Returns whether an event was published with `protocoltype: cloudevents`. A MeshMessage may have copied the
/// attribute from a delivery.
pub(crate) fn is_marked_as_cloudevent(frame: &Frame) -> bool {
    frame.attr(PROTOCOL_TYPE) == Some(Format::CloudEvents.as_str())
        && Format::of_origin(frame) == Format::CloudEvents
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Mesh,
    CloudEvents,
}

impl Format {
    /// Parses the `protocoltype` property, which defaults to MeshMessage.
    pub(crate) fn parse(protocol: Option<&str>) -> Result<Self, String> {
        match protocol {
            None | Some("" | "eventmeshmessage") => Ok(Self::Mesh),
            Some("cloudevents") => Ok(Self::CloudEvents),
            Some(other) => {
                Err(format!("invalid protocoltype '{other}': expected eventmeshmessage or cloudevents"))
            }
        }
    }

    /// The value of `protocoltype`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Mesh => "eventmeshmessage",
            Self::CloudEvents => "cloudevents",
        }
    }

    /// The key under which broadcast subscribers share an encoded event.
    pub(crate) fn cache_key(self, wants_json: bool) -> &'static str {
        match (self, wants_json) {
            (Self::Mesh, false) => "eventmesh-meshmessage",
            (Self::Mesh, true) => "eventmesh-meshmessage+json",
            (Self::CloudEvents, false) => "eventmesh-cloudevents",
            (Self::CloudEvents, true) => "eventmesh-cloudevents+json",
        }
    }

    /// The format in which a message was published. Messages of other protocols count as CloudEvents.
    pub(crate) fn of_origin(frame: &Frame) -> Self {
        if frame.attr(names::EMORIGIN) == Some(adaptor::NAME) { Self::Mesh } else { Self::CloudEvents }
    }
}

/// The format that each client process last published.
#[derive(Default)]
pub(crate) struct FormatHints(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    by_process: HashMap<String, Format>,
    /// The eviction order, oldest first.
    order: VecDeque<String>,
}

impl FormatHints {
    pub(crate) fn record(&self, process: &str, format: Format) {
        let Inner { by_process, order } = &mut *self.0.locked();
        if let Some(hint) = by_process.get_mut(process) {
            *hint = format;
            return;
        }
        if order.len() >= FORMAT_HINTS_MAX
            && let Some(oldest) = order.pop_front()
        {
            by_process.remove(&oldest);
        }
        by_process.insert(process.to_owned(), format);
        order.push_back(process.to_owned());
    }

    pub(crate) fn get(&self, process: &str) -> Option<Format> {
        self.0.locked().by_process.get(process).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_oldest_process_at_capacity() {
        let hints = FormatHints::default();
        for process in 0..=FORMAT_HINTS_MAX {
            hints.record(&process.to_string(), Format::Mesh);
            hints.record(&process.to_string(), Format::CloudEvents);
        }
        assert_eq!((hints.get("0"), hints.get("1")), (None, Some(Format::CloudEvents)));
        let inner = hints.0.locked();
        assert_eq!((inner.by_process.len(), inner.order.len()), (FORMAT_HINTS_MAX, FORMAT_HINTS_MAX));
    }
}
