//! The keys of a policy definition, their values and the objects that they affect.

use serde_json::Value;

use super::{ApplyTo, ObjectClass, PolicyError, PolicyKind, invalid};
use crate::types::name::Name;
use crate::types::properties::Overflow;

/// Keys for RabbitMQ's storage, placement and federation. They are accepted so that its exports load.
const IGNORED: [&str; 12] = [
    "federation-upstream",
    "federation-upstream-set",
    "initial-cluster-size",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "stream-filter-size-bytes",
    "stream-max-segment-size-bytes",
    "target-group-size",
];
/// The prefix of the keys for RabbitMQ 3's queue mirroring, which are also ignored.
const MIRRORING_PREFIX: &str = "ha-";

pub(super) const AT_LEAST_ONCE: &str = "at-least-once";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyKey {
    AlternateExchange,
    ConsumerTimeout,
    DeadLetterExchange,
    DeadLetterRoutingKey,
    DeadLetterStrategy,
    DeliveryLimit,
    Expires,
    MaxAge,
    MaxLength,
    MaxLengthBytes,
    MessageTtl,
    Overflow,
}

impl PolicyKey {
    pub(super) const ALL: [Self; 12] = [
        Self::AlternateExchange,
        Self::ConsumerTimeout,
        Self::DeadLetterExchange,
        Self::DeadLetterRoutingKey,
        Self::DeadLetterStrategy,
        Self::DeliveryLimit,
        Self::Expires,
        Self::MaxAge,
        Self::MaxLength,
        Self::MaxLengthBytes,
        Self::MessageTtl,
        Self::Overflow,
    ];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::AlternateExchange => "alternate-exchange",
            Self::ConsumerTimeout => "consumer-timeout",
            Self::DeadLetterExchange => "dead-letter-exchange",
            Self::DeadLetterRoutingKey => "dead-letter-routing-key",
            Self::DeadLetterStrategy => "dead-letter-strategy",
            Self::DeliveryLimit => "delivery-limit",
            Self::Expires => "expires",
            Self::MaxAge => "max-age",
            Self::MaxLength => "max-length",
            Self::MaxLengthBytes => "max-length-bytes",
            Self::MessageTtl => "message-ttl",
            Self::Overflow => "overflow",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|key| key.as_str() == name)
    }

    /// Returns whether the key has an effect on objects of this class.
    pub(super) fn affects(self, class: ObjectClass, apply_to: ApplyTo) -> bool {
        use ObjectClass::{ClassicQueue, Exchange, QuorumQueue, Stream, Topic};
        match self {
            Self::AlternateExchange => class == Exchange,
            Self::DeadLetterStrategy | Self::DeliveryLimit => class == QuorumQueue,
            Self::MaxAge => matches!(class, Stream | Topic),
            // RabbitMQ's streams have no length limit, so an imported policy for queues must not trim them.
            Self::MaxLength if class == Stream => matches!(apply_to, ApplyTo::Streams | ApplyTo::Topics),
            Self::MaxLength | Self::MaxLengthBytes => class != Exchange,
            Self::ConsumerTimeout
            | Self::DeadLetterExchange
            | Self::DeadLetterRoutingKey
            | Self::Expires
            | Self::MessageTtl
            | Self::Overflow => matches!(class, ClassicQueue | QuorumQueue),
        }
    }

    /// Returns the limit that a valid value sets, or `None` if it sets none.
    pub(super) fn limit(self, value: &Value) -> Option<u64> {
        if self == Self::MaxAge { parse_age_ms(value.as_str()?) } else { value.as_u64() }
    }

    /// Returns whether an operator policy may have this key. It can restrict objects, but not reroute
    /// messages.
    fn is_for_operators(self) -> bool {
        !matches!(
            self,
            Self::AlternateExchange
                | Self::DeadLetterExchange
                | Self::DeadLetterRoutingKey
                | Self::DeadLetterStrategy
        )
    }

    /// Returns whether the value is valid, and a description of the valid values.
    fn check(self, value: &Value) -> (bool, &'static str) {
        match self {
            Self::AlternateExchange | Self::DeadLetterExchange | Self::DeadLetterRoutingKey => {
                (value.as_str().is_some_and(|name| Name::new(name).is_ok()), "a string of at most 255 bytes")
            }
            Self::ConsumerTimeout | Self::Expires => {
                (value.as_u64().is_some_and(|ms| ms > 0), "a positive integer of milliseconds")
            }
            Self::DeadLetterStrategy => {
                (value == "at-most-once" || value == AT_LEAST_ONCE, "at-most-once or at-least-once")
            }
            Self::DeliveryLimit => (
                value.as_i64().is_some_and(|limit| (-1..i64::from(u16::MAX)).contains(&limit)),
                "an integer from 0 to 65534, or -1 for no limit",
            ),
            Self::MaxAge => (
                self.limit(value).is_some(),
                "a positive integer with the unit Y, M, D, h, m or s, such as \"7D\"",
            ),
            Self::MaxLength | Self::MaxLengthBytes | Self::MessageTtl => {
                (value.is_u64(), "a non-negative integer")
            }
            Self::Overflow => (
                value.as_str().and_then(Overflow::parse).is_some(),
                "drop-head, reject-publish or reject-publish-dlx",
            ),
        }
    }
}

