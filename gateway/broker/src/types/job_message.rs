//! Connects jobs with the messages of other protocols: job options in headers, and results as replies.

use std::num::NonZeroU32;

use bytes::Bytes;
use framegate_frame::Frame;

use crate::types::callback::contain;

/// The `type` of a reply that carries a job's result.
pub const JOB_COMPLETED_TYPE: &str = "framegate.job.completed";
/// The `type` of a reply that carries the error of a job's last attempt.
pub const JOB_FAILED_TYPE: &str = "framegate.job.failed";
/// The header that sets the group of a message in a job queue.
pub const JOB_GROUP_HEADER: &str = "jobgroup";
/// The header that sets the priority of a message in a job queue.
pub(crate) const JOB_PRIORITY_HEADER: &str = "jobpriority";
/// The attribute of a pushed job's frame that replaces `limits::JOB_BACKOFF_MS_MAX` for that job. Its value
/// is a number of milliseconds that fits in 31 bits.
pub const JOB_MAX_BACKOFF_ATTRIBUTE: &str = "jobmaxbackoff";
/// A job's maximum backoff. It holds the milliseconds plus one, so that an `Option` of it takes four bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MaxBackoff(NonZeroU32);

impl MaxBackoff {
    pub(crate) fn new(ms: u32) -> Self {
        Self(NonZeroU32::MIN.saturating_add(ms))
    }

    pub(crate) fn ms(self) -> u32 {
        self.0.get() - 1
    }
}

/// The attribute of a pushed job's frame that moves its due time into the past by this many milliseconds.
/// The job then runs before the jobs of its priority that became due later.
pub const JOB_OVERDUE_ATTRIBUTE: &str = "joboverdue";
/// The attribute from which a worker learns the topic or routing key of a message.
pub(crate) const TOPIC_ATTRIBUTE: &str = "framegatetopic";
/// The prefix of the addresses whose replies become job results.
pub(crate) const JOB_REPLY_PREFIX: &str = "framegate.reply.job.";

/// What a worker reported for a job.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum JobOutcome<'a> {
    /// The job's result.
    Completed(&'a Bytes),
    /// The error of the last attempt.
    Failed(&'a str),
}

/// A media type and data.
type Payload = (&'static str, Bytes);

/// Converts between job results, which are opaque to the broker, and the payloads of replies.
///
/// The protocol that defines the format of results provides it. The default passes the bytes unchanged, and so does a
/// function that panics.
#[derive(Debug, Clone, Copy)]
pub struct JobResultCodec {
    to_reply: fn(JobOutcome<'_>) -> Payload,
    from_reply: fn(&Frame) -> Bytes,
}

impl Default for JobResultCodec {
    fn default() -> Self {
        Self::new(opaque, Frame::data_bytes)
    }
}

impl JobResultCodec {
    /// Creates a codec. `to_reply` returns a media type and data. `from_reply` returns a result, or no bytes
    /// if the reply has none.
    #[must_use]
    pub const fn new(to_reply: fn(JobOutcome<'_>) -> Payload, from_reply: fn(&Frame) -> Bytes) -> Self {
        Self { to_reply, from_reply }
    }

    pub(crate) fn encode(self, outcome: JobOutcome<'_>) -> Payload {
        contain("job result codec", || (self.to_reply)(outcome)).unwrap_or_else(|| opaque(outcome))
    }

    pub(crate) fn decode(self, reply: &Frame) -> Bytes {
        contain("job result codec", || (self.from_reply)(reply)).unwrap_or_else(|| reply.data_bytes())
    }
}

/// Builds a reply payload without interpreting the result.
fn opaque(outcome: JobOutcome<'_>) -> Payload {
    match outcome {
        JobOutcome::Completed(result) => ("application/octet-stream", result.clone()),
        JobOutcome::Failed(error) => ("text/plain", error.to_owned().into()),
    }
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;

    #[test]
    fn a_codec_that_panics_passes_the_bytes_unchanged() {
        let codec = JobResultCodec::new(|_| panic!("injected"), |_| panic!("injected"));
        let reply = Frame::build(FrameKind::Event, [("id", "1")], b"result", &Limits::GATEWAY).unwrap();
        assert_eq!(codec.decode(&reply), Bytes::from_static(b"result"));
        assert_eq!(codec.encode(JobOutcome::Failed("error")), ("text/plain", Bytes::from_static(b"error")));
    }
}
