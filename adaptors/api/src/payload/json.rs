//! Builds the JSON form of a frame.

use std::borrow::Cow;

use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, ID, JOBID};

use super::cache::{LIMITS, SHARED_BYTES_MIN};
use super::media::{BINARY, FORM, JSON, MediaClass, TEXT, compression, essence};
use crate::json::scan::JsonText;
use crate::msgpack::{self, Item, JSON_EXPANSION_MAX, Raw};
use crate::text::{BYTE_ORDER_MARK, strip_byte_order_mark};

/// The JSON that MessagePack of any size may become. Empty binary values grow 14-fold, so a long list of them stays as it is.
const UNSCALED_BYTES_MAX: usize = 4 << 20;

/// Applies `prefer_json`. Returns `None` if the frame stays as it is.
pub(super) fn prefer_json(frame: &Frame) -> Option<Frame> {
    let job_id = frame.attr(JOBID).filter(|_| frame.attr(ID).is_none());
    let Some((media_type, data)) = preferred_data(frame) else {
        return frame.with_attributes(&[(ID, Some(job_id?))], &LIMITS).ok();
    };
    let changes = [(ID, job_id.or(frame.attr(ID))), (DATACONTENTTYPE, Some(media_type))];
    with_data(frame, data, &changes)
}

/// Converts MessagePack data, unless JSON cannot represent one of its values.
pub(super) fn lossless_json(frame: &Frame) -> Option<Frame> {
    with_data(frame, msgpack::to_json(frame.data())?.into(), &[(DATACONTENTTYPE, Some(JSON))])
}

fn with_data(frame: &Frame, data: Cow<'_, [u8]>, changes: &[(&str, Option<&str>)]) -> Option<Frame> {
    match data {
        Cow::Owned(data) if data.len() >= SHARED_BYTES_MIN => {
            frame.with_owned_data(data, changes, &LIMITS).ok()
        }
        data => frame.with_data(&data, changes, &LIMITS).ok(),
    }
}

/// Returns whether a media type is empty or curl's default, and so says nothing about the data.
pub(super) fn is_untyped(media_type: &str) -> bool {
    media_type.is_empty() || essence(media_type).eq_ignore_ascii_case(FORM)
}

/// Returns the new media type and data, if either changes.
fn preferred_data(frame: &Frame) -> Option<(&str, Cow<'_, [u8]>)> {
    let media_type = frame.attr(DATACONTENTTYPE).unwrap_or_default();
    let data = frame.data();
    if data.is_empty() || compression(frame).is_some() {
        return None;
    }
    if is_untyped(media_type) {
        let text = || (media_type.is_empty() && str::from_utf8(data).is_ok()).then_some((TEXT, data.into()));
        return valid_json(data).map(|json| (JSON, json.into())).or_else(text);
    }
    match MediaClass::of(media_type) {
        MediaClass::MessagePack => unpack(Raw::parse(data)?),
        MediaClass::Json if data.starts_with(BYTE_ORDER_MARK) => Some((media_type, valid_json(data)?.into())),
        _ => None,
    }
}

/// Converts a string to text, binary data to its bytes, and any other value to JSON.
fn unpack(value: Raw<'_>) -> Option<(&str, Cow<'_, [u8]>)> {
    Some(match value.item() {
        // An empty string becomes JSON instead, because empty text would look like a message without data.
        Item::Text(text) if !text.is_empty() => (TEXT, text.as_bytes().into()),
        Item::Bytes(bytes) => (BINARY, bytes.into()),
        _ => {
            let bytes_max =
                (JSON_EXPANSION_MAX * value.bytes().len()).clamp(UNSCALED_BYTES_MAX, LIMITS.data_bytes_max);
            let lossy = || msgpack::to_json_lossy(value, bytes_max).map(String::into_bytes);
            (JSON, msgpack::to_json(value.bytes()).or_else(lossy)?.into())
        }
    })
}

pub(super) fn valid_json(data: &[u8]) -> Option<&[u8]> {
    let json = strip_byte_order_mark(data);
    JsonText::from_bytes(json).map(|_| json)
}
