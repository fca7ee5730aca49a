//! Policies: named settings that apply to the queues, exchanges and topics whose names match a pattern.

mod key;
mod pattern;
mod selection;

use std::sync::Arc;

use serde_json::{Map, Value, json};

use self::key::PolicyKey;
pub use self::selection::Applied;
pub(crate) use self::selection::{ObjectClass, PolicySet, Selection, TopicLimits};
use crate::access::name_pattern::{InvalidPattern, NamePattern};
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::schema::Schema;

/// The maximum number of policies in a vhost, including operator policies.
pub const POLICIES_MAX: usize = 1024;
/// The maximum number of policies in a vhost whose patterns need backtracking. The shard evaluates patterns
/// itself, and each of these can take thousands of steps per name.
pub const BACKTRACKING_POLICIES_MAX: usize = 16;
/// The maximum size of a policy's definition as JSON.
pub const DEFINITION_BYTES_MAX: usize = 16 * 1024;
/// The length at which a value is cut in an error message.
const QUOTED_CHARS_MAX: usize = 80;
/// The member that marks a stored policy as [strict](Policy::strict).
const STRICT: &str = "strict";
/// The member that has the format of a stored policy. It is absent in format 1.
const VERSION: &str = "version";
/// The format in which the delivery limit also applies to classic queues. Only such a policy is stored in it.
/// Release 0.1.4 reads it as format 1.
const CLASSIC_LIMIT_VERSION: u64 = 2;
const DELIVERY_LIMIT: &str = "delivery-limit";
/// The member in which release 0.1.2 stored a delivery limit above 65,534, with -1 in the definition.
const LARGE_DELIVERY_LIMIT: &str = "large-delivery-limit";

/// The two sets of policies in a vhost. One policy of each kind can apply to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum PolicyKind {
    /// A policy that configures objects.
    Regular,
    /// A policy that caps the limits which arguments and regular policies set.
    Operator,
}

/// The objects that a policy can apply to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApplyTo {
    /// Queues, streams, topics and exchanges.
    All,
    /// Exchanges, except for the default exchange.
    Exchanges,
    /// Classic queues, quorum queues and streams.
    Queues,
    /// Queues other than quorum queues, including job queues.
    ClassicQueues,
    /// Quorum queues.
    QuorumQueues,
    /// Topics that are [streams](crate::TopicSpec::is_stream).
    Streams,
    /// Topics, including streams.
    Topics,
}

impl ApplyTo {
    const ALL: [Self; 7] = [
        Self::All,
        Self::Exchanges,
        Self::Queues,
        Self::ClassicQueues,
        Self::QuorumQueues,
        Self::Streams,
        Self::Topics,
    ];

    /// Returns the value of the `apply-to` field.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Exchanges => "exchanges",
            Self::Queues => "queues",
            Self::ClassicQueues => "classic_queues",
            Self::QuorumQueues => "quorum_queues",
            Self::Streams => "streams",
            Self::Topics => "topics",
        }
    }

    fn from_json(value: &Value) -> Result<Self, PolicyError> {
        Self::ALL.into_iter().find(|candidate| value == candidate.as_str()).ok_or_else(|| {
            invalid("apply-to", value, &format!("one of {}", Self::ALL.map(Self::as_str).join(", ")))
        })
    }

    fn covers(self, class: ObjectClass) -> bool {
        use ObjectClass::{ClassicQueue, Exchange, QuorumQueue, Stream, Topic};
        matches!(
            (self, class),
            (Self::All, _)
                | (Self::Exchanges, Exchange)
                | (Self::Queues | Self::ClassicQueues, ClassicQueue)
                | (Self::Queues | Self::QuorumQueues, QuorumQueue)
                | (Self::Queues | Self::Streams | Self::Topics, Stream)
                | (Self::Topics, Topic)
        )
    }
}

