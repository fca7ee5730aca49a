//! Converts between attributes and record headers. This is used in raw mode, where the record's value is the
//! bare data, and for the binary content mode of CloudEvents.

use std::borrow::Cow;

use bytes::Bytes;
use framegate_adaptor_api::metadata::{attribute_name, strip_event_prefix};
use framegate_adaptor_api::payload::{STRUCTURED_PREFIX, has_media_prefix};
use framegate_engine::Record;
use framegate_frame::names::{CONTEXT, DATACONTENTTYPE, DATASCHEMA, ID, SOURCE, SPECVERSION, TYPE};

use super::FormatError;
use super::attributes::{Attributes, LIMITS, is_portable};
use super::binary::{BinaryNames, is_printable, to_text};

pub(super) const CONTENT_TYPE: &str = "content-type";
pub(super) const ENVELOPE: &str = "framegate-envelope";
pub(super) const LITE: &str = "framegate-lite";
pub(super) const PRIVATE: &str = "framegate-private";
pub(super) const SIGNATURE: &str = "framegate-signature";
/// Holds the attributes that cannot be headers of their own, as a URL query string.
const ATTRIBUTES: &str = "framegate-attributes";

/// The limits on the number and total size of attributes in headers. They are below the frame's limits, to
/// leave space for the attributes that decoding adds.
pub(super) const ATTRIBUTES_MAX: usize = 1000;
const ATTRIBUTE_BYTES_MAX: usize = 8 << 20;

pub(super) type Headers = Vec<(String, Bytes)>;

/// Returns whether a frame can have this attribute.
pub(super) fn fits(name: &str, value: &str) -> bool {
    name.len() <= LIMITS.name_bytes_max && value.len() <= LIMITS.value_bytes_max
}

fn is_own_header(name: &str) -> bool {
    matches!(name, ENVELOPE | LITE | PRIVATE | SIGNATURE | ATTRIBUTES)
}

/// Writes each attribute as a header if it would be read back unchanged, and the rest in one escaped header.
/// With `has_prefixes`, the headers are those of a CloudEvent in binary mode.
pub(super) fn write(
    attributes: &[(&str, &str)],
    binary: &BinaryNames,
    has_prefixes: bool,
    headers: &mut Headers,
) -> Result<(), FormatError> {
    check_limits(attributes)?;
    let mut escaped = Vec::new();
    for &(name, value) in attributes {
        let is_special = is_own_header(name) || name.eq_ignore_ascii_case(CONTENT_TYPE);
        if is_special || !is_printable(name) || !is_printable(value) {
            escaped.push((name, value));
        } else {
            let header = match name {
                DATACONTENTTYPE => CONTENT_TYPE.to_owned(),
                _ if has_prefixes && is_event_attribute(name) => format!("ce_{name}"),
                _ => name.to_owned(),
            };
            headers.push((header, binary.to_bytes(name, value)));
        }
    }
    write_escaped(&escaped, headers)
}

fn is_event_attribute(name: &str) -> bool {
    CONTEXT.contains(&name) || attribute_name(name).is_some_and(|legal| legal == name)
}

/// Writes the attributes as the header `framegate-attributes`.
pub(super) fn write_escaped(attributes: &[(&str, &str)], headers: &mut Headers) -> Result<(), FormatError> {
    if !attributes.is_empty() {
        check_limits(attributes)?;
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(attributes).finish();
        headers.push((ATTRIBUTES.to_owned(), query.into()));
    }
    Ok(())
}

fn check_limits(attributes: &[(&str, &str)]) -> Result<(), FormatError> {
    let count = attributes.len();
    let bytes = attributes.iter().map(|(n, v)| n.len() + v.len()).sum::<usize>();
    if count > ATTRIBUTES_MAX || bytes > ATTRIBUTE_BYTES_MAX {
        let limit = format!("{ATTRIBUTES_MAX} attributes and {ATTRIBUTE_BYTES_MAX} bytes");
        return Err(FormatError::new(format!("{count} attributes of {bytes} bytes exceed {limit}"), true));
    }
    Ok(())
}

/// Collects headers as attributes, and skips those that exceed a limit.
struct Reader<'a, 'b> {
    attributes: &'b mut Attributes<'a>,
    count: usize,
    bytes: usize,
}

impl<'a, 'b> Reader<'a, 'b> {
    fn new(attributes: &'b mut Attributes<'a>) -> Self {
        Self { attributes, count: 0, bytes: 0 }
    }

