//! The encoding of a [`BrokerError`] between nodes: a JSON array of its variant, texts and numbers.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::lock::LockExt as _;
use crate::types::blocking::BlockedReason;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::external::EngineFailure;
use crate::types::name::Name;

// A value is encoded as its index in one of these lists, so add new values at the end.
const KINDS: [Kind; 6] = [Kind::Vhost, Kind::Exchange, Kind::Queue, Kind::Topic, Kind::Consumer, Kind::Group];
const ACCESSES: [Access; 3] = [Access::Configure, Access::Write, Access::Read];
const BLOCKED_REASONS: [BlockedReason; 4] =
    [BlockedReason::DiskFull, BlockedReason::DiskLow, BlockedReason::IndexMemory, BlockedReason::LogQueue];
const FAILURES: [EngineFailure; 4] = [
    EngineFailure::Unavailable,
    EngineFailure::UnknownTopic,
    EngineFailure::TooLarge,
    EngineFailure::Invalid,
];

/// The limits on interned texts. The broker has a few hundred, each of which is one phrase.
const LITERALS_MAX: usize = 2048;
const LITERAL_BYTES_MAX: usize = 512;

/// The `&'static str` fields of decoded errors.
static LITERALS: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// The place of a batch's index among the numbers. No variant has as many, and release 0.1.4 ignores the surplus.
const INDEX_AT: usize = 2;

pub(super) fn encode(error: &BrokerError) -> Vec<u8> {
    encode_at(error, None)
}

fn encode_at(error: &BrokerError, position: Option<usize>) -> Vec<u8> {
    use BrokerError as E;

    let json = |variant: &str, texts: &[&str], numbers: &[u64]| {
        let mut numbers = numbers.to_vec();
        if let Some(position) = position {
            numbers.resize(INDEX_AT, 0);
            numbers.push(position as u64);
        }
        serde_json::to_vec(&(variant, texts, numbers)).unwrap_or_default()
    };
    let code = |kind: &Kind| index(&KINDS, kind);
    match error {
        E::NotFound { kind, name, vhost } => json("not_found", &[name, vhost], &[code(kind)]),
        E::Inequivalent { kind, name, argument, current, given } => {
            json("inequivalent", &[name, argument, current, given], &[code(kind)])
        }
        E::Locked { kind, name, reason } => json("locked", &[name, reason], &[code(kind)]),
        E::InUse { kind, name } => json("in_use", &[name], &[code(kind)]),
        E::NotEmpty { name, messages } => json("not_empty", &[name], &[*messages]),
        E::Reserved { kind, name } => json("reserved", &[name], &[code(kind)]),
        E::Forbidden { kind, name, vhost, user, access } => {
            json("forbidden", &[name, vhost, user], &[code(kind), index(&ACCESSES, access)])
        }
        E::ConsumerExists => json("consumer_exists", &[], &[]),
        E::UnknownDelivery => json("unknown_delivery", &[], &[]),
        E::QueueFull { name } => json("queue_full", &[name], &[]),
        E::Limit { what, max } => json("limit", &[what], &[*max]),
        // Only job requests fail in this way, and a mirror sends none.
        E::Job(_) => json("not_supported", &["a job request through another gateway"], &[]),
        E::TooLarge { bytes, max } => json("too_large", &[], &[*bytes, *max]),
        E::Invalid { what, value, reason } => json("invalid", &[what, value, reason], &[]),
        // Release 0.1.4 reads this error only as an `invalid` with five texts.
        E::SchemaViolation { schema, pointer, reason } => {
            json("invalid", &["payload at", pointer, "does not match its schema", schema, reason], &[])
        }
        E::InBatch { index, cause } => encode_at(cause, Some(*index)),
        E::Conflict => json("conflict", &[], &[]),
        E::NotSupported { what } => json("not_supported", &[what], &[]),
        E::Blocked { reason: hold } => json("held", &[], &[index(&BLOCKED_REASONS, hold)]),
        E::Stopping => json("stopping", &[], &[]),
        E::StorageFailed => json("storage_failed", &[], &[]),
        E::UnreadableValue { key, cause } => json("unreadable_value", &[key, cause], &[]),
        E::Engine { engine, failure, cause } => {
            json("engine", &[engine, cause], &[index(&FAILURES, failure)])
        }
        E::GroupBehind { topic, group } => json("group_behind", &[topic, group], &[]),
        E::ClaimedByOtherUser { name } => json("claimed", &[name], &[]),
        E::Interrupted => json("interrupted", &[], &[]),
    }
}

