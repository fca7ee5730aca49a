//! Queue properties: ordering, TTLs, length limits and dead-lettering.

use serde_json::{Map, Value};

use crate::limits::QUORUM_FAILURES_MAX;
use crate::types::arguments::DeclaredArguments;
use crate::types::arguments::names::*;
use crate::types::definition::QueueSpec;
use crate::types::error::BrokerError;
use crate::types::marks::{Mark, QueueMarks};
use crate::types::name::Name;

/// The default delivery limit of a queue that retains exhausted messages. It is not stored as a limit, because
/// release 0.1.1 would discard them.
pub(crate) const RETAINING_DELIVERY_LIMIT: u32 = 4;

/// The behaviour of a queue when a publish exceeds its length or byte limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Overflow {
    /// Removes the message at the head and dead-letters it as `DeathReason::MaxLen`.
    #[default]
    DropHead,
    /// Rejects the publish with `BrokerError::QueueFull`. Other target queues still receive the message.
    RejectPublish,
    /// Like `RejectPublish`, but also dead-letters the new message as `DeathReason::MaxLen`.
    RejectPublishDeadLetter,
}

impl Overflow {
    /// Returns the value of the `x-overflow` argument.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DropHead => "drop-head",
            Self::RejectPublish => "reject-publish",
            Self::RejectPublishDeadLetter => "reject-publish-dlx",
        }
    }

    /// Parses the value of the `x-overflow` argument.
    #[must_use]
    pub fn parse(value: &str) -> Option<Self> {
        [Self::DropHead, Self::RejectPublish, Self::RejectPublishDeadLetter]
            .into_iter()
            .find(|o| o.as_str() == value)
    }
}

/// Properties of a queue beyond durable, exclusive and auto-delete. `Default` is a plain FIFO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueueProperties {
    /// Whether messages are delivered only after they are durable.
    pub deliver_durable: bool,
    /// The exchange for rejected, expired and overflowing messages.
    pub dead_letter_exchange: Option<Name>,
    /// The routing key for dead letters, or `None` to keep the original keys.
    pub dead_letter_key: Option<Name>,
    /// The highest priority, at least 1. Messages are delivered by priority, which is clamped to `0..=max` and
    /// defaults to 0, and then in order. With `None`, priorities are ignored.
    pub max_priority: Option<u8>,
    /// Whether the queue has the order of jobs: by priority over the whole range of `i32`, whatever
    /// `max_priority` is, and then by due time. The first job request for a queue sets this.
    pub is_job_queue: bool,
    /// The TTL of messages without a shorter one. With 0, a message expires unless it is delivered
    /// immediately.
    pub message_ttl_ms: Option<u64>,
    /// The idle time, at least 1, after which the queue is deleted. Consumers, pulls and declarations count
    /// as use; publishes do not.
    pub expires_ms: Option<u64>,
    /// The maximum number of ready messages.
    pub length_max: Option<u64>,
    /// The maximum total size of ready messages.
    pub bytes_max: Option<u64>,
    /// The behaviour when either limit is exceeded.
    pub overflow: Overflow,
    /// Whether only one consumer receives messages at a time. Its successor is chosen by priority, then age.
    pub single_active: bool,
    /// The number of failed deliveries allowed. One more dead-letters the message as
    /// `DeathReason::DeliveryLimit`.
    pub delivery_limit: Option<u32>,
    /// The declaration's arguments with their values as strings, for display and for comparison on
    /// redeclaration. The broker acts only on `x-queue-type`, `x-dead-letter-strategy` and `x-overflow`,
    /// whose presence shows that `DropHead` was chosen explicitly and overrides a policy.
    pub arguments: Vec<(Name, String)>,
    /// The arguments as the client sent them, unless they follow from the other fields. Read them through
    /// [`declared_arguments`](Self::declared_arguments).
    pub declared: Option<Box<DeclaredArguments>>,
    /// The rules that no argument expresses.
    pub marks: QueueMarks,
}

/// A property that differs between two declarations of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) argument: String,
    pub(crate) current: String,
    pub(crate) requested: String,
}

impl QueueProperties {
    /// Whether this is a quorum queue, which stores every message whether or not it is marked persistent.
    #[must_use]
    pub fn is_quorum(&self) -> bool {
        self.has_argument(QUEUE_TYPE, "quorum")
    }