/// The reason why a policy was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// A field is missing or invalid. The message names the field and its value.
    #[error("{0}")]
    Invalid(String),
    /// The broker refused the change.
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// A validated policy. Cheap to clone.
///
/// # Examples
///
/// ```
/// use framegate_broker::policy::{ApplyTo, Policy, PolicyKind};
/// use serde_json::json;
///
/// let body = json!({ "pattern": "^orders", "apply-to": "queues", "definition": { "max-length": 1000 } });
/// let policy = Policy::from_json(PolicyKind::Regular, "cap", &body)?;
/// assert_eq!(policy.apply_to(), ApplyTo::Queues);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, PartialEq)]
pub struct Policy {
    fields: Arc<Fields>,
    is_strict: bool,
    /// The queue types that a strict policy does not match, indexed by `QueueType`.
    skips: [bool; 3],
    /// Whether the delivery limit applies to classic queues, which it does not in RabbitMQ.
    limits_classic: bool,
}

#[derive(Debug, PartialEq)]
struct Fields {
    kind: PolicyKind,
    name: Name,
    pattern: NamePattern,
    may_backtrack: bool,
    apply_to: ApplyTo,
    priority: i64,
    definition: Map<String, Value>,
}

impl Policy {
    /// The members by which an export marks the ways in which a policy differs from one of RabbitMQ.
    pub const MARKS: [&str; 2] = ["framegate_lenient", "framegate_limits_classic_queues"];

    /// Parses an object with `pattern`, `definition` and, optionally, `priority` and `apply-to` (or
    /// `apply_to`). Other members are ignored, so that an exported policy can be passed as it is.
    ///
    /// # Errors
    /// `Invalid` for a bad name, pattern, key or value.
    pub fn from_json(kind: PolicyKind, name: &str, body: &Value) -> Result<Self, PolicyError> {
        Self::parse(kind, name, body, NamePattern::strict)
    }

    /// Like [`from_json`](Self::from_json), for a policy that is set through framegate's own interfaces. Its delivery
    /// limit applies to every queue.
    ///
    /// # Errors
    /// Also `Invalid` for a topic pattern in place of the regular expression, and for a key without effect.
    pub fn native(kind: PolicyKind, name: &str, body: &Value) -> Result<Self, PolicyError> {
        if let Some(regex) = body["pattern"].as_str().and_then(pattern::intended_regex) {
            let expected = format!("a regular expression, not a topic pattern; write '{regex}'");
            return Err(invalid("pattern", &body["pattern"], &expected));
        }
        let policy = Self::from_json(kind, name, body)?.limiting_classic();
        if let Some(limit) = policy.unreachable_delivery_limit() {
            return Err(invalid(DELIVERY_LIMIT, &limit.into(), "at most 65534, or -1 for no limit"));
        }
        if let Some(key) = policy.ignored_keys().first() {
            let widest = Self { limits_classic: true, ..policy.clone() };
            let effective =
                PolicyKey::ALL.into_iter().filter(|key| key.is_allowed(kind) && widest.has_effect(*key));
            let advice = match Vec::from_iter(effective.map(PolicyKey::as_str)).join(", ") {
                keys if keys.is_empty() => "use a regular policy".to_owned(),
                keys => format!("expected one of {keys}"),
            };
            let apply_to = policy.apply_to().as_str();
            let message =
                format!("the key {key:?} has no effect in a policy that applies to {apply_to}; {advice}");
            return Err(PolicyError::Invalid(message));
        }
        Ok(policy)
    }

