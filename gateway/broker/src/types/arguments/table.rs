//! The names, types and ranges of queue arguments, and the queue types that support them.

use serde_json::Value;

use self::ArgumentKind::{Age, Choice, Flag, Hint, Integer, Name};
use self::PolicyUse::{Any, Never, Regular};
use self::QueueType::{Classic, Quorum, Stream};
use self::Support::{Effect, Extension, Ignored, Refused};
use self::names::*;
use crate::limits::NAME_BYTES_MAX;

/// The arguments that have an effect.
pub(crate) mod names {
    pub(crate) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
    pub(crate) const DEAD_LETTER_EXCHANGE: &str = "x-dead-letter-exchange";
    pub(crate) const DEAD_LETTER_KEY: &str = "x-dead-letter-routing-key";
    pub(crate) const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";
    pub(crate) const DELIVER: &str = "x-deliver";
    pub(crate) const DELIVERY_LIMIT: &str = "x-delivery-limit";
    pub(crate) const EXPIRES: &str = "x-expires";
    pub(crate) const MAX_AGE: &str = "x-max-age";
    pub(crate) const MAX_BYTES: &str = "x-max-length-bytes";
    pub(crate) const MAX_LENGTH: &str = "x-max-length";
    pub(crate) const MAX_PRIORITY: &str = "x-max-priority";
    pub(crate) const MESSAGE_TTL: &str = "x-message-ttl";
    pub(crate) const OVERFLOW: &str = "x-overflow";
    pub(crate) const QUEUE_TYPE: &str = "x-queue-type";
    pub(crate) const SINGLE_ACTIVE: &str = "x-single-active-consumer";

    /// A value of [`DEAD_LETTER_STRATEGY`].
    pub(crate) const AT_LEAST_ONCE: &str = "at-least-once";
}

const COUNT: ArgumentKind = Integer { min: 0, max: u64::MAX };
const POSITIVE: ArgumentKind = Integer { min: 1, max: u64::MAX };
const PRIORITY: ArgumentKind = Integer { min: 0, max: u8::MAX as u64 };
/// -1 means no limit.
const DELIVERIES: ArgumentKind = Integer { min: -1, max: u32::MAX as u64 };
const TYPES: ArgumentKind = Choice(&["classic", "quorum", "stream"]);
const OVERFLOWS: ArgumentKind = Choice(&["drop-head", "reject-publish", "reject-publish-dlx"]);
const STRATEGIES: ArgumentKind = Choice(&["at-most-once", AT_LEAST_ONCE]);

/// Arguments are validated in this order. The last column is that of RabbitMQ 4.2.
#[rustfmt::skip]
static TABLE: [QueueArgument; 25] = [
    //  name                  value        classic    quorum   stream    policies  types that a strict policy skips
    row(QUEUE_TYPE,           TYPES,      [Effect,    Effect,  Effect],  Never,   &[]),
    row(MESSAGE_TTL,          COUNT,      [Effect,    Effect,  Refused], Any,     &[Stream]),
    row(EXPIRES,              POSITIVE,   [Effect,    Effect,  Refused], Any,     &[Stream]),
    row(MAX_LENGTH,           COUNT,      [Effect,    Effect,  Refused], Any,     &[Stream]),
    row(MAX_BYTES,            COUNT,      [Effect,    Effect,  Effect],  Any,     &[]),
    row(OVERFLOW,             OVERFLOWS,  [Effect,    Effect,  Refused], Any,     &[Stream]),
    row(DEAD_LETTER_EXCHANGE, Name,       [Effect,    Effect,  Refused], Regular, &[Stream]),
    row(DEAD_LETTER_KEY,      Name,       [Effect,    Effect,  Refused], Regular, &[Stream]),
    row(MAX_PRIORITY,         PRIORITY,   [Effect,    Refused, Refused], Never,   &[]),
    row(SINGLE_ACTIVE,        Flag,       [Effect,    Effect,  Refused], Never,   &[]),
    row(DELIVERY_LIMIT,       DELIVERIES, [Extension, Effect,  Refused], Any,     &[Classic, Stream]),
    row(CONSUMER_TIMEOUT,     COUNT,      [Effect,    Effect,  Ignored], Any,     &[]),
    row(DEAD_LETTER_STRATEGY, STRATEGIES, [Effect,    Effect,  Ignored], Regular, &[Classic, Stream]),
    row(MAX_AGE,              Age,        [Refused,   Refused, Effect],  Any,     &[Classic, Quorum]),
    row(DELIVER, Choice(&["durable"]),    [Effect,    Effect,  Refused], Never,   &[]),
    hint("x-initial-cluster-size",                                       Any,     &[Classic, Quorum]),
    hint("x-max-in-memory-bytes",                                        Any,     &[Classic, Stream]),
    hint("x-max-in-memory-length",                                       Any,     &[Classic, Stream]),
    hint("x-queue-leader-locator",                                       Any,     &[]),
    hint("x-queue-master-locator",                                       Any,     &[Quorum, Stream]),
    hint("x-queue-mode",                                                 Any,     &[Quorum, Stream]),
    hint("x-queue-version",                                              Any,     &[]),
    hint("x-quorum-initial-group-size",                                  Never,   &[]),
    hint("x-stream-filter-size-bytes",                                   Any,     &[]),
    hint("x-stream-max-segment-size-bytes",                              Any,     &[Classic, Quorum]),
];

const fn row(
    name: &'static str,
    kind: ArgumentKind,
    support: [Support; 3],
    policies: PolicyUse,
    skipped: &'static [QueueType],
) -> QueueArgument {
    QueueArgument { name, kind, support, policies, skipped }
}

