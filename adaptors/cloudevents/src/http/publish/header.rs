//! Parsing of binary-mode headers (CloudEvents HTTP binding, section 3.1.3.2).

use std::borrow::Cow;

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use framegate_frame::names::{DATACONTENTTYPE, ID, SOURCE, SPECVERSION, TYPE};
use percent_encoding::percent_decode_str;

use super::PublishContext;
use crate::codec::Codec;
use crate::event::{AttributeList, Data, Event, EventError, Form, Location, Scalar, Violations};

const PREFIX: &str = "ce-";

/// The type of a body that was published without one.
pub(super) const PLAIN_TYPE: &str = "framegate.plain";

/// Parses an event in binary mode. A body with none of the four required attributes gets [`PLAIN_TYPE`].
pub(super) fn read_binary(context: &PublishContext<'_>, body: Bytes) -> Result<Event, EventError> {
    let PublishContext { codec, headers, settings, .. } = *context;
    let mut violations = Violations::default();
    let mut attributes = AttributeList::new();
    read_attributes(codec, headers, settings.strict_headers, &mut attributes, &mut violations);
    read_content_type(headers, &mut attributes, &mut violations);
    if let Some(event_type) = context.event_type.filter(|_| attributes.get(TYPE).is_none()) {
        attributes.push(TYPE, event_type, Scalar::Text);
    } else if [SPECVERSION, ID, SOURCE, TYPE].iter().all(|name| attributes.get(name).is_none()) {
        attributes.push(TYPE, PLAIN_TYPE, Scalar::Text);
    }
    let data = if body.is_empty() { Data::Absent } else { Data::Binary(body) };
    Event::validate(attributes, data, Form::CompleteOrShort, &header_of, violations)
}

/// Parses the `ce-` headers. A repeated header is an error.
fn read_attributes(
    codec: &Codec,
    headers: &HeaderMap,
    strict: bool,
    attributes: &mut AttributeList,
    violations: &mut Violations,
) {
    for name in headers.keys() {
        let Some(attribute) = name.as_str().strip_prefix(PREFIX) else { continue };
        if attribute == DATACONTENTTYPE {
            codec.counters.ignored_headers.add(1);
            codec.warn_ignored("ce-datacontenttype", "binary mode uses Content-Type");
            continue;
        }
        let mut values = headers.get_all(name).iter();
        let value = values.next().map(|value| decode(value.as_bytes(), strict));
        if values.next().is_some() {
            violations.add(header_of(attribute), "appears more than once");
            continue;
        }
        match value {
            Some(Ok(value)) => attributes.push(attribute, &value, Scalar::Text),
            Some(Err(detail)) => violations.add(header_of(attribute), detail),
            None => {}
        }
    }
}

fn read_content_type(headers: &HeaderMap, attributes: &mut AttributeList, violations: &mut Violations) {
    match headers.get(CONTENT_TYPE).map(|value| std::str::from_utf8(value.as_bytes()).map(str::trim)) {
        None | Some(Ok("")) => {}
        Some(Ok(text)) => attributes.push(DATACONTENTTYPE, text, Scalar::Text),
        Some(Err(_)) => violations.add(header_of(DATACONTENTTYPE), "is not UTF-8"),
    }
}

/// Returns the header that carries an attribute.
pub(crate) fn header_of(attribute: &str) -> Location {
    if attribute == DATACONTENTTYPE {
        return Location::Header(CONTENT_TYPE.as_str().to_owned());
    }
    Location::Header(format!("{PREFIX}{attribute}"))
}

/// Unquotes a header value and then decodes percent escapes once.
///
/// Lenient mode keeps a stray `%` and reads invalid UTF-8 as Latin-1. Strict mode rejects both, as well as
/// characters that should have been escaped.
pub(crate) fn decode(value: &[u8], strict: bool) -> Result<Cow<'_, str>, &'static str> {
    let is_literal = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'%');
    match std::str::from_utf8(value) {
        Ok(text) if value.iter().all(is_literal) => Ok(text.into()),
        _ => decode_escaped(value, strict).map(Cow::Owned),
    }
}

