//! Mutates the golden vectors and checks that parsing never panics and that accepted frames are consistent.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::support::{bytes_of, vectors};
use bytes::Bytes;
use framegate_frame::{Frame, Limits, fuzz_parse};

const MUTATIONS: u32 = 20_000;

/// Returns the valid and the invalid vectors.
fn corpus() -> Vec<Vec<u8>> {
    [valid(), bytes("frames-invalid.json")].concat()
}

fn valid() -> Vec<Vec<u8>> {
    bytes("frames.json")
}

fn bytes(file: &str) -> Vec<Vec<u8>> {
    vectors(file).iter().map(bytes_of).collect()
}

#[test]
fn every_truncation_of_a_frame_is_an_error() {
    let mut truncations = 0;
    for bytes in valid() {
        let encoded = Bytes::from(bytes);
        for end in 0..encoded.len() {
            for limits in [Limits::EVENTMESH, Limits::GATEWAY.public()] {
                assert!(Frame::parse(encoded.slice(..end), &limits).is_err(), "{end} of {}", encoded.len());
            }
            truncations += 1;
        }
    }
    assert!(truncations > 0);
}

/// Tries every value at every offset. In vectors over 1 KiB, all but the first and last 64 bytes get only the
/// values that are significant in UTF-8.
#[test]
fn every_single_byte_mutation_gives_a_frame_or_an_error() {
    const UTF8: [u8; 6] = [0x00, 0x7F, 0x80, 0xC3, 0xED, 0xFF];
    let mut frames = 0u32;
    let mut errors = 0u32;
    for bytes in corpus() {
        let mut damaged = bytes.clone();
        for (index, &original) in bytes.iter().enumerate() {
            let edge = bytes.len() <= 1024 || index < 64 || index + 64 >= bytes.len();
            let all: Vec<u8> = (0..=255).collect();
            for &value in if edge { all.as_slice() } else { &UTF8 } {
                damaged[index] = value;
                for limits in [Limits::EVENTMESH, Limits::GATEWAY.public()] {
                    match Frame::parse(Bytes::copy_from_slice(&damaged), &limits) {
                        Ok(frame) => {
                            assert_eq!(frame.attrs().count(), frame.attr_count());
                            frames += 1;
                        }
                        Err(error) => {
                            assert!(error.offset().is_none_or(|offset| offset <= damaged.len()), "{error}");
                            errors += 1;
                        }
                    }
                }
            }
            damaged[index] = original;
        }
    }
    println!("{frames} frames, {errors} errors");
    assert!(frames > 0 && errors > 0);
}

#[test]
fn corpus_keeps_all_invariants() {
    let frames = corpus().iter().filter(|bytes| fuzz_parse(bytes)).count();
    assert!((1..corpus().len()).contains(&frames), "{frames} frames are within the gateway's limits");
}

/// Applies one to three random edits to a vector, usually a valid one. Set `FUZZ_SEED` to choose the seed.
#[test]
fn random_mutations_keep_all_invariants() {
    let seed = std::env::var("FUZZ_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(0x00EF_0103);
    let valid = valid();
    let corpus = corpus();
    let mut random = XorShift(seed);
    let mut frames = 0;
    for round in 0..MUTATIONS {
        let from = if random.below(4) > 0 { &valid } else { &corpus };
        let mut bytes = from[random.below(from.len())].clone();
        for _ in 0..=random.below(3) {
            mutate(&mut bytes, &corpus, &mut random);
        }
        match catch_unwind(AssertUnwindSafe(|| fuzz_parse(&bytes))) {
            Ok(is_frame) => frames += u32::from(is_frame),
            Err(panic) => {
                eprintln!("FUZZ_SEED={seed} round {round}: {bytes:02x?}");
                resume_unwind(panic);
            }
        }
    }
    println!("seed {seed}: {frames} frames in {MUTATIONS} mutations");
    assert!(frames > MUTATIONS / 5, "too few mutations were valid: {frames}");
}

fn mutate(bytes: &mut Vec<u8>, corpus: &[Vec<u8>], random: &mut XorShift) {
    const INTERESTING: [u8; 10] = [0x00, 0x01, 0x02, 0x7E, 0x7F, 0x80, 0xC3, 0xEF, 0xFE, 0xFF];
    let at = random.below(bytes.len() + 1);
    let Some(byte) = bytes.get_mut(at) else {
        return bytes.push(random.below(256) as u8);
    };
    match random.below(16) {
        0..=2 => *byte ^= 1 << random.below(8),
        3 | 4 => *byte = INTERESTING[random.below(INTERESTING.len())],
        5..=7 => *byte = random.below(256) as u8,
        8 => bytes.truncate(at),
        9 => drop(bytes.remove(at)),
        10 => bytes.insert(at, INTERESTING[random.below(INTERESTING.len())]),
        11 => {
            let other = &corpus[random.below(corpus.len())];
            let from = random.below(other.len() + 1);
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
        _ => repeat_first_attribute(bytes),
    }
}

/// Duplicates the first attribute, keeping the frame valid.
fn repeat_first_attribute(bytes: &mut Vec<u8>) {
    let Ok(frame) = Frame::parse(Bytes::copy_from_slice(bytes), &Limits::GATEWAY) else { return };
    let Some((name, value)) = frame.attrs().next() else { return };
    // The header takes 14 bytes, with the attribute count at 8..10. An attribute's two lengths take 6.
    let end = 14 + 6 + name.len() + value.len();
    let count = frame.attr_count() + 1;
    let attribute = bytes[14..end].to_vec();
    bytes.splice(end..end, attribute);
    bytes.splice(8..10, (count as u16).to_be_bytes());
}

struct XorShift(u64);

impl XorShift {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % end
    }
}