    fn parse(
        kind: PolicyKind,
        name: &str,
        body: &Value,
        compile: fn(&str) -> Result<NamePattern, InvalidPattern>,
    ) -> Result<Self, PolicyError> {
        let name = Name::declared(name).map_err(|error| PolicyError::Invalid(format!("policy {error}")))?;
        if !body.is_object() {
            return Err(invalid("policy", body, "an object with pattern and definition"));
        }
        let pattern =
            body["pattern"].as_str().ok_or_else(|| invalid("pattern", &body["pattern"], "a string"))?;
        let pattern = compile(pattern).map_err(|error| PolicyError::Invalid(error.to_string()))?;
        let may_backtrack = may_backtrack(pattern.as_str());
        let apply_to = [&body["apply-to"], &body["apply_to"]].into_iter().find(|value| !value.is_null());
        let apply_to = apply_to.map_or(Ok(ApplyTo::All), ApplyTo::from_json)?;
        let priority = match &body["priority"] {
            Value::Null => 0,
            value => value.as_i64().ok_or_else(|| invalid("priority", value, "an integer"))?,
        };
        let definition = parse_definition(kind, &body["definition"])?;
        let fields = Arc::new(Fields { kind, name, pattern, may_backtrack, apply_to, priority, definition });
        Ok(Self { fields, is_strict: false, skips: [false; 3], limits_classic: false })
    }

    /// Makes the policy strict, as RabbitMQ's policies are: it does not match a queue whose type does not
    /// support one of its keys, so the next policy applies. Other policies match, and ignore such a key.
    #[must_use]
    pub fn strict(self) -> Self {
        let mut skips = [false; 3];
        // RabbitMQ has no policies for `topics`, so there is no selection to imitate.
        if self.apply_to() != ApplyTo::Topics {
            for queue_type in self.definition().keys().flat_map(|name| key::skipped_types(name)) {
                skips[*queue_type as usize] = true;
            }
        }
        Self { is_strict: true, skips, limits_classic: false, ..self }
    }

    fn limiting_classic(self) -> Self {
        let limits_classic =
            self.covers(ObjectClass::ClassicQueue) && self.definition().contains_key(DELIVERY_LIMIT);
        Self { limits_classic, ..self }
    }

