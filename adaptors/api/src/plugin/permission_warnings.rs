//! Warnings about a permission whose regular expression matches other names than it seems to.
//!
//! A stored permission may match any part of a name, as in RabbitMQ, but one in the configuration must match the whole
//! name. Every suggestion is anchored, so that it means the same in both places.

use super::spelling::{is_built_in, is_slash_filter, with_dots};
use super::warnings::Warnings;

impl Warnings {
    /// Checks the permissions of a user or token. `is_stored` is false for those in the configuration.
    #[doc(hidden)]
    pub fn check_permissions(&mut self, owner: &str, patterns: &[&str], is_stored: bool) {
        for pattern in patterns {
            let body = pattern.trim_start_matches('^').trim_end_matches('$');
            // Flags and look-around change what anchors mean, and a control character must not reach the log.
            if body.is_empty() || body.contains("(?") || body.contains(char::is_control) {
                continue;
            }
            let mistake = wildcards(pattern, body)
                .or_else(|| slashes(body))
                .or_else(|| anchors(pattern, body, is_stored));
            if let Some(mistake) = mistake {
                self.push(format_args!("permission '{pattern}' of {owner:?} {mistake}"));
            }
        }
    }

    /// Checks a topic rule, such as `read tele.{username}.#`.
    #[doc(hidden)]
    pub fn check_topic_rule(&mut self, rule: &str) {
        let Some((_, pattern)) = rule.split_once(' ') else { return };
        self.check_pattern(pattern.trim_ascii());
        // These are the variables of Mosquitto's ACL.
        for (foreign, variable) in [("%u", "{username}"), ("%c", "{client_id}")] {
            if pattern.split(['.', '/']).any(|word| word.trim_ascii() == foreign) {
                let rule = rule.escape_debug();
                self.push(format_args!(
                    "topic rule '{rule}' has {foreign}, which is not a variable here; write {variable}"
                ));
            }
        }
    }
}

/// Finds a topic pattern, such as `orders.#` or `tele/+/state`.
fn wildcards(pattern: &str, body: &str) -> Option<String> {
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
    Some(format!("is read as a regular expression, not as a topic pattern; write '^{intended}$'"))
}

/// Finds a regular expression that separates words with MQTT's slashes, such as `tele/.*`.
fn slashes(body: &str) -> Option<String> {
    let separates_words = body.contains("/.*") || body.matches('/').count() > body.matches(r"\.").count();
    if !separates_words || body.contains("[/]") || body.split(['(', '|', '^']).any(is_built_in) {
        return None;
    }
    let parts = body.split(r"\.").map(|part| part.replace(r"\/", "/").replace('/', r"\."));
    let intended = grouped(&Vec::from_iter(parts).join("/"));
    let rest = if body.ends_with('/') { ".*" } else { "" };
    Some(format!(
        "has slashes, but dots separate the words of a topic; write '^{intended}{rest}$', or [/] for a slash"
    ))
}

/// Finds a missing anchor, as in `^orders`.
fn anchors(pattern: &str, body: &str, is_stored: bool) -> Option<String> {
    let pattern = pattern.trim_matches(['(', ')']);
    let has_start = ["^", ".*", ".+"].into_iter().any(|start| pattern.starts_with(start));
    let has_end = ["$", ".*", ".+"].into_iter().any(|end| pattern.ends_with(end));
    let is_prefix = pattern.ends_with(['.', '-', '_', ':', '/']);
    let effect = match is_stored {
        true if !(has_start && (has_end || is_prefix)) => "also allows longer names that contain a match",
        false if !has_end && (is_prefix || pattern.starts_with('^')) => "must match a whole name",
        _ => return None,
    };
    let body = grouped(body);
    Some(match (has_end, is_prefix) {
        (true, _) => format!("{effect}; write '^{body}$'"),
        (false, true) => format!("{effect}; write '^{body}.*$'"),
        (false, false) => format!(r"{effect}; write '^{body}$', or '^{body}\..*$' for the names below it"),
    })
}

/// Puts alternatives in parentheses, so that anchors apply to all of them.
fn grouped(body: &str) -> String {
    if body.contains('|') { format!("({body})") } else { body.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(pattern: &str, is_stored: bool) -> String {
        let mut warnings = Warnings::default();
        warnings.check_permissions("ann", &[pattern], is_stored);
        warnings.as_slice().concat()
    }

    #[test]
    fn a_misleading_permission_gets_a_replacement_that_has_no_warning() {
        let both = &[true, false][..];
        let stored = &[true][..];
        let configured = &[false][..];
        for (pattern, places, intended) in [
            ("^orders", both, r"^orders\..*$"),
            ("orders.#", both, r"^orders\..*$"),
            ("orders.*", both, r"^orders\.[^.]+$"),
            ("tele/.*", both, r"^tele\..*$"),
            ("tele/+/{username}/#", both, r"^tele\.[^.]+\.{username}\..*$"),
            ("$SYS/#", both, r"^\$SYS\..*$"),
            (r"^spBv1\.0/.*$", both, r"^spBv1/0\..*$"),
            ("a|b", stored, "^(a|b)$"),
            (r"orders\..*", stored, r"^orders\..*$"),
            (r"^orders\.", configured, r"^orders\..*$"),
        ] {
            for is_stored in [true, false] {
                let warning = check(pattern, is_stored);
                assert_eq!(warning.is_empty(), !places.contains(&is_stored), "{pattern}: {warning}");
                assert!(warning.is_empty() || warning.contains(&format!("'{intended}'")), "{warning}");
                assert_eq!(check(intended, is_stored), "");
            }
        }
    }

    #[test]
    fn usual_permissions_have_no_warning() {
        for pattern in ["", "^$", ".*", "^app.*", r"^news\.#$", "^a[/]b$", "^(a|framegate/webhooks/jobs)$"] {
            assert_eq!([check(pattern, true), check(pattern, false)], ["", ""]);
        }
    }
}
