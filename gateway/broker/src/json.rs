//! Parses a client's JSON into types that contain a `serde_json::Value`.
//!
//! If an object starts with the key `$serde_json::private::RawValue`, `Value` parses that member's string as JSON in
//! place of the object, with a new depth limit. The result differs from what other parsers see, and nesting such
//! objects overflows the stack. New input with that key is refused, and in data that was already accepted the key is
//! renamed.
//!
//! A `Value` can also take a hundred times the size of its text, so check [`tree_bytes`] before parsing a long one.

use std::borrow::Cow;

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::Value;

const RESERVED: &str = "$serde_json::private::RawValue";
/// The length of `RESERVED` with every character as a Unicode escape.
const ESCAPED_BYTES_MAX: usize = 6 * RESERVED.len();

/// The memory of a parsed filter, header or set of binding arguments, as [`tree_bytes`] estimates it.
pub const TREE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A slot in a vector or map, which may be half empty after it has grown.
const VALUE_BYTES: usize = 2 * size_of::<Value>();
/// A member's key, its hash and the allocation of its text.
const KEY_BYTES: usize = 80;
/// The smallest allocation of an array or object that is not empty.
const CONTAINER_BYTES: usize = 4 * size_of::<Value>() + 64;

/// Like `serde_json::from_slice`, for untrusted text.
///
/// # Errors
/// Fails if [`check`] does, or if the text does not match `T`.
pub fn parse<'a, T: Deserialize<'a>>(text: &'a [u8]) -> serde_json::Result<T> {
    check(text)?;
    serde_json::from_slice(text)
}

/// Checks that a text is safe to parse as a `Value`.
///
/// # Errors
/// Fails if the text contains the reserved key, in any spelling.
pub fn check(text: &[u8]) -> serde_json::Result<()> {
    if reserved_keys(text).next().is_some() {
        return Err(serde_json::Error::custom(format_args!("the key {RESERVED:?} is reserved")));
    }
    Ok(())
}

/// Makes a text safe to parse as a `Value`, by prefixing each reserved key with an underscore.
///
/// Use it for stored data and for messages between nodes, where one client's key must not make the rest unreadable.
/// The key can get there from other formats, such as an AMQP table.
#[must_use]
pub fn sanitize(text: &[u8]) -> Cow<'_, [u8]> {
    let mut sanitized = Vec::new();
    let mut copied = 0;
    for offset in reserved_keys(text) {
        sanitized.extend_from_slice(&text[copied..offset]);
        sanitized.push(b'_');
        copied = offset;
    }
    if sanitized.is_empty() {
        return Cow::Borrowed(text);
    }
    sanitized.extend_from_slice(&text[copied..]);
    Cow::Owned(sanitized)
}

/// Estimates the memory that parsing `text` into a [`Value`] takes, which can be a hundred times its length.
/// It allocates nothing, and does not validate the text.
#[must_use]
pub fn tree_bytes(text: &[u8]) -> usize {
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

/// Returns the offset of the first character of each reserved key.
fn reserved_keys(text: &[u8]) -> impl Iterator<Item = usize> {
    // Most texts have neither byte, and `contains` is much faster than `split`.
    let text: &[u8] = if text.contains(&b'$') || text.contains(&b'\\') { text } else { &[] };
    let mut next = 0;
    text.split(|byte| *byte == b'"').filter_map(move |unquoted| {
        let offset = next;
        next += unquoted.len() + 1;
        (is_reserved(unquoted) && text.get(next..)?.trim_ascii_start().starts_with(b":")).then_some(offset)
    })
}

fn is_reserved(unquoted: &[u8]) -> bool {
    let quote: &[u8] = b"\"";
    (unquoted.starts_with(b"$") || unquoted.starts_with(br"\u0024"))
        && (RESERVED.len()..=ESCAPED_BYTES_MAX).contains(&unquoted.len())
        && serde_json::from_slice::<String>(&[quote, unquoted, quote].concat())
            .is_ok_and(|text| text == RESERVED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserved_key_is_refused_in_any_spelling() {
        for (key, is_accepted) in [
            (RESERVED, false),
            (r"\u0024serde_json::private::RawValue", false),
            (r"$serde_json\u003A:private::RawValu\u0065", false),
            ("$serde_json::private::RawValues", true),
            ("$ref", true),
        ] {
            let text = format!(r#"["\"", {{"{key}": "1"}}]"#);
            assert_eq!(parse::<Value>(text.as_bytes()).is_ok(), is_accepted, "{key}");
        }
    }

    #[test]
    fn sanitizing_renames_keys_and_keeps_values() {
        let text =
            |prefix: &str| format!(r#"{{"{prefix}{RESERVED}" : {{"{prefix}{RESERVED}":"{RESERVED}"}}}}"#);
        assert_eq!(&*sanitize(text("").as_bytes()), text("_").as_bytes());
        assert!(check(text("_").as_bytes()).is_ok());
    }

    #[test]
    fn structure_counts_outside_strings_only() {
        let overhead = |text: &str| tree_bytes(text.as_bytes()) - text.len();
        assert_eq!(overhead(r#""[{,:\",""#), 0);
        assert_eq!(overhead(r#"["\\", [ ], {}]"#), CONTAINER_BYTES + 2 * VALUE_BYTES);
        assert_eq!(overhead(r#"{"a":[0]}"#), 2 * CONTAINER_BYTES + KEY_BYTES);
    }
}
