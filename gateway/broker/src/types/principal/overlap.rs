//! Decides whether the pattern of a subscription can match a topic that a user may read.

use super::Principal;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::presence_key;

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

impl Principal {
    /// Checks that a subscription to these topic patterns can deliver anything. Only permissions that are
    /// [globs](crate::NamePattern::from_globs) are analysed, and others are assumed to match.
    ///
    /// # Errors
    /// `Forbidden` if no pattern matches any topic that the user may read.
    pub fn check_patterns(&self, patterns: &[Name], vhost: &Name) -> Result<(), BrokerError> {
        let readable = self.grant(vhost).and_then(|grant| grant.pattern(Access::Read, Kind::Topic));
        let can_deliver = |pattern: &Name| {
            if presence_key::is_reserved(pattern) && !self.sees_presence() {
                return false;
            }
            let pattern = presence_key::topic_of(pattern);
            readable.is_some_and(|readable| {
                if !pattern.contains(['*', '#']) {
                    return readable.is_match(pattern);
                }
                let pattern = pattern_steps(pattern);
                readable
                    .globs()
                    .is_none_or(|mut globs| globs.any(|glob| overlaps(&pattern, &glob_steps(glob))))
            })
        };
        match patterns.first() {
            Some(first) if !patterns.iter().any(can_deliver) => {
                Err(self.forbidden(Access::Read, Kind::Topic, first, vhost))
            }
            _ => Ok(()),
        }
    }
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

fn glob_steps<'a>(parts: impl Iterator<Item = &'a str>) -> Vec<Step> {
    let mut steps = vec![Step::Byte(b'.')];
    for part in parts {
        steps.extend(part.bytes().map(Step::Byte).chain([Step::Text]));
    }
    steps.pop();
    steps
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
            (None, Some(Step::Text)) => open.push((p, g + 1)),
            (Some(Step::Word | Step::Text), Some(_)) | (Some(_), Some(Step::Text)) => {
                open.extend([(p + 1, g), (p, g + 1)]);
            }
            _ => {}
        }
    }
    false
}
