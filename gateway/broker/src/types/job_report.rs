//! The result or error that a queue's consumer sends with the settlement of a job.

use crate::types::event::ConnectionEvent;
use crate::types::request::{Request, Settle};

/// How a consumer's attempt at a job has ended. It has no effect on a message that is not a job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobReport {
    /// Accompanies an acknowledgement, and holds the job's result as JSON.
    Result(String),
    /// Accompanies a negative acknowledgement. The attempt fails with this error, and the job's backoff applies.
    Error(String),
}

impl JobReport {
    /// Returns the request for a settlement and its report. `Settle` cannot gain a field, so an atomic request
    /// pairs them.
    #[must_use]
    pub fn attach(report: Option<Self>, settle: Settle) -> Request {
        let Some(report) = report else { return Request::Settle(settle) };
        let report = Request::Report(ConnectionEvent::JobReport(Box::new(report)));
        Request::Atomic(vec![report, Request::Settle(settle)])
    }

    /// Undoes [`attach`](Self::attach) for the parts of an atomic request.
    pub(crate) fn detach(parts: &[Request]) -> Option<(Self, Settle)> {
        match parts {
            [Request::Report(ConnectionEvent::JobReport(report)), Request::Settle(settle)] => {
                Some((Self::clone(report), settle.clone()))
            }
            _ => None,
        }
    }

    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Result(text) | Self::Error(text) => text,
        }
    }
}
