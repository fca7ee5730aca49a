//! The error codes of the MessageX broker, which its SDKs' connections get.
//!
//! A failure that MessageX cannot have, such as a missing permission or any failure of a command that it lacks,
//! keeps its standard code.

use super::{Dialect, Op};
use crate::errors::{Code, Failure};

impl Dialect {
    /// Gives the failure of a command this dialect's code.
    pub(crate) fn translate(self, op: Op, failure: Failure) -> Failure {
        match self {
            Self::Standard => failure,
            Self::Sdk => Failure { sdk_code: sdk_code(op, &failure), ..failure },
        }
    }
}

fn sdk_code(op: Op, failure: &Failure) -> Option<&'static str> {
    if failure.code == Code::Unauthorized {
        return Some("ERR_AUTH_REQUIRED");
    }
    let general = general_code(op)?;
    Some(match (failure.code, op) {
        (Code::ValidationError, _) => field_code(op, &failure.field).unwrap_or(general),
        (Code::AuthFailed, _) => "ERR_AUTH_FAILED",
        (Code::PreconditionFailed, Op::Auth) => "ERR_ALREADY_AUTHENTICATED",
        (Code::QueueNotFound, Op::Consume | Op::QueueDelete) => "ERR_QUEUE_NOT_FOUND",
        (Code::ResourceLocked, op) if op != Op::QueueDeclare => "ERR_EXCLUSIVE_QUEUE_ACCESS",
        (Code::InvalidExchangeType, _) => "ERR_INVALID_EXCHANGE_TYPE",
        (Code::UnknownDeliveryTag, _) => "ERR_INVALID_DELIVERY_TAG",
        (Code::ConsumerNotFound, _) => "ERR_CONSUMER_NOT_FOUND",
        (
            Code::QueueNotFound
            | Code::ExchangeNotFound
            | Code::PreconditionFailed
            | Code::ResourceLocked
            | Code::InternalError,
            _,
        ) => general,
        _ => return None,
    })
}

/// Returns the code of a failure without a more specific one, or `None` if MessageX lacks the command.
pub(super) fn general_code(op: Op) -> Option<&'static str> {
    Some(match op {
        Op::Auth => "ERR_AUTH_INTERNAL",
        Op::QueueDeclare => "ERR_QUEUE_DECLARE_FAILED",
        Op::QueueDelete => "ERR_QUEUE_DELETE_FAILED",
        Op::ExchangeDeclare => "ERR_EXCHANGE_DECLARE_FAILED",
        Op::ExchangeDelete => "ERR_EXCHANGE_DELETE_FAILED",
        Op::QueueBind => "ERR_BIND_FAILED",
        Op::QueueUnbind => "ERR_UNBIND_FAILED",
        Op::Publish => "ERR_PUBLISH_FAILED",
        Op::Consume => "ERR_CONSUME_FAILED",
        Op::Ack => "ERR_ACK_FAILED",
        Op::Nack => "ERR_NACK_FAILED",
        Op::Cancel => "ERR_INTERNAL",
        _ => return None,
    })
}

fn field_code(op: Op, field: &str) -> Option<&'static str> {
    Some(match (op, field) {
        (Op::Auth, "clientName") => "ERR_INVALID_CLIENT_NAME",
        (Op::Auth, _) => "ERR_INVALID_CREDENTIALS",
        (Op::QueueDeclare, "name") | (_, "queueName") => "ERR_INVALID_QUEUE_NAME",
        (Op::QueueDeclare, "durable" | "exclusive" | "autoDelete") => "ERR_INVALID_QUEUE_OPTIONS",
        (_, "maxDeliveryCount") => "ERR_INVALID_MAX_DELIVERY_COUNT",
        (_, "deadLetterQueue") => "ERR_INVALID_DEAD_LETTER_QUEUE",
        (Op::ExchangeDeclare, "name") | (_, "exchangeName") => "ERR_INVALID_EXCHANGE_NAME",
        (Op::ExchangeDeclare, "type") => "ERR_INVALID_EXCHANGE_TYPE",
        (Op::ExchangeDeclare, "durable") => "ERR_INVALID_EXCHANGE_OPTIONS",
        (Op::QueueBind | Op::QueueUnbind, "arguments") => "ERR_INVALID_BINDING_ARGUMENTS",
        (_, "routingKey") => "ERR_INVALID_ROUTING_KEY",
        (_, "message") => "ERR_MISSING_MESSAGE",
        (_, "headers") => "ERR_INVALID_HEADERS",
        (_, "deliveryTag") => "ERR_INVALID_DELIVERY_TAG",
        (_, "requeue") => "ERR_INVALID_REQUEUE",
        (_, "consumerTag") => "ERR_INVALID_CONSUMER_TAG",
        _ => return None,
    })
}
