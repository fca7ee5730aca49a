//! The metadata of another protocol's message, as a worker sees it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::metadata::{header_text, visit_headers};
use framegate_broker::{HeaderTable, HeaderValue};
use framegate_frame::{Frame, FrameError, Limits, names};

use super::{Item, MapWriter, Raw, put_map_header, put_text};

/// The largest integer that JavaScript represents exactly.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

/// A message's attributes and headers by name.
pub(crate) struct Attributes(BTreeMap<String, HeaderValue<'static>>);

impl Attributes {
    pub(super) fn of(frame: &Frame, headers: &HeaderTable) -> Self {
        let mut all = BTreeMap::new();
        visit_headers(frame, headers, &mut |name, value| {
            all.insert(name.to_owned(), value.into_owned());
        });
        let context = frame.attrs().filter(|(name, _)| names::CONTEXT.contains(name));
        all.extend(
            context.map(|(name, value)| (name.to_owned(), HeaderValue::Text(value.to_owned().into()))),
        );
        Self(all)
    }

    pub(crate) fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        header_text(self.0.get(name)?).filter(|text| !text.is_empty())
    }

    /// Appends the attributes as a map.
    pub(crate) fn put(&self, buffer: &mut BytesMut) {
        let mut map = MapWriter::begin(buffer);
        for (name, value) in &self.0 {
            match *value {
                HeaderValue::Bool(flag) => map.bool(name, flag),
                HeaderValue::Int(number) if number.unsigned_abs() <= SAFE_INTEGER_MAX => {
                    map.int(name, number);
                }
                HeaderValue::Float(number) => map.number(name, number),
                _ => map.text_or_nil(name, header_text(value).as_deref()),
            }
        }
        map.end();
    }

    /// Adds the attributes to an object as its member `key`, and returns the result as a header and a body
    /// that shares `data`. Returns `None` if the data is not an object or already has that member.
    pub(crate) fn insert_into(&self, data: &Bytes, key: &str) -> Option<(BytesMut, Bytes)> {
        let Item::Map(members) = Raw::parse(data)?.item() else { return None };
        if members.get(key).is_some() {
            return None;
        }
        let mut header = BytesMut::new();
        put_map_header(&mut header, members.count() + 1);
        put_text(&mut header, key);
        self.put(&mut header);
        let member_bytes: usize = members.map(|(name, value)| name.bytes().len() + value.bytes().len()).sum();
        Some((header, data.slice(data.len() - member_bytes..)))
    }

    /// Corrects the publisher's identity in data that has its own member `key`, because a worker cannot tell
    /// that member from an inserted one. Returns `None` if there is nothing to correct.
    pub(crate) fn correct_user(data: &[u8], key: &str, user: Option<&str>) -> Option<Bytes> {
        let Item::Map(members) = Raw::parse(data)?.item() else { return None };
        let is_key = |name: Raw<'_>| matches!(name.item(), Item::Text(name) if name == key);
        members.get(key)?;
        let mut buffer = BytesMut::with_capacity(data.len());
        let mut object = MapWriter::begin(&mut buffer);
        for (name, value) in members {
            let (true, Item::Map(claims)) = (is_key(name), value.item()) else {
                object.entry(name.bytes()).extend_from_slice(value.bytes());
                continue;
            };
            let mut corrected = object.map(key);
            for (name, value) in claims {
                if !matches!(name.item(), Item::Text(name) if names::is_user_header(name)) {
                    corrected.entry(name.bytes()).extend_from_slice(value.bytes());
                }
            }
            if let Some(user) = user {
                corrected.text(names::FRAMEGATEUSER, user);
            }
            corrected.end();
        }
        object.end();
        Some(buffer.freeze())
    }

    /// Copies the attributes that do not describe the old data to a frame with new data.
    pub(crate) fn copy_to(&self, frame: &Frame) -> Result<Frame, FrameError> {
        let copied = self.0.iter().filter(|(name, _)| {
            !matches!(name.as_str(), "" | names::DATACONTENTTYPE | names::CONTENTENCODING)
        });
        let texts: Vec<_> = copied.map(|(name, value)| (name.as_str(), header_text(value))).collect();
        let changes: Vec<_> = texts.iter().map(|(name, text)| (*name, text.as_deref())).collect();
        frame.with_attributes(&changes, &Limits::GATEWAY)
    }
}
