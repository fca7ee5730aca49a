//! The private attribute `~cloudevents`: hints for restoring an event's exact JSON representation.
//! It is omitted if there are none.
//!
//! ```text
//! flags *( ";" type name )
//! flags  any of   j  no content type was given, data was a JSON value
//!                 b  no content type was given, data was bytes
//!                 t  data was a JSON string, though its media type is not textual
//!                 e  data was present but empty
//! type   i integer, b boolean, f fraction; attributes that are not listed are text
//! ```
//!
//! The admin API writes these types for its headers too. Only it has fractions, which are text in an event.

use std::borrow::Cow;

use framegate_adaptor_api::payload::MediaClass;

use super::model::{Data, Event, Scalar};

/// The value of a `~cloudevents` attribute. The default represents a missing attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Hints<'a>(&'a str);

impl<'a> Hints<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self(text)
    }

    /// Returns whether the data was a JSON value without a content type.
    pub(crate) fn implied_json(self) -> bool {
        self.flag(b'j')
    }

    /// Returns whether the data was binary without a content type.
    pub(crate) fn opaque(self) -> bool {
        self.flag(b'b')
    }

    /// Returns whether the data was a JSON string although its media type is not textual.
    pub(crate) fn text(self) -> bool {
        self.flag(b't')
    }

    /// Returns whether the data was present but empty.
    pub(crate) fn empty(self) -> bool {
        self.flag(b'e')
    }

    /// Returns the JSON type that the attribute `name` was published with.
    pub(crate) fn scalar(self, name: &str) -> Scalar {
        for typed in self.0.split(';').skip(1) {
            match typed.split_at_checked(1) {
                Some(("i", other)) if other == name => return Scalar::Integer,
                Some(("b", other)) if other == name => return Scalar::Boolean,
                _ => {}
            }
        }
        Scalar::Text
    }

    /// Returns whether the attribute `name` was published as a number that is not an integer.
    pub(crate) fn is_fraction(self, name: &str) -> bool {
        self.0.split(';').skip(1).any(|typed| typed.strip_prefix('f') == Some(name))
    }

    fn flag(self, flag: u8) -> bool {
        self.0.bytes().take_while(|byte| *byte != b';').any(|byte| byte == flag)
    }
}

/// Encodes the hints for an event, or returns `None` if it needs none.
pub(crate) fn write(event: &Event) -> Option<Cow<'static, str>> {
    let mut text = Cow::from(match (&event.data, event.content_type()) {
        (Data::Json(_), None) => "j",
        (Data::Binary(_), None) => "b",
        (Data::Text(_), media_type) if media_type.map(MediaClass::of) != Some(MediaClass::Text) => "t",
        _ => "",
    });
    if !matches!(event.data, Data::Absent) && event.data.bytes().is_empty() {
        text.to_mut().push('e');
    }
    for attribute in event.attributes.iter() {
        let letter = match attribute.scalar {
            Scalar::Text => continue,
            Scalar::Integer => 'i',
            Scalar::Boolean => 'b',
        };
        let text = text.to_mut();
        text.push(';');
        text.push(letter);
        text.push_str(attribute.name);
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_flags_and_types() {
        let text = Hints::new("je;icount;bflag;ib");
        assert!(text.implied_json() && text.empty() && !text.opaque() && !text.text());
        assert_eq!(text.scalar("count"), Scalar::Integer);
        assert_eq!(text.scalar("flag"), Scalar::Boolean);
        assert_eq!(text.scalar("b"), Scalar::Integer);
        assert_eq!(text.scalar("coun"), Scalar::Text);
    }

    #[test]
    fn ignores_malformed_hints() {
        for text in ["", ";", ";;;", ";é", "é;ix", ";x"] {
            let text = Hints::new(text);
            assert!(!text.implied_json());
            assert_eq!(text.scalar("count"), Scalar::Text);
        }
    }
}
