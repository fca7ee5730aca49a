//! Reads the members that every operation has, and notices unknown members in the same pass.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The JSON names of the fields of [`Members`](super::op::Members).
const MEMBERS: &[&str] = &[
    "accept",
    "ack",
    "ackIds",
    "add",
    "after",
    "before",
    "buffer",
    "by",
    "client",
    "credit",
    "delay",
    "distribution",
    "encoding",
    "ephemeral",
    "error",
    "event",
    "events",
    "filters",
    "from",
    "group",
    "heartbeat",
    "limit",
    "markReplayed",
    "member",
    "mode",
    "presence",
    "queue",
    "requeue",
    "result",
    "reverse",
    "since",
    "slow",
    "sub",
    "timeout",
    "token",
    "topic",
    "until",
    "upTo",
];

#[derive(Debug, Default)]
pub(super) struct Header<'a> {
    pub(super) op: Option<String>,
    pub(super) id: Option<&'a RawValue>,
    /// The name of the first member that no operation has.
    pub(super) unknown: Option<Cow<'a, str>>,
}

#[derive(Deserialize)]
struct MemberName<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Deserialize<'de> for Header<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Header<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(MemberName(name)) = map.next_key()? {
            match &*name {
                "op" if self.op.is_none() => self.op = map.next_value()?,
                "id" if self.id.is_none() => self.id = map.next_value()?,
                "op" | "id" => return Err(A::Error::custom(format!("duplicate field `{name}`"))),
                other => {
                    map.next_value::<IgnoredAny>()?;
                    if self.unknown.is_none() && !MEMBERS.contains(&other) {
                        self.unknown = Some(name);
                    }
                }
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ws::op::Members;

    #[test]
    fn every_member_is_listed() {
        let fields = format!("{:?}", Members::default()).replace('_', "");
        assert_eq!(fields.matches(':').count(), MEMBERS.len());
        for name in MEMBERS {
            assert!(fields.contains(&format!(" {}:", name.to_lowercase())), "{name}");
        }
    }
}
