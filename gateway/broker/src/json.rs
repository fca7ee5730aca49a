//! Parses a client's JSON into types that contain a `serde_json::Value`.
//!
//! If an object starts with the key `$serde_json::private::RawValue`, `Value` parses that member's string as JSON in
//! place of the object, with a new depth limit. The result differs from what other parsers see, and nesting such
//! objects overflows the stack.

use serde::Deserialize;
use serde::de::Error as _;

const RESERVED: &str = "$serde_json::private::RawValue";
/// The length of `RESERVED` with every character as a Unicode escape.
const ESCAPED_BYTES_MAX: usize = 6 * RESERVED.len();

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
/// Fails if the text contains the reserved string, in any spelling.
pub fn check(text: &[u8]) -> serde_json::Result<()> {
    if text.split(|byte| *byte == b'"').any(is_reserved) {
        return Err(serde_json::Error::custom(format_args!("the string {RESERVED:?} is reserved")));
    }
    Ok(())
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
            assert_eq!(parse::<serde_json::Value>(text.as_bytes()).is_ok(), is_accepted, "{key}");
        }
    }
}