    /// Makes a new queue retain the messages that exceed its delivery limit, which then defaults to 4.
    ///
    /// Such a message is withheld from consumers until a dead-letter target accepts it, and its
    /// [`Death::count`](crate::Death::count) counts its deliveries. A dead-letter queue, reached through the default
    /// exchange, must exist at the declaration, and does not receive rejected messages.
    pub fn retain_exhausted(&mut self) {
        self.marks.insert(Mark::RetainsExhausted);
        self.marks.insert(Mark::NeedsDeadLetterQueue);
    }

    /// Like [`retain_exhausted`](Self::retain_exhausted), for a queue that is restored from an export. Its
    /// dead-letter queue need not exist, because that may have been deleted or be restored later.
    pub fn restore_retain_exhausted(&mut self) {
        self.marks.insert(Mark::RetainsExhausted);
    }

    /// Returns whether the queue [retains exhausted messages](Self::retain_exhausted).
    #[must_use]
    pub fn retains_exhausted(&self) -> bool {
        self.marks.contains(Mark::RetainsExhausted)
    }

    /// Returns the delivery limit, or the default of a queue that [retains exhausted messages](Self::retain_exhausted).
    #[must_use]
    pub fn delivery_limit_or_default(&self) -> Option<u32> {
        self.delivery_limit.or(self.retains_exhausted().then_some(RETAINING_DELIVERY_LIMIT))
    }

    /// Returns the default delivery limit of a quorum queue, if it is in force under the effective `policy`.
    #[must_use]
    pub fn quorum_default_limit(&self, policy: &Map<String, Value>) -> Option<u32> {
        let dead_letters = self.dead_letter_exchange.is_some() || policy.contains_key("dead-letter-exchange");
        let has_default = self.is_limited_by_default()
            || (dead_letters && self.marks.contains(Mark::LimitedIfDeadLettering));
        (has_default && !policy.contains_key("delivery-limit")).then_some(QUORUM_FAILURES_MAX)
    }

    /// Makes the default delivery limit of a new quorum queue apply even without a dead-letter exchange. This has
    /// no effect on another type of queue, or on one that declares a limit.
    pub fn limit_by_default(&mut self) {
        if self.marks.contains(Mark::LimitedIfDeadLettering) {
            self.marks.insert(Mark::LimitedByDefault);
        }
    }

    /// Returns whether the default delivery limit applies even without a dead-letter exchange.
    #[must_use]
    pub fn is_limited_by_default(&self) -> bool {
        self.marks.contains(Mark::LimitedByDefault)
    }

    /// Returns the dead-letter queue that must exist when a queue is created with these properties.
    pub(crate) fn required_dead_letter_queue(&self) -> Option<&Name> {
        self.dead_letter_exchange.as_ref().filter(|exchange| exchange.is_empty())?;
        self.dead_letter_key.as_ref().filter(|_| self.marks.contains(Mark::NeedsDeadLetterQueue))
    }

    /// Returns the properties of a queue that stores every message, and delivers it once it is durable.
    pub(crate) fn always_durable() -> Self {
        let arguments = vec![(Name::from_static(QUEUE_TYPE), "quorum".to_owned())];
        Self { deliver_durable: true, arguments, ..Self::default() }
    }

    /// Whether the queue keeps a dead letter until its targets have accepted it.
    pub(crate) fn dead_letters_at_least_once(&self) -> bool {
        self.requests_at_least_once() && (self.overflow == Overflow::RejectPublish || !self.is_quorum())
    }

    /// Whether the queue has that strategy, for which a policy may yet supply the overflow.
    pub(crate) fn requests_at_least_once(&self) -> bool {
        self.has_argument(DEAD_LETTER_STRATEGY, AT_LEAST_ONCE)
    }

    /// Makes the queue keep its dead letters until their targets have accepted them.
    pub(crate) fn enable_at_least_once(&mut self) {
        self.set_argument(DEAD_LETTER_STRATEGY, AT_LEAST_ONCE.to_owned());
    }

    pub(crate) fn set_argument(&mut self, name: &'static str, value: String) {
        self.arguments.retain(|(other, _)| other != name);
        self.arguments.push((Name::from_static(name), value));
    }

    /// Returns the value of an argument that has no field.
    pub(crate) fn argument(&self, name: &str) -> Option<&str> {
        self.arguments.iter().find(|argument| argument.0 == *name).map(|argument| argument.1.as_str())
    }

    fn has_argument(&self, name: &str, value: &str) -> bool {
        self.arguments.iter().any(|argument| argument.0 == *name && argument.1 == value)
    }

