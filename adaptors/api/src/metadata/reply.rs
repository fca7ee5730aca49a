//! Matches replies with their requests, and recognizes the reply that the broker sends when a request's job fails.

use framegate_broker::JOB_FAILED_TYPE;
use framegate_frame::{Frame, names};
use serde::Deserialize;
use uuid::Uuid;

/// Maximum length of the job's error text, so that it fits in the status field of any protocol.
const ERROR_CHARS_MAX: usize = 1024;

#[derive(Deserialize)]
struct Failure {
    error: String,
}

/// Returns a description for the caller if `reply` reports a failed job.
#[must_use]
pub fn job_failure(reply: &Frame) -> Option<String> {
    (reply.attr(names::TYPE) == Some(JOB_FAILED_TYPE)).then(|| match serde_json::from_slice(reply.data()) {
        Ok(Failure { error }) => format!("the job failed: {error:.ERROR_CHARS_MAX$}"),
        Err(_) => "the job failed".to_owned(),
    })
}

/// Returns the correlation id of a request. Unless the caller has chosen one, it contains the reply address, so that
/// a reply with only the id cannot reach another caller.
#[must_use]
pub fn correlation_id(request: &Frame, reply_to: &str) -> String {
    let chosen = request.attr(names::EMCORRELATIONID).filter(|id| !id.is_empty());
    chosen.map_or_else(|| format!("req-{}@{reply_to}", Uuid::now_v7()), str::to_owned)
}

/// Returns the reply address in an id that [`correlation_id`] has generated.
#[must_use]
pub fn reply_address(correlation_id: &str) -> Option<&str> {
    let (unique, address) = correlation_id.strip_prefix("req-")?.split_once('@')?;
    Uuid::try_parse(unique).is_ok().then_some(address)
}
