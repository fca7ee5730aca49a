//! Estimates the memory of a JSON tree without building it.

use serde_json::Value;

/// A slot in a vector or map, which may be half empty after it has grown.
const VALUE_BYTES: usize = 2 * size_of::<Value>();
/// A member's key, its hash and the allocation of its text.
const KEY_BYTES: usize = 80;
/// The smallest allocation of an array or object that is not empty.
const CONTAINER_BYTES: usize = 4 * size_of::<Value>() + 64;

/// Estimates the memory that parsing `text` into a [`Value`] takes, which can be a hundred times its length.
/// It allocates nothing, and does not validate the text.
#[must_use]
pub fn json_tree_bytes(text: &[u8]) -> usize {
    let mut total = text.len();
    let mut in_string = false;
    let mut is_escaped = false;
    let mut has_opened = false;
    for &byte in text {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
        } else if !byte.is_ascii_whitespace() {
            if has_opened && !matches!(byte, b']' | b'}') {
                total += CONTAINER_BYTES;
            }
            has_opened = matches!(byte, b'[' | b'{');
            match byte {
                b'"' => in_string = true,
                b',' => total += VALUE_BYTES,
                b':' => total += KEY_BYTES,
                _ => {}
            }
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structure_counts_outside_strings_only() {
        let overhead = |text: &str| json_tree_bytes(text.as_bytes()) - text.len();
        assert_eq!(overhead(r#""[{,:\",""#), 0);
        assert_eq!(overhead(r#"["\\", [ ], {}]"#), CONTAINER_BYTES + 2 * VALUE_BYTES);
        assert_eq!(overhead(r#"{"a":[0]}"#), 2 * CONTAINER_BYTES + KEY_BYTES);
    }
}
