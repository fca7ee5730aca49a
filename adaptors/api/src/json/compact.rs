//! JSON payloads held as text. A `serde_json::Value` tree can take 60 times the size of its text.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// Any JSON value, formatted as `Value::to_string` would format it. The default is `null`.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(transparent)]
pub struct CompactJson(Box<RawValue>);

impl CompactJson {
    /// Parses `text` as JSON, or wraps it in a JSON string if it is not valid JSON.
    #[must_use]
    pub fn parse_or_quote(text: &str) -> Self {
        serde_json::from_str(text)
            .or_else(|_| serde_json::value::to_raw_value(text).map(Self))
            .unwrap_or_default()
    }

    /// The JSON text, which contains no line breaks.
    #[must_use]
    pub fn get(&self) -> &str {
        self.0.get()
    }
}

impl PartialEq for CompactJson {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl From<CompactJson> for String {
    fn from(json: CompactJson) -> Self {
        Box::<str>::from(json.0).into()
    }
}

impl<'de> Deserialize<'de> for CompactJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let source = serde_transcode::Transcoder::new(deserializer);
        serde_json::value::to_raw_value(&source).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_like_a_value() {
        let text = "{ \"b\": [1.50, -2, 1e3, null, true],\n \"a\": \"\\u00e9\\n\" }";
        let tree: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(CompactJson::parse_or_quote(text).get(), tree.to_string());
        assert_eq!(CompactJson::parse_or_quote("[1,").get(), "\"[1,\"");
    }

    #[test]
    fn refuses_deep_nesting() {
        let error = serde_json::from_str::<CompactJson>(&"[".repeat(100_000)).unwrap_err();
        assert!(error.to_string().starts_with("recursion limit exceeded"), "{error}");
    }
}
