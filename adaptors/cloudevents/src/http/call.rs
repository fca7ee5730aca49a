//! Request-reply over `POST /v1/topics/{topic}/request` and `POST /v1/queues/{queue}/request`.
//!
//! A consumer on any protocol replies by publishing to the queue in `replyto` with the same
//! `emcorrelationid`.
//!
//! The request's timeout is also its event's time to live. Requests are deduplicated like other publishes, so a
//! caller retries with a new `id`.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Response};
use framegate_adaptor_api::http::{Call, CallError, Client, preferred_wait};
use framegate_adaptor_api::internal::correlation_id;
use framegate_adaptor_api::metadata::job_failure;
use framegate_broker::{Answer, Publish};
use framegate_frame::Frame;
use framegate_frame::names::{EMCORRELATIONID, REPLYTO};
use tokio::sync::watch;

use super::problem::Problem;
use super::publish::PreparedEvent;
use super::response::event_response;
use crate::codec::Codec;
use crate::event::EVENT_LIMITS;
use crate::limits::{CALL_WAIT_DEFAULT, POLL_WAIT_MAX};

/// The name prefix of reply queues. An event published to a topic with this prefix is a reply.
pub(crate) const REPLY_PREFIX: &str = "framegate.reply.";

/// Returns the reply timeout from `Prefer: wait=<seconds>`.
pub(crate) fn wait(headers: &HeaderMap) -> Duration {
    preferred_wait(headers).unwrap_or(CALL_WAIT_DEFAULT).min(POLL_WAIT_MAX)
}

/// Publishes an event and waits for its reply. Fails with 504 on timeout.
pub(crate) async fn call(
    client: &Client,
    prepared: PreparedEvent,
    wait: Duration,
    codec: &Codec,
    stopping: watch::Receiver<bool>,
) -> Result<Response<Body>, Problem> {
    let call = Call::open(client, "cloudevents request", REPLY_PREFIX).await?;
    let correlation = correlation_id(&prepared.publish.frame, call.reply_to());
    let delivery =
        call.send(prepared.publish, &correlation, wait, stopping).await.map_err(|error| match error {
            CallError::Broker(error) => error.into(),
            CallError::Frame(error) => error.into(),
            CallError::Unanswered { wait } => timeout_error(wait),
        })?;
    check_reply(&delivery.frame)?;
    Ok(event_response(codec.chunked_json(codec.delivery(&delivery), None)?))
}

/// Adds the reply address to an event. Returns the correlation id and the publish.
pub(crate) fn with_reply_address(
    prepared: PreparedEvent,
    reply_to: &str,
    wait: Duration,
) -> Result<(String, Publish), Problem> {
    let correlation = correlation_id(&prepared.publish.frame, reply_to);
    let attributes = [(EMCORRELATIONID, Some(correlation.as_str())), (REPLYTO, Some(reply_to))];
    let frame = prepared.publish.frame.with_attributes(&attributes, &EVENT_LIMITS)?;
    // The request expires when its caller stops waiting, so that no consumer works on it in vain.
    let ttl_ms = u64::try_from(wait.as_millis()).ok();
    Ok((correlation, Publish { frame, answer: Answer::Reply, ttl_ms, ..prepared.publish }))
}

/// Fails with 502 if the reply reports that the request's job has failed.
pub(crate) fn check_reply(reply: &Frame) -> Result<(), Problem> {
    job_failure(reply).map_or(Ok(()), |detail| Err(Problem::new(502, "job_failed", detail)))
}

pub(crate) fn timeout_error(wait: Duration) -> Problem {
    let detail = format!("no reply within {} ms", wait.as_millis());
    Problem { retry_after_s: Some(1), ..Problem::new(504, "timeout", detail) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_wait_is_capped() {
        let timeout_for = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("prefer", text.parse().unwrap());
            wait(&headers)
        };
        assert_eq!(timeout_for("respond-async, wait=5"), Duration::from_secs(5));
        assert_eq!(timeout_for("Wait=100000"), POLL_WAIT_MAX);
        assert_eq!(timeout_for("return=minimal"), CALL_WAIT_DEFAULT);
    }
}
