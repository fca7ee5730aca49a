//! Selects the policies of an object, and combines them with the object's own arguments.
//!
//! A policy that was last written through RabbitMQ's API or an import is selected as in RabbitMQ 4.2: it
//! skips a queue whose type does not support one of its keys. Any other policy matches regardless of its
//! keys, and an export [marks](Policy::MARKS) it.
//!
//! The `overflow` of an operator policy overrides that of a regular policy, but not a classic queue's own. A
//! topic counts as a stream if it sets both retention limits, and `max-length` affects a stream only if the
//! policy applies to `streams` or `topics`. Only operator policies apply to the queues of relays and of
//! direct replies. Unlike in RabbitMQ, the latter count against `max-queues`, and a waiting reply can expire.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::key::PolicyKey;
use super::{Policy, PolicyKind};
use crate::types::arguments::QueueType;
use crate::types::arguments::names::{AT_LEAST_ONCE, CONSUMER_TIMEOUT, DEAD_LETTER_STRATEGY, OVERFLOW};
use crate::types::definition::TopicSpec;
use crate::types::name::Name;
use crate::types::properties::{Overflow, QueueProperties};

/// The kinds of object that policies distinguish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectClass {
    ClassicQueue,
    QuorumQueue,
    Stream,
    Topic,
    Exchange,
}

impl ObjectClass {
    pub(super) const ALL: [Self; 5] =
        [Self::ClassicQueue, Self::QuorumQueue, Self::Stream, Self::Topic, Self::Exchange];

    /// Returns the class of a queue of this type, or of an exchange for `None`.
    fn of(queue_type: Option<QueueType>) -> Self {
        match queue_type {
            Some(QueueType::Classic) => Self::ClassicQueue,
            Some(QueueType::Quorum) => Self::QuorumQueue,
            Some(QueueType::Stream) => Self::Stream,
            None => Self::Exchange,
        }
    }

    pub(super) fn queue_type(self) -> Option<QueueType> {
        match self {
            Self::ClassicQueue => Some(QueueType::Classic),
            Self::QuorumQueue => Some(QueueType::Quorum),
            Self::Stream => Some(QueueType::Stream),
            Self::Topic | Self::Exchange => None,
        }
    }
}

/// The policies and limits of one vhost.
#[derive(Debug, Clone, Default)]
pub(crate) struct PolicySet {
    pub(crate) policies: BTreeMap<(PolicyKind, Name), Policy>,
    pub(crate) max_queues: Option<u64>,
}

impl PolicySet {
    /// Returns the policies that apply to an object, or `None` if there are none. `is_match` tests a pattern
    /// against the object's name.
    pub(crate) fn select_with(
        &self,
        class: ObjectClass,
        is_match: &mut dyn FnMut(&Policy) -> bool,
    ) -> Option<Selection> {
        let mut selection = Selection { class, regular: None, operator: None };
        // Policies are visited in name order, so the first name wins among equal priorities.
        for policy in self.policies.values().filter(|policy| policy.covers(class)) {
            let best = match policy.kind() {
                PolicyKind::Regular => &mut selection.regular,
                PolicyKind::Operator => &mut selection.operator,
            };
            if best.as_ref().is_none_or(|best| policy.priority() > best.priority()) && is_match(policy) {
                *best = Some(policy.clone());
            }
        }
        (selection.regular.is_some() || selection.operator.is_some()).then_some(selection)
    }
}

impl Policy {
    /// Returns whether the policy matches a queue of this type, or an exchange for `None`.
    #[must_use]
    pub fn matches(&self, name: &str, queue_type: Option<QueueType>) -> bool {
        self.covers(ObjectClass::of(queue_type)) && self.matches_name(name)
    }

    /// Returns two policies of one kind that [match](Self::matches) an object with the highest priority, and that
    /// would affect it differently.
    #[must_use]
    pub fn find_tie<'a>(
        policies: &'a [Self],
        name: &str,
        queue_type: Option<QueueType>,
    ) -> Option<[&'a Self; 2]> {
        let class = ObjectClass::of(queue_type);
        for kind in [PolicyKind::Regular, PolicyKind::Operator] {
            let mut best = None::<&Self>;
            let mut rival = None;
            for policy in policies {
                let is_outranked = best.is_some_and(|best| best.priority() > policy.priority());
                if policy.kind() != kind || is_outranked || !policy.matches(name, queue_type) {
                    continue;
                }
                match best {
                    Some(best) if best.priority() == policy.priority() => {
                        for key in PolicyKey::ALL {
                            if best.value(key, class) != policy.value(key, class) {
                                rival = Some(policy);
                            }
                        }
                    }
                    _ => (best, rival) = (Some(policy), None),
                }
            }
            if let (Some(best), Some(rival)) = (best, rival) {
                return Some([best, rival]);
            }
        }
        None
    }
}

/// The policies that apply to an object.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Applied {
    /// The name of the regular policy.
    pub policy: Option<Name>,
    /// The name of the operator policy.
    pub operator_policy: Option<Name>,
    /// The merged definition of both, without the keys that have no effect on this kind of object. The
    /// object's own arguments are not included.
    pub definition: Map<String, Value>,
}

impl Applied {
    /// Returns what would apply to a queue if its vhost had `policies`. A policy replaces an earlier one of the
    /// same kind and name.
    #[must_use]
    pub fn for_queue(policies: &[Policy], name: &str, is_quorum: bool) -> Self {
        let mut set = PolicySet::default();
        for policy in policies {
            set.policies.insert((policy.kind(), policy.name().clone()), policy.clone());
        }
        let class = if is_quorum { ObjectClass::QuorumQueue } else { ObjectClass::ClassicQueue };
        let selection = set.select_with(class, &mut |policy| policy.matches_name(name));
        selection.map(|selection| selection.describe()).unwrap_or_default()
    }
}

