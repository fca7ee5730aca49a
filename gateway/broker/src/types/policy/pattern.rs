//! Recognizes a topic pattern that was written in place of a policy's regular expression.

/// Returns the regular expression that was meant, if `pattern` has the wildcards of a topic pattern (`audit.#`), of
/// MQTT (`tele/+/state`) or of NATS (`audit.>`).
///
/// `audit.*` and `audit.+` are left alone: they are usual regular expressions, and match the intended names.
pub(super) fn intended_regex(pattern: &str) -> Option<String> {
    let body = pattern.trim_start_matches('^').trim_end_matches('$');
    let has_levels = body.contains('/') && body.split('/').any(|level| matches!(level, "+" | "#"));
    // A dot in an MQTT level is a slash in the topic's name.
    let to_word = |level: &str| level.replace('.', "/");
    let dotted = match has_levels {
        true => Vec::from_iter(body.split('/').map(to_word)).join("."),
        false => body.replace(r"\.", "."),
    };
    // No regular expression starts with a quantifier.
    let mut is_topic_pattern = has_levels || body.starts_with(['*', '+']);
    let mut alternatives = Vec::new();
    for alternative in dotted.split('|') {
        let words = alternative.split('.').map(|word| match word.trim_matches(['(', ')', '^', '$']) {
            wildcard @ ("#" | ">") => {
                is_topic_pattern = true;
                word.replace(wildcard, ".*")
            }
            wildcard @ ("*" | "+") => word.replace(wildcard, "[^.]+"),
            _ if word.starts_with('$') => format!(r"\{word}"),
            _ if word.starts_with('*') => format!(".{word}"),
            _ => word.to_owned(),
        });
        alternatives.push(Vec::from_iter(words).join(r"\."));
    }
    let regex = alternatives.join("|");
    is_topic_pattern
        .then(|| if alternatives.len() > 1 { format!("^({regex})$") } else { format!("^{regex}$") })
}
