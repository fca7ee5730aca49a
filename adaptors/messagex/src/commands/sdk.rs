//! The dialect of MessageX's own JavaScript and Python SDKs.
//!
//! The SDKs open with a CONNECT that has only a `clientName`. They name some fields differently, expect
//! additional members in responses, and rely on the MessageX broker's defaults: everything is durable, a
//! consumer holds one message at a time, and a message has five deliveries. Other connections are not affected.
//!
//! - PUBLISH has its body in `message`, and deletions take `queueName` or `exchangeName`. Names are trimmed and
//!   must not be empty.
//! - Deleting a missing exchange or binding succeeds, with `deleted` or `removed` set to false. Consuming a queue
//!   again returns the existing consumer.
//! - `maxDeliveryCount` and `deadLetterQueue` exclude `arguments`, and apply to the consumers of every protocol. A
//!   queue that another client has created keeps its own rules.
//! - A dead letter keeps its routing key, and gets `x-death` with the reason `max-delivery-count`. The oldest entry
//!   is first, and `count` is the number of deliveries.
//! - A parked message prevents a deletion with `ifEmpty`. It is dead-lettered once the missing queue is declared,
//!   or a policy sets a dead-letter exchange.
//! - An acknowledgement timeout can fire a tenth late, and invalidates the delivery tag.
//! - Unlike in MessageX, an object's `id` is derived from its name, a `clientName` or `username` may exceed 64
//!   characters, an unknown field is refused, and invalid JSON does not close the connection at once.

use framegate_broker::{ExchangeInfo, Name, QueueInfo, QueueProperties};
use serde_json::{Value, json};

use super::Op;
use super::sdk_errors::general_code;
use super::table::{
    Command, DEFAULT_FALSE, DEFAULT_TRUE, IDEMPOTENCY_KEY, OPTIONAL, PASSIVE, REQUIRED, field,
};
use crate::errors::{Code, Failure};
use crate::json;
use crate::limits::{DELAY_MS_MAX, PAYLOAD_BYTES_MAX};
use crate::schema::{Field, Key, Kind, Payload};

/// The prefetch of a consumer that sets none.
pub(crate) const PREFETCH: u32 = 1;
/// The deliveries of a message in a queue that sets `deadLetterQueue` without `maxDeliveryCount`.
const DELIVERY_COUNT_DEFAULT: u32 = 5;
/// The broker counts a message's failed deliveries in 16 bits.
const DELIVERY_COUNT_MAX: i64 = 65_535;

const GREETING: &[Field] = &[field(Key::ClientName, "clientName", Kind::Name, REQUIRED)];

const PUBLISH: &[Field] = &[
    field(Key::ExchangeName, "exchangeName", Kind::NameOrEmpty, OPTIONAL),
    field(Key::Routing, "routingKey", Kind::Text(255), OPTIONAL),
    field(Key::QueueName, "queueName", Kind::Name, OPTIONAL),
    Field { aliases: &["body"], ..field(Key::Body, "message", Kind::Any, REQUIRED) },
    field(Key::Encoding, "encoding", Kind::Text(255), OPTIONAL),
    field(Key::Properties, "properties", Kind::Object, OPTIONAL),
    field(Key::Headers, "headers", Kind::Object, OPTIONAL),
    field(Key::Mandatory, "mandatory", Kind::Flag, DEFAULT_FALSE),
    field(Key::Persistent, "persistent", Kind::Flag, DEFAULT_TRUE),
    field(Key::Delay, "delay", Kind::Integer(0, DELAY_MS_MAX), OPTIONAL),
    IDEMPOTENCY_KEY,
];

