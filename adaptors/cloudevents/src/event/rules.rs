//! Validation of attribute names and values (CloudEvents 1.0.2, "Context Attributes" and "Type System").

use framegate_frame::names::{DATACONTENTTYPE, DATASCHEMA, ID, SOURCE, SPECVERSION, SUBJECT, TIME, TYPE};

use super::{media, time, uri};

pub(crate) const VERSION: &str = "1.0";

/// The required attributes, in canonical order.
pub(crate) const REQUIRED: [&str; 4] = [SPECVERSION, ID, SOURCE, TYPE];

/// Checks an attribute name. The specification's limit of 20 characters is only a recommendation.
pub(crate) fn check_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() {
        return Err("has no name");
    }
    if !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
        return Err("is not a legal attribute name: only lower-case letters and digits are allowed");
    }
    if name == "data" {
        return Err("is not a legal attribute name");
    }
    Ok(())
}

/// Checks a value in its canonical string form.
pub(crate) fn check_value(name: &str, value: &str) -> Result<(), &'static str> {
    check_char_rules(value)?;
    let is_context =
        matches!(name, SPECVERSION | ID | SOURCE | TYPE | DATACONTENTTYPE | DATASCHEMA | SUBJECT | TIME);
    if is_context && value.is_empty() {
        return Err("is empty");
    }
    match name {
        SPECVERSION if value != VERSION => Err("is not 1.0"),
        SOURCE => uri::check_reference(value),
        DATASCHEMA => uri::check_absolute(value),
        DATACONTENTTYPE => media::check(value),
        TIME => time::check(value),
        _ => Ok(()),
    }
}

/// Rejects control characters and noncharacters. A `str` cannot contain lone surrogates.
pub(crate) fn check_char_rules(value: &str) -> Result<(), &'static str> {
    // Without an early exit, the compiler checks many bytes at once.
    if value.bytes().fold(true, |is_printable, byte| is_printable & matches!(byte, b' '..=b'~')) {
        return Ok(());
    }
    for character in value.chars() {
        let code = u32::from(character);
        if code < 0x20 || (0x7F..=0x9F).contains(&code) {
            return Err("has a control character");
        }
        if (0xFDD0..=0xFDEF).contains(&code) || code & 0xFFFE == 0xFFFE {
            return Err("has a Unicode noncharacter");
        }
    }
    Ok(())
}

/// Returns the canonical form of a 32-bit JSON integer without a fraction or exponent.
pub(crate) fn integer_text(json: &str) -> Option<String> {
    json.parse::<i32>().ok().filter(|_| !json.starts_with('+')).map(|value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_lower_case_letters_and_digits_of_any_length() {
        for name in ["a", "0", "comexample1", "averyveryverylongattributename", "id"] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", "A", "aB", "a_b", "a-b", "a.b", "ä", "data", "data_base64", "~x", "a b"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn strings_exclude_control_characters_and_noncharacters() {
        for valid in ["", " ", "~", "\u{a0}", "€", "😀", "\u{fdcf}", "\u{fdf0}", "\u{fffd}"] {
            assert_eq!(check_char_rules(valid), Ok(()), "{valid:?}");
        }
        for invalid in
            ["\0", "\n", "\u{1f}", "\u{7f}", "\u{9f}", "\u{fdd0}", "\u{fdef}", "\u{fffe}", "\u{1ffff}"]
        {
            assert!(check_char_rules(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn integers_have_32_bits_and_no_fraction() {
        assert_eq!(integer_text("5").as_deref(), Some("5"));
        assert_eq!(integer_text("-2147483648").as_deref(), Some("-2147483648"));
        assert_eq!(integer_text("2147483647").as_deref(), Some("2147483647"));
        for invalid in ["2147483648", "-2147483649", "1.0", "1e3", "", "+1", "true"] {
            assert_eq!(integer_text(invalid), None, "{invalid}");
        }
    }
}
