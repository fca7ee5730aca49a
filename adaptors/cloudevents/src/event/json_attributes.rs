//! Writes the attributes of an event in the JSON format.
//!
//! Consecutive events usually differ only in a few values, such as the id. Each thread therefore keeps its last
//! output as a template. An event that fits it needs no lookup, check or escaping, except for those values.

use std::cell::RefCell;

use bytes::BytesMut;
use framegate_adaptor_api::Egress;
use framegate_adaptor_api::internal::{put_decimal, put_json_string};
use framegate_adaptor_api::metadata::{self, TOPIC};
use framegate_broker::Name;
use framegate_frame::AttributePattern;
use framegate_frame::names::{ID, SUBJECT, TIME, TRACEPARENT};

use super::attributes::{ACCEPTED_AT, AttributeVisitor, hints_of, visit};
use super::json_write::accepted_at;
use super::model::Scalar;
use super::time;

/// The attributes whose values a template leaves open.
const VARIABLES: [&str; 5] = [ID, TIME, TOPIC, SUBJECT, TRACEPARENT];
const ID_INDEX: usize = 0;
const TIME_INDEX: usize = 1;
const TOPIC_INDEX: usize = 2;
/// The most bytes that the attributes of a template have, in the frame and as JSON.
const TEMPLATE_BYTES_MAX: usize = 2048;

thread_local! {
    static TEMPLATE: RefCell<Template> = RefCell::default();
    /// The last time of acceptance, and its member. The events of a batch share it.
    static LAST_TIME: RefCell<(u64, String)> = const { RefCell::new((0, String::new())) };
}

/// Opens the object and writes the attributes. Returns the number of those that CloudEvents cannot represent.
pub(super) fn put_attributes(message: Egress<'_>, media_type: Option<&str>, out: &mut BytesMut) -> u64 {
    if TEMPLATE.with_borrow(|template| template.fill(message, media_type, out)).is_some() {
        return 0;
    }
    let start = out.len();
    let mut writer = Writer { message, out, start, dropped: 0, gaps: [None; VARIABLES.len()] };
    visit(message, media_type, &mut writer);
    if writer.is_reusable() {
        TEMPLATE.with_borrow_mut(|template| template.set(&writer, media_type));
    }
    writer.dropped
}

