//! Chooses how a body is represented in JSON: as a string, a JSON value or base64.

use framegate_adaptor_api::internal::JsonText;
use framegate_adaptor_api::payload::{MediaClass, essence};

/// The only value of the `encoding` field.
pub(crate) const BASE64: &str = "base64";

/// The JSON representation of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// UTF-8 data as a JSON string.
    Text,
    /// JSON data, embedded as a value.
    Json,
    /// Binary data as a base64 string.
    Base64,
}

impl Form {
    /// Returns the name stored in the private attribute.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
            Self::Base64 => BASE64,
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        [Self::Text, Self::Json, Self::Base64].into_iter().find(|form| form.as_str() == name)
    }

    /// Returns whether the content type alone selects this form.
    pub(crate) fn is_implied_by(self, content_type: Option<&str>) -> bool {
        match self {
            Self::Text => {
                !content_type.is_some_and(|media_type| is_json(media_type) || is_binary(media_type))
            }
            Self::Json => content_type.is_some_and(is_json),
            Self::Base64 => false,
        }
    }
}

/// A body that has been checked for its form.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Body<'a> {
    Text(&'a str),
    Json(JsonText<'a>),
    Base64(&'a [u8]),
}

impl<'a> Body<'a> {
    /// Selects JSON if the data is labelled so and valid, otherwise text if it is UTF-8, otherwise base64.
    pub(crate) fn detect(content_type: Option<&str>, data: &'a [u8]) -> Self {
        if content_type.is_some_and(is_binary) {
            return Self::Base64(data);
        }
        let Ok(text) = str::from_utf8(data) else { return Self::Base64(data) };
        let json = content_type.filter(|text| is_json(text)).and_then(|_| JsonText::parse(text));
        json.map_or(Self::Text(text), Self::Json)
    }

    /// Selects `form` if it can represent the data, and detects one otherwise.
    pub(crate) fn prefer(form: Form, content_type: Option<&str>, data: &'a [u8]) -> Self {
        let body = match form {
            Form::Base64 => Some(Self::Base64(data)),
            Form::Text => str::from_utf8(data).ok().map(Self::Text),
            Form::Json => JsonText::from_bytes(data).map(Self::Json),
        };
        body.unwrap_or_else(|| Self::detect(content_type, data))
    }

    pub(crate) fn form(self) -> Form {
        match self {
            Self::Text(_) => Form::Text,
            Self::Json(_) => Form::Json,
            Self::Base64(_) => Form::Base64,
        }
    }
}

/// Returns the content type for a body that was published without one.
pub(crate) fn default_content_type(form: Form) -> Option<&'static str> {
    match form {
        Form::Text => Some("text/plain"),
        Form::Json => Some("application/json"),
        Form::Base64 => None,
    }
}

fn is_json(content_type: &str) -> bool {
    MediaClass::of(content_type) == MediaClass::Json
}

/// Returns whether data of this type is binary even if it happens to be valid UTF-8.
fn is_binary(content_type: &str) -> bool {
    match MediaClass::of(content_type) {
        MediaClass::MessagePack => true,
        MediaClass::Binary => essence(content_type).eq_ignore_ascii_case("application/protobuf"),
        MediaClass::Json | MediaClass::Text => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_is_detected_from_content_type_and_data() {
        for (content_type, data, form) in [
            (Some("application/json"), &b"{\"a\":1}"[..], Form::Json),
            (Some("Application/JSON; charset=utf-8"), b"[]", Form::Json),
            (Some("application/cloudevents+json"), b"{}", Form::Json),
            (Some("application/json"), b"{\"a\":", Form::Text),
            (Some("application/json"), b"\xff", Form::Base64),
            (Some("text/plain"), b"{}", Form::Text),
            (None, "é".as_bytes(), Form::Text),
            (None, b"", Form::Text),
            (Some("application/msgpack"), b"A", Form::Base64),
        ] {
            assert_eq!(Body::detect(content_type, data).form(), form, "{content_type:?}");
        }
    }

    #[test]
    fn stored_form_is_ignored_if_it_cannot_represent_the_data() {
        assert_eq!(Body::prefer(Form::Json, None, b"{").form(), Form::Text);
        assert_eq!(Body::prefer(Form::Text, None, b"\xff").form(), Form::Base64);
        assert_eq!(Body::prefer(Form::Base64, Some("text/plain"), b"a").form(), Form::Base64);
    }
}
