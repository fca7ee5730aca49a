//! Renders binary payloads as JSON for the console.

use serde_json::Value;

use super::table;
use crate::payload::{MediaClass, essence};

/// A possibly lossy JSON rendering for a media type. Pass it to [`Protocol::readable`](crate::Protocol::readable).
pub struct ReadablePlugin {
    /// The media type in lower case, without parameters.
    pub media_type: &'static str,
    /// Returns `None` if the data is invalid.
    pub read: fn(&[u8]) -> Option<Value>,
}

/// Returns `data` as JSON if it is JSON already or a plugin supports its media type.
#[must_use]
pub fn readable(media_type: &str, data: &[u8]) -> Option<Value> {
    let essence = essence(media_type).to_ascii_lowercase();
    if MediaClass::of(&essence) == MediaClass::Json {
        return framegate_broker::json::parse(data).ok();
    }
    let mut plugins = table::linked().flat_map(|protocol| protocol.readable);
    (plugins.find(|plugin| plugin.media_type == essence)?.read)(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LENGTH: ReadablePlugin = ReadablePlugin {
        media_type: "application/x-length",
        read: |data| (!data.is_empty()).then(|| data.len().into()),
    };

    inventory::submit! { crate::Protocol::new("length", &[]).readable(&[LENGTH]) }

    #[test]
    fn data_is_read_by_its_media_type() {
        assert_eq!(readable("application/json; charset=utf-8", b"[1]"), Some(serde_json::json!([1])));
        assert_eq!(readable("Application/X-Length", b"abc"), Some(3.into()));
        assert_eq!(readable("application/x-length", b""), None);
        assert_eq!(readable("text/plain", b"1"), None);
    }
}