    /// Validates the properties.
    pub(crate) fn check(&self) -> Result<(), BrokerError> {
        let invalid = |what, reason| Err(BrokerError::Invalid { what, value: "0".to_owned(), reason });
        if self.expires_ms == Some(0) {
            return invalid(EXPIRES, "must be at least 1 ms");
        }
        if self.max_priority == Some(0) {
            return invalid(MAX_PRIORITY, "must be at least 1");
        }
        Ok(())
    }

    pub(crate) fn has_priorities(&self) -> bool {
        self.is_job_queue || self.max_priority.is_some()
    }

    /// Returns a message's effective priority.
    pub(crate) fn rank(&self, priority: Option<i32>) -> i32 {
        let priority = priority.unwrap_or(0);
        if self.is_job_queue { priority } else { priority.clamp(0, self.max_priority.unwrap_or(0).into()) }
    }

    /// Returns `max_priority` if it is in force.
    #[must_use]
    pub fn effective_max_priority(&self) -> Option<u8> {
        self.max_priority.filter(|_| !self.is_job_queue)
    }

    /// Returns `arguments` as they are stored and shown. They include a `max_priority` that is not in force.
    #[must_use]
    pub fn other_arguments(&self) -> Vec<(Name, String)> {
        let overridden = self.max_priority.filter(|_| self.is_job_queue);
        let overridden = overridden.map(|max| (Name::from_static(MAX_PRIORITY), max.to_string()));
        self.arguments.iter().cloned().chain(overridden).collect()
    }
}

/// Checks a redeclaration and returns the first differing property. Absent values are reported as `none`.
pub(crate) fn compare_specs(current: &QueueSpec, requested: &QueueSpec) -> Result<(), Difference> {
    compare("durable", Some(current.durable), Some(requested.durable))?;
    compare("exclusive", Some(current.exclusive), Some(requested.exclusive))?;
    compare("auto_delete", Some(current.auto_delete), Some(requested.auto_delete))?;
    let current = &current.properties;
    let requested = &requested.properties;
    // Defaults and extensions differ between protocols, so the same arguments can give different properties.
    // The queue then keeps those of its first declaration.
    let unless_sent_alike = |name: &str, result: Result<(), Difference>| match result {
        Err(_) if current.sent_arguments().get(name) == requested.sent_arguments().get(name) => Ok(()),
        result => result,
    };
    // Clients cannot declare a job queue's properties, so it must match a declaration without arguments.
    if !current.is_job_queue {
        let deliver = compare("deliver", Some(current.deliver_durable), Some(requested.deliver_durable));
        // A job queue's properties imply no argument, so they would pass for a plain declaration.
        if requested.is_job_queue { deliver? } else { unless_sent_alike(DELIVER, deliver)? }
    }
    compare(
        DEAD_LETTER_EXCHANGE,
        current.dead_letter_exchange.as_ref(),
        requested.dead_letter_exchange.as_ref(),
    )?;
    compare(DEAD_LETTER_KEY, current.dead_letter_key.as_ref(), requested.dead_letter_key.as_ref())?;
    compare(MAX_PRIORITY, current.max_priority, requested.max_priority)?;
    compare(MESSAGE_TTL, current.message_ttl_ms, requested.message_ttl_ms)?;
    compare(EXPIRES, current.expires_ms, requested.expires_ms)?;
    compare(MAX_LENGTH, current.length_max, requested.length_max)?;
    compare(MAX_BYTES, current.bytes_max, requested.bytes_max)?;
    compare(OVERFLOW, Some(current.overflow.as_str()), Some(requested.overflow.as_str()))?;
    compare(SINGLE_ACTIVE, Some(current.single_active), Some(requested.single_active))?;
    if current.delivery_limit_or_default() != requested.delivery_limit_or_default() {
        let current = current.sent_arguments();
        let requested = requested.sent_arguments();
        compare(DELIVERY_LIMIT, current.get(DELIVERY_LIMIT), requested.get(DELIVERY_LIMIT))?;
    }
    unless_sent_alike(
        QUEUE_TYPE,
        compare(QUEUE_TYPE, current.argument(QUEUE_TYPE), requested.argument(QUEUE_TYPE)),
    )?;
    // Journal format 1 did not store the strategy, so comparing it would refuse unchanged declarations.
    let is_exempt = |name: &str| [DEAD_LETTER_STRATEGY, MAX_PRIORITY, OVERFLOW, QUEUE_TYPE].contains(&name);
    let names = current.arguments.iter().chain(&requested.arguments).map(|(name, _)| name.as_str());
    names
        .filter(|name| !is_exempt(name))
        .try_for_each(|name| compare(name, current.argument(name), requested.argument(name)))
}

