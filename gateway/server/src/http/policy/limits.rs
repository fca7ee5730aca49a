//! Middleware for the limits of an HTTP listener: response time, body size, concurrent requests and
//! concurrent streams. Once established, an event stream or WebSocket counts only against the stream limit.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use framegate_adaptor_api::http::{decompress_request, with_timeout};
use framegate_adaptor_api::problem;
use http_body_util::Limited;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::config::HttpSection;
use crate::http::event_stream::is_event_stream;
use crate::listeners::{ListenerStats, StreamSlot};

/// Applies the limits to every route and the fallback.
pub(crate) fn apply(router: Router, section: &HttpSection, stats: &Arc<ListenerStats>) -> Router {
    let limits = Limits {
        timeout: Duration::from_millis(section.request_timeout_ms),
        body_bytes_max: section.body_bytes_max,
        requests_max: section.requests_max,
        requests: Semaphore::new(section.requests_max),
        streams_max: section.streams_max,
        streams: Arc::new(Semaphore::new(section.streams_max)),
        stats: Arc::clone(stats),
    };
    // Each call of `Router::layer` adds a boxed service that every request clones, so there is only one.
    router.layer((
        from_fn_with_state(Arc::new(limits), enforce),
        from_fn_with_state(section.body_bytes_max, decompress_request),
        DefaultBodyLimit::disable(),
    ))
}

struct Limits {
    timeout: Duration,
    body_bytes_max: usize,
    requests_max: usize,
    requests: Semaphore,
    streams_max: usize,
    streams: Arc<Semaphore>,
    stats: Arc<ListenerStats>,
}

async fn enforce(State(limits): State<Arc<Limits>>, request: Request, next: Next) -> Response {
    let Ok(_request_permit) = limits.requests.try_acquire() else {
        limits.stats.refusals().record("concurrent HTTP requests", limits.requests_max as u64);
        let detail =
            format!("the listener's limit of {} concurrent requests is reached", limits.requests_max);
        return problem(StatusCode::SERVICE_UNAVAILABLE, "overloaded", &detail);
    };
    let announced = content_length(request.headers());
    if announced.is_some_and(|bytes| bytes > limits.body_bytes_max as u64) {
        return too_large(&limits);
    }
    let slot = request.extensions().get::<StreamSlot>().cloned();
    let max = limits.body_bytes_max;
    let handler = next.run(request.map(|body| Body::new(Limited::new(body, max))));
    let Some(response) = with_timeout(limits.timeout, handler).await else {
        let detail = format!("the request timed out after {} ms", limits.timeout.as_millis());
        return problem(StatusCode::GATEWAY_TIMEOUT, "timeout", &detail);
    };
    if response.status() == StatusCode::PAYLOAD_TOO_LARGE && is_plain(response.headers()) {
        return too_large(&limits);
    }
    let upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    if !upgraded && !is_event_stream(response.headers()) {
        return response;
    }
    let Ok(permit) = Arc::clone(&limits.streams).try_acquire_owned() else {
        limits.stats.refusals().record("HTTP streams", limits.streams_max as u64);
        let detail = format!("{} streams are open, which is the limit of this listener", limits.streams_max);
        return problem(StatusCode::SERVICE_UNAVAILABLE, "too_many_streams", &detail);
    };
    match slot {
        Some(slot) if upgraded => {
            *slot.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(permit);
            response
        }
        _ => response.map(|body| Body::new(CountedBody { body, _permit: permit })),
    }
}

