//! Which binding of a consistent-hash exchange has a message: the one that draws best in proportion to its weight. What a
//! draw gives is the same on every machine and in every version, so that it is worked out here once more.

use framegate_frame::Frame;

use crate::types::definition::{BindTarget, BindingSpec, HashOn};
use crate::types::name::Name;

/// The weight that a binding key says, if it does.
pub(super) fn weight(key: &str) -> Option<u32> {
    key.parse().ok().filter(|weight| (1..=1_000_000).contains(weight))
}

/// The place of the one that the message goes to, among these bindings.
pub(super) fn winner(on: &HashOn, bindings: &[&BindingSpec], keys: &[Name], frame: &Frame) -> Option<usize> {
    let said = match on {
        HashOn::Header(header) => frame.attr(header),
        _ => keys.first().map(Name::as_str),
    };
    let hash = hash(said.unwrap_or_default());
    let wait = |binding: &BindingSpec| {
        let drawn = mix(hash ^ place(&binding.target)) >> 11;
        let uniform = (drawn as f64 + 0.5) / (1_u64 << 53) as f64;
        -uniform.ln() / f64::from(weight(&binding.key).unwrap_or(1))
    };
    let waits: Vec<f64> = bindings.iter().map(|b| wait(b)).collect();
    let least = waits.iter().copied().fold(f64::INFINITY, f64::min);
    waits.iter().position(|wait| *wait == least)
}

fn place(target: &BindTarget) -> u64 {
    match target {
        BindTarget::Queue(name) => hash(name),
        BindTarget::Exchange(name) => !hash(name),
        BindTarget::Topic(name) => hash(name).rotate_left(32),
    }
}

fn hash(text: &str) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in text.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    mix(hash)
}

fn mix(bits: u64) -> u64 {
    let a = bits.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let b = (a ^ (a >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let c = (b ^ (b >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    c ^ (c >> 31)
}