const fn hint(name: &'static str, policies: PolicyUse, skipped: &'static [QueueType]) -> QueueArgument {
    row(name, Hint, [Ignored; 3], policies, skipped)
}

/// The value of `x-queue-type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum QueueType {
    /// An ordinary queue.
    #[default]
    Classic,
    /// A durable queue that stores every message.
    Quorum,
    /// A topic that is declared like a queue.
    Stream,
}

impl QueueType {
    /// Parses the value of `x-queue-type`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Classic, Quorum, Stream].into_iter().find(|kind| kind.as_str() == name)
    }

    /// Returns the value of `x-queue-type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Classic => "classic",
            Quorum => "quorum",
            Stream => "stream",
        }
    }
}

/// The values that an argument accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ArgumentKind {
    /// An integer in a range.
    Integer {
        /// The lowest value.
        min: i64,
        /// The highest value.
        max: u64,
    },
    /// A string of at most 255 bytes.
    Name,
    /// A boolean.
    Flag,
    /// One of these strings.
    Choice(&'static [&'static str]),
    /// A string that [`span_ms`] accepts.
    Age,
    /// Any value. The argument concerns storage or placement, and has no effect.
    Hint,
}

impl ArgumentKind {
    pub(crate) fn accepts(self, value: &Value) -> bool {
        match self {
            Integer { min, max } => {
                let number = value.as_i64().map(i128::from).or_else(|| value.as_u64().map(i128::from));
                number.is_some_and(|number| (i128::from(min)..=i128::from(max)).contains(&number))
            }
            Name => value.as_str().is_some_and(|text| text.len() <= NAME_BYTES_MAX),
            Flag => value.is_boolean(),
            Choice(choices) => value.as_str().is_some_and(|text| choices.contains(&text)),
            Age => value.as_str().and_then(span_ms).is_some(),
            Hint => true,
        }
    }

    /// Describes the valid values, as the end of a sentence that starts with "expected".
    #[must_use]
    pub fn expected(self) -> String {
        match self {
            Integer { min: 0, max: u64::MAX } => "a non-negative integer".to_owned(),
            Integer { min, max: u64::MAX } => format!("an integer from {min}"),
            Integer { min, max } => format!("an integer from {min} to {max}"),
            Name => format!("a string of at most {NAME_BYTES_MAX} bytes"),
            Flag => "true or false".to_owned(),
            Choice([others @ .., last]) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
            Choice(only) => only.concat(),
            Age => "an integer with the unit Y, M, D, h, m or s, such as \"7D\"".to_owned(),
            Hint => "any value".to_owned(),
        }
    }
}

/// What an argument does in the declaration of one queue type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    Effect,
    /// It has an effect with [`DeclarationRules::extended`](super::DeclarationRules::extended).
    Extension,
    Ignored,
    Refused,
}

/// The policies that can set an argument. Their key is its name without `x-`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyUse {
    Never,
    /// An operator policy can restrict a queue, but not reroute its messages.
    Regular,
    Any,
}

/// A known queue argument.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueArgument {
    name: &'static str,
    kind: ArgumentKind,
    support: [Support; 3],
    pub(crate) policies: PolicyUse,
    /// The types that a strict policy with this key does not match.
    pub(crate) skipped: &'static [QueueType],
}

impl QueueArgument {
    /// Returns all known arguments.
    #[must_use]
    pub fn all() -> &'static [Self] {
        &TABLE
    }

    /// Looks up an argument by its name, such as `x-message-ttl`.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        TABLE.iter().find(|argument| argument.name == name)
    }

    /// Returns the name, which starts with `x-`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the values that the argument accepts.
    #[must_use]
    pub fn kind(&self) -> ArgumentKind {
        self.kind
    }

    /// Converts the value of a protocol whose headers are all text. An invalid value stays a string.
    #[must_use]
    pub fn value_of_text(&self, text: &str) -> Value {
        let typed = match self.kind {
            Integer { .. } | Hint => text.trim().parse::<i64>().ok().map(Value::from),
            Flag => text.trim().parse::<bool>().ok().map(Value::from),
            Name | Choice(_) | Age => None,
        };
        typed.unwrap_or_else(|| text.into())
    }

    pub(crate) fn of_policy_key(key: &str) -> Option<&'static Self> {
        TABLE
            .iter()
            .find(|argument| argument.policies != Never && argument.name.strip_prefix("x-") == Some(key))
    }

    pub(super) fn support(&self, queue_type: QueueType) -> Support {
        self.support[queue_type as usize]
    }

    /// Returns whether the policy key has an effect on queues of this type.
    pub(crate) fn has_effect_in_policy(&self, queue_type: QueueType) -> bool {
        self.support(queue_type) == Effect && !self.skipped.contains(&queue_type)
    }
}

const DAY_S: u64 = 86_400;
const UNITS: [(char, u64); 6] =
    [('Y', 365 * DAY_S), ('M', 30 * DAY_S), ('D', DAY_S), ('h', 3600), ('m', 60), ('s', 1)];

/// Parses a duration such as `7D` into ms. The units are `Y` (365 days), `M` (30 days), `D`, `h`, `m` and
/// `s`.
#[must_use]
pub fn span_ms(text: &str) -> Option<u64> {
    let (count, seconds) =
        UNITS.into_iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, seconds)))?;
    Some(count.parse::<u64>().ok()?.saturating_mul(seconds * 1000))
}

/// Formats a duration in the largest exact unit other than months, rounding up to seconds.
pub(super) fn format_span(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    let exact = UNITS.into_iter().find(|(unit, length)| *unit != 'M' && seconds.is_multiple_of(*length));
    let (unit, length) = exact.unwrap_or(('s', 1));
    format!("{}{unit}", seconds / length)
}
