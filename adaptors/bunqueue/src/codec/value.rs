//! Reads a MessagePack value of an expected type.

use super::{Item, Map, Raw};

pub(crate) fn as_text(raw: Raw<'_>) -> Option<&str> {
    match raw.item() {
        Item::Text(text) => Some(text),
        _ => None,
    }
}

pub(crate) fn as_map(raw: Raw<'_>) -> Option<Map<'_>> {
    match raw.item() {
        Item::Map(map) => Some(map),
        _ => None,
    }
}

pub(crate) fn parse_map(data: &[u8]) -> Option<Map<'_>> {
    Raw::parse(data).and_then(as_map)
}