fn compare<T: PartialEq + std::fmt::Display>(
    argument: &str,
    current: Option<T>,
    requested: Option<T>,
) -> Result<(), Difference> {
    if current == requested {
        return Ok(());
    }
    let text = |value: Option<T>| value.map_or("none".to_owned(), |v| v.to_string());
    Err(Difference { argument: argument.to_owned(), current: text(current), requested: text(requested) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_is_clamped_to_the_queue_range() {
        let max = QueueProperties { max_priority: Some(9), ..QueueProperties::default() };
        assert_eq!([None, Some(-3), Some(4), Some(40)].map(|p| max.rank(p)), [0, 0, 4, 9]);
        let jobs = QueueProperties { is_job_queue: true, ..max };
        assert_eq!([None, Some(i32::MIN), Some(40)].map(|p| jobs.rank(p)), [0, i32::MIN, 40]);
        assert_eq!(QueueProperties::default().rank(Some(7)), 0);
    }

    #[test]
    fn job_queue_matches_a_declaration_without_arguments() {
        let plain = QueueSpec { durable: true, ..QueueSpec::default() };
        let mut jobs = plain.clone();
        jobs.properties.is_job_queue = true;
        jobs.properties.deliver_durable = true;
        assert_eq!(compare_specs(&jobs, &plain), Ok(()));
        jobs.properties.length_max = Some(5);
        assert!(compare_specs(&jobs, &plain).is_err());
    }

    #[test]
    fn difference_reports_the_property_and_both_values() {
        let base = QueueSpec { durable: true, ..QueueSpec::default() };
        type Change = fn(&mut QueueSpec);
        let changes: [(&str, &str, &str, Change); 11] = [
            ("durable", "true", "false", |s| s.durable = false),
            ("exclusive", "false", "true", |s| s.exclusive = true),
            ("x-max-priority", "none", "9", |s| s.properties.max_priority = Some(9)),
            ("x-message-ttl", "none", "1", |s| s.properties.message_ttl_ms = Some(1)),
            ("x-expires", "none", "2", |s| s.properties.expires_ms = Some(2)),
            ("x-max-length", "none", "3", |s| s.properties.length_max = Some(3)),
            ("x-max-length-bytes", "none", "4", |s| s.properties.bytes_max = Some(4)),
            ("x-overflow", "drop-head", "reject-publish", |s| {
                s.properties.overflow = Overflow::RejectPublish;
            }),
            ("x-single-active-consumer", "false", "true", |s| s.properties.single_active = true),
            ("x-delivery-limit", "none", "5", |s| s.properties.delivery_limit = Some(5)),
            ("x-other", "none", "six", |s| {
                s.properties.arguments = vec![(Name::from_static("x-other"), "six".to_owned())];
            }),
        ];
        for (argument, current, requested, change) in changes {
            let mut other = base.clone();
            change(&mut other);
            let difference = compare_specs(&base, &other).expect_err(argument);
            assert_eq!(
                (&*difference.argument, &*difference.current, &*difference.requested),
                (argument, current, requested)
            );
            assert_eq!(compare_specs(&other, &other), Ok(()));
        }
        let mut jobs = base.clone();
        jobs.properties.is_job_queue = true;
        assert_eq!(compare_specs(&jobs, &base), Ok(()), "the order of jobs is ignored on redeclaration");
    }

    #[test]
    fn zero_expiry_and_zero_max_priority_are_invalid() {
        let expires = QueueProperties { expires_ms: Some(0), ..QueueProperties::default() };
        let priority = QueueProperties { max_priority: Some(0), ..QueueProperties::default() };
        for properties in [expires, priority] {
            assert!(matches!(properties.check(), Err(BrokerError::Invalid { .. })));
        }
        assert_eq!(QueueProperties::default().check(), Ok(()));
    }

    #[test]
    fn overflow_names_round_trip() {
        for overflow in [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDeadLetter] {
            assert_eq!(Overflow::parse(overflow.as_str()), Some(overflow));
        }
        assert_eq!(Overflow::parse("drop"), None);
    }
}
