//! Exchange types and their conversion to and from AMQP type names and arguments.

use crate::types::definition::{Arguments, HeaderValue};
use crate::types::error::{BrokerError, EXCHANGE_TYPE};
use crate::types::name::Name;

const CONSISTENT_HASH: &str = "x-consistent-hash";
const DELAYED: &str = "x-delayed-message";
const HASH_HEADER: &str = "hash-header";
const HASH_PROPERTY: &str = "hash-property";
const DELAYED_TYPE: &str = "x-delayed-type";

/// The routing algorithm of an exchange.
///
/// # Examples
///
/// ```
/// use framegate_broker::{ExchangeKind, HeaderValue, Name};
///
/// let arguments = vec![(Name::new("x-delayed-type")?, HeaderValue::Text("topic".into()))];
/// let kind = ExchangeKind::declared("x-delayed-message", &arguments)?;
/// assert_eq!(kind.routes_as(), &ExchangeKind::Topic);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ExchangeKind {
    /// Matches bindings whose key equals the routing key.
    Direct,
    /// Matches every binding.
    Fanout,
    /// Matches dot-separated patterns, in which `*` is one word and `#` is zero or more words.
    Topic,
    /// Matches binding arguments against message headers. `x-match` is `all` (the default), `any`,
    /// `all-with-x` or `any-with-x`.
    Headers,
    /// Selects one binding by hashing the message. The binding key is a weight from 1 to 1,000,000.
    ///
    /// The selection does not depend on binding order, and removing a binding moves only that binding's keys.
    ConsistentHash(HashOn),
    /// Holds a message until its delay has elapsed, then routes it by the inner type. Messages without a
    /// delay are routed immediately.
    Delayed(Box<ExchangeKind>),
}

/// The input of a consistent-hash exchange.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum HashOn {
    /// The first routing key.
    #[default]
    Key,
    /// The named header. Messages without it all hash to the same binding.
    Header(Name),
    /// A message property. Messages without it all hash to the same binding.
    Property(HashProperty),
}

/// A hashable message property. It is read from the frame, so values generated on delivery do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HashProperty {
    /// The message id.
    MessageId,
    /// The correlation id.
    CorrelationId,
    /// The publisher's timestamp.
    Timestamp,
}

impl HashProperty {
    const ALL: [(Self, &'static str); 3] = [
        (Self::MessageId, "message_id"),
        (Self::CorrelationId, "correlation_id"),
        (Self::Timestamp, "timestamp"),
    ];

    /// Returns the value of the `hash-property` argument.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(property, _)| *property == self).map_or("", |(_, keyword)| keyword)
    }

    /// Parses the value of the `hash-property` argument.
    #[must_use]
    pub fn parse(keyword: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, candidate)| *candidate == keyword).map(|(property, _)| *property)
    }
}

impl ExchangeKind {
    /// Returns the AMQP exchange type name.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash(_) => CONSISTENT_HASH,
            Self::Delayed(_) => DELAYED,
        }
    }

    /// Parses a type name that requires no arguments. `x-consistent-hash` then hashes the routing key.
    #[must_use]
    pub fn parse(keyword: &str) -> Option<Self> {
        Some(match keyword {
            "direct" => Self::Direct,
            "fanout" => Self::Fanout,
            "topic" => Self::Topic,
            "headers" => Self::Headers,
            CONSISTENT_HASH => Self::ConsistentHash(HashOn::Key),
            _ => return None,
        })
    }

    /// Parses the type name and arguments of a declaration.
    ///
    /// `x-consistent-hash` accepts `hash-header` or `hash-property`, and `x-delayed-message` requires
    /// `x-delayed-type`. Other arguments are ignored.
    ///
    /// # Errors
    /// Returns `Invalid` for an unknown type or an invalid argument.
    pub fn declared(keyword: &str, arguments: &Arguments) -> Result<Self, BrokerError> {
        match keyword {
            CONSISTENT_HASH => Ok(Self::ConsistentHash(hash_on(arguments)?)),
            DELAYED => {
                let inner = string_argument(arguments, DELAYED_TYPE)?
                    .ok_or_else(|| invalid(DELAYED_TYPE, "", "is missing: expected an exchange type"))?;
                if inner == DELAYED {
                    return Err(invalid(DELAYED_TYPE, inner, "cannot be delayed itself"));
                }
                Self::declared(inner, arguments).map(|kind| Self::Delayed(Box::new(kind)))
            }
            keyword => Self::parse(keyword).ok_or_else(|| invalid(EXCHANGE_TYPE, keyword, "is unknown")),
        }
    }

    /// Returns the arguments from which [`declared`](Self::declared) rebuilds this type.
    #[must_use]
    pub fn arguments(&self) -> Arguments {
        let argument =
            |name, value: &str| vec![(Name::from_static(name), HeaderValue::Text(value.to_owned().into()))];
        match self {
            Self::ConsistentHash(HashOn::Header(header)) => argument(HASH_HEADER, header),
            Self::ConsistentHash(HashOn::Property(property)) => argument(HASH_PROPERTY, property.as_str()),
            Self::Delayed(inner) => {
                let mut arguments = argument(DELAYED_TYPE, inner.as_str());
                arguments.extend(inner.arguments());
                arguments
            }
            Self::ConsistentHash(HashOn::Key) | Self::Direct | Self::Fanout | Self::Topic | Self::Headers => {
                Arguments::new()
            }
        }
    }

    /// Returns the type used for routing, which for a delayed exchange is the inner type.
    #[must_use]
    pub fn routes_as(&self) -> &Self {
        match self {
            Self::Delayed(inner) => inner.routes_as(),
            kind => kind,
        }
    }

    /// Returns the first argument that differs between the two types, with both values.
    pub(crate) fn first_difference(&self, other: &Self) -> Option<(Name, Option<String>, Option<String>)> {
        let ours = self.arguments();
        let theirs = other.arguments();
        let value = |list: &Arguments, name: &Name| {
            list.iter().find(|(candidate, _)| candidate == name).map(|(_, value)| match value {
                HeaderValue::Text(text) => text.to_string(),
                value => format!("{value:?}"),
            })
        };
        let names = ours.iter().chain(&theirs).map(|(name, _)| name);
        names.map(|name| (name.clone(), value(&ours, name), value(&theirs, name))).find(|(_, a, b)| a != b)
    }
}

