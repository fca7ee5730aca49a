//! Validation and classification of media types.

/// How the JSON format represents data of a media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MediaClass {
    /// `*/json` or `*/*+json`, embedded as a JSON value.
    Json,
    /// UTF-8 text, written as a JSON string.
    Text,
    /// Transcoded to JSON if that is lossless.
    MessagePack,
    /// Written as base64. This includes text in other character sets.
    Binary,
}

/// Classifies a media type, ignoring case and all parameters except `charset`.
pub(crate) fn classify(media_type: &str) -> MediaClass {
    let (essence, parameters) = split(media_type);
    let Some((kind, subtype)) = essence.split_once('/') else { return MediaClass::Binary };
    let is = |name: &str| subtype.eq_ignore_ascii_case(name);
    let has_suffix = |suffix: &str| {
        subtype
            .len()
            .checked_sub(suffix.len())
            .and_then(|at| subtype.get(at..))
            .is_some_and(|tail| tail.eq_ignore_ascii_case(suffix))
    };
    if is("json") || has_suffix("+json") {
        return MediaClass::Json;
    }
    if is("msgpack") || is("x-msgpack") || is("vnd.msgpack") {
        return MediaClass::MessagePack;
    }
    let textual = kind.eq_ignore_ascii_case("text")
        || is("xml")
        || has_suffix("+xml")
        || is("x-www-form-urlencoded")
        || is("javascript")
        || is("ecmascript")
        || is("yaml")
        || is("x-yaml")
        || has_suffix("+yaml");
    if textual && is_utf8(parameters) { MediaClass::Text } else { MediaClass::Binary }
}

/// Checks the `type/subtype` syntax of RFC 2045. Parameters are not checked.
pub(crate) fn check(media_type: &str) -> Result<(), &'static str> {
    let (essence, _) = split(media_type);
    let token = |part: &str| !part.is_empty() && part.bytes().all(is_token_byte);
    match essence.split_once('/') {
        Some((kind, subtype)) if token(kind) && token(subtype) => Ok(()),
        _ => Err("is not a media type"),
    }
}

/// Splits a media type into `type/subtype` and its parameters.
pub(crate) fn split(media_type: &str) -> (&str, &str) {
    let (essence, parameters) = media_type.split_once(';').unwrap_or((media_type, ""));
    (essence.trim(), parameters)
}

fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`{|}~".contains(&byte)
}

/// Returns whether the charset is absent or compatible with UTF-8.
fn is_utf8(parameters: &str) -> bool {
    parameters.split(';').all(|parameter| match parameter.split_once('=') {
        Some((name, value)) if name.trim().eq_ignore_ascii_case("charset") => {
            let value = value.trim().trim_matches('"');
            ["utf-8", "utf8", "us-ascii", "ascii"].iter().any(|name| value.eq_ignore_ascii_case(name))
        }
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_by_type_suffix_and_charset() {
        let cases = [
            ("application/json", MediaClass::Json),
            ("TEXT/JSON; charset=utf-8", MediaClass::Json),
            ("application/vnd.x+JSON;v=1", MediaClass::Json),
            ("application/jsonlines", MediaClass::Binary),
            ("text/plain", MediaClass::Text),
            ("text/plain; charset=\"UTF-8\"", MediaClass::Text),
            ("text/plain; charset=us-ascii", MediaClass::Text),
            ("text/plain; charset=latin-1", MediaClass::Binary),
            ("application/xml", MediaClass::Text),
            ("image/svg+xml", MediaClass::Text),
            ("application/x-www-form-urlencoded", MediaClass::Text),
            ("application/msgpack", MediaClass::MessagePack),
            ("application/octet-stream", MediaClass::Binary),
            ("json", MediaClass::Binary),
            ("", MediaClass::Binary),
        ];
        for (media_type, class) in cases {
            assert_eq!(classify(media_type), class, "{media_type}");
        }
    }

    #[test]
    fn requires_type_and_subtype() {
        for valid in ["a/b", "application/x+json; charset=utf-8", "text/plain;"] {
            assert_eq!(check(valid), Ok(()), "{valid}");
        }
        for invalid in ["", "text", "/", "a/", "/b", "a b/c", "a/b/c", "ä/b"] {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }
}
