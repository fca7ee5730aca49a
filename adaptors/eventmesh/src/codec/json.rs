//! JSON helpers that avoid building a `Value` tree.

use std::borrow::Cow;
use std::fmt;

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::internal::read_members;
use framegate_adaptor_api::msgpack::replace_lone_surrogates;
use framegate_frame::Limits;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The most members of a [`StringMembers`]. It exceeds a frame's limit, because reserved and repeated names are dropped.
pub(crate) const MEMBERS_MAX: usize = 2 * Limits::EVENTMESH.attributes_max;

/// Appends `text` as a JSON string.
pub(crate) fn put_json(buffer: &mut BytesMut, text: &str) {
    // Writing a string to a growable buffer cannot fail.
    let _ = serde_json::to_writer(buffer.writer(), text);
}

/// Returns the content of a string, `None` for `null`, and the JSON text of any other value.
pub(crate) fn text_of(value: &RawValue) -> Option<Cow<'_, str>> {
    match value.get() {
        "null" => None,
        json if json.starts_with('"') => serde_json::from_str(json)
            .or_else(|_| serde_json::from_slice(&replace_lone_surrogates(json.as_bytes())))
            .ok(),
        json => Some(Cow::Borrowed(json)),
    }
}

/// The string member `name` of a JSON object. Other values stay unparsed, as a tree of them could be very
/// large.
pub(crate) fn string_member(json: &[u8], name: &str) -> serde_json::Result<Option<String>> {
    let object: &RawValue = serde_json::from_slice(json)?;
    let [member] = read_members(object, [name]);
    Ok(member.and_then(|value| serde_json::from_str(value.get()).ok()))
}

/// The members of a JSON object as strings, in order and without `null` values.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct StringMembers<'a>(pub(crate) Vec<(Cow<'a, str>, Cow<'a, str>)>);

impl<'de: 'a, 'a> Deserialize<'de> for StringMembers<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Members;

        #[derive(serde::Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

        impl<'de> Visitor<'de> for Members {
            type Value = StringMembers<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_unit<E>(self) -> Result<Self::Value, E> {
                Ok(StringMembers::default())
            }

            fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
                let mut members = Vec::new();
                while let Some((Name(name), value)) = map.next_entry::<Name<'de>, &'de RawValue>()? {
                    members.extend(text_of(value).map(|text| (name, text)));
                    if members.len() > MEMBERS_MAX {
                        let reason = format!("too many members: expected at most {MEMBERS_MAX}");
                        return Err(serde::de::Error::custom(reason));
                    }
                }
                Ok(StringMembers(members))
            }
        }
        deserializer.deserialize_any(Members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_order() {
        let texts: StringMembers<'_> =
            serde_json::from_str(r#"{"b":"x\n","a":7,"n":null,"c":true,"d":{"e": 1}}"#).unwrap();
        let members: Vec<_> = texts.0.iter().map(|(name, text)| (&**name, &**text)).collect();
        assert_eq!(members, [("b", "x\n"), ("a", "7"), ("c", "true"), ("d", "{\"e\": 1}")]);
        assert_eq!(serde_json::from_str::<StringMembers<'_>>("null").unwrap(), StringMembers::default());
        assert!(serde_json::from_str::<StringMembers<'_>>("[]").is_err());
    }

    #[test]
    fn members_are_counted_while_parsing() {
        for (count, is_valid) in [(MEMBERS_MAX, true), (MEMBERS_MAX + 1, false)] {
            let json = format!("{{{}}}", vec![r#""a":1"#; count].join(","));
            assert_eq!(serde_json::from_str::<StringMembers<'_>>(&json).is_ok(), is_valid);
        }
    }
}
