//! Lets event streams and WebSockets wait for their turn to start, in the order of their arrival.
//!
//! All subscribers reconnect at once after a restart of the server or a proxy. Logging them in and finding their
//! positions has a limit of its own, so that they neither refuse each other nor take the places of publishers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use framegate_adaptor_api::http::{extend_timeout, problem};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::http::subscribers::admit_connection;
use crate::listeners::{ConnectionSlot, ListenerStats};

/// The memory for the requests that wait on one listener.
const STREAM_WAITING_BYTES_MAX: usize = 64 << 20;
/// The memory of a waiting request, apart from its URL and headers.
const WAITING_REQUEST_BYTES: usize = 4096;

pub(super) struct StreamQueue {
    starting_max: usize,
    starting: Arc<Semaphore>,
    waiting_bytes: Semaphore,
    wait_max: Duration,
}

impl StreamQueue {
    pub(super) fn new(starting_max: usize, wait_max: Duration) -> Self {
        let starting = Arc::new(Semaphore::new(starting_max));
        Self { starting_max, starting, waiting_bytes: Semaphore::new(STREAM_WAITING_BYTES_MAX), wait_max }
    }

    /// Returns a future that waits until `request` may start, or ends with its refusal.
    pub(super) fn turn<'a>(
        &'a self,
        request: &Request,
        stats: &'a ListenerStats,
    ) -> impl Future<Output = Result<OwnedSemaphorePermit, Box<Response>>> + Send + use<'a> {
        let slot = request.extensions().get::<Arc<ConnectionSlot>>().cloned();
        let bytes = u32::try_from(WAITING_REQUEST_BYTES + head_bytes(request)).unwrap_or(u32::MAX);
        async move {
            if let Ok(permit) = Arc::clone(&self.starting).try_acquire_owned() {
                return Ok(permit);
            }
            // A waiting stream must not occupy a connection that is reserved for publishers.
            admit_connection(slot.as_deref()).map_err(|refusal| refusal.respond(stats))?;
            let _memory = self.waiting_bytes.try_acquire_many(bytes).map_err(|_| self.refuse(stats))?;
            extend_timeout(self.wait_max);
            let permit = timeout(self.wait_max, Arc::clone(&self.starting).acquire_owned()).await;
            permit.ok().and_then(Result::ok).ok_or_else(|| self.refuse(stats))
        }
    }

    fn refuse(&self, stats: &ListenerStats) -> Box<Response> {
        let max = self.starting_max;
        stats.refusals().record("starting HTTP streams", max as u64);
        let detail = format!("the listener's limit of {max} starting streams is reached, and too many wait");
        Box::new(problem(StatusCode::SERVICE_UNAVAILABLE, "overloaded", &detail))
    }
}

fn head_bytes(request: &Request) -> usize {
    let headers: usize =
        request.headers().iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    headers + request.uri().path_and_query().map_or(0, |target| target.as_str().len())
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn waiting_requests_share_a_memory_budget() {
        let stats = ListenerStats::new("toy");
        let queue = StreamQueue::new(1, Duration::from_secs(3600));
        let padding = "x".repeat(STREAM_WAITING_BYTES_MAX / 64);
        let request = Request::builder().header("x-padding", padding).body(Body::empty()).expect("a request");
        let _starting = queue.turn(&request, &stats).await.expect("a free place");
        let mut waiting: Vec<_> = (0..63).map(|_| Box::pin(queue.turn(&request, &stats))).collect();
        assert!(waiting.iter_mut().all(|turn| turn.now_or_never().is_none()));

        let refused = queue.turn(&request, &stats).now_or_never().expect("no wait");
        assert_eq!(refused.expect_err("a refusal").status(), 503);
        waiting.pop();
        assert!(queue.turn(&request, &stats).now_or_never().is_none());
    }
}
