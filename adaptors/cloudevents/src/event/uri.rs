//! Lenient URI validation: the characters of RFC 3986 and well-formed percent escapes.
//!
//! Non-ASCII characters (IRIs) are accepted because real producers send them.

/// Checks a URI reference (RFC 3986 section 4.1), absolute or relative.
pub(crate) fn check_reference(text: &str) -> Result<(), &'static str> {
    if text.is_empty() {
        return Err("is empty");
    }
    let bytes = text.as_bytes();
    for (at, &byte) in bytes.iter().enumerate() {
        match byte {
            b'%' => {
                let escaped =
                    bytes.get(at + 1..at + 3).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
                if !escaped {
                    return Err("has a percent sign without two hex digits");
                }
            }
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' => {}
            b'-' | b'.' | b'_' | b'~' | b':' | b'/' | b'?' | b'#' | b'[' | b']' | b'@' => {}
            b'!' | b'$' | b'&' | b'\'' | b'(' | b')' | b'*' | b'+' | b',' | b';' | b'=' => {}
            0x80.. => {}
            _ => return Err("contains a character that is not allowed in a URI"),
        }
    }
    Ok(())
}

/// Checks that a URI has a scheme followed by a non-empty remainder.
pub(crate) fn check_absolute(text: &str) -> Result<(), &'static str> {
    check_reference(text)?;
    let (scheme, rest) = text.split_once(':').ok_or("is not an absolute URI")?;
    let mut letters = scheme.bytes();
    let has_scheme = letters.next().is_some_and(|first| first.is_ascii_alphabetic())
        && letters.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'));
    if !has_scheme || rest.is_empty() {
        return Err("is not an absolute URI");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_uri_references_and_iris() {
        for text in
            ["/a/b", "urn:x", "1-555-123", "https://e.org/a?b=c#d", "mailto:a@b", "a%20b", "#f", "//h/p"]
        {
            assert_eq!(check_reference(text), Ok(()), "{text}");
        }
        assert_eq!(check_reference("/straße"), Ok(()));
    }

    #[test]
    fn rejects_malformed_references() {
        for text in ["", "a b", "%", "%4", "%zz", "<x>", "a\"b", "a\\b", "{x}", "a|b", "a^b", "a`b"] {
            assert!(check_reference(text).is_err(), "{text}");
        }
    }

    #[test]
    fn absolute_uri_requires_a_scheme() {
        for text in ["urn:x", "https://e.org", "a+b.c-1:y"] {
            assert!(check_absolute(text).is_ok(), "{text}");
        }
        for text in ["/a", "a", "1a:b", ":b", "urn:", "a/b:c"] {
            assert!(check_absolute(text).is_err(), "{text}");
        }
    }
}