/// Returns `None` if the bytes are not an error that this release knows.
pub(super) fn decode(bytes: &[u8]) -> Option<BrokerError> {
    use BrokerError as E;

    let (variant, texts, numbers): (String, Vec<String>, Vec<u64>) = serde_json::from_slice(bytes).ok()?;
    let text = |at: usize| texts.get(at).cloned();
    let name = |at: usize| Name::stored(texts.get(at)?).ok();
    let literal = |at: usize| texts.get(at).map(|text| intern(text));
    let number = |at: usize| numbers.get(at).copied();
    let kind = || lookup(&KINDS, number(0)?);
    let error = match variant.as_str() {
        "not_found" => E::NotFound { kind: kind()?, name: name(0)?, vhost: name(1)? },
        "inequivalent" => E::Inequivalent {
            kind: kind()?,
            name: name(0)?,
            argument: text(1)?,
            current: text(2)?,
            given: text(3)?,
        },
        "locked" => E::Locked { kind: kind()?, name: name(0)?, reason: literal(1)? },
        "in_use" => E::InUse { kind: kind()?, name: name(0)? },
        "not_empty" => E::NotEmpty { name: name(0)?, messages: number(0)? },
        "reserved" => E::Reserved { kind: kind()?, name: name(0)? },
        "forbidden" => E::Forbidden {
            kind: kind()?,
            name: name(0)?,
            vhost: name(1)?,
            user: name(2)?,
            access: lookup(&ACCESSES, number(1)?)?,
        },
        "consumer_exists" => E::ConsumerExists,
        "unknown_delivery" => E::UnknownDelivery,
        "queue_full" => E::QueueFull { name: name(0)? },
        "limit" => E::Limit { what: literal(0)?, max: number(0)? },
        "too_large" => E::TooLarge { bytes: number(0)?, max: number(1)? },
        "invalid" if texts.len() > 3 => {
            E::SchemaViolation { schema: name(3)?, pointer: text(1)?, reason: text(4)? }
        }
        "invalid" => E::Invalid { what: literal(0)?, value: text(1)?, reason: literal(2)? },
        "conflict" => E::Conflict,
        "not_supported" => E::NotSupported { what: literal(0)? },
        "held" => E::Blocked { reason: lookup(&BLOCKED_REASONS, number(0)?)? },
        "stopping" => E::Stopping,
        "storage_failed" => E::StorageFailed,
        "unreadable_value" => E::UnreadableValue { key: text(0)?, cause: text(1)? },
        "engine" => E::Engine { engine: name(0)?, failure: lookup(&FAILURES, number(0)?)?, cause: text(1)? },
        "group_behind" => E::GroupBehind { topic: name(0)?, group: name(1)? },
        "claimed" => E::ClaimedByOtherUser { name: text(0)? },
        "interrupted" => E::Interrupted,
        _ => return None,
    };
    Some(error.at(number(INDEX_AT).and_then(|index| usize::try_from(index).ok())))
}

/// Returns a `&'static str` that equals a string literal of another node, or a placeholder beyond the limits.
pub(super) fn intern(text: &str) -> &'static str {
    let mut literals = LITERALS.locked();
    if let Some(literal) = literals.get(text) {
        return literal;
    }
    if literals.len() >= LITERALS_MAX || text.len() > LITERAL_BYTES_MAX {
        return "(text omitted)";
    }
    let literal: &'static str = Box::leak(Box::<str>::from(text));
    literals.insert(literal);
    literal
}

fn index<T: PartialEq>(values: &[T], value: &T) -> u64 {
    values.iter().position(|other| other == value).map_or(u64::MAX, |index| index as u64)
}

fn lookup<T: Copy>(values: &[T], index: u64) -> Option<T> {
    values.get(usize::try_from(index).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_their_variant_and_fields() {
        let name = Name::from_static;
        let text = str::to_owned;
        for error in [
            BrokerError::NotFound { kind: Kind::Group, name: name("g"), vhost: name("/") },
            BrokerError::Inequivalent {
                kind: Kind::Topic,
                name: name("t"),
                argument: text("a"),
                current: text("b"),
                given: text("c"),
            },
            BrokerError::exclusive_queue(&name("q")),
            BrokerError::Forbidden {
                kind: Kind::Queue,
                name: name("q"),
                vhost: name("/"),
                user: name("u"),
                access: Access::Read,
            },
            BrokerError::too_many_consumers(7),
            BrokerError::TooLarge { bytes: 2, max: 1 },
            BrokerError::Invalid { what: "name", value: text("\"\n"), reason: "is empty" },
            BrokerError::Blocked { reason: BlockedReason::LogQueue },
            BrokerError::Engine { engine: name("e"), failure: EngineFailure::TooLarge, cause: text("c") },
            BrokerError::Interrupted,
            BrokerError::Conflict.at(Some(0)),
            BrokerError::TooLarge { bytes: 2, max: 1 }.at(Some(7)),
            BrokerError::SchemaViolation { schema: name("s"), pointer: text("/a"), reason: text("r") },
        ] {
            assert_eq!(decode(&encode(&error)), Some(error));
        }
    }

    #[test]
    fn unknown_or_incomplete_errors_are_refused() {
        for bytes in [&b""[..], br#"["new",[],[]]"#, br#"["in_use",["q"],[]]"#, br#"["in_use",["q"],[6]]"#] {
            assert_eq!(decode(bytes), None);
        }
    }
}
