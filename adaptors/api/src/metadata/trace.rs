//! W3C trace context, between HTTP headers and messages.

use std::borrow::Cow;

use axum::http::HeaderMap;
use framegate_broker::HeaderTable;
use framegate_frame::names::{BAGGAGE, TRACEPARENT, TRACESTATE};
use framegate_frame::{Frame, Limits};

use super::headers::{header_text, visit_headers};

/// The longest value that is propagated. This is also EventMesh's limit for an attribute.
const VALUE_BYTES_MAX: usize = 4096;

/// A valid `traceparent` with its `tracestate` and `baggage`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceContext<'a> {
    /// The version, trace id, parent id and flags.
    pub parent: Cow<'a, str>,
    /// Vendor-specific entries.
    pub state: Option<Cow<'a, str>>,
    /// The application's entries.
    pub baggage: Option<Cow<'a, str>>,
}

impl<'a> TraceContext<'a> {
    /// Reads the context of a request. An invalid one is ignored, as the standard requires.
    #[must_use]
    pub fn from_http(headers: &'a HeaderMap) -> Option<Self> {
        let parent = headers.get(TRACEPARENT)?.to_str().ok()?;
        let [state, baggage] = [TRACESTATE, BAGGAGE].map(|name| {
            let lines: Vec<_> = headers.get_all(name).iter().filter_map(|line| line.to_str().ok()).collect();
            Some(lines.join(","))
        });
        Self::validate(parent.into(), state, baggage)
    }

    /// Reads the context from the attributes or headers of a message.
    #[must_use]
    pub fn from_frame(frame: &Frame, headers: &HeaderTable) -> Option<Self> {
        let mut parent = None;
        let mut state = None;
        let mut baggage = None;
        visit_headers(frame, headers, &mut |name, value| {
            for (field, slot) in
                [(TRACEPARENT, &mut parent), (TRACESTATE, &mut state), (BAGGAGE, &mut baggage)]
            {
                if slot.is_none() && name.eq_ignore_ascii_case(field) {
                    *slot = header_text(&value).map(String::from);
                }
            }
        });
        Self::validate(parent?.into(), state, baggage)
    }

    fn validate(parent: Cow<'a, str>, state: Option<String>, baggage: Option<String>) -> Option<Self> {
        let [state, baggage] =
            [state, baggage].map(|list| list.filter(|list| is_printable(list)).map(Cow::Owned));
        (is_printable(&parent) && is_traceparent(&parent)).then_some(Self { parent, state, baggage })
    }

    /// Returns the context as frame attributes.
    pub fn attributes(&self) -> impl Iterator<Item = (&'static str, &str)> + Clone {
        [(TRACEPARENT, &*self.parent)]
            .into_iter()
            .chain(self.state.as_deref().map(|state| (TRACESTATE, state)))
            .chain(self.baggage.as_deref().map(|baggage| (BAGGAGE, baggage)))
    }

    /// Sets the headers of an outgoing request.
    pub fn write_http(&self, headers: &mut HeaderMap) {
        for (name, value) in self.attributes() {
            if let Ok(value) = value.parse() {
                headers.insert(name, value);
            }
        }
    }

    /// Returns a copy of `frame` with this context, unless it has its own or no room for more attributes.
    #[must_use]
    pub fn apply(&self, frame: Frame) -> Frame {
        if frame.attr(TRACEPARENT).is_some() {
            return frame;
        }
        let baggage = frame.attr(BAGGAGE).or(self.baggage.as_deref());
        let changes =
            [(TRACEPARENT, Some(&*self.parent)), (TRACESTATE, self.state.as_deref()), (BAGGAGE, baggage)];
        frame.with_attributes(&changes, &Limits::GATEWAY).unwrap_or(frame)
    }

    /// Copies any borrowed text.
    #[must_use]
    pub fn into_owned(self) -> TraceContext<'static> {
        TraceContext {
            parent: self.parent.into_owned().into(),
            state: self.state.map(|state| state.into_owned().into()),
            baggage: self.baggage.map(|baggage| baggage.into_owned().into()),
        }
    }
}

fn is_printable(text: &str) -> bool {
    (1..=VALUE_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn is_traceparent(text: &str) -> bool {
    let is_hex = |field: &str, len| {
        field.len() == len && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, len| is_hex(field, len) && field.bytes().any(|byte| byte != b'0');
    let mut fields = text.split('-');
    let [version, trace, parent, flags] = [(); 4].map(|()| fields.next().unwrap_or_default());
    // Later versions may append fields.
    let is_supported = version != "ff" && (version != "00" || fields.next().is_none());
    is_supported && is_hex(version, 2) && is_id(trace, 32) && is_id(parent, 16) && is_hex(flags, 2)
}

#[cfg(test)]
mod tests {
    use framegate_frame::FrameKind;

    use super::*;

    const PARENT: &str = "00-11111111111111111111111111111111-2222222222222222-01";

    #[test]
    fn context_passes_from_a_request_through_a_frame() {
        let mut request = HeaderMap::new();
        for (name, value) in [(TRACEPARENT, PARENT), (TRACESTATE, "a=1"), (TRACESTATE, "b=2")] {
            request.append(name, value.parse().unwrap());
        }
        let context = TraceContext::from_http(&request).unwrap();
        let frame = context.apply(Frame::build(FrameKind::Event, [], b"", &Limits::GATEWAY).unwrap());
        let mut outgoing = HeaderMap::new();
        TraceContext::from_frame(&frame, &HeaderTable::default()).unwrap().write_http(&mut outgoing);
        assert_eq!([&outgoing[TRACEPARENT], &outgoing[TRACESTATE]], [PARENT, "a=1,b=2"]);

        let traced = Frame::build(FrameKind::Event, [(TRACEPARENT, "own")], b"", &Limits::GATEWAY).unwrap();
        assert_eq!(context.apply(traced.clone()), traced);
    }

    #[test]
    fn malformed_traceparent_is_rejected() {
        for (from, to) in [("00-", "ff-"), ("2", "0"), ("2", "A"), ("-01", ""), ("-01", "-01-x")] {
            assert!(!is_traceparent(&PARENT.replace(from, to)), "{from} to {to}");
        }
    }
}