const QUEUE_DECLARE: &[Field] = &[
    field(Key::Name, "name", Kind::NameOrEmpty, REQUIRED),
    field(Key::Durable, "durable", Kind::Flag, DEFAULT_TRUE),
    field(Key::Exclusive, "exclusive", Kind::Flag, DEFAULT_FALSE),
    field(Key::AutoDelete, "autoDelete", Kind::Flag, DEFAULT_FALSE),
    PASSIVE,
    field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
    field(Key::MaxDeliveryCount, "maxDeliveryCount", Kind::Integer(1, DELIVERY_COUNT_MAX), OPTIONAL),
    field(Key::DeadLetterQueue, "deadLetterQueue", Kind::Name, OPTIONAL),
];

const QUEUE_DELETE: &[Field] = &[
    Field { aliases: &["name"], ..field(Key::Name, "queueName", Kind::Name, REQUIRED) },
    field(Key::IfUnused, "ifUnused", Kind::Flag, DEFAULT_FALSE),
    field(Key::IfEmpty, "ifEmpty", Kind::Flag, DEFAULT_FALSE),
];

const EXCHANGE_DECLARE: &[Field] = &[
    field(Key::Name, "name", Kind::Name, REQUIRED),
    field(Key::Type, "type", Kind::Text(255), OPTIONAL),
    field(Key::Durable, "durable", Kind::Flag, DEFAULT_TRUE),
    field(Key::AutoDelete, "autoDelete", Kind::Flag, DEFAULT_FALSE),
    field(Key::Internal, "internal", Kind::Flag, DEFAULT_FALSE),
    PASSIVE,
    field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
];

const EXCHANGE_DELETE: &[Field] = &[
    Field { aliases: &["name"], ..field(Key::Name, "exchangeName", Kind::Name, REQUIRED) },
    field(Key::IfUnused, "ifUnused", Kind::Flag, DEFAULT_FALSE),
];

/// The field names, defaults and responses that a connection uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Dialect {
    #[default]
    Standard,
    Sdk,
}

impl Dialect {
    /// Validates the payload of a command.
    ///
    /// # Errors
    /// `VALIDATION_ERROR` naming the field.
    pub(crate) fn parse<'a>(self, command: &Command, object: &'a str) -> Result<Payload<'a>, Failure> {
        if self == Self::Standard || general_code(command.op).is_none() {
            return Payload::parse(self.fields(command), object).map_err(|failure| command.advise(failure));
        }
        let payload = Payload::parse_strictly(self.fields(command), object)?;
        // MessageX has neither generated names nor a default exchange.
        let required = match command.op {
            Op::QueueDeclare => Key::Name,
            Op::QueueBind | Op::QueueUnbind => Key::ExchangeName,
            Op::Publish if payload.text(Key::QueueName).is_none() => Key::ExchangeName,
            _ => return Ok(payload),
        };
        if payload.text_or_empty(required).is_empty() {
            return Err(Failure::field(payload.field_name(required), "must not be empty"));
        }
        Ok(payload)
    }

    /// Returns the payload schema of a command.
    fn fields(self, command: &Command) -> &'static [Field] {
        match (self, command.op) {
            (Self::Sdk, Op::Publish) => PUBLISH,
            (Self::Sdk, Op::QueueDeclare) => QUEUE_DECLARE,
            (Self::Sdk, Op::QueueDelete) => QUEUE_DELETE,
            (Self::Sdk, Op::ExchangeDeclare) => EXCHANGE_DECLARE,
            (Self::Sdk, Op::ExchangeDelete) => EXCHANGE_DELETE,
            _ => command.fields,
        }
    }

    /// Adds the members of the object `sdk_members` to a response for an SDK.
    pub(super) fn extend(self, mut response: Value, sdk_members: impl FnOnce() -> Value) -> Value {
        if self == Self::Sdk
            && let (Value::Object(response), Value::Object(members)) = (&mut response, sdk_members())
        {
            response.extend(members);
        }
        response
    }
}