fn too_large(limits: &Limits) -> Response {
    let detail = format!("the body is larger than {} bytes", limits.body_bytes_max);
    problem(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", &detail)
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns `true` for a plain-text rejection from an axum extractor.
fn is_plain(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_none_or(|value| value.as_bytes().starts_with(b"text/plain"))
}

/// A response body that holds a stream permit until it is dropped.
struct CountedBody {
    body: Body,
    _permit: OwnedSemaphorePermit,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use axum::BoxError;
    use axum::routing::{get, post};
    use http_body_util::BodyExt as _;
    use tokio::sync::Notify;
    use tower::ServiceExt as _;

    use super::*;

    fn section() -> HttpSection {
        HttpSection {
            request_timeout_ms: 60_000,
            body_bytes_max: 1024,
            requests_max: 1,
            streams_max: 1,
            ..HttpSection::default()
        }
    }

    fn with_policy(router: Router) -> Router {
        apply(router, &section(), &Arc::new(ListenerStats::new("toy")))
    }

    fn request(method: &str, path: &str, body: Body) -> Request {
        Request::builder().method(method).uri(path).body(body).expect("a request")
    }

    /// Returns the status and the `code` of the problem document.
    async fn code(response: Response) -> (u16, String) {
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        let value: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        (status, value["code"].as_str().unwrap_or_default().to_owned())
    }

    #[tokio::test]
    async fn oversized_body_is_rejected_with_or_without_content_length() {
        let router =
            with_policy(Router::new().route("/", post(|body: Bytes| async move { body.len().to_string() })));
        let fits =
            router.clone().oneshot(request("POST", "/", Body::from(vec![0; 1024]))).await.expect("response");
        assert_eq!(fits.status(), StatusCode::OK);
        let mut announced = request("POST", "/", Body::empty());
        announced.headers_mut().insert(header::CONTENT_LENGTH, 1025.into());
        let announced = router.clone().oneshot(announced).await.expect("response");
        assert_eq!(code(announced).await, (413, "body_too_large".to_owned()));
        let chunked =
            router.oneshot(request("POST", "/", Body::from(vec![0; 1025]))).await.expect("response");
        assert_eq!(code(chunked).await, (413, "body_too_large".to_owned()));
    }

    #[tokio::test]
    async fn more_requests_than_allowed_are_shed() {
        let (entered, leave) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (handler_entered, handler_leave) = (Arc::clone(&entered), Arc::clone(&leave));
        let slow = move || {
            let (entered, leave) = (Arc::clone(&handler_entered), Arc::clone(&handler_leave));
            async move {
                entered.notify_one();
                leave.notified().await;
            }
        };
        let router = with_policy(Router::new().route("/", get(slow)).route("/other", get(|| async {})));
        let first = tokio::spawn(router.clone().oneshot(request("GET", "/", Body::empty())));
        entered.notified().await;
        let second = router.clone().oneshot(request("GET", "/other", Body::empty())).await.expect("response");
        assert_eq!(second.headers()[header::RETRY_AFTER], "1");
        assert_eq!(code(second).await, (503, "overloaded".to_owned()));
        leave.notify_one();
        assert_eq!(first.await.expect("join failed").expect("response").status(), StatusCode::OK);
        let third = router.oneshot(request("GET", "/other", Body::empty())).await.expect("response");
        assert_eq!(third.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_time_out_but_streams_do_not() {
        let endless =
            || async { ([(header::CONTENT_TYPE, "text/event-stream")], Body::new(Limited::new(Forever, 1))) };
        let router =
            Router::new().route("/never", get(std::future::pending::<()>)).route("/stream", get(endless));
        let router = with_policy(router);
        let never = router.clone().oneshot(request("GET", "/never", Body::empty())).await.expect("response");
        assert_eq!(code(never).await, (504, "timeout".to_owned()));
        let stream =
            router.clone().oneshot(request("GET", "/stream", Body::empty())).await.expect("response");
        assert_eq!(stream.status(), StatusCode::OK);
        let mut body = stream.into_body();
        let waited = tokio::time::timeout(Duration::from_secs(3600), body.frame()).await;
        assert!(waited.is_err(), "still open after an hour");
        let second =
            router.clone().oneshot(request("GET", "/stream", Body::empty())).await.expect("response");
        assert_eq!(code(second).await, (503, "too_many_streams".to_owned()));
        drop(body);
        let third = router.oneshot(request("GET", "/stream", Body::empty())).await.expect("response");
        assert_eq!(third.status(), StatusCode::OK);
    }

    struct Forever;

    impl HttpBody for Forever {
        type Data = Bytes;
        type Error = BoxError;

        fn poll_frame(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
            Poll::Pending
        }
    }
}
