//! The error of an embedded gateway.

use std::fmt;

use crate::exit::{Exit, FatalError};

/// Why a gateway could not start, serve a request or stop cleanly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting, address or data directory is invalid or in use.
    Configuration,
    /// Storage failed. Unconfirmed messages may be lost.
    Storage,
    /// The gateway has stopped, or another node serves the vhost.
    Unavailable,
    /// Any other failure, such as connections that were aborted at the end of the grace period.
    Other,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl From<FatalError> for Error {
    fn from(error: FatalError) -> Self {
        let kind = match error.exit {
            Exit::Usage => ErrorKind::Configuration,
            Exit::Storage | Exit::Unavailable => ErrorKind::Storage,
            _ => ErrorKind::Other,
        };
        Self { kind, message: error.message }
    }
}

impl From<Error> for FatalError {
    fn from(error: Error) -> Self {
        match error.kind {
            ErrorKind::Configuration => Self::usage(error),
            ErrorKind::Storage => Self::storage(error),
            ErrorKind::Unavailable | ErrorKind::Other => Self::failed(error),
        }
    }
}
