//! Keys and headers that are not text. Their attributes hold base64, and `framegatebase64` lists their names.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::metadata::attribute_name;

/// The attribute that lists the names, URL-encoded and separated by commas.
pub(super) const BASE64: &str = "framegatebase64";

/// Returns whether `text` has no control characters, which RocketMQ uses to separate properties.
pub(super) fn is_printable(text: &str) -> bool {
    !text.chars().any(char::is_control)
}

/// Returns printable UTF-8 unchanged and borrowed, and anything else in base64.
pub(super) fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if is_printable(text) => text.into(),
        _ => STANDARD.encode(bytes).into(),
    }
}

/// The names of the attributes that hold base64.
#[derive(Default)]
pub(super) struct BinaryNames(Vec<String>);

impl BinaryNames {
    /// Reads the value of the attribute. A list has at most as many names as a record has attributes.
    pub(super) fn parse(list: Option<&str>) -> Self {
        let names = list.into_iter().flat_map(|list| list.split(',')).take(super::headers::ATTRIBUTES_MAX);
        let names = names.filter_map(|name| form_urlencoded::parse(name.trim().as_bytes()).next());
        Self(names.map(|(name, _)| name.into_owned()).collect())
    }

    /// Adds the CloudEvents form of each name, under which some consumers receive the attribute.
    pub(super) fn with_adapted_names(mut self) -> Self {
        let adapted = self.0.iter().filter_map(|name| attribute_name(name).filter(|adapted| adapted != name));
        let adapted: Vec<_> = adapted.map(Cow::into_owned).collect();
        self.0.extend(adapted);
        self
    }

    pub(super) fn set(&mut self, name: &str, is_binary: bool) {
        self.0.retain(|listed| listed != name);
        if is_binary {
            self.0.push(name.to_owned());
        }
    }

    /// Returns these names and those of `list` as a value of the attribute, or `None` if this has no names.
    pub(super) fn add_to(&self, list: Option<&str>) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        let mut all = Self::parse(list);
        self.0.iter().for_each(|name| all.set(name, true));
        let encode = |name: &String| form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>();
        Some(all.0.iter().map(encode).collect::<Vec<_>>().join(","))
    }

    /// Returns the bytes that an attribute stands for. A listed value that [`to_text`] cannot have produced
    /// stays text, because a consumer may have replaced it without updating the list.
    pub(super) fn to_bytes(&self, name: &str, value: &str) -> Bytes {
        let decoded = self.0.iter().any(|listed| listed == name).then(|| STANDARD.decode(value).ok());
        let decoded = decoded.flatten().filter(|bytes| to_text(bytes) == value);
        decoded.map_or_else(|| Bytes::copy_from_slice(value.as_bytes()), Bytes::from)
    }
}
