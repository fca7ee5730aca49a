//! Validates the arguments of queues, exchanges and consumers, with RabbitMQ's error texts.
//!
//! The rules for queue arguments are the broker's [`DeclarationRules`].

use std::time::Duration;

use framegate_adaptor_api::ServerState;
use framegate_broker::{
    ArgumentError, ArgumentKind, DeclarationRules, Define, ExchangeKind, Name, QueueArgument,
    QueueProperties, QueueSpec, QueueType,
};

use crate::codec::{MethodId, Table, Value};
use crate::failure::Failure;
use crate::headers::{self, ADAPTOR};
use crate::limits::QUEUE_ARGUMENT_VALUES_MAX;

pub(crate) const QUEUE_TYPE: &str = "x-queue-type";

/// The acknowledgement timeout in ms.
pub(crate) const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";

/// The prefix of server-named queues.
pub(crate) const GENERATED_PREFIX: &str = "amq.gen-";

/// Receives the name of each argument that has no effect, and the reason.
pub(crate) type OnIgnored<'a> = &'a mut dyn FnMut(&str, &'static str);

/// Reads the arguments of one method, and names its queue in errors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ArgumentReader<'a> {
    pub(crate) queue: &'a str,
    pub(crate) vhost: &'a str,
    pub(crate) method: MethodId,
}

impl ArgumentReader<'_> {
    fn invalid(&self, argument: &str, reason: impl std::fmt::Display) -> Failure {
        let Self { queue, vhost, method } = self;
        let text = format!("invalid arg '{argument}' for queue '{queue}' in vhost '{vhost}': {reason}");
        Failure::precondition(*method, text)
    }

    pub(crate) fn int(&self, table: &Table<'_>, argument: &str) -> Result<Option<i64>, Failure> {
        match table.get(argument) {
            None => Ok(None),
            Some(Value::Int(number, _)) => Ok(Some(number)),
            Some(other) => Err(self.invalid(argument, expected("integer", other))),
        }
    }

    fn failure(&self, error: ArgumentError, table: &Table<'_>) -> Failure {
        let queue = format!("queue '{}' in vhost '{}'", self.queue, self.vhost);
        let text = match error {
            ArgumentError::Value(argument) => {
                let value = table.get(argument.name()).unwrap_or(Value::Void);
                return self.invalid(argument.name(), invalid_value(argument, value));
            }
            ArgumentError::KeyWithoutExchange => {
                return self.invalid("x-dead-letter-routing-key", "routing_key_but_no_dlx_defined");
            }
            ArgumentError::Unsupported(argument, kind) => {
                format!(
                    "invalid arg '{}' for {queue} of queue type rabbit_{}_queue",
                    argument.name(),
                    kind.as_str()
                )
            }
            ArgumentError::Unnamed(kind) => {
                format!("Cannot declare a server-named queue for type rabbit_{}_queue", kind.as_str())
            }
            ArgumentError::Transient(_) => format!("invalid property 'non-durable' for {queue}"),
            ArgumentError::Exclusive(_) => format!("invalid property 'exclusive-owner' for {queue}"),
            ArgumentError::AutoDelete(_) => format!("invalid property 'auto-delete' for {queue}"),
            other => other.to_string(),
        };
        Failure::precondition(self.method, text)
    }
}

fn expected(type_name: &str, value: Value<'_>) -> String {
    format!("\"expected {type_name}, got {}\"", value.type_name())
}

/// Returns RabbitMQ's reason for refusing a value.
fn invalid_value(argument: &QueueArgument, value: Value<'_>) -> String {
    match (argument.kind(), value) {
        (ArgumentKind::Integer { .. }, Value::Int(number, _)) => match number {
            ..0 => format!("{{value_negative,{number}}}"),
            0 => "{value_zero,0}".to_owned(),
            _ => format!("{{max_value_exceeded,{number}}}"),
        },
        (ArgumentKind::Integer { .. }, _) => expected("integer", value),
        (ArgumentKind::Flag, _) => expected("boolean", value),
        (ArgumentKind::Age, Value::Str(_)) => "invalid_max_age".to_owned(),
        (ArgumentKind::Age, _) => expected("longstr", value),
        _ if argument.name() == "x-overflow" => "invalid_overflow".to_owned(),
        (kind, Value::Str(bytes)) => match std::str::from_utf8(bytes) {
            Err(_) => "not UTF-8".to_owned(),
            Ok(name) if argument.name() == QUEUE_TYPE => format!("\"unsupported queue type '{name}'\""),
            Ok(_) if argument.name() == "x-dead-letter-strategy" => "invalid_dlx_strategy".to_owned(),
            Ok(name) => Name::new(name).err().map_or_else(|| kind.expected(), |error| error.to_string()),
        },
        _ => format!("{{unacceptable_type,{}}}", value.type_name()),
    }
}

