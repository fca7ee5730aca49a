//! The result or error that a queue's consumer sends with the settlement of a job.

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
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Result(text) | Self::Error(text) => text,
        }
    }
}
