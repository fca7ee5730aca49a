//! Makes the regular expression of a new permission match whole names.
//!
//! A stored pattern is searched for in a name, as in RabbitMQ. The anchors are therefore stored with it, so that it means
//! the same in an export and in release 0.1.4.

use framegate_broker::NamePattern;

use super::change::IdentityError;

/// Returns a pattern for the names that `pattern` matches as a whole. An invalid one is returned as it is, for the
/// error of the change that stores it.
///
/// # Errors
/// The pattern ends in a separator, as `^orders\.` does, so with anchors it would match nothing that its author meant.
pub fn anchored(pattern: &str) -> Result<String, IdentityError> {
    // Anchors could make an invalid pattern valid, as with `a)|(b`.
    if matches!(pattern, "" | ".*") || NamePattern::strict(pattern).is_err() {
        return Ok(pattern.to_owned());
    }
    let is_sequence = is_sequence(pattern);
    let start = match pattern.strip_prefix('^') {
        _ if !is_sequence => format!("^(?:{pattern})"),
        Some(_) => pattern.to_owned(),
        None => format!("^{pattern}"),
    };
    if pattern.trim_end_matches(')').ends_with(['.', '-', '_', ':', '/']) {
        let remedy = format!(
            "it must match a whole name; write '{start}.*$' for the names that start with it, or '{start}$' for that name alone"
        );
        return Err(IdentityError::invalid("pattern", pattern, remedy));
    }
    let has_end = ["$", ".*", ".+"].into_iter().any(|end| ends_with_unescaped(pattern, end));
    Ok(if is_sequence && has_end { start } else { start + "$" })
}

fn ends_with_unescaped(text: &str, end: &str) -> bool {
    text.strip_suffix(end)
        .is_some_and(|rest| (rest.len() - rest.trim_end_matches('\\').len()).is_multiple_of(2))
}

/// Returns whether anchors certainly apply to all of a valid pattern without a group around it: it has neither flags
/// nor alternatives outside parentheses.
fn is_sequence(pattern: &str) -> bool {
    let has_flags = pattern.split("(?").skip(1).any(|rest| !rest.starts_with([':', '=', '!', '<']));
    // These change where a character class ends, or make a leading anchor optional.
    let is_unusual = ["[:", "[]", "[^]", r"\Q", r"\c", "^?", "^*", "^{0", "^{,"]
        .into_iter()
        .any(|text| pattern.contains(text));
    let mut depth = 0;
    let mut chars = pattern.chars();
    let mut is_in_class = false;
    while let Some(c) = chars.next() {
        match c {
            '\\' => _ = chars.next(),
            '[' | ']' => is_in_class = c == '[',
            _ if is_in_class => {}
            '(' => depth += 1,
            ')' => depth -= 1,
            '|' if depth == 0 => return false,
            _ => {}
        }
    }
    !has_flags && !is_unusual
}
