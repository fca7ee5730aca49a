//! Protocol versions and their detection.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An A2A protocol version. Version 0.2 is treated as a subset of 0.3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Version {
    #[serde(rename = "0.3")]
    V03,
    #[serde(rename = "1.0")]
    V1,
}

impl Version {
    pub(crate) fn as_str(self) -> &'static str {
        if self == Self::V1 { "1.0" } else { "0.3" }
    }

    /// Parses a version from a header or a card, ignoring the patch number.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.trim().split('.');
        match (numbers.next()?, numbers.next()?) {
            ("1", "0") => Some(Self::V1),
            ("0", "2" | "3") => Some(Self::V03),
            _ => None,
        }
    }

    /// Whether the `A2A-Version` header is absent or names this version.
    pub(crate) fn matches_header(self, header: Option<&str>) -> bool {
        match header.map(str::trim).filter(|text| !text.is_empty()) {
            Some(text) => Self::parse(text) == Some(self),
            None => true,
        }
    }

    /// Detects the version of a result or an event. Only 0.3 objects have a `kind`.
    pub(crate) fn of(object: &Value) -> Self {
        if object.get("kind").is_some() { Self::V03 } else { Self::V1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_header_is_optional_but_must_match() {
        for (header, is_v1, is_v03) in [
            (None, true, true),
            (Some(""), true, true),
            (Some("1.0"), true, false),
            (Some("0.3"), false, true),
            (Some("0.3.0"), false, true),
            (Some("9.9"), false, false),
            (Some("x"), false, false),
        ] {
            assert_eq!(
                (Version::V1.matches_header(header), Version::V03.matches_header(header)),
                (is_v1, is_v03),
                "{header:?}"
            );
        }
    }
}
