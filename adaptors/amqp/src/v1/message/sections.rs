//! Splits an encoded message into its sections.

use bytes::BytesMut;

use crate::v1::codec::{Descriptor, Fields, Item, Value, Writer, descriptor};
use crate::v1::error::{self, Error};

/// A validated message. A missing section is null, and has an empty encoding.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::v1) struct Sections<'a> {
    pub(super) header: Header,
    /// The value of each of these is the section's map or list, and its encoding includes the descriptor.
    pub(super) annotations: Item<'a>,
    pub(super) property_list: Item<'a>,
    pub(super) application_properties: Item<'a>,
    pub(super) footer: Item<'a>,
    pub(in crate::v1) properties: MessageProperties<'a>,
    pub(in crate::v1) body: Body<'a>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Header {
    pub(super) is_durable: bool,
    pub(super) priority: Option<u8>,
    pub(super) ttl_ms: Option<u64>,
}

/// The fields of the section `properties` that the server reads.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::v1) struct MessageProperties<'a> {
    pub(in crate::v1) message_id: Item<'a>,
    pub(in crate::v1) user_id: Option<&'a [u8]>,
    pub(in crate::v1) to: Option<&'a str>,
    pub(in crate::v1) subject: Option<&'a str>,
    pub(super) reply_to: Option<&'a str>,
    pub(super) correlation_id: Item<'a>,
    pub(super) content_type: Option<&'a str>,
    pub(super) content_encoding: Option<&'a str>,
    pub(super) creation_time: Value<'a>,
    pub(super) group_id: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::v1) struct Body<'a> {
    /// The descriptor of the body's sections, or `None` if it has none.
    pub(super) kind: Option<u8>,
    /// The value of the first section.
    pub(in crate::v1) first: Value<'a>,
    pub(super) has_several: bool,
    /// The encoding of all sections of the body.
    pub(super) encoded: &'a [u8],
}

impl<'a> Sections<'a> {
    pub(in crate::v1) fn parse(message: &'a [u8]) -> Result<Self, Error> {
        let invalid = |text: &str| Err(Error::new(error::DECODE_ERROR, text));
        let mut sections = Self::default();
        let mut rest = message;
        let mut seen = 0_u16;
        let mut previous = None;
        while !rest.is_empty() {
            let item = Item::parse(&mut rest)?;
            let Some((Descriptor::Known(code @ descriptor::HEADER..=descriptor::FOOTER), value)) =
                item.value.described()
            else {
                return invalid("a message has a value that is not a section");
            };
            // The order is not checked, because rhea puts the footer before the body.
            let bit = 1 << (code - descriptor::HEADER);
            let continues_body =
                matches!(code, descriptor::DATA | descriptor::SEQUENCE) && previous == Some(code);
            if seen & bit != 0 && !continues_body {
                return invalid("a message has a section twice");
            }
            seen |= bit;
            previous = Some(code);
            let section = Item { value, encoded: item.encoded };
            match (code, value) {
                (descriptor::HEADER, _) => sections.header = Header::read(Fields::new("header", value)?)?,
                (descriptor::DELIVERY_ANNOTATIONS, _) => {}
                (descriptor::PROPERTIES, _) => {
                    sections.properties = MessageProperties::read(Fields::new("properties", value)?)?;
                    sections.property_list = section;
                }
                (descriptor::MESSAGE_ANNOTATIONS, Value::Map(_) | Value::Null) => {
                    sections.annotations = section;
                }
                (descriptor::APPLICATION_PROPERTIES, Value::Map(_) | Value::Null) => {
                    sections.application_properties = section;
                }
                (descriptor::FOOTER, Value::Map(_) | Value::Null) => sections.footer = section,
                (descriptor::DATA, Value::Binary(_) | Value::Null)
                | (descriptor::SEQUENCE, Value::List(_))
                | (descriptor::VALUE, _) => {
                    let body = &mut sections.body;
                    if continues_body {
                        let end = message.len() - rest.len();
                        body.encoded = &message[end - item.encoded.len() - body.encoded.len()..end];
                        body.has_several = true;
                    } else if body.kind.is_some() {
                        return invalid("a message has body sections of different types");
                    } else {
                        *body = Body {
                            kind: Some(code),
                            first: value,
                            has_several: false,
                            encoded: item.encoded,
                        };
                    }
                }
                _ => return invalid("a section of a message has a value of the wrong type"),
            }
        }
        Ok(sections)
    }

    /// Appends the section `properties`, if there is one, with `user` as its `user-id`.
    pub(super) fn put_property_list(&self, user: Option<&str>, out: &mut BytesMut) {
        let user = user.map(str::as_bytes);
        match self.property_list.value {
            Value::List(mut items) if self.properties.user_id != user => {
                Writer::new(out).described(descriptor::PROPERTIES).list(|fields| {
                    fields.copy(items.next().unwrap_or_default()).optional(user, Writer::binary);
                    for item in items.skip(1) {
                        fields.copy(item);
                    }
                });
            }
            _ => out.extend_from_slice(self.property_list.encoded),
        }
    }

    /// Iterates over what other protocols see as headers: the annotations that start with `x-`, and the application
    /// properties.
    pub(super) fn headers(&self) -> impl Iterator<Item = (&'a str, Item<'a>)> + use<'a> {
        let named = |map: Value<'a>| map.entries().filter_map(|(key, item)| Some((key.value.text()?, item)));
        let annotations = named(self.annotations.value).filter(|(name, _)| name.starts_with("x-"));
        annotations.chain(named(self.application_properties.value))
    }
}

impl Header {
    fn read(mut fields: Fields<'_>) -> Result<Self, Error> {
        Ok(Self {
            is_durable: fields.flag("durable")?,
            priority: fields.number("priority")?,
            ttl_ms: fields.number::<u32>("ttl")?.map(u64::from),
        })
    }
}

impl<'a> MessageProperties<'a> {
    fn read(mut fields: Fields<'a>) -> Result<Self, Error> {
        Ok(Self {
            message_id: fields.any(),
            // Qpid Proton may send an empty one.
            user_id: fields.binary("user-id")?.filter(|user| !user.is_empty()),
            to: fields.text("to")?,
            subject: fields.text("subject")?,
            reply_to: fields.text("reply-to")?,
            correlation_id: fields.any(),
            content_type: fields.text("content-type")?,
            content_encoding: fields.text("content-encoding")?,
            creation_time: fields.skip(1).any().value,
            group_id: fields.text("group-id")?,
        })
    }
}
