//! Reads and writes JSON without building a value tree, so that client text is preserved.

use std::borrow::Cow;
use std::fmt;

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::internal::{JsonScanner, JsonText};
pub(crate) use framegate_adaptor_api::internal::{
    compact_json as compact, put_decimal, put_json_string as put_text,
};
use framegate_adaptor_api::msgpack::replace_lone_surrogates;
use serde::Serialize;
use serde::de::{Deserializer as _, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonType {
    Null,
    Bool,
    Number,
    Text,
    Array,
    Object,
}

/// Returns the type of a valid JSON value that has no leading whitespace.
pub(crate) fn type_of(raw: &str) -> JsonType {
    match raw.as_bytes().first() {
        Some(b'{') => JsonType::Object,
        Some(b'[') => JsonType::Array,
        Some(b'"') => JsonType::Text,
        Some(b't' | b'f') => JsonType::Bool,
        Some(b'n') => JsonType::Null,
        _ => JsonType::Number,
    }
}

pub(crate) fn is_valid(text: &str) -> bool {
    JsonText::parse(text).is_some()
}

/// Calls `visit` with the name and trimmed raw value of each member, in order.
///
/// # Errors
/// Fails if `text` is not a JSON object.
pub(crate) fn members<'a>(
    text: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str),
) -> Result<(), serde_json::Error> {
    let mut scanner = JsonScanner::new(text);
    let object = scanner.object(|scanner, name| scanner.value().map(|value| visit(name, value.text)));
    object.and_then(|_| scanner.end()).ok_or_else(|| object_error(text))
}

/// Describes why the scanner has refused `text` as an object.
#[cold]
pub(crate) fn object_error(text: &str) -> serde_json::Error {
    struct Members;

    impl<'de> Visitor<'de> for Members {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            while map.next_entry::<String, &'de RawValue>()?.is_some() {}
            Ok(())
        }
    }

    let mut deserializer = serde_json::Deserializer::from_str(text);
    let result = deserializer.deserialize_map(Members).and_then(|()| deserializer.end());
    result.err().unwrap_or_else(|| serde_json::Error::custom("expected an object"))
}

/// Unquotes a JSON string, borrowing if it has no escapes. Returns `None` for other types and for unpaired
/// surrogates.
pub(crate) fn text(raw: &str) -> Option<Cow<'_, str>> {
    let inner = raw.strip_prefix('"')?.strip_suffix('"')?;
    if memchr::memchr(b'\\', inner.as_bytes()).is_some() {
        return serde_json::from_str::<String>(raw).ok().map(Cow::Owned);
    }
    Some(Cow::Borrowed(inner))
}

/// Like [`text`], but replaces unpaired surrogates with U+FFFD. Only for message content, never for names.
pub(crate) fn text_lossy(raw: &str) -> Option<Cow<'_, str>> {
    text(raw)
        .or_else(|| serde_json::from_slice(&replace_lone_surrogates(raw.as_bytes())).ok().map(Cow::Owned))
}

/// Parses an integer. A fraction or exponent is accepted if the value is integral.
pub(crate) fn integer(raw: &str) -> Option<i64> {
    if type_of(raw) != JsonType::Number {
        return None;
    }
    raw.parse().ok().or_else(|| {
        let value: f64 = raw.parse().ok()?;
        // Above 2^53, a float cannot represent every integer.
        (value.fract() == 0.0 && value.abs() <= 9_007_199_254_740_992.0).then_some(value as i64)
    })
}

/// Appends `value` as compact JSON.
pub(crate) fn put(buffer: &mut BytesMut, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(buffer.writer(), value).expect("keys are strings and the buffer grows");
}

/// Writes an object that mixes serialized values with raw JSON.
///
/// Embedding the raw parts as `RawValue` would parse them a second time.
pub(crate) struct Object<'b> {
    buffer: &'b mut BytesMut,
    first: bool,
}

impl<'b> Object<'b> {
    pub(crate) fn begin(buffer: &'b mut BytesMut) -> Self {
        buffer.extend_from_slice(b"{");
        Self { buffer, first: true }
    }

    /// Continues an object that already has a member.
    pub(crate) fn resume(buffer: &'b mut BytesMut) -> Self {
        Self { buffer, first: false }
    }

    /// Writes a member name and returns the buffer for its value.
    pub(crate) fn name(&mut self, name: &str) -> &mut BytesMut {
        if !std::mem::take(&mut self.first) {
            self.buffer.extend_from_slice(b",");
        }
        put_text(self.buffer, name);
        self.buffer.extend_from_slice(b":");
        self.buffer
    }

    pub(crate) fn field(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        put(self.name(name), value);
    }

    /// Appends a string member whose name needs no escapes. It is faster than [`Self::field`].
    #[inline(always)]
    pub(crate) fn text(&mut self, name: &'static str, value: &str) {
        put_text(self.plain_name(name), value);
    }

    /// Like [`Self::name`], for a name that needs no escapes.
    #[inline(always)]
    pub(crate) fn plain_name(&mut self, name: &'static str) -> &mut BytesMut {
        if std::mem::take(&mut self.first) {
            self.buffer.extend_from_slice(b"\"");
        } else {
            self.buffer.extend_from_slice(b",\"");
        }
        self.buffer.extend_from_slice(name.as_bytes());
        self.buffer.extend_from_slice(b"\":");
        self.buffer
    }

    /// Appends a member whose value is already JSON.
    pub(crate) fn raw(&mut self, name: &str, value: &str) {
        self.name(name).put_slice(value.as_bytes());
    }

    pub(crate) fn end(self) {
        self.buffer.extend_from_slice(b"}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_borrows_and_rejects_unpaired_surrogates() {
        assert!(matches!(text("\"caf\u{e9}\""), Some(Cow::Borrowed("caf\u{e9}"))));
        assert_eq!(text("\"a\\u00e9\\n\"").as_deref(), Some("a\u{e9}\n"));
        assert_eq!(text("\"\\ud800\""), None);
        assert_eq!(text("12"), None);
    }

    #[test]
    fn integer_accepts_only_exact_values() {
        assert_eq!(integer("12"), Some(12));
        assert_eq!(integer("-3"), Some(-3));
        assert_eq!(integer("1e3"), Some(1000));
        for raw in ["1.5", "1e300", "\"1\"", "true", "99999999999999999999"] {
            assert_eq!(integer(raw), None, "{raw}");
        }
    }

    #[test]
    fn members_are_visited_in_order_with_raw_values() {
        let mut seen = Vec::new();
        members(r#" {"a": [1, 2] ,"\u0062":"x"} "#, |name, value| seen.push((name.into_owned(), value)))
            .unwrap();
        assert_eq!(seen, [("a".to_owned(), "[1, 2]"), ("b".to_owned(), "\"x\"")]);
        assert!(members("[1]", |_, _| ()).is_err());
        assert!(members("{} x", |_, _| ()).is_err());
    }
}
