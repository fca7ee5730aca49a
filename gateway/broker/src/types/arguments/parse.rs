//! Turns the arguments of a declaration into the definition of a queue or a stream.

use serde_json::{Map, Value};

use super::declared::{effective_stream_arguments, record};
use super::names::*;
use super::table::{QueueArgument, QueueType, Support, format_span, span_ms};
use crate::types::definition::{QueueSpec, TopicSpec};
use crate::types::marks::{Mark, QueueMarks};
use crate::types::name::Name;
use crate::types::properties::{Overflow, QueueProperties};
use crate::types::request::Define;

/// The reason why a declaration is invalid. Each protocol words it in its own way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ArgumentError {
    /// The value has the wrong type or is out of range.
    #[error("invalid {}: expected {}", .0.name(), .0.kind().expected())]
    Value(&'static QueueArgument),
    /// The queue type does not allow the argument.
    #[error("a queue of type {} cannot have {}", .1.as_str(), .0.name())]
    Unsupported(&'static QueueArgument, QueueType),
    /// There is a dead-letter routing key, but no exchange.
    #[error("x-dead-letter-routing-key needs x-dead-letter-exchange")]
    KeyWithoutExchange,
    /// The queue type needs a name.
    #[error("a queue of type {} must have a name", .0.as_str())]
    Unnamed(QueueType),
    /// The queue type must be durable.
    #[error("a queue of type {} must be durable", .0.as_str())]
    Transient(QueueType),
    /// The queue type cannot be exclusive.
    #[error("a queue of type {} cannot be exclusive", .0.as_str())]
    Exclusive(QueueType),
    /// The queue type cannot be auto-delete.
    #[error("a queue of type {} cannot be deleted automatically", .0.as_str())]
    AutoDelete(QueueType),
}

/// The defaults with which a protocol reads queue arguments.
///
/// # Examples
///
/// ```
/// use framegate_broker::{DeclarationRules, Define, Name, QueueSpec, QueueType};
///
/// let spec = QueueSpec { name: Name::declared("orders")?, durable: true, ..QueueSpec::default() };
/// let arguments = [("x-max-length".to_owned(), 100.into())].into_iter().collect();
/// let define = DeclarationRules::standard(QueueType::Classic).parse(spec, arguments, &mut |_, _| {})?;
/// assert!(matches!(define, Define::Queue(spec) if spec.properties.length_max == Some(100)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone, Copy)]
pub struct DeclarationRules {
    default_type: QueueType,
    quorum_delivery_limit: Option<u32>,
    is_extended: bool,
}

impl DeclarationRules {
    /// RabbitMQ's rules. `default_type` applies if the arguments name no type and the flags allow it.
    #[must_use]
    pub fn standard(default_type: QueueType) -> Self {
        Self { default_type, quorum_delivery_limit: None, is_extended: false }
    }

    /// Adds what RabbitMQ lacks: `x-deliver`, a delivery limit on a classic queue, `x-max-age` in ms, and
    /// quorum queues with a generated name. `x-max-age` is refused, not ignored, on other types than streams.
    #[must_use]
    pub fn extended(quorum_delivery_limit: Option<u32>) -> Self {
        Self { default_type: QueueType::Classic, quorum_delivery_limit, is_extended: true }
    }

    /// Returns the request that declares `spec` with these arguments. It replaces the properties of `spec`.
    /// [`Define::declared_topic`] tells whether the result declares a stream.
    ///
    /// `ignored` receives the name of each argument that has no effect, and the reason.
    ///
    /// # Errors
    /// Returns the first rule that the declaration breaks.
    pub fn parse(
        self,
        mut spec: QueueSpec,
        mut arguments: Map<String, Value>,
        ignored: &mut dyn FnMut(&str, &'static str),
    ) -> Result<Define, ArgumentError> {
        let exact_age_ms = arguments.get(MAX_AGE).and_then(Value::as_u64).filter(|_| self.is_extended);
        if let Some(ms) = exact_age_ms {
            // Only this form is valid in an export.
            arguments.insert(MAX_AGE.to_owned(), format_span(ms).into());
        }
        let text = |name| arguments.get(name).and_then(Value::as_str);
        let may_default = spec.durable && !spec.exclusive && !spec.auto_delete && !spec.name.is_empty();
        let default_type = may_default.then_some(self.default_type);
        let queue_type = text(QUEUE_TYPE).and_then(QueueType::parse).or(default_type).unwrap_or_default();
        self.validate(&spec, queue_type, &arguments)?;

        let mut effective = Map::new();
        for (name, value) in &arguments {
            if QueueArgument::find(name).is_some_and(|argument| self.has_effect(argument, queue_type)) {
                effective.insert(name.clone(), value.clone());
            } else {
                ignored(name, "not supported by this queue type");
            }
        }
        spec.properties = self.properties(queue_type, &effective, ignored);
        if queue_type != QueueType::Stream {
            spec.properties.declared = record(arguments, spec.properties.effective_arguments());
            return Ok(Define::Queue(spec));
        }
        let age_ms_max = exact_age_ms.or_else(|| span_ms(text(MAX_AGE)?));
        let topic = TopicSpec::stream(spec.name.clone(), age_ms_max, spec.properties.bytes_max);
        spec.properties.declared = record(arguments, effective_stream_arguments(&topic));
        if spec.properties.declared.is_none() {
            return Ok(Define::Topic(topic));
        }
        // Arguments belong to queue declarations. `QueueSpec::stream` recovers the topic from this one.
        spec.properties.arguments.extend(age_ms_max.map(|ms| (Name::from_static(MAX_AGE), ms.to_string())));
        Ok(Define::Queue(spec))
    }

    /// Returns `false` for an argument that these rules treat as unknown, whatever its value.
    fn knows(self, argument: &QueueArgument, queue_type: QueueType) -> bool {
        match argument.name() {
            DELIVER => self.is_extended,
            MAX_AGE => self.is_extended || queue_type == QueueType::Stream,
            _ => true,
        }
    }

    fn has_effect(self, argument: &QueueArgument, queue_type: QueueType) -> bool {
        match argument.support(queue_type) {
            Support::Effect => self.knows(argument, queue_type),
            Support::Extension => self.is_extended,
            Support::Ignored | Support::Refused => false,
        }
    }

    fn validate(
        self,
        spec: &QueueSpec,
        queue_type: QueueType,
        arguments: &Map<String, Value>,
    ) -> Result<(), ArgumentError> {
        let known = QueueArgument::all().iter().filter(|argument| self.knows(argument, queue_type));
        let mut sent = known.filter_map(|argument| Some((argument, arguments.get(argument.name())?)));
        if let Some((argument, _)) = sent.clone().find(|(argument, value)| !argument.kind().accepts(value)) {
            return Err(ArgumentError::Value(argument));
        }
        if arguments.contains_key(DEAD_LETTER_KEY) && !arguments.contains_key(DEAD_LETTER_EXCHANGE) {
            return Err(ArgumentError::KeyWithoutExchange);
        }
        let conflicts = [
            (spec.name.is_empty() && !self.is_extended, ArgumentError::Unnamed(queue_type)),
            (!spec.durable, ArgumentError::Transient(queue_type)),
            (spec.exclusive, ArgumentError::Exclusive(queue_type)),
            (spec.auto_delete, ArgumentError::AutoDelete(queue_type)),
        ];
        if queue_type != QueueType::Classic
            && let Some((_, error)) = conflicts.into_iter().find(|(applies, _)| *applies)
        {
            return Err(error);
        }
        match sent.find(|(argument, _)| argument.support(queue_type) == Support::Refused) {
            Some((argument, _)) => Err(ArgumentError::Unsupported(argument, queue_type)),
            None => Ok(()),
        }
    }

    /// Converts valid arguments that have an effect.
    fn properties(
        self,
        queue_type: QueueType,
        arguments: &Map<String, Value>,
        ignored: &mut dyn FnMut(&str, &'static str),
    ) -> QueueProperties {
        let number = |name: &str| arguments.get(name).and_then(Value::as_u64);
        let text = |name: &str| arguments.get(name).and_then(Value::as_str);
        let name = |name: &str| Name::new(text(name)?).ok();
        let is_quorum = queue_type == QueueType::Quorum;
        let overflow = text(OVERFLOW).and_then(Overflow::parse);
        // With `drop-head`, dropped messages would stay in the queue until they are dead-lettered, so the
        // length limit would have no effect.
        let may_retry = is_quorum && overflow == Some(Overflow::RejectPublish);
        let strategy = text(DEAD_LETTER_STRATEGY).filter(|strategy| *strategy == AT_LEAST_ONCE);
        if strategy.is_some() && !may_retry {
            ignored(
                DEAD_LETTER_STRATEGY,
                "requires a quorum queue with x-overflow=reject-publish, or such a policy",
            );
        }
        let timeout_ms = number(CONSUMER_TIMEOUT).map(|ms| ms.to_string());
        let lacks_limit = !arguments.contains_key(DELIVERY_LIMIT) && self.quorum_delivery_limit.is_none();
        let mut marks = QueueMarks::default();
        if is_quorum && lacks_limit {
            marks.insert(Mark::LimitedIfDeadLettering);
        }
        let without_field = [
            (QUEUE_TYPE, (queue_type != QueueType::Classic).then_some(queue_type.as_str())),
            (CONSUMER_TIMEOUT, timeout_ms.as_deref()),
            // An explicit default takes precedence over a policy, so it must differ from an absent argument.
            (OVERFLOW, overflow.filter(|overflow| *overflow == Overflow::default()).map(Overflow::as_str)),
            (DEAD_LETTER_STRATEGY, strategy.filter(|_| is_quorum)),
        ];
        let max_priority = number(MAX_PRIORITY).and_then(|max| u8::try_from(max).ok()).filter(|max| *max > 0);
        QueueProperties {
            deliver_durable: arguments.contains_key(DELIVER),
            dead_letter_exchange: name(DEAD_LETTER_EXCHANGE),
            dead_letter_key: name(DEAD_LETTER_KEY),
            max_priority,
            message_ttl_ms: number(MESSAGE_TTL),
            expires_ms: number(EXPIRES),
            length_max: number(MAX_LENGTH),
            bytes_max: number(MAX_BYTES),
            overflow: overflow.unwrap_or_default(),
            single_active: arguments.get(SINGLE_ACTIVE) == Some(&Value::Bool(true)),
            delivery_limit: match arguments.get(DELIVERY_LIMIT) {
                Some(limit) => limit.as_u64().and_then(|limit| limit.try_into().ok()),
                None => self.quorum_delivery_limit.filter(|_| is_quorum),
            },
            arguments: without_field
                .into_iter()
                .filter_map(|(name, value)| Some((Name::from_static(name), value?.to_owned())))
                .collect(),
            marks,
            ..QueueProperties::default()
        }
    }
}

impl Define {
    /// Returns the topic that this request declares: that of `Topic`, or a stream that
    /// [`DeclarationRules::parse`] has returned as a `Queue` with its arguments.
    #[must_use]
    pub fn declared_topic(&self) -> Option<TopicSpec> {
        match self {
            Self::Topic(spec) => Some(spec.clone()),
            Self::Queue(spec) => spec.stream(),
            _ => None,
        }
    }
}
