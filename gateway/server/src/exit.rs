//! Exit codes and fatal errors.

use std::fmt;
use std::process::ExitCode;

/// The exit status of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Success,
    /// A client command failed, or connections were aborted at the end of the grace period.
    Failed,
    /// An invalid flag, configuration, address or data directory.
    Usage,
    /// Storage failed. Unconfirmed messages may be lost.
    Storage,
    /// Remote storage did not answer in time. The code is that of `Storage`, but a retry may succeed.
    Unavailable,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Success => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Storage | Exit::Unavailable => 70,
        })
    }
}

/// An error that ends the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FatalError {
    pub(crate) exit: Exit,
    /// One line that tells the operator what failed and how to fix it.
    pub(crate) message: String,
}

impl FatalError {
    /// Exit code 2.
    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Usage, message: message.to_string() }
    }

    /// Exit code 1.
    pub(crate) fn failed(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Failed, message: message.to_string() }
    }

    /// Exit code 70.
    pub(crate) fn storage(message: impl fmt::Display) -> Self {
        Self { exit: Exit::Storage, message: message.to_string() }
    }
}