    fn add(&mut self, name: Cow<'a, str>, value: Cow<'a, str>, is_binary: bool) {
        let bytes = self.bytes + name.len() + value.len();
        if is_portable(&name)
            && fits(&name, &value)
            && self.count < ATTRIBUTES_MAX
            && bytes <= ATTRIBUTE_BYTES_MAX
        {
            self.count += 1;
            self.bytes = bytes;
            self.attributes.binary.set(&name, is_binary);
            self.attributes.set(name, value);
        }
    }

    fn add_header(&mut self, name: &'a str, value: &'a [u8]) {
        let text = to_text(value);
        let is_binary = matches!(text, Cow::Owned(_));
        self.add(name.into(), text, is_binary);
    }

    /// Adds the headers under their own names. With `has_prefixes`, the prefixed headers of an event win.
    fn add_headers(&mut self, record: &'a Record, has_prefixes: bool) {
        let headers = || record.headers.iter().filter(|(name, _)| !is_own_header(name));
        for (name, value) in headers().filter(|(name, _)| !has_prefixes || strip_event_prefix(name).is_none())
        {
            let name = if name.eq_ignore_ascii_case(CONTENT_TYPE) { DATACONTENTTYPE } else { name };
            self.add_header(name, value);
        }
        for (name, value) in headers().filter(|_| has_prefixes) {
            // The RocketMQ binding has its own name for the content type.
            let name = strip_event_prefix(name)
                .map(|name| if name == "contenttype" { DATACONTENTTYPE } else { name });
            if let Some(name) = name {
                self.add_header(name, value);
            }
        }
    }

    fn add_escaped(&mut self, record: &'a Record) {
        for (name, value) in
            record.header(ATTRIBUTES).into_iter().flat_map(|query| form_urlencoded::parse(query))
        {
            self.add(name, value, false);
        }
    }
}

pub(super) fn has_event_prefixes(record: &Record) -> bool {
    record.headers.iter().any(|(name, _)| strip_event_prefix(name) == Some(SPECVERSION))
}

/// Returns whether the headers hold a whole CloudEvent, so that the value is its data. A structured event may repeat
/// its attributes as headers, and is recognized by its content type.
pub(super) fn is_binary_mode(record: &Record) -> bool {
    let is_structured = |content_type: &str| has_media_prefix(content_type, STRUCTURED_PREFIX);
    has_event_prefixes(record)
        && read_binary_mode(record).is_ok_and(|event| !event.get(DATACONTENTTYPE).is_some_and(is_structured))
}

/// Reads every header as an attribute.
pub(super) fn read_raw(record: &Record) -> Attributes<'_> {
    let mut attributes = Attributes::new();
    let mut reader = Reader::new(&mut attributes);
    reader.add_headers(record, has_event_prefixes(record));
    reader.add_escaped(record);
    attributes
}

/// Adds the attributes in the header `framegate-attributes`.
pub(super) fn read_escaped<'a>(record: &'a Record, attributes: &mut Attributes<'a>) {
    Reader::new(attributes).add_escaped(record);
}

/// Reads an event in binary mode. EventMesh 1.x writes RocketMQ properties without a prefix.
pub(super) fn read_binary_mode(record: &Record) -> Result<Attributes<'_>, String> {
    let has_prefixes = has_event_prefixes(record);
    let mut attributes = Attributes::new();
    Reader::new(&mut attributes).add_headers(record, has_prefixes);
    if !has_prefixes {
        // Only their upper-case names distinguish RocketMQ's system properties from extensions.
        attributes.retain(|name, _| is_event_attribute(name));
    }
    read_escaped(record, &mut attributes);
    let required = [SPECVERSION, ID, SOURCE, TYPE];
    if let Some(name) = required.into_iter().find(|name| attributes.get(name).is_none_or(str::is_empty)) {
        return Err(format!("binary mode: no header for the attribute {name}"));
    }
    match attributes.get(SPECVERSION).unwrap_or_default() {
        "1.0" => {}
        "0.3" => upgrade(&mut attributes),
        other => {
            return Err(format!("binary mode: invalid specversion \"{other:.32}\": expected 1.0 or 0.3"));
        }
    }
    Ok(attributes)
}

/// Converts the attributes of CloudEvents 0.3 to those of 1.0.
fn upgrade(attributes: &mut Attributes<'_>) {
    const SCHEMAURL: &str = "schemaurl";
    attributes.set(SPECVERSION, "1.0");
    if let Some(url) = attributes.get(SCHEMAURL).map(str::to_owned) {
        attributes.set(DATASCHEMA, url);
        attributes.retain(|name, _| name != SCHEMAURL);
    }
}
