//! The keys of a policy definition, their values and the objects that they affect.

use serde_json::Value;

use super::{ApplyTo, ObjectClass, PolicyError, PolicyKind, invalid};
use crate::types::arguments::{ArgumentKind, PolicyUse, QueueArgument, QueueType, span_ms};

/// Keys for RabbitMQ's placement and federation that are not queue arguments. They are accepted so that its
/// exports load.
const IGNORED: [&str; 3] = ["federation-upstream", "federation-upstream-set", "target-group-size"];
/// The prefix of the keys for RabbitMQ 3's queue mirroring, which are also ignored.
const MIRRORING_PREFIX: &str = "ha-";

/// The keys that have an effect. All but `AlternateExchange` follow the rules of a [`QueueArgument`].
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

    fn argument(self) -> Option<&'static QueueArgument> {
        QueueArgument::of_policy_key(self.as_str())
    }

    /// Returns whether the key has an effect on objects of this class.
    pub(super) fn affects(self, class: ObjectClass, apply_to: ApplyTo) -> bool {
        match (self, class) {
            (Self::AlternateExchange, _) => class == ObjectClass::Exchange,
            (_, ObjectClass::Exchange) => false,
            (Self::MaxLength, ObjectClass::Topic) => true,
            // RabbitMQ's streams have no length limit, so a policy for queues must not trim them.
            (Self::MaxLength, ObjectClass::Stream) => matches!(apply_to, ApplyTo::Streams | ApplyTo::Topics),
            _ => {
                let queue_type = class.queue_type().unwrap_or(QueueType::Stream);
                self.argument().is_some_and(|argument| argument.has_effect_in_policy(queue_type))
            }
        }
    }

    /// Returns the limit that a valid value sets, or `None` if it sets none.
    pub(super) fn limit(self, value: &Value) -> Option<u64> {
        if self == Self::MaxAge { span_ms(value.as_str()?) } else { value.as_u64() }
    }

    pub(super) fn is_allowed(self, kind: PolicyKind) -> bool {
        kind == PolicyKind::Regular
            || self.argument().is_some_and(|argument| argument.policies == PolicyUse::Any)
    }

    /// Checks a value, and describes the valid ones if it is not. Some ranges are narrower than an argument's.
    fn check(self, value: &Value) -> Result<(), String> {
        let kind = self.argument().map_or(ArgumentKind::Name, QueueArgument::kind);
        let limit = self.limit(value);
        let (is_in_range, expected) = match self {
            Self::ConsumerTimeout | Self::Expires => (limit != Some(0), "a positive integer of milliseconds"),
            Self::MaxAge => (
                !matches!(limit, Some(0 | u64::MAX)),
                "a positive integer with the unit Y, M, D, h, m or s, such as \"7D\"",
            ),
            _ => return if kind.accepts(value) { Ok(()) } else { Err(kind.expected()) },
        };
        if is_in_range && kind.accepts(value) { Ok(()) } else { Err(expected.to_owned()) }
    }
}

/// Returns the queue types for which RabbitMQ skips a policy with this key.
pub(super) fn skipped_types(name: &str) -> &'static [QueueType] {
    match name {
        "target-group-size" => &[QueueType::Classic, QueueType::Stream],
        "ha-mode" | "ha-params" | "ha-sync-mode" | "ha-promote-on-shutdown" | "ha-promote-on-failure" => {
            &[QueueType::Quorum, QueueType::Stream]
        }
        _ => QueueArgument::of_policy_key(name).map(|argument| argument.skipped).unwrap_or_default(),
    }
}

/// Checks one member of a definition.
pub(super) fn validate(kind: PolicyKind, name: &str, value: &Value) -> Result<(), PolicyError> {
    let is_hint =
        QueueArgument::of_policy_key(name).is_some_and(|argument| argument.kind() == ArgumentKind::Hint);
    if is_hint || name.starts_with(MIRRORING_PREFIX) || IGNORED.contains(&name) {
        return Ok(());
    }
    let is_allowed = |key: &PolicyKey| key.is_allowed(kind);
    let Some(key) = PolicyKey::parse(name).filter(is_allowed) else {
        let allowed: Vec<_> = PolicyKey::ALL.into_iter().filter(is_allowed).map(PolicyKey::as_str).collect();
        let field = if kind == PolicyKind::Regular { "policy key" } else { "operator policy key" };
        return Err(invalid(field, &name.into(), &format!("one of {}", allowed.join(", "))));
    };
    key.check(value).map_err(|expected| invalid(name, value, &expected))
}
