//! The warning about a permission that is written as a topic pattern, although it is a regular expression.

use super::spelling::{is_slash_filter, with_dots};
use super::warnings::Warnings;

impl Warnings {
    /// Checks the permissions of a user or token.
    pub fn check_permissions(&mut self, owner: &str, patterns: &[&str]) {
        // A control character must not reach the log.
        for pattern in patterns.iter().filter(|pattern| !pattern.contains(char::is_control)) {
            if let Some(intended) = as_topic_pattern(pattern) {
                self.push(format_args!(
                    "permission '{pattern}' of {owner:?} is read as a regular expression, not as a topic pattern; use a \
                     scope, or write '{intended}'"
                ));
            }
        }
    }
}

/// Returns the regular expression for a topic pattern, such as `orders.#` or `tele/+/state`.
fn as_topic_pattern(pattern: &str) -> Option<String> {
    let body = pattern.trim_start_matches('^').trim_end_matches('$');
    let topic = if is_slash_filter(body) { with_dots(body) } else { body.to_owned() };
    let is_word = |word: &str| {
        matches!(word, "*" | "#") || word.ends_with(|last: char| last.is_alphanumeric() || last == '}')
    };
    // With an anchor, `orders.*` is meant as a regular expression.
    let has_wildcard = topic.split('.').any(|word| word == "#" || (word == "*" && pattern == body));
    if body.contains(['\\', '(', '[', '|']) || !has_wildcard || !topic.split('.').all(is_word) {
        return None;
    }
    let words = topic.split('.').map(|word| match word {
        "#" => ".*",
        "*" => "[^.]+",
        word => word,
    });
    let intended = Vec::from_iter(words).join(r"\.").replace('$', r"\$");
    Some(format!("^{intended}$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_pattern_gets_a_replacement() {
        for (pattern, intended) in [
            ("orders.#", r"^orders\..*$"),
            ("orders.*", r"^orders\.[^.]+$"),
            ("tele/+/{username}/#", r"^tele\.[^.]+\.{username}\..*$"),
            ("$SYS/#", r"^\$SYS\..*$"),
        ] {
            assert_eq!(as_topic_pattern(pattern).as_deref(), Some(intended));
            assert_eq!(as_topic_pattern(intended), None);
        }
        for pattern in ["", "^$", ".*", "orders", "^app.*", r"^news\.#$", "^(a|framegate/webhooks/jobs)$"] {
            assert_eq!(as_topic_pattern(pattern), None, "{pattern}");
        }
    }
}
