//! Decides whether the pattern of a subscription can match a topic that a user may read.

use crate::access::name_pattern::NamePattern;
use crate::types::glob::{ANY_TEXT, ANY_WORD, Glob};

/// One step of a topic pattern or a glob.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Byte(u8),
    /// Any text without a dot.
    Word,
    /// Any text.
    Text,
    /// The next two steps may be skipped.
    Optional,
}

/// Returns whether `pattern` can match one of the `readable` topics. Only globs are analysed, and other permissions are
/// assumed to match a wildcard.
pub(super) fn can_match(readable: &NamePattern, pattern: &str) -> bool {
    if !pattern.contains(['*', '#']) {
        return readable.is_match(pattern);
    }
    let pattern = pattern_steps(pattern);
    readable.globs().is_none_or(|globs| globs.iter().any(|glob| overlaps(&pattern, &glob_steps(glob))))
}

/// Puts a dot before every word, so that `#` can stand for no word at all.
fn pattern_steps(pattern: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for word in pattern.split('.') {
        match word {
            "#" => steps.extend([Step::Optional, Step::Byte(b'.'), Step::Text]),
            "*" => steps.extend([Step::Byte(b'.'), Step::Word]),
            _ => steps.extend(".".bytes().chain(word.bytes()).map(Step::Byte)),
        }
    }
    steps
}

fn glob_steps(glob: &Glob) -> Vec<Step> {
    let step = |byte: &u8| match *byte {
        ANY_TEXT => Step::Text,
        ANY_WORD => Step::Word,
        byte => Step::Byte(byte),
    };
    b".".iter().chain(glob.as_bytes()).map(step).collect()
}

/// Searches the pairs of positions that one name can reach in both.
fn overlaps(pattern: &[Step], glob: &[Step]) -> bool {
    let mut seen = vec![false; (pattern.len() + 1) * (glob.len() + 1)];
    let mut open = vec![(0, 0)];
    while let Some((p, g)) = open.pop() {
        if seen.get_mut(p * (glob.len() + 1) + g).is_none_or(|seen| std::mem::replace(seen, true)) {
            continue;
        }
        match (pattern.get(p).copied(), glob.get(g).copied()) {
            (None, None) => return true,
            (Some(Step::Optional), _) => open.extend([(p + 1, g), (p + 3, g)]),
            (Some(Step::Byte(a)), Some(Step::Byte(b))) if a == b => open.push((p + 1, g + 1)),
            (Some(Step::Word), Some(Step::Byte(b'.')) | None) | (Some(Step::Text), None) => {
                open.push((p + 1, g));
            }
            (Some(Step::Byte(b'.')) | None, Some(Step::Word)) | (None, Some(Step::Text)) => {
                open.push((p, g + 1));
            }
            (Some(Step::Word | Step::Text), Some(_)) | (Some(_), Some(Step::Word | Step::Text)) => {
                open.extend([(p + 1, g), (p, g + 1)]);
            }
            _ => {}
        }
    }
    false
}
