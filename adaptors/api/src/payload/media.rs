//! Classification of media types and content encodings.

use framegate_frame::{Frame, names};

/// The media type of JSON.
pub const JSON: &str = "application/json";
/// The media type of plain text.
pub const TEXT: &str = "text/plain";
/// The media type of MessagePack.
pub const MSGPACK: &str = "application/msgpack";
/// The media type of a CloudEvent in structured mode.
pub const CLOUDEVENTS_JSON: &str = "application/cloudevents+json";
/// The prefix of the media types of structured events, in any format.
pub const STRUCTURED_PREFIX: &str = "application/cloudevents";
pub(super) const BINARY: &str = "application/octet-stream";
/// curl's default, which says nothing about the data.
pub(super) const FORM: &str = "application/x-www-form-urlencoded";

const TEXT_SUBTYPES: [&str; 6] =
    ["xml", "x-www-form-urlencoded", "javascript", "ecmascript", "yaml", "x-yaml"];
const COMPRESSIONS: [&str; 12] =
    ["gzip", "x-gzip", "deflate", "zlib", "zip", "br", "zstd", "compress", "bzip2", "lz4", "snappy", "xz"];

/// The kind of data that a media type announces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MediaClass {
    /// `*/json` or `*/*+json`.
    Json,
    /// UTF-8 text, including XML and YAML.
    Text,
    /// MessagePack, under any of its three names.
    MessagePack,
    /// Anything else, including text in other character sets.
    Binary,
}

impl MediaClass {
    /// Classifies a media type, ignoring case and all parameters except `charset`.
    #[must_use]
    pub fn of(media_type: &str) -> Self {
        if media_type == JSON {
            return Self::Json;
        }
        let Some((kind, subtype)) = essence(media_type).split_once('/') else { return Self::Binary };
        let syntax = subtype.rsplit_once('+').map_or(subtype, |(_, suffix)| suffix);
        if syntax.eq_ignore_ascii_case("json") {
            return Self::Json;
        }
        if is_any_of(subtype, &["msgpack", "x-msgpack", "vnd.msgpack"]) {
            return Self::MessagePack;
        }
        let is_text = kind.eq_ignore_ascii_case("text") || is_any_of(syntax, &TEXT_SUBTYPES);
        if is_text && is_utf8(media_type) { Self::Text } else { Self::Binary }
    }
}

/// Returns `type/subtype` without parameters.
#[must_use]
pub fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
}

/// Returns whether a media type starts with `prefix`, such as `text/`. Media types are case-insensitive.
#[must_use]
pub fn has_media_prefix(media_type: impl AsRef<[u8]>, prefix: &str) -> bool {
    let start = media_type.as_ref().trim_ascii_start().get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Returns the frame's content encoding if it is a compression, which makes the data binary.
///
/// AMQP clients also use the field for character sets, as in `utf-8` or Spring's `gzip:UTF-8`.
#[must_use]
pub fn compression(frame: &Frame) -> Option<&str> {
    let label = frame.attr(names::CONTENTENCODING)?;
    // Some clients decompress a message and forward it with its old label.
    if label.eq_ignore_ascii_case("gzip") && !frame.data().starts_with(&[0x1F, 0x8B]) {
        return None;
    }
    label.split([',', ':']).any(|coding| is_any_of(coding.trim(), &COMPRESSIONS)).then_some(label)
}

/// Returns whether the charset is absent or compatible with UTF-8.
fn is_utf8(media_type: &str) -> bool {
    let parameters = media_type.split(';').skip(1).filter_map(|parameter| parameter.split_once('='));
    parameters
        .filter(|(name, _)| name.trim().eq_ignore_ascii_case("charset"))
        .all(|(_, value)| is_any_of(value.trim().trim_matches('"'), &["utf-8", "utf8", "us-ascii", "ascii"]))
}

fn is_any_of(text: &str, names: &[&str]) -> bool {
    names.iter().any(|name| text.eq_ignore_ascii_case(name))
}