    /// Returns the [marks](Self::MARKS) with which an import restores what the policy matches and limits.
    #[must_use]
    pub fn marks(&self) -> Vec<&'static str> {
        let is_lenient = self.skips != self.clone().strict().skips;
        let marks = Self::MARKS.into_iter().zip([is_lenient, self.limits_classic]);
        marks.filter_map(|(mark, applies)| applies.then_some(mark)).collect()
    }

    /// Gives an imported policy the behaviour of RabbitMQ, except for the [marks](Self::MARKS) in its `entry`.
    #[must_use]
    pub fn imported(self, entry: &Value) -> Self {
        match Self::MARKS.map(|mark| entry[mark] == true) {
            [_, true] => self.limiting_classic(),
            [true, false] => self,
            [false, false] => self.strict(),
        }
    }

    /// Parses the result of [`to_stored`](Self::to_stored).
    pub(crate) fn from_stored(kind: PolicyKind, name: &str, stored: &Value) -> Result<Self, PolicyError> {
        let mut stored = stored.clone();
        if let Some(limit) = stored.get(LARGE_DELIVERY_LIMIT).cloned()
            && let Some(definition) = stored.get_mut("definition").and_then(Value::as_object_mut)
        {
            definition.insert(DELIVERY_LIMIT.to_owned(), limit);
        }
        let policy = Self::parse(kind, name, &stored, NamePattern::new)?;
        match &stored[VERSION] {
            Value::Null => Ok(if stored[STRICT] == true { policy.strict() } else { policy }),
            version if *version == CLASSIC_LIMIT_VERSION => Ok(policy.limiting_classic()),
            version => Err(invalid(VERSION, version, "a format that this release can read")),
        }
    }

    pub(crate) fn to_stored(&self) -> Value {
        let mut stored = self.to_json();
        if self.is_strict {
            stored[STRICT] = true.into();
        }
        if self.limits_classic {
            stored[VERSION] = CLASSIC_LIMIT_VERSION.into();
        }
        stored
    }

    /// Returns the delivery limit if no message can exceed it, because its count of attempts has 16 bits.
    fn unreachable_delivery_limit(&self) -> Option<u64> {
        self.definition().get(DELIVERY_LIMIT)?.as_u64().filter(|limit| *limit >= u16::MAX.into())
    }

    /// Returns an object with `name`, `pattern`, `apply-to`, `priority` and `definition`.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({
            "name": self.name().as_str(),
            "pattern": self.pattern(),
            "apply-to": self.apply_to().as_str(),
            "priority": self.priority(),
            "definition": self.definition(),
        })
    }

    /// Returns whether this is a regular or an operator policy.
    #[must_use]
    pub fn kind(&self) -> PolicyKind {
        self.fields.kind
    }

    /// Returns the name, which is unique among the vhost's policies of this kind.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.fields.name
    }

    /// Returns the regular expression that is searched for in object names.
    #[must_use]
    pub fn pattern(&self) -> &str {
        self.fields.pattern.as_str()
    }

    /// Returns the objects that the policy can apply to.
    #[must_use]
    pub fn apply_to(&self) -> ApplyTo {
        self.fields.apply_to
    }

    /// Returns the priority. Of the policies that match an object, the highest one applies.
    #[must_use]
    pub fn priority(&self) -> i64 {
        self.fields.priority
    }

    /// Returns the definition as it was given.
    #[must_use]
    pub fn definition(&self) -> &Map<String, Value> {
        &self.fields.definition
    }

    /// Returns the keys of the definition that have no effect on any object that the policy can apply to.
    #[must_use]
    pub fn ignored_keys(&self) -> Vec<&str> {
        let has_effect = |key| self.has_effect(key);
        let names = self.definition().keys().map(String::as_str);
        let is_unreachable =
            |name: &str| name == DELIVERY_LIMIT && self.unreachable_delivery_limit().is_some();
        names.filter(|name| is_unreachable(name) || !PolicyKey::parse(name).is_some_and(has_effect)).collect()
    }

    /// Returns whether a key would have an effect on some object that the policy can apply to.
    fn has_effect(&self, key: PolicyKey) -> bool {
        ObjectClass::ALL.into_iter().any(|class| self.covers(class) && self.affects(key, class))
    }

    fn affects(&self, key: PolicyKey, class: ObjectClass) -> bool {
        match (key, class) {
            (PolicyKey::DeliveryLimit, ObjectClass::ClassicQueue) => self.limits_classic,
            _ => key.affects(class, self.apply_to()),
        }
    }

    /// Returns whether the policy can apply to objects of this class.
    pub(crate) fn covers(&self, class: ObjectClass) -> bool {
        self.apply_to().covers(class) && !class.queue_type().is_some_and(|kind| self.skips[kind as usize])
    }

    pub(crate) fn may_backtrack(&self) -> bool {
        self.fields.may_backtrack
    }

    pub(crate) fn matches_name(&self, name: &str) -> bool {
        self.fields.pattern.is_match(name)
    }

    /// Returns the value of a key, if it has an effect on objects of this class.
    fn value(&self, key: PolicyKey, class: ObjectClass) -> Option<&Value> {
        self.definition().get(key.as_str()).filter(|_| self.affects(key, class))
    }
}

/// A change of a vhost's policies, schemas or limits, or of a topic's retention.
#[derive(Debug)]
pub(crate) enum PolicyChange {
    Put(Policy),
    PutAll(Vec<Policy>),
    Delete(PolicyKind, Name),
    MaxQueues(Option<u64>),
    /// Stores a schema, or with `None`, deletes it.
    Schema(Name, Option<Schema>),
    /// The outer `None` keeps a limit, and the inner one selects the default.
    TopicRetention {
        topic: Name,
        age_ms_max: Option<Option<u64>>,
        bytes_max: Option<Option<u64>>,
    },
}

