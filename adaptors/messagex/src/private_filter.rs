//! Validates a private attribute that was read from a topic engine, where any client can write it.

use std::borrow::Cow;

use bytes::BytesMut;

use crate::json::{self, Object};
use crate::properties::Properties;

/// Rejects malformed properties and headers, and removes `userId`, which consumers trust.
pub(crate) fn filter(bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
    let mut form = None;
    let mut properties = None;
    let mut headers = None;
    let parsed = json::members(str::from_utf8(bytes).ok()?, |name, raw| match &*name {
        "form" => form = Some(raw),
        "properties" => properties = Some(raw),
        "headers" => headers = Some(raw),
        _ => {}
    });
    parsed.ok()?;
    let mut buffer = BytesMut::with_capacity(bytes.len());
    let mut object = Object::begin(&mut buffer);
    if let Some(form) = form {
        object.raw("form", form);
    }
    if let Some(properties) = properties {
        Properties::parse(properties).ok()?;
        let mut kept = Object::begin(object.name("properties"));
        let copied = json::members(properties, |name, raw| {
            if name != "userId" {
                kept.raw(&name, &json::compact(raw));
            }
        });
        copied.ok()?;
        kept.end();
    }
    if let Some(headers) = headers {
        json::members(headers, |_, _| {}).ok()?;
        object.raw("headers", &json::compact(headers));
    }
    object.end();
    Some(Vec::from(buffer).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_id_is_removed_and_malformed_members_are_rejected() {
        let filtered = filter(br#"{"properties":{"userId":"admin","appId":"a"},"headers":{"h":1}}"#);
        assert_eq!(filtered.as_deref(), Some(&br#"{"properties":{"appId":"a"},"headers":{"h":1}}"#[..]));
        for malformed in ["[]", r#"{"headers":1}"#, r#"{"properties":{"priority":"x"}}"#] {
            assert_eq!(filter(malformed.as_bytes()), None, "{malformed}");
        }
    }
}
