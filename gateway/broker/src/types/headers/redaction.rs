//! Removes `baggage` and `tracestate` from the messages that an untrusted reader receives.
//!
//! Messages leave the broker through a subscription, an outbox or the reply to a call, and each of these applies a
//! [`Redactor`]. A protocol and its filters therefore never see the values.

use std::sync::Arc;

use framegate_frame::names::{PRIVATE_PREFIX, TRACE_DETAILS, is_trace_detail};
use framegate_frame::{Frame, FrameError, Private, unescape_bytes};

use super::HeaderTable;
use super::editing::{LIMITS, as_attributes, may_contain_name, rebuild};
use crate::access::{Action, Principal};
use crate::invariant::Invariant as _;
use crate::types::callback::contain;
use crate::types::internal::SESSION_QUEUE;
use crate::types::message::{Delivery, SharedEvent};
use crate::types::name::Name;
use crate::types::request::{JobReply, Reply};

/// Redacts messages for one login.
pub(crate) struct Redactor {
    pub(crate) principal: Principal,
    vhost: Name,
    headers: HeaderTable,
}

impl Redactor {
    pub(crate) fn new(principal: &Principal, vhost: &Name, headers: &HeaderTable) -> Self {
        Self { principal: principal.clone(), vhost: vhost.clone(), headers: headers.clone() }
    }

    /// Returns `None` for a login that receives every message unchanged.
    pub(crate) fn if_needed(principal: &Principal, vhost: &Name, headers: &HeaderTable) -> Option<Self> {
        (!principal.always_reads_as_service()).then(|| Self::new(principal, vhost, headers))
    }

    /// Replaces an event with the copy that all untrusted readers share, together with its encodings.
    pub(crate) fn redact_event(&self, event: &mut SharedEvent) {
        if !self.principal.always_reads_as_service()
            && let Some(redacted) = event.redacted(|frame| without_details(&self.headers, frame))
            && !self.is_trusted_with(&event.topic)
        {
            *event = Arc::clone(redacted);
        }
    }

    /// Returns the number of bytes by which the delivery has shrunk.
    pub(crate) fn redact_delivery(&self, delivery: &mut Delivery) -> isize {
        if delivery.origin.name != SESSION_QUEUE {
            return self.redact_queued(&mut delivery.frame);
        }
        self.redact_frame(&mut delivery.frame, || self.is_trusted_with(delivery.envelope.key()))
    }

    /// Returns the number of bytes by which the messages that count against a delivery window have shrunk.
    pub(crate) fn redact_reply(&self, reply: &mut Reply) -> isize {
        match reply {
            Reply::Fetched { messages, .. } => {
                return messages.iter_mut().map(|message| self.redact_delivery(message)).sum();
            }
            Reply::Job(JobReply::Pulled(jobs)) => {
                return jobs.iter_mut().map(|job| self.redact_queued(&mut job.frame)).sum();
            }
            Reply::Job(JobReply::Jobs(jobs)) => {
                jobs.iter_mut().for_each(|job| _ = self.redact_queued(&mut job.frame));
            }
            Reply::Browsed { messages, .. } => {
                messages.iter_mut().for_each(|message| _ = self.redact_queued(&mut message.frame));
            }
            Reply::History(page) => page.events.iter_mut().for_each(|event| self.redact_event(event)),
            _ => {}
        }
        0
    }

    fn is_trusted_with(&self, topic: &str) -> bool {
        self.principal.may(Action::ReadAsService(topic), &self.vhost)
    }

    /// Neither a browser scope nor a public topic gives access to a queue or a consumer group.
    fn redact_queued(&self, frame: &mut Frame) -> isize {
        if self.principal.trust().is_anonymous() { self.redact_frame(frame, || false) } else { 0 }
    }

    fn redact_frame(&self, frame: &mut Frame, is_trusted: impl FnOnce() -> bool) -> isize {
        let Some(redacted) = without_details(&self.headers, frame).filter(|_| !is_trusted()) else {
            return 0;
        };
        let original = std::mem::replace(frame, redacted);
        original.as_bytes().len().cast_signed() - frame.as_bytes().len().cast_signed()
    }
}

/// Returns `None` if the frame has nothing to remove.
fn without_details(headers: &HeaderTable, frame: &Frame) -> Option<Frame> {
    match contain("header reader", || remove_details(headers, frame)) {
        Some(Ok(redacted)) => redacted,
        // Headers that cannot be edited are all left out.
        _ => {
            let is_kept = |name: &str| !name.starts_with(PRIVATE_PREFIX) && !is_trace_detail(name);
            frame.retain(&LIMITS, is_kept).ok().invariant("a part of a frame is a valid frame")
        }
    }
}

fn remove_details(headers: &HeaderTable, frame: &Frame) -> Result<Option<Frame>, FrameError> {
    let has_attribute = frame.attrs().any(|(name, _)| is_trace_detail(name));
    let redacted = has_attribute.then(|| frame.retain(&LIMITS, |name| !is_trace_detail(name))).transpose()?;
    let frame = redacted.as_ref().unwrap_or(frame);
    let Some((adaptor, escaped)) = frame.private() else { return Ok(redacted) };
    let editor = headers.editor(adaptor);
    let mut has_header = false;
    if editor.is_none() || TRACE_DETAILS.iter().any(|name| may_contain_name(escaped, name)) {
        headers.read(frame, &mut |name, _| has_header |= is_trace_detail(name));
    }
    if !has_header {
        return Ok(redacted);
    }
    match editor.and_then(|replace| replace(&unescape_bytes(escaped).ok()?, is_trace_detail, None)) {
        Some(private) => rebuild(frame, Some(Private::bytes(adaptor, &private)), &[], None),
        None => rebuild(frame, None, &as_attributes(headers, frame, is_trace_detail), None),
    }
    .map(Some)
}

#[cfg(test)]
mod tests {
    use framegate_frame::FrameKind;

    use super::*;
    use crate::types::definition::HeaderValue;
    use crate::types::headers::HeadersFn;

    /// The reader of an adaptor without a header editor.
    fn read_names(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
        for name in frame.private().unwrap().1.split(',') {
            assert_ne!(name, "panic");
            visit(name, HeaderValue::Int(1));
        }
    }

    #[test]
    fn every_spelling_is_removed_even_if_the_adaptor_cannot_edit_its_headers() {
        let headers = HeaderTable::new([("outside", read_names as HeadersFn)]);
        for (attributes, expected) in [
            (&[("~outside", "a"), ("mybaggage", "1")][..], None),
            (&[("id", "1"), ("ce-Baggage", "x"), ("Trace_State", "x")], Some("id=1")),
            (&[("~outside", "a"), ("baggage", "x")], Some("~outside=a")),
            (&[("~outside", "a,BAGGAGE"), ("id", "1")], Some("id=1 a=1")),
            (&[("~outside", "panic,baggage"), ("id", "1")], Some("id=1")),
        ] {
            let frame = Frame::build(FrameKind::Event, attributes.iter().copied(), b"", &LIMITS).unwrap();
            let describe = |frame: Frame| {
                frame.attrs().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(without_details(&headers, &frame).map(describe).as_deref(), expected);
        }
    }
}
