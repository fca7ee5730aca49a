//! Detects the media type of a packet.

use framegate_adaptor_api::serde::de::IgnoredAny;
use framegate_adaptor_api::serde_json;

pub(crate) const JSON: &str = "application/json";

/// Returns a type under which every protocol delivers `packet` intact.
///
/// Only objects and arrays count as JSON. Text or binary data can look like a number by chance, and a consumer that
/// parsed `1.50` would no longer have its bytes.
pub(crate) fn detect(packet: &[u8]) -> &'static str {
    let Ok(text) = str::from_utf8(packet) else { return "application/octet-stream" };
    let is_json =
        text.trim_ascii_start().starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json { JSON } else { "text/plain" }
}
