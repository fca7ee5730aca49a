//! Converts between message parts and bytes with a media type.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::payload::{MediaClass, essence, has_media_prefix};
use serde_json::Value;

use crate::document;

/// The content of a message part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) media_type: String,
    pub(crate) content: Vec<u8>,
}

/// Extracts the content of a 1.0 part. Returns `None` for a file reference or an invalid part.
pub(crate) fn read_part(part: &Value) -> Option<Part> {
    let declared = part.get("mediaType").and_then(Value::as_str);
    let build =
        |media_type: &str, content| Part { media_type: declared.unwrap_or(media_type).to_owned(), content };
    if let Some(text) = part.get("text").and_then(Value::as_str) {
        return Some(build("text/plain", text.as_bytes().to_vec()));
    }
    if let Some(raw) = part.get("raw").and_then(Value::as_str) {
        return STANDARD.decode(raw).ok().map(|content| build("application/octet-stream", content));
    }
    part.get("data").map(|data| build("application/json", document::to_string(data).into_bytes()))
}

impl Part {
    /// Returns the content if it is sent as a text part.
    pub(crate) fn text(&self) -> Option<&str> {
        let is_text = has_media_prefix(&self.media_type, "text/") && !is_json(&self.media_type);
        is_text.then(|| std::str::from_utf8(&self.content).ok()).flatten()
    }

    /// Converts the content to a 1.0 part.
    pub(crate) fn value(&self) -> Value {
        Self::encode(&self.media_type, &self.content)
    }

    /// Builds a 1.0 part: `text` for text, `data` for JSON and `raw` for anything else.
    pub(crate) fn encode(media_type: &str, content: &[u8]) -> Value {
        let mut part = serde_json::Map::new();
        if let Some(data) = is_json(media_type).then(|| document::parse_payload(content).ok()).flatten() {
            part.insert("data".to_owned(), data);
        } else if let Some(text) =
            std::str::from_utf8(content).ok().filter(|_| has_media_prefix(media_type, "text/"))
        {
            part.insert("text".to_owned(), text.into());
        } else {
            part.insert("raw".to_owned(), STANDARD.encode(content).into());
        }
        part.insert("mediaType".to_owned(), media_type.into());
        Value::Object(part)
    }
}

fn is_json(media_type: &str) -> bool {
    // A single line of `application/x-ndjson` is a data part too.
    MediaClass::of(media_type) == MediaClass::Json
        || essence(media_type).to_ascii_lowercase().ends_with("json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_round_trips() {
        for (media_type, content) in [
            ("text/plain", "a \u{20ac}\n".as_bytes()),
            ("application/json", br#"{"n":12}"#),
            ("application/octet-stream", &[0, 0xff]),
            ("text/plain", &[0xff]),
        ] {
            let part = read_part(&Part::encode(media_type, content)).unwrap();
            assert_eq!((part.media_type.as_str(), part.content.as_slice()), (media_type, content));
        }
        assert_eq!(read_part(&serde_json::json!({"url": "https://a.example"})), None);
    }
}