/// Returns whether RabbitMQ skips a policy with this key for objects of this class.
pub(super) fn excludes(name: &str, class: ObjectClass) -> bool {
    use ObjectClass::{ClassicQueue, QuorumQueue, Stream};
    match name {
        "max-age" | "stream-max-segment-size-bytes" | "initial-cluster-size" => {
            matches!(class, ClassicQueue | QuorumQueue)
        }
        "delivery-limit"
        | "dead-letter-strategy"
        | "max-in-memory-length"
        | "max-in-memory-bytes"
        | "target-group-size" => matches!(class, ClassicQueue | Stream),
        "expires"
        | "message-ttl"
        | "dead-letter-exchange"
        | "dead-letter-routing-key"
        | "max-length"
        | "overflow" => class == Stream,
        "queue-mode"
        | "queue-master-locator"
        | "ha-mode"
        | "ha-params"
        | "ha-sync-mode"
        | "ha-promote-on-shutdown"
        | "ha-promote-on-failure" => matches!(class, QuorumQueue | Stream),
        _ => false,
    }
}

/// Checks one member of a definition.
pub(super) fn validate(kind: PolicyKind, name: &str, value: &Value) -> Result<(), PolicyError> {
    if name.starts_with(MIRRORING_PREFIX) || IGNORED.contains(&name) {
        return Ok(());
    }
    let is_allowed = |key: &PolicyKey| kind == PolicyKind::Regular || key.is_for_operators();
    let Some(key) = PolicyKey::parse(name).filter(is_allowed) else {
        let allowed: Vec<_> = PolicyKey::ALL.into_iter().filter(is_allowed).map(PolicyKey::as_str).collect();
        let field = if kind == PolicyKind::Regular { "policy key" } else { "operator policy key" };
        return Err(invalid(field, &name.into(), &format!("one of {}", allowed.join(", "))));
    };
    match key.check(value) {
        (true, _) => Ok(()),
        (false, expected) => Err(invalid(name, value, expected)),
    }
}

/// Parses an age in RabbitMQ's notation, in which a month has 30 days and a year 365.
fn parse_age_ms(text: &str) -> Option<u64> {
    const DAY_S: u64 = 24 * 3600;
    let units = [('Y', 365 * DAY_S), ('M', 30 * DAY_S), ('D', DAY_S), ('h', 3600), ('m', 60), ('s', 1)];
    let (count, unit_s) =
        units.into_iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, seconds)))?;
    count.parse::<u64>().ok().filter(|count| *count > 0)?.checked_mul(unit_s * 1000)
}