/// Counts the values inside a table or an array, at any depth.
fn count_nested(value: Value<'_>) -> usize {
    match value {
        Value::Table(table) => table.iter().map(|entry| 1 + count_nested(entry.value)).sum(),
        Value::Array(array) => array.iter().map(|item| 1 + count_nested(item)).sum(),
        _ => 0,
    }
}

/// Validates the declaration of a queue or a stream.
///
/// The vhost's `default_type` applies if the arguments name no type and the flags allow it.
pub(crate) fn declare_queue(
    reader: ArgumentReader<'_>,
    spec: QueueSpec,
    default_type: QueueType,
    table: &Table<'_>,
    ignored: OnIgnored<'_>,
) -> Result<Define, Failure> {
    let count = count_nested(Value::Table(*table));
    if count > QUEUE_ARGUMENT_VALUES_MAX {
        let reason = format!("{count} values, but the limit is {QUEUE_ARGUMENT_VALUES_MAX}");
        return Err(reader.invalid("arguments", reason));
    }
    let mut arguments = serde_json::Map::new();
    for entry in table.iter() {
        let name = String::from_utf8_lossy(entry.key);
        // In JSON, these would pass for an integer or a string.
        let changes_type = match entry.value {
            Value::Time(_) | Value::Bytes(_) => true,
            Value::Str(bytes) => std::str::from_utf8(bytes).is_err(),
            _ => false,
        };
        let is_typed =
            || QueueArgument::find(&name).is_some_and(|argument| argument.kind() != ArgumentKind::Hint);
        let value = if changes_type && is_typed() { Value::Void } else { entry.value };
        arguments.entry(name).or_insert_with(|| serde_json::to_value(value).unwrap_or_default());
    }
    let spec = QueueSpec { prefix: GENERATED_PREFIX, ..spec };
    let define = DeclarationRules::standard(default_type).parse(spec, arguments, ignored);
    define.map_err(|error| reader.failure(error, table))
}

/// Returns the queue's acknowledgement timeout, if it has one. Zero disables the timeout.
pub(crate) fn consumer_timeout(properties: &QueueProperties) -> Option<Duration> {
    let (_, ms) = properties.arguments.iter().find(|(name, _)| name == CONSUMER_TIMEOUT)?;
    ms.parse().ok().map(Duration::from_millis)
}

/// The `x-consumer-timeout` argument of `basic.consume`, which overrides the queue's.
pub(crate) fn consumer_timeout_override(state: &ServerState, table: &Table<'_>) -> Option<Duration> {
    match table.get(CONSUMER_TIMEOUT)? {
        Value::Int(ms @ 0.., _) => Some(Duration::from_millis(ms.unsigned_abs())),
        _ => {
            state.warn_ignored(ADAPTOR, CONSUMER_TIMEOUT, "the value is not a non-negative integer");
            None
        }
    }
}

/// Returns an [`OnIgnored`] that logs each argument once.
pub(crate) fn warn_once(state: &ServerState) -> impl FnMut(&str, &'static str) {
    |name, reason| state.warn_ignored(ADAPTOR, name, reason)
}

/// Reports each argument that has no effect.
pub(crate) fn report_unsupported(
    ignored: OnIgnored<'_>,
    table: &Table<'_>,
    reason: &'static str,
    is_supported: impl Fn(&str) -> bool,
) {
    for entry in table.iter() {
        let name = String::from_utf8_lossy(entry.key);
        if !is_supported(&name) {
            ignored(&name, reason);
        }
    }
}

/// Validates the type and arguments of an exchange. Also returns its alternate exchange.
pub(crate) fn exchange_kind(
    type_name: &str,
    table: &Table<'_>,
    vhost: &Name,
    method: MethodId,
    ignored: OnIgnored<'_>,
) -> Result<(ExchangeKind, Option<Name>), Failure> {
    let kind = ExchangeKind::declared(type_name, &headers::arguments(table))
        .map_err(|error| Failure::from_broker(error, method, vhost))?;
    let alternate = alternate_exchange(table, method)?;
    let supported = kind.arguments();
    report_unsupported(ignored, table, "not supported by this exchange type", |name| {
        name == "alternate-exchange" || supported.iter().any(|(known, _)| known == name)
    });
    Ok((kind, alternate))
}

/// Returns the exchange that receives messages matching no binding.
fn alternate_exchange(table: &Table<'_>, method: MethodId) -> Result<Option<Name>, Failure> {
    let invalid =
        |reason: String| Failure::precondition(method, format!("invalid arg 'alternate-exchange': {reason}"));
    match table.get("alternate-exchange") {
        None => Ok(None),
        Some(Value::Str(bytes)) => {
            let text = std::str::from_utf8(bytes).map_err(|_| Failure::invalid_utf8(method))?;
            Name::new(text).map(Some).map_err(|error| invalid(error.to_string()))
        }
        Some(other) => Err(invalid(format!("expected longstr, got {}", other.type_name()))),
    }
}
