//! Finds the routing key that a publisher probably meant.

use crate::topology::pattern_matches;
use crate::types::name::Name;

/// Returns a key that is spelt almost like `key`, and that matches one of the `patterns` which `key` does not match.
pub(super) fn similar_key(key: &str, patterns: &[Name]) -> Option<String> {
    // MQTT writes the separator as a slash.
    let dotted = key.replace('/', ".");
    let correct = |pattern: &Name| {
        if !pattern.contains(['*', '#']) && is_similar(&dotted, pattern) {
            return Some(pattern.to_string());
        }
        let respell = |word| {
            let is_known = pattern.split('.').any(|known| known == word);
            pattern.split('.').find(|known| !is_known && is_similar(word, known)).unwrap_or(word)
        };
        let corrected = Vec::from_iter(dotted.split('.').map(respell)).join(".");
        pattern_matches(pattern, &corrected).then_some(corrected)
    };
    patterns.iter().filter(|pattern| !pattern_matches(pattern, key)).find_map(correct)
}

/// Returns whether two names differ only in case, or by one slip: a wrong, missing or extra letter, or two swapped ones.
/// A different digit is no slip, because it usually names another object.
fn is_similar(given: &str, known: &str) -> bool {
    let [given, known] = [given, known].map(|text| Vec::from_iter(text.to_lowercase().chars()));
    let common = |pairs: &mut dyn Iterator<Item = (&char, &char)>| pairs.take_while(|(a, b)| a == b).count();
    let start = common(&mut given.iter().zip(&known));
    let end = common(&mut given[start..].iter().rev().zip(known[start..].iter().rev()));
    let rests = [&given, &known].map(|name| &name[start..name.len() - end]);
    match rests {
        [[], []] => true,
        _ if start + end < 2 || rests.concat().iter().any(char::is_ascii_digit) => false,
        [[] | [_], [] | [_]] => true,
        [[a, b], [c, d]] => a == d && b == c,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_a_key_that_differs_by_a_slip() {
        for (key, pattern, expected) in [
            ("orders.paid", "order.paid", Some("order.paid")),
            ("eror", "error", Some("error")),
            ("Error", "error", Some("error")),
            ("order.piad", "order.paid", Some("order.paid")),
            ("order_paid", "order.paid", Some("order.paid")),
            ("orders.eu.paid", "order.#", Some("order.eu.paid")),
            ("sensor.7.temps", "sensors.*.temp", Some("sensors.7.temp")),
            ("sensors/7/temp", "sensors.*.temp", Some("sensors.7.temp")),
            ("order.paid", "order.*", None),
            ("room.1", "room.2", None),
            ("a", "b", None),
            ("", "*", None),
            ("invoice.paid", "order.paid", None),
        ] {
            assert_eq!(similar_key(key, &[Name::from_static(pattern)]).as_deref(), expected, "{key}");
        }
    }
}