/// Writes the member with the time at which the broker accepted the message, if that is known.
pub(super) fn put_accepted_at(message: Egress<'_>, out: &mut BytesMut) {
    use std::fmt::Write as _;

    LAST_TIME.with_borrow_mut(|(time_ms, member)| {
        if *time_ms != message.envelope.time_ms {
            *time_ms = message.envelope.time_ms;
            member.clear();
            if let Some(time) = accepted_at(message) {
                // Writing to memory cannot fail.
                let _ = write!(member, r#","{ACCEPTED_AT}":"{time}""#);
            }
        }
        out.extend_from_slice(member.as_bytes());
    });
}

/// Returns whether a value is a valid string attribute, and needs no escapes.
fn is_plain(value: &[u8]) -> bool {
    let is_plain_byte = |byte: u8| matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\');
    !value.is_empty() && value.iter().fold(true, |is_plain, byte| is_plain & is_plain_byte(*byte))
}

fn ttl_ms(message: Egress<'_>) -> Option<u64> {
    let envelope = message.envelope;
    (envelope.expires_at_ms != 0).then(|| envelope.expires_at_ms.saturating_sub(envelope.time_ms))
}

/// The JSON of an event's attributes, with everything from which [`visit`] has derived it.
#[derive(Default)]
struct Template {
    /// It has no variable values, and is empty before the first event.
    json: Vec<u8>,
    /// For each variable value, the bytes of `json` since the previous one, and its index in `VARIABLES`.
    gaps: Vec<(usize, usize)>,
    attributes: AttributePattern<{ VARIABLES.len() }>,
    media_type: String,
    vhost: Name,
    exchange: Name,
    ttl_ms: Option<u64>,
}

impl Template {
    fn set(&mut self, writer: &Writer<'_>, media_type: Option<&str>) {
        let message = writer.message;
        let value = |index: usize| writer.gaps[index].and_then(|_| message.frame.attr(VARIABLES[index]));
        let values = std::array::from_fn(|index| value(index).filter(|_| index != TOPIC_INDEX));
        self.attributes.set(message.frame, values);
        let mut gaps: [_; VARIABLES.len()] = std::array::from_fn(|index| Some((writer.gaps[index]?, index)));
        gaps.sort_unstable();
        self.json.clear();
        self.gaps.clear();
        let mut copied = writer.start;
        for ((start, end), index) in gaps.into_iter().flatten() {
            self.json.extend_from_slice(&writer.out[copied..start]);
            self.gaps.push((start - copied, index));
            copied = end;
        }
        self.json.extend_from_slice(&writer.out[copied..]);
        media_type.unwrap_or_default().clone_into(&mut self.media_type);
        self.vhost = message.origin.vhost.clone();
        self.exchange = message.envelope.exchange.clone();
        self.ttl_ms = ttl_ms(message);
    }

    /// Writes nothing and returns `None` unless the message fits.
    fn fill(&self, message: Egress<'_>, media_type: Option<&str>, out: &mut BytesMut) -> Option<()> {
        let mut values = self.attributes.capture(message.frame)?;
        values[TOPIC_INDEX] = Some(metadata::topic(message).as_bytes());
        let is_time = |value| str::from_utf8(value).is_ok_and(|text| time::check(text).is_ok());
        let fits = !self.json.is_empty()
            && !message.envelope.keys.is_empty()
            && media_type.unwrap_or_default() == self.media_type
            && message.origin.vhost == self.vhost
            && message.envelope.exchange == self.exchange
            && ttl_ms(message) == self.ttl_ms
            && values.into_iter().flatten().all(is_plain)
            && values[TIME_INDEX].is_none_or(is_time);
        fits.then(|| {
            let mut json = self.json.as_slice();
            for &(len, index) in &self.gaps {
                out.extend_from_slice(json.split_off(..len).unwrap_or_default());
                if let Some(value) = values[index] {
                    out.extend_from_slice(value);
                } else {
                    // Only an id is generated.
                    put_decimal(out, message.origin.id.into());
                    out.extend_from_slice(b"-");
                    put_decimal(out, message.origin.seq);
                }
            }
            out.extend_from_slice(json);
        })
    }
}

struct Writer<'a> {
    message: Egress<'a>,
    out: &'a mut BytesMut,
    /// Where the event starts in `out`.
    start: usize,
    dropped: u64,
    /// Where the value of each of `VARIABLES` starts and ends in `out`, if another could take its place.
    gaps: [Option<(usize, usize)>; VARIABLES.len()],
}

impl Writer<'_> {
    fn is_reusable(&self) -> bool {
        let frame = self.message.frame;
        let attribute_bytes = frame.as_bytes().len() - frame.data().len();
        self.dropped == 0
            && self.gaps[ID_INDEX].is_some()
            && self.gaps[TOPIC_INDEX].is_some()
            && attribute_bytes.max(self.out.len() - self.start) <= TEMPLATE_BYTES_MAX
            // Another adaptor may derive its headers from any part of a frame.
            && (frame.private().is_none() || hints_of(frame).is_some())
    }

    /// Returns whether any other plain value of this attribute would be written as it is.
    fn is_variable(&self, name: &str, value: &str) -> bool {
        let frame = self.message.frame;
        match frame.attr(name) {
            _ if name == TOPIC => true,
            None => name == ID,
            Some(stored) => {
                let hints = hints_of(frame).unwrap_or_default();
                std::ptr::eq(stored, value) && hints.scalar(name) == Scalar::Text && !hints.is_fraction(name)
            }
        }
    }
}

