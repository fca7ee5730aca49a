//! The arguments of a queue as its client declared them.
//!
//! Usually they follow from the queue's properties. Otherwise, requests and replies carry a *record* in
//! `QueueProperties::declared`: the JSON `[declared, effective]`, where `effective` is what followed from the
//! properties at that time. A setting that has changed since overrides `declared`.

use serde_json::{Map, Value};

use super::names::*;
use super::table::{ArgumentKind, QueueArgument, QueueType, format_span};
use crate::types::definition::{QueueSpec, TopicSpec};
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::properties::{Overflow, QueueProperties, compare_specs};

/// The maximum size of a new queue's arguments as JSON.
pub const ARGUMENTS_BYTES_MAX: usize = 4096;

type Arguments = Map<String, Value>;

/// The arguments of a declaration that do not follow from its properties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeclaredArguments {
    /// The JSON that [`QueueProperties::declared_arguments`] reads.
    Record(String),
    /// The size in bytes of arguments that are too large for a record. They can still redeclare a queue.
    Oversized(usize),
}

/// Returns what a declaration must carry so that `declared` can be restored.
pub(super) fn record(declared: Arguments, effective: Arguments) -> Option<Box<DeclaredArguments>> {
    if declared == effective {
        return None;
    }
    let declared = Value::from(declared).to_string();
    Some(Box::new(match declared.len() {
        ..=ARGUMENTS_BYTES_MAX => {
            DeclaredArguments::Record(format!("[{declared},{}]", Value::from(effective)))
        }
        bytes => DeclaredArguments::Oversized(bytes),
    }))
}

/// Returns the declared arguments of an object whose settings are now `effective`.
fn restore(record: Option<&str>, effective: Arguments) -> Arguments {
    let record = record.map(|record| crate::json::sanitize(record.as_bytes()));
    let record = record.and_then(|record| serde_json::from_slice::<(Arguments, Arguments)>(&record).ok());
    let Some((mut declared, original)) = record else { return effective };
    declared.retain(|name, _| original.get(name) == effective.get(name));
    declared.extend(effective.into_iter().filter(|(name, value)| original.get(name) != Some(value)));
    declared
}

fn present<const N: usize>(members: [(&str, Option<Value>); N]) -> Arguments {
    members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

pub(super) fn effective_stream_arguments(spec: &TopicSpec) -> Arguments {
    let limit = |max: Option<u64>| max.filter(|max| *max < TopicSpec::UNLIMITED);
    present([
        (QUEUE_TYPE, Some(QueueType::Stream.as_str().into())),
        (MAX_AGE, limit(spec.age_ms_max).map(|ms| format_span(ms).into())),
        (MAX_BYTES, limit(spec.bytes_max).map(Value::from)),
    ])
}

/// Returns the declared arguments of a stream, and its type.
pub(crate) fn stream_arguments(spec: &TopicSpec, record: Option<&str>) -> Arguments {
    let mut arguments = restore(record, effective_stream_arguments(spec));
    arguments.insert(QUEUE_TYPE.to_owned(), QueueType::Stream.as_str().into());
    arguments
}

impl QueueProperties {
    /// Returns the arguments with which the queue was declared, including those without effect. A quorum
    /// queue has `x-queue-type` even if that was a default.
    #[must_use]
    pub fn declared_arguments(&self) -> Map<String, Value> {
        let mut arguments = self.sent_arguments();
        if self.is_quorum() {
            arguments.insert(QUEUE_TYPE.to_owned(), QueueType::Quorum.as_str().into());
        }
        arguments
    }

    /// Checks the size of the declared arguments, as the broker does when it creates a queue.
    ///
    /// # Errors
    /// `Invalid` if they exceed [`ARGUMENTS_BYTES_MAX`].
    pub fn check_arguments_size(&self) -> Result<(), BrokerError> {
        let Some(DeclaredArguments::Oversized(bytes)) = self.declared.as_deref() else { return Ok(()) };
        let reason = "are larger than 4096 bytes of JSON";
        Err(BrokerError::Invalid { what: "queue arguments", value: format!("{bytes} bytes"), reason })
    }

    pub(crate) fn record(&self) -> Option<&str> {
        match self.declared.as_deref()? {
            DeclaredArguments::Record(json) => Some(json),
            DeclaredArguments::Oversized(_) => None,
        }
    }

    /// Removes and returns the record of a new queue or stream.
    pub(crate) fn take_record(&mut self) -> Result<Option<String>, BrokerError> {
        self.check_arguments_size()?;
        let record = self.record().map(str::to_owned);
        self.declared = None;
        Ok(record)
    }

    /// Returns what the client sent, without any default.
    pub(crate) fn sent_arguments(&self) -> Arguments {
        restore(self.record(), self.effective_arguments())
    }

    /// Returns the arguments that would give these properties.
    pub(super) fn effective_arguments(&self) -> Arguments {
        let name = |name: &Option<Name>| name.as_deref().map(Value::from);
        let overflow = Some(self.overflow).filter(|overflow| *overflow != Overflow::default());
        let mut arguments = present([
            (MESSAGE_TTL, self.message_ttl_ms.map(Value::from)),
            (EXPIRES, self.expires_ms.map(Value::from)),
            (MAX_LENGTH, self.length_max.map(Value::from)),
            (MAX_BYTES, self.bytes_max.map(Value::from)),
            (OVERFLOW, overflow.map(|overflow| overflow.as_str().into())),
            (DEAD_LETTER_EXCHANGE, name(&self.dead_letter_exchange)),
            (DEAD_LETTER_KEY, name(&self.dead_letter_key)),
            (MAX_PRIORITY, self.max_priority.map(Value::from)),
            (SINGLE_ACTIVE, self.single_active.then_some(Value::Bool(true))),
            (DELIVERY_LIMIT, self.delivery_limit.map(Value::from)),
            (DELIVER, (self.deliver_durable && !self.is_job_queue).then(|| "durable".into())),
        ]);
        for (name, text) in &self.arguments {
            let kind = QueueArgument::find(name).map(QueueArgument::kind);
            let integer =
                text.parse::<u64>().ok().filter(|_| matches!(kind, Some(ArgumentKind::Integer { .. })));
            arguments
                .entry(name.as_str())
                .or_insert_with(|| integer.map_or_else(|| text.as_str().into(), Value::from));
        }
        arguments
    }
}

impl QueueSpec {
    /// Returns whether a queue with this definition can be redeclared as `requested`.
    #[must_use]
    pub fn accepts(&self, requested: &Self) -> bool {
        compare_specs(self, requested).is_ok()
    }

    /// Returns the stream that this declaration stands for, if it only carries that stream's record.
    pub(crate) fn stream(&self) -> Option<TopicSpec> {
        let properties = &self.properties;
        let is_stream = properties.argument(QUEUE_TYPE) == Some(QueueType::Stream.as_str())
            && properties.declared.is_some();
        let age_ms_max = || properties.argument(MAX_AGE)?.parse().ok();
        is_stream.then(|| TopicSpec::stream(self.name.clone(), age_ms_max(), properties.bytes_max))
    }
}
