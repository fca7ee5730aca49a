//! `LIKE` patterns (CESQL section 3.4.3). `%` matches any string, `_` matches one character, and a backslash
//! escapes either.

/// A compiled pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pattern(Vec<Part>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Any,
    One,
    Literal(char),
}

impl Pattern {
    pub(super) fn new(text: &str) -> Self {
        let mut parts = Vec::with_capacity(text.len());
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            parts.push(match character {
                '\\' => Part::Literal(characters.next_if(|next| matches!(next, '%' | '_')).unwrap_or('\\')),
                '%' if parts.last() == Some(&Part::Any) => continue,
                '%' => Part::Any,
                '_' => Part::One,
                other => Part::Literal(other),
            });
        }
        Self(parts)
    }

    /// Matches the whole string. Backtracks only to the last `%`, so the cost is O(text * pattern).
    pub(super) fn matches(&self, text: &str) -> bool {
        let parts = &self.0;
        let mut part = 0;
        let mut rest = text.chars();
        // The pattern index after the last `%`, and the input that it has not consumed.
        let mut backtrack: Option<(usize, std::str::Chars<'_>)> = None;
        loop {
            let before = rest.clone();
            match (parts.get(part), rest.next()) {
                (Some(Part::Any), _) => {
                    part += 1;
                    rest = before;
                    backtrack = Some((part, rest.clone()));
                    continue;
                }
                (Some(Part::One), Some(_)) => part += 1,
                (Some(Part::Literal(expected)), Some(actual)) if *expected == actual => part += 1,
                (None, None) => return true,
                (Some(_), None) => return false,
                _ => {
                    let Some((after, remaining)) = &mut backtrack else { return false };
                    if remaining.next().is_none() {
                        return false;
                    }
                    part = *after;
                    rest = remaining.clone();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A recursive reference implementation.
    fn naive(pattern: &[Part], text: &[char]) -> bool {
        match (pattern.split_first(), text.split_first()) {
            (None, None) => true,
            (Some((Part::Any, rest)), None) => naive(rest, text),
            (Some((Part::Any, rest)), Some((_, tail))) => naive(rest, text) || naive(pattern, tail),
            (Some((Part::One, rest)), Some((_, tail))) => naive(rest, tail),
            (Some((Part::Literal(expected), rest)), Some((actual, tail))) => {
                expected == actual && naive(rest, tail)
            }
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_reference_implementation(pattern in "[ab%_\\\\é]{0,8}", text in "[ab%_\\\\é]{0,10}") {
            let compiled = Pattern::new(&pattern);
            let characters: Vec<char> = text.chars().collect();
            prop_assert_eq!(compiled.matches(&text), naive(&compiled.0, &characters), "{} {}", pattern, text);
        }
    }

    #[test]
    fn backtracking_is_not_exponential() {
        let pattern = Pattern::new(&"%a_b".repeat(200));
        let text = "a".repeat(20_000);
        assert!(!pattern.matches(&text));
    }

    #[test]
    fn backslash_escapes_only_wildcards() {
        assert!(Pattern::new("ab\\c").matches("ab\\c"));
        assert!(Pattern::new("100\\%").matches("100%"));
        assert!(!Pattern::new("100\\%").matches("1000"));
        assert!(Pattern::new("a\\").matches("a\\"));
    }
}