fn hash_on(arguments: &Arguments) -> Result<HashOn, BrokerError> {
    match (string_argument(arguments, HASH_HEADER)?, string_argument(arguments, HASH_PROPERTY)?) {
        (None, None) => Ok(HashOn::Key),
        (Some(header), None) => Ok(HashOn::Header(Name::declared(header)?)),
        (None, Some(keyword)) => HashProperty::parse(keyword).map(HashOn::Property).ok_or_else(|| {
            invalid(HASH_PROPERTY, keyword, "must be one of message_id, correlation_id, timestamp")
        }),
        (Some(_), Some(keyword)) => {
            Err(invalid(HASH_PROPERTY, keyword, "cannot be combined with hash-header"))
        }
    }
}

/// Returns the first argument named `key`, which must be a string.
fn string_argument<'a>(arguments: &'a Arguments, key: &'static str) -> Result<Option<&'a str>, BrokerError> {
    match arguments.iter().find(|(name, _)| name == key) {
        None => Ok(None),
        Some((_, HeaderValue::Text(text))) => Ok(Some(text)),
        Some((_, other)) => Err(invalid(key, &format!("{other:?}"), "is not a string")),
    }
}

fn invalid(what: &'static str, value: &str, reason: &'static str) -> BrokerError {
    BrokerError::Invalid { what, value: value.chars().take(40).collect(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(list: &[(&'static str, &'static str)]) -> Arguments {
        list.iter()
            .map(|(name, value)| (Name::from_static(name), HeaderValue::Text((*value).into())))
            .collect()
    }

    #[test]
    fn kind_round_trips_through_name_and_arguments() {
        let hash = |on| ExchangeKind::ConsistentHash(on);
        let kinds = [
            ExchangeKind::Direct,
            ExchangeKind::Fanout,
            ExchangeKind::Topic,
            ExchangeKind::Headers,
            hash(HashOn::Key),
            hash(HashOn::Header(Name::from_static("h"))),
            hash(HashOn::Property(HashProperty::MessageId)),
            hash(HashOn::Property(HashProperty::CorrelationId)),
            hash(HashOn::Property(HashProperty::Timestamp)),
            ExchangeKind::Delayed(Box::new(ExchangeKind::Topic)),
            ExchangeKind::Delayed(Box::new(hash(HashOn::Header(Name::from_static("h"))))),
        ];
        for kind in kinds {
            assert_eq!(ExchangeKind::declared(kind.as_str(), &kind.arguments()), Ok(kind.clone()));
            assert_eq!(kind.first_difference(&kind), None);
        }
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        let refused = |keyword: &str, list: &[(&'static str, &'static str)]| {
            ExchangeKind::declared(keyword, &arguments(list)).expect_err("refused").to_string()
        };
        assert_eq!(refused("ring", &[]), "exchange type 'ring' is unknown");
        assert_eq!(
            refused("x-delayed-message", &[]),
            "x-delayed-type '' is missing: expected an exchange type"
        );
        let delayed = [("x-delayed-type", "x-delayed-message")];
        assert_eq!(
            refused("x-delayed-message", &delayed),
            "x-delayed-type 'x-delayed-message' cannot be delayed itself"
        );
        assert_eq!(
            refused("x-delayed-message", &[("x-delayed-type", "ring")]),
            "exchange type 'ring' is unknown"
        );
        let unknown = [("hash-property", "priority")];
        assert_eq!(
            refused("x-consistent-hash", &unknown),
            "hash-property 'priority' must be one of message_id, correlation_id, timestamp"
        );
        let both = [("hash-property", "timestamp"), ("hash-header", "h")];
        assert_eq!(
            refused("x-consistent-hash", &both),
            "hash-property 'timestamp' cannot be combined with hash-header"
        );
        let number = vec![(Name::from_static("hash-header"), HeaderValue::Int(1))];
        let message = ExchangeKind::declared("x-consistent-hash", &number).expect_err("refused").to_string();
        assert_eq!(message, "hash-header 'Int(1)' is not a string");
        assert_eq!(
            ExchangeKind::declared("direct", &number),
            Ok(ExchangeKind::Direct),
            "unrelated arguments are ignored"
        );
    }
}
