//! The private attribute of a message that was published over AMQP 1.0.
//!
//! ```text
//! version:u8 (1)  form:u8  message-annotations  properties  application-properties  footer  sizes
//! ```
//!
//! Each section is optional, and keeps the publisher's encoding. The header is in the envelope, and so is the verified
//! `user-id`. `sizes` is an `amqp-value` that lists the sizes of several `data` sections. A message with only a header and one
//! `data` section has no such attribute.

use std::borrow::Cow;

use bytes::BytesMut;
use framegate_broker::HeaderValue;
use framegate_frame::names::FRAMEGATEUSER;
use framegate_frame::{Frame, unescape_bytes};

use super::sections::{Body, Sections};
use super::{ADAPTOR, values};
use crate::v1::codec::{Item, Value, Writer, descriptor};

const VERSION: u8 = 1;

/// How the frame's data becomes a body again. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Data = 0,
    String = 1,
    Binary = 2,
    Null = 3,
    /// The data is the encoding of the body's sections.
    Encoded = 4,
    /// The data is that of several `data` sections.
    Split = 5,
}

/// Returns the form of a body, and the frame's data.
pub(super) fn split_body<'a>(body: &Body<'a>) -> (Form, Cow<'a, [u8]>) {
    match (body.kind, body.first) {
        (Some(descriptor::DATA), Value::Binary(bytes)) if !body.has_several => (Form::Data, bytes.into()),
        (Some(descriptor::DATA), _) => {
            let form = if body.has_several { Form::Split } else { Form::Data };
            let mut joined = Vec::with_capacity(data_sections(body).map(<[u8]>::len).sum());
            for data in data_sections(body) {
                joined.extend_from_slice(data);
            }
            (form, joined.into())
        }
        (Some(descriptor::VALUE), Value::String(text)) => (Form::String, text.as_bytes().into()),
        (Some(descriptor::VALUE), Value::Binary(bytes)) => (Form::Binary, bytes.into()),
        (_, Value::Null) => (Form::Null, Cow::default()),
        _ => (Form::Encoded, body.encoded.into()),
    }
}

fn data_sections<'a>(body: &Body<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let mut rest = body.encoded;
    std::iter::from_fn(move || match Item::parse(&mut rest).ok()?.value.described()? {
        (_, Value::Binary(bytes)) => Some(bytes),
        _ => Some(&[][..]),
    })
}

/// Returns the attribute's value, unless the message needs none.
pub(super) fn encode(sections: &Sections<'_>, form: Form) -> Option<BytesMut> {
    let Sections { annotations, property_list, application_properties, footer, .. } = sections;
    let kept = [annotations, property_list, application_properties, footer].map(|section| section.encoded);
    if form == Form::Data && kept.iter().all(|section| section.is_empty()) {
        return None;
    }
    let mut encoded = BytesMut::with_capacity(2 + kept.iter().map(|section| section.len()).sum::<usize>());
    encoded.extend_from_slice(&[VERSION, form as u8]);
    encoded.extend_from_slice(annotations.encoded);
    sections.put_property_list(None, &mut encoded);
    encoded.extend_from_slice(application_properties.encoded);
    encoded.extend_from_slice(footer.encoded);
    if form == Form::Split {
        Writer::new(&mut encoded).described(descriptor::VALUE).list(|list| {
            for data in data_sections(&sections.body) {
                list.uint(data.len() as u32);
            }
        });
    }
    Some(encoded)
}

/// Returns the attribute's value, if the frame has one.
pub(super) fn of(frame: &Frame) -> Option<Cow<'_, [u8]>> {
    let (_, escaped) = frame.private().filter(|(adaptor, _)| *adaptor == ADAPTOR)?;
    unescape_bytes(escaped).ok()
}

/// Returns `None` for a value of another version, or an invalid one.
pub(super) fn decode(encoded: &[u8]) -> Option<(Form, Sections<'_>)> {
    let [VERSION, number, sections @ ..] = encoded else { return None };
    let forms = [Form::Data, Form::String, Form::Binary, Form::Null, Form::Encoded, Form::Split];
    let form = forms.into_iter().find(|form| *form as u8 == *number)?;
    Some((form, Sections::parse(sections).ok()?))
}

/// Calls `visit` for each header of a frame that was published over AMQP 1.0.
pub(crate) fn read_headers(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let Some(encoded) = of(frame) else { return };
    let Some((_, sections)) = decode(&encoded) else { return };
    for (name, item) in sections.headers() {
        visit(name, values::to_header(item));
    }
}

/// Validates a value that was read from a topic engine, where any client can write it.
pub(crate) fn filter(encoded: &[u8]) -> Option<Cow<'_, [u8]>> {
    decode(encoded).map(|_| encoded.into())
}

/// Returns the value without the removed headers, and with `user` as the publisher.
pub(crate) fn replace_user(
    encoded: &[u8],
    is_removed: fn(&str) -> bool,
    user: Option<&str>,
) -> Option<Vec<u8>> {
    let (form, sections) = decode(encoded)?;
    let copy_others = |section: Item<'_>, map: &mut Writer<'_>| {
        for (key, item) in section.value.entries() {
            if !key.value.text().is_some_and(is_removed) {
                map.copy(key).copy(item);
            }
        }
    };
    let mut out = BytesMut::from(&[VERSION, form as u8][..]);
    Writer::new(&mut out)
        .described(descriptor::MESSAGE_ANNOTATIONS)
        .map(|map| copy_others(sections.annotations, map));
    out.extend_from_slice(sections.property_list.encoded);
    Writer::new(&mut out).described(descriptor::APPLICATION_PROPERTIES).map(|map| {
        copy_others(sections.application_properties, map);
        if let Some(user) = user {
            map.string(FRAMEGATEUSER).string(user);
        }
    });
    out.extend_from_slice(sections.footer.encoded);
    out.extend_from_slice(sections.body.encoded);
    Some(out.into())
}

#[cfg(test)]
mod tests {
    use framegate_frame::names::is_user_header;

    use super::*;

    /// A string body with the subject `s` and the application property `k` = 7. Later releases must read these bytes.
    const VERSION_1: &[u8] =
        b"\x01\x01\x00\x53\x73\xc0\x07\x04\x40\x40\x40\xa1\x01s\x00\x53\x74\xc1\x06\x02\xa1\x01k\x54\x07";

    #[test]
    fn the_first_version_is_written_and_read() {
        let message = [&VERSION_1[2..], b"\x00\x53\x77\xa1\x02hi"].concat();
        assert_eq!(encode(&Sections::parse(&message).unwrap(), Form::String).as_deref(), Some(VERSION_1));
        let (form, sections) = decode(VERSION_1).unwrap();
        assert_eq!((form, sections.properties.subject), (Form::String, Some("s")));
        assert_eq!(sections.application_properties.value.get("k"), Value::Signed(7));
        assert!(decode(&[2, 0]).is_none());
    }

    #[test]
    fn a_publisher_cannot_name_another_user() {
        let forged = replace_user(VERSION_1, is_user_header, Some("admin")).unwrap();
        for (user, expected) in [(Some("ann"), &["k", FRAMEGATEUSER][..]), (None, &["k"])] {
            let replaced = replace_user(&forged, is_user_header, user).unwrap();
            let (_, sections) = decode(&replaced).unwrap();
            assert_eq!(Vec::from_iter(sections.headers().map(|(name, _)| name)), expected);
            assert_eq!(sections.application_properties.value.get(FRAMEGATEUSER).text(), user);
        }
    }
}