fn decode_escaped(value: &[u8], strict: bool) -> Result<String, &'static str> {
    let unquoted = unquote(value, strict)?;
    let raw = match std::str::from_utf8(&unquoted) {
        Ok(text) => text.to_owned(),
        Err(_) if strict => return Err("is not UTF-8"),
        Err(_) => unquoted.iter().copied().map(char::from).collect(),
    };
    if strict && raw.bytes().any(|byte| !(0x21..=0x7E).contains(&byte) && byte != b' ') {
        return Err("has a character that must be percent-encoded");
    }
    let has_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if strict && !raw.split('%').skip(1).all(has_digits) {
        return Err("has a percent sign without two hex digits");
    }
    String::from_utf8(percent_decode_str(&raw).collect()).map_err(|_| "is not UTF-8 after percent-decoding")
}

/// Returns the content of a quoted string, or any other value unchanged.
fn unquote(value: &[u8], strict: bool) -> Result<Vec<u8>, &'static str> {
    let Some(rest) = value.strip_prefix(b"\"") else { return Ok(value.to_vec()) };
    let Some(inner) = rest.strip_suffix(b"\"") else {
        return if strict { Err("is an unterminated quoted string") } else { Ok(value.to_vec()) };
    };
    let mut content = Vec::with_capacity(inner.len());
    let mut bytes = inner.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => match bytes.next() {
                Some(escaped) => content.push(escaped),
                None if strict => return Err("is an unterminated quoted string"),
                None => return Ok(value.to_vec()),
            },
            b'"' if strict => return Err("has a quote inside a quoted string"),
            b'"' => return Ok(value.to_vec()),
            _ => content.push(byte),
        }
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_matrix() {
        type Decoded = Result<&'static str, ()>;
        let cases: [(&[u8], Decoded, Decoded); 16] = [
            (b"Euro%20%E2%82%AC%20%F0%9F%98%80", Ok("Euro € 😀"), Ok("Euro € 😀")),
            (b"a b", Ok("a b"), Ok("a b")),
            (b"a%20b", Ok("a b"), Ok("a b")),
            (b"%22q%22", Ok("\"q\""), Ok("\"q\"")),
            (b"100%", Ok("100%"), Err(())),
            (b"100%25", Ok("100%"), Ok("100%")),
            (b"%zz", Ok("%zz"), Err(())),
            (b"%4", Ok("%4"), Err(())),
            (b"%e2%82%ac", Ok("€"), Ok("€")),
            ("€".as_bytes(), Ok("€"), Err(())),
            (b"caf\xe9", Ok("café"), Err(())),
            (b"%C0%A0", Err(()), Err(())),
            (b"%41%42", Ok("AB"), Ok("AB")),
            (br#""quoted \" text""#, Ok("quoted \" text"), Ok("quoted \" text")),
            (br#""a%20b\\""#, Ok("a b\\"), Ok("a b\\")),
            (b"\"open", Ok("\"open"), Err(())),
        ];
        for (value, lenient, strict) in cases {
            let input = String::from_utf8_lossy(value);
            assert_eq!(decode(value, false).as_deref().map_err(|_| ()), lenient, "lenient {input}");
            assert_eq!(decode(value, true).as_deref().map_err(|_| ()), strict, "strict {input}");
        }
    }

    #[test]
    fn borrowed_values_equal_decoded_ones() {
        for value in (0..=u16::MAX).map(u16::to_be_bytes) {
            for strict in [false, true] {
                assert_eq!(decode(&value, strict).map(Cow::into_owned), decode_escaped(&value, strict));
            }
        }
    }

    #[test]
    fn decodes_only_once() {
        assert_eq!(decode(b"%2541", false).as_deref(), Ok("%41"));
        assert_eq!(decode(b"\"", false).as_deref(), Ok("\""));
        assert_eq!(decode(b"", true).as_deref(), Ok(""));
    }
}
