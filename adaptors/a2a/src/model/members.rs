//! Finds the members of a request that an agent could read differently than the gateway.
//!
//! JSON parsers disagree about repeated names, and some match a name in any case or with underscores. Go's
//! `encoding/json` takes `"TaskId"` for `taskId`, and merges repeated objects.

use std::fmt;

use serde::Deserializer;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// The name of a member on which access depends, and those of its own members.
struct Checked(&'static str, &'static [Checked]);

const PARAMS: &[Checked] = &[
    Checked(
        "message",
        &[Checked("taskId", &[]), Checked("contextId", &[]), Checked("referenceTaskIds", &[])],
    ),
    Checked(
        "configuration",
        &[Checked("taskPushNotificationConfig", &[]), Checked("pushNotificationConfig", &[])],
    ),
];
const CALL: &[Checked] = &[Checked("method", &[]), Checked("params", PARAMS)];

/// Returns the index of the member for which a lenient parser could take `name`.
fn position(members: &[Checked], name: &str) -> Option<usize> {
    // Both conversions are needed to fold the long s and the Kelvin sign to ASCII.
    let letters = name.chars().filter(|c| !matches!(c, '_' | '-'));
    let folded = letters.flat_map(char::to_uppercase).flat_map(char::to_lowercase);
    members.iter().position(|member| folded.clone().eq(member.0.chars().map(|c| c.to_ascii_lowercase())))
}

/// Finds another spelling of a checked member in a send's parameters. Returns it, and the correct one.
pub(crate) fn find_misspelled(params: &Value) -> Option<(&str, &'static str)> {
    fn find<'a>(value: &'a Value, members: &[Checked]) -> Option<(&'a str, &'static str)> {
        value.as_object()?.iter().find_map(|(name, value)| {
            let Checked(expected, inner) = members[position(members, name)?];
            if name == expected { find(value, inner) } else { Some((name.as_str(), expected)) }
        })
    }
    find(params, PARAMS)
}

/// Returns whether a JSON-RPC request has each checked member at most once, in any spelling.
pub(crate) fn is_unambiguous(call: &[u8]) -> bool {
    Scan { members: CALL, may_occur: true }.accepts(call)
}

/// Returns whether a lenient parser could take `body` for a JSON-RPC request or a batch of them.
pub(crate) fn resembles_call(body: &[u8]) -> bool {
    // Skips whitespace, byte order marks and the zeros of UTF-16. A slash may start a comment.
    let first = body.iter().find(|byte| !matches!(byte, 0..=b' ' | 0xBB | 0xBF | 0xEF | 0xFE | 0xFF));
    matches!(first, Some(b'{' | b'[' | b'/'))
        && body.contains(&b'{')
        && !Scan { members: CALL, may_occur: false }.accepts(body)
}

/// Reads an object, or a list of them, and fails if one of `members` is repeated.
#[derive(Clone, Copy)]
struct Scan {
    members: &'static [Checked],
    /// If `false`, the first occurrence fails too.
    may_occur: bool,
}

impl Scan {
    fn accepts(self, json: &[u8]) -> bool {
        let mut deserializer = serde_json::Deserializer::from_slice(json);
        self.deserialize(&mut deserializer).and_then(|()| deserializer.end()).is_ok()
    }
}

impl<'de> DeserializeSeed<'de> for Scan {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if self.members.is_empty() {
            deserializer.deserialize_ignored_any(IgnoredAny).map(drop)
        } else {
            deserializer.deserialize_any(self)
        }
    }
}

impl<'de> Visitor<'de> for Scan {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut source: A) -> Result<(), A::Error> {
        let mut seen = if self.may_occur { 0 } else { u32::MAX };
        while let Some(name) = source.next_key::<String>()? {
            let mut members: &[Checked] = &[];
            if let Some(index) = position(self.members, &name) {
                if seen & (1 << index) != 0 {
                    return Err(de::Error::duplicate_field(self.members[index].0));
                }
                seen |= 1 << index;
                members = self.members[index].1;
            }
            source.next_value_seed(Self { members, ..self })?;
        }
        Ok(())
    }
}