impl AttributeVisitor for Writer<'_> {
    fn attribute(&mut self, name: &str, value: &str, scalar: Scalar) {
        self.out.extend_from_slice(if self.out.len() == self.start { b"{" } else { b"," });
        put_json_string(self.out, name);
        self.out.extend_from_slice(b":");
        if scalar != Scalar::Text {
            // The canonical form of an integer or a boolean is JSON.
            return self.out.extend_from_slice(value.as_bytes());
        }
        let start = self.out.len() + 1;
        put_json_string(self.out, value);
        if let Some(index) = VARIABLES.iter().position(|variable| *variable == name)
            && self.is_variable(name, value)
        {
            self.gaps[index] = Some((start, self.out.len() - 1));
        }
    }

    fn dropped(&mut self) {
        self.dropped += 1;
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Envelope, HeaderTable, Keys, Origin};
    use framegate_frame::{Frame, FrameKind, Limits};
    use rand::rngs::SmallRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    /// The values that each attribute takes. `-` stands for none.
    const CHOICES: [(&str, &[&str]); 14] = [
        ("~cloudevents", &["-", "j", ";itraceparent", ";bflag"]),
        ("id", &["1", "22", "-", "", "é", "a\"b", "a\nb"]),
        ("source", &["/a", "-", "a b"]),
        ("subject", &["-", "s", "tt", "", "\\"]),
        ("time", &["-", "2026-01-01T00:00:00Z", "2026-01-02T00:00:00.5Z", "2026-01-01T00:00Z", "soon"]),
        ("traceparent", &["-", "00-1", "7", "", "\u{7f}"]),
        ("traceparent", &["-", "-", "-", "00-1"]),
        ("flag", &["-", "true", "no"]),
        ("framegatetopic", &["-", "own"]),
        ("key", &["a", "b.c", "", "-", "q\"", "\t"]),
        ("vhost", &["/", "v"]),
        ("exchange", &["", "e"]),
        ("expires", &["0", "0", "5", "6"]),
        ("media type", &["-", "a/b", "a/c"]),
    ];

    #[test]
    fn output_does_not_depend_on_the_previous_event() {
        let mut random = SmallRng::seed_from_u64(113);
        let mut values = CHOICES.map(|(_, values)| values[0]);
        let mut reused = 0;
        for seq in 0..20_000 {
            // Returning to the usual values keeps most events valid.
            for (value, (_, choices)) in values.iter_mut().zip(CHOICES) {
                match random.random_range(0..30) {
                    0 => *value = choices[random.random_range(0..choices.len())],
                    1 => *value = choices[0],
                    _ => {}
                }
            }
            let [.., key, vhost, exchange, expires, media_type] = values;
            let attributes = CHOICES.iter().map(|(name, _)| *name).zip(values).take(9);
            let attributes = attributes.filter(|(_, value)| *value != "-");
            let frame = Frame::build(FrameKind::Event, attributes, b"", &Limits::GATEWAY).unwrap();
            let envelope = Envelope {
                exchange: Name::from_static(exchange),
                keys: if key == "-" { Keys::new() } else { Keys::from_buf([Name::from_static(key)]) },
                expires_at_ms: expires.parse().unwrap(),
                ..Envelope::default()
            };
            let origin = Origin { vhost: Name::from_static(vhost), name: Name::from_static("t"), id: 3, seq };
            let headers = HeaderTable::default();
            let message = Egress::new(&envelope, &frame, &origin, &headers);
            let media_type = Some(media_type).filter(|text| *text != "-");
            let write = || {
                let mut out = BytesMut::from("before");
                (put_attributes(message, media_type, &mut out), out)
            };
            let fits = |template: &Template| template.fill(message, media_type, &mut BytesMut::new());
            reused += TEMPLATE.with_borrow(fits).into_iter().count();
            let written = write();
            let template = TEMPLATE.take();
            assert_eq!(written, write(), "{values:?}");
            TEMPLATE.set(template);
        }
        assert!(reused > 2000, "{reused}");
    }
}
