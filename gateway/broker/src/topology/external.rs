//! Decides which topics belong to an engine.

use super::pattern::{pattern_matches, words};
use crate::types::external::{ExternalTopics, parent_topic};
use crate::types::job_message::JOB_REPLY_PREFIX;

impl ExternalTopics {
    /// Returns whether the engine stores this topic.
    #[must_use]
    pub fn contains(&self, topic: &str) -> bool {
        // The reply address of a job is not a topic, even under the pattern `#`.
        !topic.starts_with(JOB_REPLY_PREFIX)
            && self.patterns.iter().any(|pattern| pattern_matches(pattern, parent_topic(topic)))
    }
}

/// Returns whether some topic matches both patterns.
#[must_use]
pub fn patterns_overlap(first: &str, second: &str) -> bool {
    let first: Vec<_> = words(first).collect();
    let second: Vec<_> = words(second).collect();
    // `overlaps[i][j]` is the answer for `first[i..]` and `second[j..]`.
    let mut overlaps = vec![vec![false; second.len() + 1]; first.len() + 1];
    for i in (0..=first.len()).rev() {
        for j in (0..=second.len()).rev() {
            overlaps[i][j] = match (first.get(i).copied(), second.get(j).copied()) {
                (None, None) => true,
                (Some("#"), None) => overlaps[i + 1][j],
                (None, Some("#")) => overlaps[i][j + 1],
                (Some("#"), Some(_)) | (Some(_), Some("#")) => overlaps[i + 1][j] || overlaps[i][j + 1],
                (Some(a), Some(b)) => (a == b || a == "*" || b == "*") && overlaps[i + 1][j + 1],
                (Some(_), None) | (None, Some(_)) => false,
            };
        }
    }
    overlaps[0][0]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns every dotted string of at most `len` words.
    fn strings(alphabet: &[&str], len: usize) -> Vec<String> {
        let mut all = vec![String::new()];
        for _ in 0..len {
            let longer =
                all.iter().flat_map(|rest| alphabet.iter().map(move |word| format!("{word}.{rest}")));
            all = longer.chain([String::new()]).collect();
        }
        all.iter().map(|text| text.trim_end_matches('.').to_owned()).collect()
    }

    #[test]
    fn patterns_overlap_exactly_when_a_topic_matches_both() {
        let patterns = strings(&["a", "b", "*", "#"], 3);
        let topics = strings(&["a", "b"], 4);
        for first in &patterns {
            let matching: Vec<_> = topics.iter().filter(|topic| pattern_matches(first, topic)).collect();
            for second in &patterns {
                let expected = matching.iter().any(|topic| pattern_matches(second, topic));
                assert_eq!(patterns_overlap(first, second), expected, "{first:?} {second:?}");
            }
        }
    }
}