/// Returns the client's name if a CONNECT is an SDK's greeting: it has only `clientName`.
///
/// # Errors
/// `VALIDATION_ERROR` if the name is invalid.
pub(crate) fn parse_greeting(payload: &str) -> Result<Option<String>, Failure> {
    let mut has_name = false;
    let mut is_login = false;
    // If the payload is unreadable, the login reports it.
    let _ = json::members(payload, |name, _| {
        has_name |= name == "clientName";
        is_login |= name != "clientName";
    });
    if !has_name || is_login {
        return Ok(None);
    }
    Ok(Payload::parse(GREETING, payload)?.text(Key::ClientName).map(str::to_owned))
}

/// The response to a greeting.
pub(crate) fn greeting_json(client_name: &str) -> Value {
    json!({
        "clientName": client_name,
        "serverName": "framegate",
        "protocolVersion": 1,
        "maxFrameSize": PAYLOAD_BYTES_MAX,
    })
}

/// Returns the properties of an SDK's queue, unless it is declared with `arguments`.
///
/// # Errors
/// `VALIDATION_ERROR` if `arguments` is present too, or if the queue would dead-letter to itself.
pub(super) fn retry_properties(
    dialect: Dialect,
    payload: &Payload<'_>,
) -> Result<Option<QueueProperties>, Failure> {
    let count = payload.integer(Key::MaxDeliveryCount).and_then(|count| u32::try_from(count).ok());
    let target = payload.text(Key::DeadLetterQueue);
    let has_arguments = payload.raw(Key::Arguments).is_some();
    if dialect == Dialect::Standard || (has_arguments && count.is_none() && target.is_none()) {
        return Ok(None);
    }
    if has_arguments {
        return Err(Failure::field("arguments", "excludes 'maxDeliveryCount' and 'deadLetterQueue'"));
    }
    if target == payload.text(Key::Name) {
        return Err(Failure::new(
            Code::PreconditionFailed,
            "Field 'deadLetterQueue' must name another queue",
        ));
    }
    let mut properties = QueueProperties {
        // The broker's limit counts redeliveries.
        delivery_limit: count.or(target.map(|_| DELIVERY_COUNT_DEFAULT)).map(|count| count - 1),
        dead_letter_exchange: target.map(|_| Name::default()),
        dead_letter_key: target.map(Name::new).transpose()?,
        ..QueueProperties::default()
    };
    properties.retain_exhausted();
    Ok(Some(properties))
}

/// The SDK members of the response to QUEUE_DECLARE. Names serve as ids, because objects have no others.
pub(super) fn queue_json(queue: &QueueInfo) -> Value {
    let properties = &queue.properties;
    let is_direct = properties.dead_letter_exchange.as_ref().is_some_and(|exchange| exchange.is_empty());
    json!({"queue": {
        "id": queue.name.as_str(),
        "name": queue.name.as_str(),
        "durable": queue.durable,
        "exclusive": queue.exclusive,
        "autoDelete": queue.auto_delete,
        "maxDeliveryCount": properties.delivery_limit_or_default().map(|limit| u64::from(limit) + 1),
        "deadLetterQueue": properties.dead_letter_key.as_ref().filter(|_| is_direct).map(Name::as_str),
    }})
}

/// The SDK members of the response to EXCHANGE_DECLARE.
pub(super) fn exchange_json(exchange: &ExchangeInfo) -> Value {
    json!({"exchange": {
        "id": exchange.name.as_str(),
        "name": exchange.name.as_str(),
        "type": exchange.kind.as_str(),
        "durable": exchange.durable,
    }})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::COMMANDS;
    use crate::schema::FIELDS_MAX;

    #[test]
    fn sdk_schemas_accept_every_standard_field() {
        for command in COMMANDS {
            let fields = Dialect::Sdk.fields(command);
            assert!(fields.len() <= FIELDS_MAX, "{}", command.name);
            for standard in command.fields {
                let is_same = |field: &Field| {
                    (field.key, field.kind) == (standard.key, standard.kind)
                        && (field.name == standard.name || field.aliases.contains(&standard.name))
                };
                assert!(fields.iter().any(is_same), "{} {}", command.name, standard.name);
            }
        }
    }
}
