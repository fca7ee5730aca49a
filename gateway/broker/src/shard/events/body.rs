//! Writes the JSON body of a broker event, one field at a time.

use std::io;

use serde::{Serialize, Serializer as _};
use serde_json::Serializer;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};

/// A JSON object under construction.
pub(crate) struct EventBody {
    json: Vec<u8>,
}

impl EventBody {
    pub(super) fn new() -> Self {
        Self { json: vec![b'{'] }
    }

    /// Adds a string, number or boolean, or an option or list of them.
    pub(crate) fn field(&mut self, name: &str, value: impl Serialize) -> &mut Self {
        // Writing these types to a vector cannot fail.
        let _ = value.serialize(&mut self.begin_field(name));
        self
    }

    /// Adds a nested object, keeping the order of its entries.
    pub(super) fn object(&mut self, name: &str, entries: &[(String, String)]) -> &mut Self {
        let _ = self.begin_field(name).collect_map(entries.iter().map(|(key, value)| (key, value)));
        self
    }

    fn begin_field(&mut self, name: &str) -> Serializer<&mut Vec<u8>, UnicodeEscapes> {
        if self.json.len() > 1 {
            self.json.push(b',');
        }
        let _ = serde_json::to_writer(&mut self.json, name);
        self.json.push(b':');
        Serializer::with_formatter(&mut self.json, UnicodeEscapes)
    }

    pub(super) fn finish(mut self) -> String {
        self.json.push(b'}');
        String::from_utf8(self.json).unwrap_or_default()
    }
}

/// Writes every control character as `\u00XX`, which keeps event bodies identical across releases.
struct UnicodeEscapes;

impl Formatter for UnicodeEscapes {
    fn write_char_escape<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        let byte = match escape {
            CharEscape::Backspace => 0x08,
            CharEscape::Tab => b'\t',
            CharEscape::LineFeed => b'\n',
            CharEscape::FormFeed => 0x0c,
            CharEscape::CarriageReturn => b'\r',
            other => return CompactFormatter.write_char_escape(writer, other),
        };
        CompactFormatter.write_char_escape(writer, CharEscape::AsciiControl(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_names_and_values() {
        let mut body = EventBody::new();
        body.field("na\"me", "a\\b\u{1}\n€")
            .field("none", None::<&str>)
            .field("n", 7)
            .field("f", true)
            .field("list", ["a", "\""])
            .object("map", &[("k".into(), "v".into()), ("l".into(), "w".into())]);
        let expected = concat!(
            r#"{"na\"me":"a\\b\u0001\u000a€","none":null,"n":7,"f":true,"#,
            r#""list":["a","\""],"map":{"k":"v","l":"w"}}"#
        );
        assert_eq!(body.finish(), expected);
        assert_eq!(EventBody::new().finish(), "{}");
    }
}
