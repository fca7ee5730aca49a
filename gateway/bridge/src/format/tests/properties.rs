//! Properties that hold for seeded random messages and records.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::*;

const CASES: u64 = 500;

fn text(rng: &mut SmallRng) -> String {
    let parts = ["a", "Z", "1", " ", "é", "\n", "\u{1}", "\"", "%", "&", "=", "{}", "/", "#"];
    (0..rng.random_range(0..5)).map(|_| *parts.choose(rng).unwrap()).collect()
}

fn bytes(rng: &mut SmallRng) -> Vec<u8> {
    if rng.random() {
        text(rng).into_bytes()
    } else {
        (0..rng.random_range(0..40)).map(|_| rng.random()).collect()
    }
}

fn random_message(rng: &mut SmallRng) -> ExternalMessage {
    let names =
        ["id", "source", "type", "subject", "time", "partitionkey", "a", "X-b", "framegate-lite", "c\n"];
    let mut pairs: BTreeMap<_, _> = (0..6).map(|_| (*names.choose(rng).unwrap(), text(rng))).collect();
    let media_type =
        ["application/json", "text/plain", "application/msgpack", "invalid", ""].choose(rng).unwrap();
    pairs.extend((!media_type.is_empty()).then(|| ("datacontenttype", media_type.to_string())));
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let topic = Name::from_static(["orders", "orders/é.1"].choose(rng).unwrap());
    let mut message = ExternalMessage::new(topic, event(&pairs, &bytes(rng)));
    message.priority = rng.random_bool(0.5).then(|| rng.random());
    message
}

#[test]
fn messages_round_trip() {
    for codec in FORMATS {
        let format = format(codec);
        for seed in 0..CASES {
            let sent = random_message(&mut SmallRng::seed_from_u64(seed));
            let record = format.encode(&sent).unwrap();
            for (name, value) in &record.headers {
                let text = format!("{name}{}", str::from_utf8(value).unwrap());
                assert!(!text.contains(char::is_control), "{codec} {seed}: {text:?}");
            }
            let read = format.decode(&position(), &record).unwrap();
            assert_eq!((&read.topic, read.priority), (&sent.topic, sent.priority), "{codec} {seed}");
            assert_eq!(read.frame.data(), sent.frame.data(), "{codec} {seed}");
            for (name, value) in sent.frame.attrs() {
                let is_generated = value.is_empty() && matches!(name, "id" | "source" | "type");
                let is_legal_in_json =
                    matches!(name, "a" | "partitionkey") && !value.contains(char::is_control);
                if !is_generated && (codec != JSON || is_legal_in_json) {
                    assert_eq!(read.frame.attr(name), Some(value), "{codec} {seed} {name}");
                }
            }
        }
    }
}

#[test]
fn arbitrary_records_give_a_valid_frame_or_an_error() {
    let formats = FORMATS.map(format);
    let names =
        ["framegate-private", "framegate-envelope", "framegate-lite", "framegate-attributes", "ce_id", "~a"];
    for seed in 0..4 * CASES {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut record = formats.choose(rng).unwrap().encode(&random_message(rng)).unwrap();
        let mut value = if rng.random() { record.value.take().unwrap().to_vec() } else { bytes(rng) };
        if !value.is_empty() {
            let index = rng.random_range(0..value.len());
            value[index] = rng.random();
        }
        record.key = Some(bytes(rng).into());
        record.value = Some(value.into());
        record.headers.push((names.choose(rng).unwrap().to_string(), bytes(rng).into()));
        for (codec, format) in FORMATS.iter().zip(&formats) {
            match format.decode(&position(), &record) {
                Ok(read) => assert_eq!(read.frame.fits(&Limits::GATEWAY.public()), Ok(()), "{codec} {seed}"),
                Err(error) => assert_ne!(*codec, "raw", "{seed}: {error}"),
            }
        }
    }
}
