//! Derives corrupted inputs, and inputs with reserved names, from valid samples.

use framegate_frame::names::RESERVED;

use super::random::Random;

/// Returns a copy with bytes changed, removed, duplicated or randomized.
pub(super) fn mutate(sample: &[u8], random: &mut Random) -> Vec<u8> {
    let mut copy = sample.to_vec();
    for _ in 0..=random.below(3) {
        let index = random.below(copy.len());
        let end = (index + 1 + random.below(16)).min(copy.len());
        match random.below(5) {
            _ if copy.is_empty() => copy = random.bytes(8),
            0 => copy.iter_mut().skip(index).take(1).for_each(|byte| *byte = random.number() as u8),
            1 => copy.iter_mut().skip(index).take(1).for_each(|byte| *byte ^= 1 << random.below(8)),
            2 => drop(copy.drain(index..end)),
            3 => {
                let slice = copy.get(index..end).unwrap_or_default().to_vec();
                copy.splice(index..index, slice);
            }
            _ => {
                let noise = random.bytes(end - index);
                copy.splice(index..end, noise);
            }
        }
    }
    copy
}

/// Returns copies in which each word in turn is replaced by a name that clients may not use.
///
/// One variant overwrites the first letter with `~`, which keeps length prefixes valid.
pub(super) fn with_reserved_names(sample: &[u8]) -> Vec<Vec<u8>> {
    let mut copies = Vec::new();
    for (start, end) in words(sample) {
        let word = sample.get(start..end).unwrap_or_default();
        let mut names = vec![[b"~", word].concat(), [b"~", word.get(1..).unwrap_or_default()].concat()];
        names.extend(RESERVED.iter().map(|name| name.as_bytes().to_vec()));
        names.push(b"~other".to_vec());
        for name in names {
            let before = sample.get(..start).unwrap_or_default();
            let after = sample.get(end..).unwrap_or_default();
            copies.push([before, &name, after].concat());
        }
    }
    copies
}

/// Returns the ranges of up to 64 alphanumeric runs of two or more bytes.
fn words(sample: &[u8]) -> Vec<(usize, usize)> {
    let mut words = Vec::new();
    let mut start = None;
    for (index, byte) in sample.iter().copied().chain([0]).enumerate() {
        match (byte.is_ascii_alphanumeric(), start) {
            (true, None) => start = Some(index),
            (false, Some(from)) => {
                if index - from >= 2 {
                    words.push((from, index));
                }
                start = None;
            }
            _ => {}
        }
    }
    words.truncate(64);
    words
}
