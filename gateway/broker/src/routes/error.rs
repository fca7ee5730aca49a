//! Errors of route definitions and operations.

use crate::types::error::BrokerError;

/// The reason why a route cannot be added, deleted or run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// A field has an invalid value.
    #[error("invalid {field} {value:?}: {reason}")]
    Invalid {
        /// The field's name.
        field: &'static str,
        /// The value, possibly truncated.
        value: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// Messages would return to the route's source along this path.
    #[error("the route forms a cycle: {0}")]
    Cycle(String),
    /// Another route has this name.
    #[error("a route named {0:?} already exists; choose another name")]
    Exists(String),
    /// No route has this name.
    #[error("route {0:?} does not exist")]
    NotFound(String),
    /// The route with this name cannot be deleted at run time.
    #[error("route {0:?} is defined in the configuration; remove it there")]
    Configured(String),
    /// Another request has changed or deleted the route with this name.
    #[error("route {0:?} was changed by another request; read it, and try again")]
    Changed(String),
    /// The broker refused an operation.
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

impl RouteError {
    pub(super) fn invalid(field: &'static str, value: &str, reason: impl Into<String>) -> Self {
        Self::Invalid { field, value: value.chars().take(80).collect(), reason: reason.into() }
    }
}
