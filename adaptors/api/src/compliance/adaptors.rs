//! Compliance checks for adaptors.

use std::sync::Arc;

use bytes::Bytes;
use framegate_broker::{Envelope, Keys, Name, Origin};
use framegate_frame::{Frame, Limits, is_reserved_from_clients, names, unescape_bytes};

use super::frames::{synthetic_frames, with_private};
use super::mutation::{mutate, with_reserved_names};
use super::random::Random;
use super::report::{Report, preview};
use crate::plugin::adaptor::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage};
use crate::plugin::registry::Adaptors;

const MUTATIONS_PER_SAMPLE: usize = 200;
const RANDOM_INPUTS: usize = 500;
/// The publish time of all test messages.
const TIME_MS: u64 = 1_700_000_000_000;

/// Sample client messages for one adaptor.
#[derive(Debug, Clone)]
pub struct Samples {
    /// Registry name of the adaptor.
    pub adaptor: &'static str,
    /// Valid messages, which should cover the protocol's edge cases.
    pub messages: Vec<WireMessage>,
}

impl Samples {
    /// Creates the samples of an adaptor.
    #[must_use]
    pub fn new(adaptor: &'static str, messages: Vec<WireMessage>) -> Self {
        Self { adaptor, messages }
    }
}

/// Checks every registered adaptor, using `samples` where provided.
#[must_use]
pub fn check_adaptors(adaptors: &Adaptors, samples: &[Samples]) -> Report {
    let mut report = Report::default();
    for set in samples {
        report.check(adaptors.get(set.adaptor).is_some(), || {
            format!("samples for '{}', which is not registered", set.adaptor)
        });
    }
    let messages = |adaptor: &Arc<dyn FrameAdaptor>| {
        let name = adaptor.name();
        samples.iter().filter(move |s| s.adaptor == name).flat_map(|s| &s.messages).cloned()
    };
    let mut frames: Vec<(String, Frame)> = synthetic_frames();
    for adaptor in adaptors.iter() {
        private_attribute_is_lossless(&mut report, adaptor.name());
        frames.extend(corrupt_private_attributes(adaptor.name()));
        for (index, message) in messages(adaptor).enumerate() {
            let label = format!("{} sample {index}", adaptor.name());
            frames.extend(
                ingress(&mut report, &**adaptor, message, &label).map(|original| (label, original.frame)),
            );
        }
    }
    for adaptor in adaptors.iter() {
        let suite = Suite { adaptor: &**adaptor, adaptors };
        suite.check_egress(&mut report, &frames);
        for (index, message) in messages(adaptor).enumerate() {
            suite.round_trip(&mut report, &message, index);
        }
        suite.check_ingress(&mut report, &messages(adaptor).collect::<Vec<_>>());
    }
    for (label, frame) in &frames {
        report.catch_panic(
            || adaptors.headers().read(frame, &mut |_, _| {}),
            || format!("reading the headers of {label}"),
        );
    }
    report
}

fn private_attribute_is_lossless(report: &mut Report, name: &str) {
    let every_byte: Vec<u8> = (0..=255).collect();
    let restored = with_private(name, &every_byte, b"data")
        .and_then(|frame| Frame::parse(frame.as_bytes().clone(), &Limits::GATEWAY))
        .and_then(|frame| {
            let (adaptor, text) = frame.private().unwrap_or_default();
            Ok((adaptor == name, unescape_bytes(text)?.into_owned()))
        });
    report.check(restored == Ok((true, every_byte)), || {
        format!("{name}: the private attribute changed to {restored:?}")
    });
}

/// Returns frames with corrupt private attributes, which must not cause a panic.
fn corrupt_private_attributes(name: &str) -> Vec<(String, Frame)> {
    let mut random = Random::new(2);
    let mut contents: Vec<Vec<u8>> = (0..64).map(|size| random.bytes(size)).collect();
    contents.push((0..=255).collect());
    contents.push(b"{}".to_vec());
    contents.push(b"[]".to_vec());
    contents.push(b"{\"headers\":{\"a\":[{}]},\"properties\":[]}".to_vec());
    let frames = contents.into_iter().filter_map(|content| {
        let frame = with_private(name, &content, b"x").ok()?;
        Some((format!("~{name} {}", preview(&content)), frame))
    });
    frames.collect()
}

