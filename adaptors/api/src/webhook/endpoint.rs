//! Signed requests to one webhook receiver.

use std::time::Duration;

use axum::http::{HeaderMap, Method};
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::client::{ConnectionPool, HttpClient, Response};
use super::error::SendError;
use super::retry::{RetryPolicy, Verdict};
use super::signature::Signature;
use super::sink::Sink;
use crate::http::SegmentedBody;

/// How much of a response's body an [`Attempt`] keeps.
const RESPONSE_BYTES_MAX: usize = 1024;

/// The content of a webhook request, before it is signed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Payload {
    /// The `webhook-id` for [`Signature::Standard`]. It must be the same for every attempt.
    pub id: String,
    /// The request headers.
    pub headers: HeaderMap,
    /// The request body, without the segments that [`Self::append`] added.
    pub body: Bytes,
    appended: Vec<Bytes>,
}

impl Payload {
    /// Creates a payload with an empty id.
    #[must_use]
    pub fn new(headers: HeaderMap, body: Bytes) -> Self {
        Self { id: String::new(), headers, body, appended: Vec::new() }
    }

    /// Appends to the body without copying.
    #[must_use]
    pub fn append(mut self, segment: Bytes) -> Self {
        if !segment.is_empty() {
            self.appended.push(segment);
        }
        self
    }

    /// Iterates over the parts of the whole body.
    pub fn segments(&self) -> impl Iterator<Item = &Bytes> + Clone {
        [&self.body].into_iter().chain(&self.appended)
    }

    /// Sets the id.
    #[must_use]
    pub fn with_id(self, id: impl Into<String>) -> Self {
        Self { id: id.into(), ..self }
    }
}

/// The result of one request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Attempt {
    /// The response status, or the reason that there is none.
    pub status: Result<u16, SendError>,
    /// The retry policy's classification.
    pub verdict: Verdict,
    /// The `Retry-After` delay, if the policy honors it.
    pub retry_after: Option<Duration>,
    /// How long the request took.
    pub duration: Duration,
    /// The start of the response's body.
    pub response: Vec<u8>,
}

impl Attempt {
    /// Returns whether the request failed because the receiver is down or overloaded, and not because of its events.
    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self.status, Err(_) | Ok(429 | 502..=504))
    }

    /// Returns why the request failed, or `None` if the receiver accepted it.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        (self.verdict != Verdict::Delivered).then(|| match &self.status {
            Ok(status) => format!("HTTP status {status}"),
            Err(error) => error.to_string(),
        })
    }
}

/// A receiver's URL with its connection pool.
pub struct Endpoint {
    client: HttpClient,
    sink: Sink,
    headers: HeaderMap,
    pool: ConnectionPool,
}

impl Endpoint {
    /// Creates an endpoint. It connects when the first request is sent.
    #[must_use]
    pub fn new(client: HttpClient, sink: Sink) -> Self {
        Self { client, sink, headers: HeaderMap::new(), pool: ConnectionPool::default() }
    }

    /// Sets headers that are sent with every payload, unless the payload overrides them.
    #[must_use]
    pub fn with_headers(self, headers: HeaderMap) -> Self {
        Self { headers, ..self }
    }

    /// Signs and posts a payload once.
    ///
    /// # Errors
    /// Fails if no response arrives.
    pub async fn post(&self, payload: &Payload, signature: &Signature) -> Result<Response, SendError> {
        let mut headers = self.headers.clone();
        headers.extend(payload.headers.clone());
        signature.apply(&mut headers, &payload.id, payload.segments().map(|segment| &**segment));
        let body = SegmentedBody::new(payload.segments().cloned());
        self.client.send_segments(&self.sink, Method::POST, &headers, body, &self.pool).await
    }

    /// Posts a payload until the verdict is final or the attempts are used up, and returns the last verdict.
    ///
    /// Returns `None` if `is_active`, which is called before each attempt, returns false.
    pub async fn deliver(
        &self,
        payload: &Payload,
        signature: &Signature,
        policy: &RetryPolicy,
        is_active: impl Fn() -> bool,
        on_attempt: impl Fn(&Attempt),
    ) -> Option<Verdict> {
        let mut number = 1;
        while is_active() {
            let attempt = self.attempt(payload, signature, policy).await;
            on_attempt(&attempt);
            if attempt.verdict != Verdict::Retry || policy.is_exhausted(number) {
                return Some(attempt.verdict);
            }
            sleep(policy.delay(number, random()).max(attempt.retry_after).unwrap_or_default()).await;
            number = number.saturating_add(1);
        }
        None
    }

    pub(super) fn client(&self) -> &HttpClient {
        &self.client
    }

    pub(super) async fn attempt(
        &self,
        payload: &Payload,
        signature: &Signature,
        policy: &RetryPolicy,
    ) -> Attempt {
        let started = Instant::now();
        let mut verdict = Verdict::Retry;
        let mut retry_after = None;
        let mut start = Vec::new();
        let status = async {
            let mut response = self.post(payload, signature).await?;
            let status = response.status;
            retry_after = policy.requested_delay(status, &response.headers);
            verdict = match ((policy.classify)(status), policy.body_check) {
                (Verdict::Delivered, Some(check)) => {
                    let limit = self.client.timeout();
                    let body = timeout(
                        limit.saturating_sub(started.elapsed()),
                        read_prefix(&mut response, check.bytes_max),
                    );
                    (check.classify)(&body.await.map_err(|_| SendError::timeout(limit))?)
                }
                (verdict, _) => verdict,
            };
            start = response.read_start(RESPONSE_BYTES_MAX).await;
            Ok(status)
        }
        .await;
        if verdict != Verdict::Delivered {
            tracing::debug!(host = self.sink.authority, ?status, "webhook request failed");
        }
        Attempt { status, verdict, retry_after, duration: started.elapsed(), response: start }
    }
}

/// Returns a random number for jitter. Zero is acceptable if the system's random source fails.
pub(super) fn random() -> u32 {
    rand::TryRngCore::try_next_u32(&mut rand::rngs::OsRng).unwrap_or_default()
}

async fn read_prefix(response: &mut Response, bytes_max: usize) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(Ok(data)) = response.data().await
        && body.len() + data.len() <= bytes_max
    {
        body.extend_from_slice(&data);
    }
    body
}