/// Returns `false` only for a pattern that an automaton matches in linear time.
fn may_backtrack(pattern: &str) -> bool {
    // `regex_lite` refuses look-around, back-references and atomic groups. It accepts possessive quantifiers
    // and word boundaries, for which `NamePattern` may backtrack.
    const ACCEPTED: [&str; 8] = ["++", "*+", "?+", "}+", r"\b", r"\B", r"\<", r"\>"];
    const AUTOMATON_BYTES_MAX: usize = 256 * 1024;
    let compact = pattern.replace(char::is_whitespace, "");
    ACCEPTED.iter().any(|syntax| compact.contains(syntax))
        || regex_lite::RegexBuilder::new(pattern).size_limit(AUTOMATON_BYTES_MAX).build().is_err()
}

fn parse_definition(kind: PolicyKind, value: &Value) -> Result<Map<String, Value>, PolicyError> {
    let Some(definition) = value.as_object().filter(|definition| !definition.is_empty()) else {
        return Err(invalid("definition", value, "an object with at least one key"));
    };
    if value.to_string().len() > DEFINITION_BYTES_MAX {
        return Err(invalid("definition", value, &format!("at most {DEFINITION_BYTES_MAX} bytes of JSON")));
    }
    for (name, value) in definition {
        key::validate(kind, name, value)?;
    }
    Ok(definition.clone())
}

pub(crate) fn invalid(field: &str, value: &Value, expected: &str) -> PolicyError {
    let value: String = value.to_string().chars().take(QUOTED_CHARS_MAX).collect();
    PolicyError::Invalid(format!("invalid {field} {value}: expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_delivery_limit_loads_from_both_stored_forms() {
        let entry = json!({"pattern": "", "definition": {"delivery-limit": 100_000}});
        let stored = Policy::from_json(PolicyKind::Regular, "p", &entry).unwrap().to_stored();
        let released =
            json!({"pattern": "", "definition": {"delivery-limit": -1}, "large-delivery-limit": 100_000});
        for stored in [stored, released] {
            let loaded = Policy::from_stored(PolicyKind::Regular, "p", &stored).unwrap();
            assert_eq!(loaded.to_json()["definition"], entry["definition"]);
            assert_eq!(loaded.ignored_keys(), ["delivery-limit"]);
        }
    }

    #[test]
    fn only_format_2_limits_classic_queues_and_a_later_one_is_refused() {
        let fixture = include_str!("../../../../../tests/compat/formats/policy.json");
        let mut stored: Value = serde_json::from_str(fixture).unwrap();
        let load = |stored: &Value| Policy::from_stored(PolicyKind::Regular, "retries", stored);
        let limit =
            |policy: &Policy| policy.value(PolicyKey::DeliveryLimit, ObjectClass::ClassicQueue).cloned();
        let policy = load(&stored).unwrap();
        assert_eq!((limit(&policy), policy.to_stored()), (Some(json!(3)), stored.clone()));
        assert_eq!(Policy::native(PolicyKind::Regular, "retries", &stored), Ok(policy));

        stored[VERSION] = 3.into();
        assert!(load(&stored).is_err());

        stored.as_object_mut().unwrap().remove(VERSION);
        let released = load(&stored).unwrap();
        assert_eq!((limit(&released), released.to_stored()), (None, stored));
    }

    #[test]
    fn a_stored_policy_loads_although_it_is_refused_as_native_input() {
        for stored in [
            json!({"pattern": "audit.#", "definition": {"max-age": "30D"}}),
            json!({"pattern": "", "definition": {"ha-mode": "all"}}),
        ] {
            assert!(Policy::native(PolicyKind::Regular, "p", &stored).is_err(), "{stored}");
            assert!(Policy::from_stored(PolicyKind::Regular, "p", &stored).is_ok(), "{stored}");
        }
    }

    #[test]
    fn a_stored_pattern_loads_although_it_is_refused_as_input() {
        let stored = json!({"pattern": r"^\u0061$", "definition": {"max-length": 1}});
        assert!(Policy::from_json(PolicyKind::Regular, "p", &stored).is_err());
        assert!(Policy::from_stored(PolicyKind::Regular, "p", &stored).unwrap().fields.pattern.is_match("a"));
    }
}