/// Converts a message and validates the resulting frame.
fn ingress(
    report: &mut Report,
    adaptor: &dyn FrameAdaptor,
    message: WireMessage,
    label: &str,
) -> Option<Inbound> {
    let head = message.head.clone();
    let body = message.body.clone();
    let context = || format!("{label}: to_frame of head {} body {}", preview(&head), preview(&body));
    let inbound = report.catch_panic(|| adaptor.to_frame(message), context)?.ok()?;
    let bytes = inbound.frame.as_bytes().clone();
    let parsed = match Frame::parse(bytes, &Limits::GATEWAY.public()) {
        Ok(parsed) => parsed,
        Err(error) => {
            report.check(false, || format!("{}: produced an invalid frame: {error}", context()));
            return None;
        }
    };
    let private_name = format!("~{}", adaptor.name());
    for (index, (name, value)) in parsed.attrs().enumerate() {
        let is_origin = name == names::EMORIGIN && value == adaptor.name();
        let is_allowed = !is_reserved_from_clients(name) || (index == 0 && name == private_name) || is_origin;
        report.check(is_allowed, || format!("{}: attribute {index} is '{name}'", context()));
    }
    Some(inbound)
}

struct Suite<'a> {
    adaptor: &'a dyn FrameAdaptor,
    adaptors: &'a Adaptors,
}

impl Suite<'_> {
    fn name(&self) -> &'static str {
        self.adaptor.name()
    }

    fn egress(&self, envelope: &Envelope, frame: &Frame) -> Result<WireMessage, AdaptError> {
        let origin = Origin { vhost: Name::from_static("/"), name: Name::from_static("q"), id: 7, seq: 42 };
        let headers = self.adaptors.headers();
        self.adaptor.to_wire(Egress { envelope, frame, origin: &origin, headers })
    }

    fn check_egress(&self, report: &mut Report, frames: &[(String, Frame)]) {
        let plain = envelope(None);
        for (label, frame) in frames {
            let context = || format!("{}: to_wire of {label}", self.name());
            let Some(first) = report.catch_panic(|| self.egress(&plain, frame), context) else { continue };
            let second = report.catch_panic(|| self.egress(&plain, frame), context);
            report.check(second.as_ref() == Some(&first), || format!("{}: is not deterministic", context()));
            report.check(matches!(first, Ok(_) | Err(AdaptError::Undeliverable { .. })), || {
                format!("{}: {first:?} is neither a message nor Undeliverable", context())
            });
        }
    }

    fn round_trip(&self, report: &mut Report, sample: &WireMessage, index: usize) {
        let label = format!("{} sample {index}", self.name());
        let first = report.catch_panic(|| self.adaptor.to_frame(sample.clone()), || label.clone());
        let Some(Ok(first)) = first else {
            report.check(false, || format!("{label}: was rejected: {first:?}"));
            return;
        };
        let wire = self.egress(&envelope(Some(&first)), &first.frame);
        let second = wire.clone().and_then(|wire| self.adaptor.to_frame(wire)).map(|inbound| inbound.frame);
        let same = second.as_ref().is_ok_and(|frame| frame.as_bytes() == first.frame.as_bytes());
        report.check(same, || {
            let original = preview(first.frame.as_bytes());
            let restored = second.map(|f| preview(f.as_bytes()));
            format!("{label}: does not round-trip: {original} became {wire:?} became {restored:?}")
        });
    }

    fn check_ingress(&self, report: &mut Report, samples: &[WireMessage]) {
        let mut random = Random::new(3);
        let label = self.name();
        for sample in samples {
            for head in with_reserved_names(&sample.head) {
                let message = WireMessage { head: head.into(), body: sample.body.clone() };
                ingress(report, self.adaptor, message, label);
            }
            for body in with_reserved_names(&sample.body) {
                let message = WireMessage { head: sample.head.clone(), body: body.into() };
                ingress(report, self.adaptor, message, label);
            }
            for _ in 0..MUTATIONS_PER_SAMPLE {
                let mut message = sample.clone();
                if random.below(3) > 0 {
                    message.head = mutate(&message.head, &mut random).into();
                }
                if random.below(3) == 0 {
                    message.body = mutate(&message.body, &mut random).into();
                }
                ingress(report, self.adaptor, message, label);
            }
        }
        for round in 0..RANDOM_INPUTS {
            let mut noise = || {
                let size = random.below(2 + round);
                Bytes::from(random.bytes(size))
            };
            let message = WireMessage { head: noise(), body: noise() };
            ingress(report, self.adaptor, message, label);
        }
    }
}

/// Builds the envelope that the broker would attach.
fn envelope(inbound: Option<&Inbound>) -> Envelope {
    let mut keys = Keys::new();
    keys.push(Name::from_static("q"));
    let mut envelope = Envelope { keys, time_ms: TIME_MS, ..Envelope::default() };
    if let Some(inbound) = inbound {
        envelope.keys.extend(inbound.keys.iter().cloned());
        envelope.persistent = inbound.persistent;
        envelope.priority = inbound.priority;
        envelope.expires_at_ms = inbound.ttl_ms.map_or(0, |ttl| TIME_MS.saturating_add(ttl));
        envelope.deliver_at_ms =
            if inbound.delay_ms > 0 { TIME_MS.saturating_add(inbound.delay_ms) } else { 0 };
    }
    envelope
}
