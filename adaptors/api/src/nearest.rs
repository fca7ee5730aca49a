//! Suggests the valid name for a misspelt one.

/// Returns the name in `known` that `name` was probably meant to be, ignoring case, `-` and `_`.
///
/// A name of fewer than seven letters may differ by one edit, and a longer one by two.
pub fn nearest_name<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let letters = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
    let name = letters(name);
    let edits_max = match name.len() {
        ..=1 => 0,
        2..7 => 1,
        _ => 2,
    };
    let edits = |candidate: &str| {
        let candidate = letters(candidate);
        // The lengths bound the work for a client's name, which may be very long.
        let is_close = candidate.len().abs_diff(name.len()) <= edits_max;
        is_close.then(|| strsim::osa_distance(&name, &candidate)).filter(|edits| *edits <= edits_max)
    };
    let matches = known.into_iter().filter_map(|candidate| Some((edits(candidate)?, candidate)));
    matches.min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        for (name, expected) in [
            ("vhots", Some("vhost")),
            ("if-empty", Some("ifEmpty")),
            ("IF_EMPTY", Some("ifEmpty")),
            ("timeout", Some("timeoutMs")),
            ("host_name", None),
            ("_", None),
            ("t", None),
        ] {
            assert_eq!(nearest_name(name, ["vhost", "ifEmpty", "timeoutMs", "to"]), expected, "{name}");
        }
    }
}
