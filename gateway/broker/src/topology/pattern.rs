//! Matches one topic pattern against one key. The trie in `topic` handles many patterns at once.
//!
//! Words are separated by dots. `*` matches one word and `#` matches zero or more. As in RabbitMQ, the empty
//! string has no words, while `a.` has two, the second of them empty.

use crate::types::backlog::is_backlog;

/// Splits a key or pattern into words.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split('.').filter(move |_| !text.is_empty())
}

/// Returns whether `key` matches `pattern`. Only the last `#` needs backtracking, so this takes quadratic
/// time at worst and constant memory.
pub(crate) fn pattern_matches(pattern: &str, key: &str) -> bool {
    if is_backlog(key) {
        return false;
    }
    let mut pattern = words(pattern);
    let mut key = words(key);
    // On a mismatch, resume after the last `#` and one word further into the key.
    let mut retry = None;
    loop {
        let before = key.clone();
        match (pattern.next(), key.next()) {
            (Some("#"), _) => {
                key = before;
                retry = Some((pattern.clone(), key.clone()));
            }
            (None, None) => return true,
            (Some(expected), Some(word)) if expected == "*" || expected == word => {}
            _ => {
                let Some((after_hash, mut from)) = retry.take() else { return false };
                if from.next().is_none() {
                    return false;
                }
                pattern = after_hash.clone();
                key = from.clone();
                retry = Some((after_hash, from));
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A reference implementation that takes exponential time.
    pub(crate) fn naive(pattern: &[&str], key: &[&str]) -> bool {
        match pattern.split_first() {
            None => key.is_empty(),
            Some((&"#", rest)) => (0..=key.len()).any(|skip| naive(rest, &key[skip..])),
            Some((&expected, rest)) => key
                .split_first()
                .is_some_and(|(&word, key)| (expected == "*" || expected == word) && naive(rest, key)),
        }
    }

    pub(crate) fn naive_text(pattern: &str, key: &str) -> bool {
        naive(&words(pattern).collect::<Vec<_>>(), &words(key).collect::<Vec<_>>())
    }

    /// Generates strings from a small alphabet, including empty words, so that matches are frequent.
    pub(crate) fn text(with_wildcards: bool) -> impl Strategy<Value = String> {
        let alphabet =
            if with_wildcards { vec!["a", "b", "", "*", "#", "#"] } else { vec!["a", "b", "c", ""] };
        proptest::collection::vec(proptest::sample::select(alphabet), 0..7).prop_map(|words| words.join("."))
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(pattern in text(true), key in text(false)) {
            prop_assert_eq!(pattern_matches(&pattern, &key), naive_text(&pattern, &key));
        }
    }

    /// Keys with matching and non-matching patterns, as observed on RabbitMQ 3.10.
    pub(crate) const OBSERVED: [(&str, &[&str], &[&str]); 4] = [
        ("", &["#", "#.#"], &["*", "*.#"]),
        ("a.", &["#", "#.#", "*.#", "*.*", "a.*", "a."], &["*", "a"]),
        (".", &["#", "#.#", "*.#", "*.*", "."], &["*", ""]),
        ("a", &["#", "#.#", "*.#", "*"], &["*.*", "a.", ".a"]),
    ];

    #[test]
    fn empty_words_match_as_in_rabbitmq() {
        for (key, matching, others) in OBSERVED {
            for pattern in matching {
                assert!(pattern_matches(pattern, key), "{pattern:?} {key:?}");
            }
            for pattern in others {
                assert!(!pattern_matches(pattern, key), "{pattern:?} {key:?}");
            }
        }
    }

    #[test]
    fn pathological_pattern_does_not_take_exponential_time() {
        let pattern = ["#.a"; 64].join(".");
        let key = ["a"; 127].join(".") + ".b";
        assert_eq!((pattern.len(), key.len()), (255, 255));
        assert!(!pattern_matches(&pattern, &key));
        assert!(pattern_matches(&pattern, &key[..253]));
    }
}