/// The retention limits that policies set for a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TopicLimits {
    age_ms_max: Option<u64>,
    bytes_max: Option<u64>,
    pub(crate) count_max: Option<u64>,
}

impl TopicLimits {
    /// Returns the age limit in force, or `None` if the default applies.
    pub(crate) fn age_ms_max(&self, declared: &TopicSpec) -> Option<u64> {
        lower(self.age_ms_max, declared.age_ms_max)
    }

    /// Returns the size limit in force, or `None` if the default applies.
    pub(crate) fn bytes_max(&self, declared: &TopicSpec) -> Option<u64> {
        lower(self.bytes_max, declared.bytes_max)
    }
}

/// The regular policy and the operator policy of one object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Selection {
    class: ObjectClass,
    regular: Option<Policy>,
    operator: Option<Policy>,
}

impl Selection {
    pub(crate) fn policies(&self) -> impl Iterator<Item = &Policy> + Clone {
        self.regular.iter().chain(&self.operator)
    }

    /// Returns only the operator policy, if there is one.
    pub(crate) fn without_regular(self) -> Option<Self> {
        self.operator.is_some().then_some(Self { regular: None, ..self })
    }

    pub(crate) fn describe(&self) -> Applied {
        let name = |policy: &Option<Policy>| policy.as_ref().map(|policy| policy.name().clone());
        let member = |key: PolicyKey| Some((key.as_str().to_owned(), self.value(key)?.clone()));
        Applied {
            policy: name(&self.regular),
            operator_policy: name(&self.operator),
            definition: PolicyKey::ALL.into_iter().filter_map(member).collect(),
        }
    }

    /// Returns the properties in force for a queue that was declared with `declared`.
    pub(crate) fn queue_properties(&self, declared: &QueueProperties) -> QueueProperties {
        let mut properties = declared.clone();
        properties.message_ttl_ms = lower(declared.message_ttl_ms, self.limit(PolicyKey::MessageTtl));
        properties.expires_ms = lower(declared.expires_ms, self.limit(PolicyKey::Expires));
        properties.length_max = lower(declared.length_max, self.limit(PolicyKey::MaxLength));
        properties.bytes_max = lower(declared.bytes_max, self.limit(PolicyKey::MaxLengthBytes));
        let delivery_limit = self.limit(PolicyKey::DeliveryLimit).and_then(|limit| limit.try_into().ok());
        properties.delivery_limit = lower(declared.delivery_limit, delivery_limit);
        properties.dead_letter_exchange =
            declared.dead_letter_exchange.clone().or_else(|| self.name(PolicyKey::DeadLetterExchange));
        properties.dead_letter_key =
            declared.dead_letter_key.clone().or_else(|| self.name(PolicyKey::DeadLetterRoutingKey));

        let declares_overflow =
            declared.overflow != Overflow::DropHead || declared.argument(OVERFLOW).is_some();
        if let Some(overflow) = self.text(PolicyKey::Overflow).and_then(Overflow::parse)
            && (declared.is_quorum() || !declares_overflow)
        {
            properties.overflow = overflow;
        }
        // With any other overflow, the dead letters that are kept for a retry would escape the length limit.
        let wants_retries = declared.requests_at_least_once()
            || self.text(PolicyKey::DeadLetterStrategy) == Some(AT_LEAST_ONCE);
        if wants_retries && properties.overflow == Overflow::RejectPublish {
            properties.enable_at_least_once();
        } else if properties.overflow != declared.overflow {
            properties.arguments.retain(|(name, _)| name != DEAD_LETTER_STRATEGY);
        }

        if let Some(timeout_ms) = self.limit(PolicyKey::ConsumerTimeout) {
            // A declared timeout of zero means none.
            let declared_ms = declared.argument(CONSUMER_TIMEOUT).and_then(|ms| ms.parse().ok());
            let timeout_ms = declared_ms.filter(|ms| *ms > 0).map_or(timeout_ms, |ms| timeout_ms.min(ms));
            properties.set_argument(CONSUMER_TIMEOUT, timeout_ms.to_string());
        }
        properties
    }

    pub(crate) fn topic_limits(&self) -> TopicLimits {
        let limit = |key| self.limit(key).map(|limit| limit.min(TopicSpec::UNLIMITED));
        TopicLimits {
            age_ms_max: limit(PolicyKey::MaxAge),
            bytes_max: limit(PolicyKey::MaxLengthBytes),
            count_max: limit(PolicyKey::MaxLength),
        }
    }

    pub(crate) fn alternate_exchange(&self) -> Option<Name> {
        self.name(PolicyKey::AlternateExchange)
    }

    /// Returns the lower of two limits, and otherwise prefers the operator policy.
    fn value(&self, key: PolicyKey) -> Option<&Value> {
        let values = [&self.operator, &self.regular].into_iter().flatten();
        let values = values.filter_map(|policy| policy.value(key, self.class));
        values.min_by_key(|value| key.limit(value).unwrap_or(u64::MAX))
    }

    fn limit(&self, key: PolicyKey) -> Option<u64> {
        key.limit(self.value(key)?)
    }

    fn text(&self, key: PolicyKey) -> Option<&str> {
        self.value(key)?.as_str()
    }

    fn name(&self, key: PolicyKey) -> Option<Name> {
        Name::new(self.text(key)?).ok()
    }
}

fn lower<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    a.into_iter().chain(b).min()
}
