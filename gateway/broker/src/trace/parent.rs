//! Reads the W3C `traceparent` of a message.

use framegate_frame::Frame;
use framegate_frame::names::TRACEPARENT;

use crate::types::definition::HeaderValue;
use crate::types::headers::HeaderTable;

const SAMPLED_FLAG: u128 = 1;

/// The ids in a valid `traceparent` whose sampled flag is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TraceParent {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
}

impl TraceParent {
    /// Reads the frame's attribute, or else the header of the publisher's protocol.
    pub(crate) fn of(frame: &Frame, headers: &HeaderTable) -> Option<Self> {
        if let Some(text) = frame.attr(TRACEPARENT) {
            return Self::parse(text);
        }
        let mut parent = None;
        headers.read_on_shard(frame, &mut |name, value| {
            if parent.is_none()
                && name.eq_ignore_ascii_case(TRACEPARENT)
                && let HeaderValue::Text(text) = value
            {
                parent = Self::parse(&text);
            }
        });
        parent
    }

    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('-');
        let mut next = |digits: usize| parse_hex(fields.next()?, digits);
        let version = next(2)?;
        let trace_id = next(32)?;
        let span_id = next(16)?;
        let flags = next(2)?;
        // Later versions may append fields.
        let is_supported = version != 0xff && (version != 0 || fields.next().is_none());
        (is_supported && trace_id != 0 && span_id != 0 && flags & SAMPLED_FLAG != 0)
            .then_some(Self { trace_id, span_id: span_id as u64 })
    }
}

fn parse_hex(field: &str, digits: usize) -> Option<u128> {
    if field.len() != digits || !field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return None;
    }
    u128::from_str_radix(field, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_and_sampled_traceparent_is_accepted() {
        let trace = format!("{:032x}", 10);
        let span = format!("{:016x}", 11);
        for (text, is_accepted) in [
            (format!("00-{trace}-{span}-01"), true),
            (format!("01-{trace}-{span}-03-more"), true),
            (format!("00-{trace}-{span}-02"), false),
            (format!("00-{trace}-{span}-01-more"), false),
            (format!("00-{trace}-{span}-+1"), false),
            (format!("00-{trace}-{span}"), false),
            (format!("ff-{trace}-{span}-01"), false),
            (format!("00-{:032x}-{span}-01", 0), false),
            (format!("00-{trace}-{:016x}-01", 0), false),
        ] {
            let expected = is_accepted.then_some(TraceParent { trace_id: 10, span_id: 11 });
            assert_eq!(TraceParent::parse(&text), expected, "{text}");
        }
    }
}
