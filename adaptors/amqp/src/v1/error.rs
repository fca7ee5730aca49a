//! The errors that end a link, session or connection, or that reject a message.

use framegate_broker::{BrokerError, Kind, Name};

use super::codec::{Malformed, Writer, descriptor};
use crate::codec::MethodId;
use crate::failure::{Code, Failure};

pub(super) const CONNECTION_FORCED: &str = "amqp:connection:forced";
pub(super) const DECODE_ERROR: &str = "amqp:decode-error";
pub(super) const DETACH_FORCED: &str = "amqp:link:detach-forced";
pub(super) const FRAMING_ERROR: &str = "amqp:connection:framing-error";
pub(super) const HANDLE_IN_USE: &str = "amqp:session:handle-in-use";
pub(super) const ILLEGAL_STATE: &str = "amqp:illegal-state";
pub(super) const INTERNAL_ERROR: &str = "amqp:internal-error";
pub(super) const INVALID_FIELD: &str = "amqp:invalid-field";
pub(super) const MESSAGE_SIZE_EXCEEDED: &str = "amqp:link:message-size-exceeded";
pub(super) const NOT_ALLOWED: &str = "amqp:not-allowed";
pub(super) const NOT_FOUND: &str = "amqp:not-found";
pub(super) const NOT_IMPLEMENTED: &str = "amqp:not-implemented";
pub(super) const PRECONDITION_FAILED: &str = "amqp:precondition-failed";
pub(super) const RESOURCE_DELETED: &str = "amqp:resource-deleted";
pub(super) const RESOURCE_LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
pub(super) const RESOURCE_LOCKED: &str = "amqp:resource-locked";
pub(super) const UNATTACHED_HANDLE: &str = "amqp:session:unattached-handle";
pub(super) const UNAUTHORIZED_ACCESS: &str = "amqp:unauthorized-access";

/// An error must fit the smallest frame, of 512 bytes.
const DESCRIPTION_BYTES_MAX: usize = 384;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{condition}: {description}")]
pub(super) struct Error {
    pub(super) condition: &'static str,
    pub(super) description: String,
}

impl Error {
    pub(super) fn new(condition: &'static str, description: impl Into<String>) -> Self {
        let mut description = description.into();
        description.truncate(description.floor_char_boundary(DESCRIPTION_BYTES_MAX));
        Self { condition, description }
    }

    pub(super) fn not_implemented(feature: impl std::fmt::Display) -> Self {
        Self::new(NOT_IMPLEMENTED, format!("this server does not support {feature}"))
    }

    pub(super) fn queue_deleted(queue: &str, vhost: &str) -> Self {
        Self::new(RESOURCE_DELETED, format!("queue '{queue}' in vhost '{vhost}' has been deleted"))
    }

    /// Converts an error of the broker. The texts are those of AMQP 0-9-1.
    pub(super) fn from_broker(error: BrokerError, vhost: &Name) -> Self {
        let condition = match &error {
            BrokerError::NotFound { kind: Kind::Vhost, .. } => Some(NOT_FOUND),
            BrokerError::Forbidden { .. } => Some(UNAUTHORIZED_ACCESS),
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } => Some(RESOURCE_LIMIT_EXCEEDED),
            BrokerError::TooLarge { .. } => Some(MESSAGE_SIZE_EXCEEDED),
            _ => None,
        };
        let converted = Self::from(Failure::from_broker(error, MethodId::NONE, vhost));
        Self { condition: condition.unwrap_or(converted.condition), ..converted }
    }

    /// Returns whether a frame with this error ends only its session, and not the connection.
    pub(super) fn ends_session(&self) -> bool {
        matches!(
            self.condition,
            HANDLE_IN_USE | UNATTACHED_HANDLE | MESSAGE_SIZE_EXCEEDED | UNAUTHORIZED_ACCESS
        )
    }

    pub(super) fn put(&self, fields: &mut Writer<'_>) {
        fields.described(descriptor::ERROR).list(|error| {
            error.symbol(self.condition).string(&self.description);
        });
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let condition = match failure.code {
            Code::ConnectionForced => CONNECTION_FORCED,
            Code::AccessRefused => UNAUTHORIZED_ACCESS,
            Code::NotFound => NOT_FOUND,
            Code::ResourceLocked => RESOURCE_LOCKED,
            Code::ResourceError => RESOURCE_LIMIT_EXCEEDED,
            Code::NotAllowed => NOT_ALLOWED,
            Code::NotImplemented => NOT_IMPLEMENTED,
            Code::InternalError => INTERNAL_ERROR,
            _ => PRECONDITION_FAILED,
        };
        Self::new(condition, failure.reason())
    }
}

impl From<Malformed> for Error {
    fn from(malformed: Malformed) -> Self {
        Self::new(DECODE_ERROR, malformed.to_string())
    }
}
