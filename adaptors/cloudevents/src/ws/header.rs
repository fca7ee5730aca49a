//! Reads the members that every operation has, and refuses those that the operation does not take.

use std::borrow::Cow;
use std::fmt;

use framegate_adaptor_api::internal::unknown_member;
use serde::Deserialize;
use serde::de::{Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The operations, and the members that each takes besides `op` and `id`.
#[rustfmt::skip]
const OPERATIONS: &[(&str, &[&str])] = &[
    ("publish", &["topic", "event", "events", "ephemeral"]),
    ("ack", &["sub", "ackIds", "upTo", "result"]),
    ("nack", &["sub", "ackIds", "delay", "requeue", "error"]),
    ("extend", &["sub", "ackIds", "by"]),
    ("release", &["sub", "ackIds"]),
    ("credit", &["sub", "add"]),
    ("prefetch", &["sub", "count"]),
    ("request", &["topic", "event", "timeout", "accept"]),
    ("subscribe", &[
        "sub", "topic", "queue", "mode", "group", "member", "distribution", "from", "after", "filters", "slow",
        "buffer", "ack", "credit", "encoding", "accept", "presence", "markReplayed", "maxAttempts", "scheduleMs",
    ]),
    ("unsubscribe", &["sub"]),
    ("pause", &["sub"]),
    ("resume", &["sub"]),
    ("history", &["topic", "from", "since", "before", "until", "limit", "reverse", "accept"]),
    ("presence", &["topic", "limit", "after"]),
    ("hello", &["token", "client"]),
    ("refresh", &["token"]),
    ("ping", &[]),
    ("pong", &[]),
];

/// More than any operation has, so a longer list has an unknown or repeated name among these.
const NAMES_MAX: usize = 24;

#[derive(Debug, Default)]
pub(super) struct Header<'a> {
    pub(super) op: Option<String>,
    pub(super) id: Option<&'a RawValue>,
    /// The names of the other members, which are kept because `op` may follow them.
    names: [Option<Cow<'a, str>>; NAMES_MAX],
}

impl Header<'_> {
    pub(super) fn has(&self, member: &str) -> bool {
        self.names().any(|name| name == member)
    }

    /// Refuses a member that the operation does not take. An unknown operation passes.
    pub(super) fn check(&self, op: &str) -> Result<(), String> {
        let Some((_, members)) = OPERATIONS.iter().find(|(name, _)| *name == op) else { return Ok(()) };
        let Some(name) = self.names().find(|name| !members.contains(name)) else { return Ok(()) };
        Err(match (op, name) {
            ("subscribe", "since") => {
                r#"subscribe: unknown member 'since'; write "from":{"time":…}"#.to_owned()
            }
            _ => format!("{op}: {}", unknown_member(name, &[members, &["id"][..]].concat())),
        })
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map_while(Option::as_deref)
    }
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
                    // A client may have one type for all operations, and send null for the members that it has not set.
                    let is_unset = map.next_value::<Option<IgnoredAny>>()?.is_none()
                        && OPERATIONS.iter().any(|(_, members)| members.contains(&other));
                    if !is_unset && let Some(slot) = self.names.iter_mut().find(|slot| slot.is_none()) {
                        *slot = Some(name);
                    }
                }
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::ws::op::Members;

    #[test]
    fn every_member_belongs_to_an_operation() {
        let fields = format!("{:?}", Members::default()).replace('_', "");
        let names = BTreeSet::from_iter(OPERATIONS.iter().flat_map(|(_, members)| *members));
        assert_eq!(fields.matches(':').count(), names.len());
        for name in names {
            assert!(fields.contains(&format!(" {}:", name.to_lowercase())), "{name}");
        }
        assert!(OPERATIONS.iter().all(|(_, members)| members.len() < NAMES_MAX));
    }
}
