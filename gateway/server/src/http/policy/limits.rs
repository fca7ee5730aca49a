//! The limits of an HTTP listener: response time, body size, concurrent requests and
//! concurrent subscribers. An event stream or WebSocket never counts as a request, and a long poll only until it waits.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use framegate_adaptor_api::http::{
    LongPollLimit, problem, with_decompression, with_long_poll_limit, with_timer,
};
use framegate_broker::BrokerError;
use framegate_broker::lock::LockExt as _;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http_body_util::Limited;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::stream_queue::StreamQueue;
use crate::config::HttpSection;
use crate::files::OpenFileLimit;
use crate::http::middleware::Handler;
use crate::http::subscribers::{
    Refusal, admit_connection, asks_for_stream, asks_for_websocket, starts_stream,
};
use crate::listeners::{ConnectionSlot, ListenerStats};

pub(in crate::http) struct Limits {
    timeout: Duration,
    body_bytes_max: usize,
    requests_max: usize,
    requests: Arc<Semaphore>,
    stream_queue: StreamQueue,
    streams: Pool,
    long_polls: Pool,
    stats: Arc<ListenerStats>,
}

impl Limits {
    pub(in crate::http) fn new(section: &HttpSection, stats: &Arc<ListenerStats>) -> Self {
        let clients = OpenFileLimit::current().clients_default();
        let streams_max = section.streams_max.unwrap_or(clients);
        let timeout = Duration::from_millis(section.request_timeout_ms);
        Self {
            timeout,
            body_bytes_max: section.body_bytes_max,
            requests_max: section.requests_max,
            requests: Arc::new(Semaphore::new(section.requests_max)),
            stream_queue: StreamQueue::new(section.requests_max, timeout),
            streams: Pool::new("HTTP streams", streams_max),
            long_polls: Pool::new("HTTP long polls", streams_max.max(clients)),
            stats: Arc::clone(stats),
        }
    }

    /// Admits a request, and returns the future that runs its route within the limits.
    pub(in crate::http) fn enforce<'a>(
        self: &'a Arc<Self>,
        request: Request,
        handler: Handler<'a>,
    ) -> impl Future<Output = Response> + Send + 'a {
        let spare = if let Handler::Direct(_, spare) = handler { Some(spare) } else { None };
        let (route, permit) = self.start(request, handler);
        async move {
            let _permit = permit;
            let deadline = Instant::now() + self.timeout;
            let mut timer =
                spare.map_or_else(|| Box::pin(sleep_until(deadline)), |spare| spare.take(deadline));
            let response = with_timer(timer.as_mut(), route).await;
            if let Some(spare) = spare {
                spare.put(timer);
            }
            let Some(response) = response else {
                let detail = format!("the request timed out after {} ms", self.timeout.as_millis());
                return problem(StatusCode::GATEWAY_TIMEOUT, "timeout", &detail);
            };
            if response.status() == StatusCode::PAYLOAD_TOO_LARGE && is_plain(response.headers()) {
                return too_large(self);
            }
            response
        }
    }

    /// Returns the future of the route or of a refusal, and the request's permit unless that future holds it.
    fn start<'a>(
        self: &'a Arc<Self>,
        mut request: Request,
        handler: Handler<'a>,
    ) -> (BoxFuture<'a, Response>, Option<OwnedSemaphorePermit>) {
        let refuse = |response| (std::future::ready(response).boxed(), None);
        let max = self.body_bytes_max;
        if content_length(request.headers()).is_some_and(|bytes| bytes > max as u64) {
            return refuse(too_large(self));
        }
        // hyper ends a body at its announced length.
        if request.body().size_hint().upper().is_none_or(|bytes| bytes > max as u64) {
            request = request.map(|body| Body::new(Limited::new(body, max)));
        }
        let handler = match handler {
            Handler::Routed(next) if asks_for_stream(&request) => {
                return (self.start_stream(request, next).boxed(), None);
            }
            handler => handler,
        };
        let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else {
            self.stats.refusals().record("concurrent HTTP requests", self.requests_max as u64);
            let detail =
                format!("the listener's limit of {} concurrent requests is reached", self.requests_max);
            return refuse(problem(StatusCode::SERVICE_UNAVAILABLE, "overloaded", &detail));
        };
        match handler {
            Handler::Direct(route, _) => {
                (decoded(max, request, |request| route.serve(request)), Some(permit))
            }
            Handler::Routed(next) => {
                (decoded(max, request, |request| count_subscriber(self, permit, request, next).boxed()), None)
            }
        }
    }

    /// Runs the route of an event stream or WebSocket when it is its turn.
    async fn start_stream(self: &Arc<Self>, request: Request, next: Next) -> Response {
        let turn = self.stream_queue.turn(&request, &self.stats);
        let permit = match turn.await {
            Ok(permit) => permit,
            Err(refusal) => return *refusal,
        };
        let route = |request| count_subscriber(self, permit, request, next).boxed();
        decoded(self.body_bytes_max, request, route).await
    }
}

/// A limit on one kind of subscribers.
struct Pool {
    what: &'static str,
    max: usize,
    permits: Arc<Semaphore>,
}

impl Pool {
    fn new(what: &'static str, max: usize) -> Self {
        Self { what, max, permits: Arc::new(Semaphore::new(max)) }
    }

    fn admit(&self, slot: Option<&ConnectionSlot>) -> Result<OwnedSemaphorePermit, Refusal> {
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let permit = permit.map_err(|_| Refusal::of_listener(self.what, self.max))?;
        admit_connection(slot).map(|()| permit)
    }
}

/// The permit of one request, which it exchanges if it becomes a long poll.
struct Admission {
    limits: Arc<Limits>,
    slot: Option<Arc<ConnectionSlot>>,
    stage: Mutex<Stage>,
}

enum Stage {
    Request { _permit: OwnedSemaphorePermit },
    LongPoll(OwnedSemaphorePermit),
    Refused(Refusal),
    Answered,
}

impl Admission {
    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.stage.locked()
    }
}

impl LongPollLimit for Admission {
    fn admit(&self) -> Result<(), BrokerError> {
        let admitted = self.limits.long_polls.admit(self.slot.as_deref());
        let error =
            admitted.as_ref().err().map(|full| BrokerError::Limit { what: full.what, max: full.max as u64 });
        *self.stage() = admitted.map_or_else(Stage::Refused, Stage::LongPoll);
        error.map_or(Ok(()), Err)
    }
}

/// Starts a route, and decodes the request body for it if that is compressed.
fn decoded<'a>(
    bytes_max: usize,
    request: Request,
    route: impl FnOnce(Request) -> BoxFuture<'a, Response> + Send + 'a,
) -> BoxFuture<'a, Response> {
    if request.headers().contains_key(header::CONTENT_ENCODING) {
        return with_decompression(bytes_max, request, route).boxed();
    }
    route(request)
}

/// Runs a route, and exchanges the request's permit if it becomes a stream, a WebSocket or a long poll.
async fn count_subscriber(
    limits: &Arc<Limits>,
    permit: OwnedSemaphorePermit,
    request: Request,
    next: Next,
) -> Response {
    let slot = request.extensions().get().cloned();
    let stage = Mutex::new(Stage::Request { _permit: permit });
    let admission = Arc::new(Admission { limits: Arc::clone(limits), slot, stage });
    let slot = admission.slot.as_deref();
    let websocket = match asks_for_websocket(request.headers()).then(|| limits.streams.admit(slot)) {
        Some(Err(refusal)) => return refusal.respond(&limits.stats),
        admitted => admitted,
    };
    let response = with_long_poll_limit(admission.clone(), next.run(request)).await;
    let stage = std::mem::replace(&mut *admission.stage(), Stage::Answered);
    let admitted = match stage {
        // A long poll may also wait in its body.
        Stage::LongPoll(permit) => Ok(permit),
        Stage::Refused(refusal) => Err(refusal),
        _ if starts_stream(&response) => websocket.unwrap_or_else(|| limits.streams.admit(slot)),
        _ => return response,
    };
    match (admitted, slot) {
        (Err(refusal), _) => refusal.replace(&response, &limits.stats),
        (Ok(permit), Some(slot)) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            slot.hold_stream(permit);
            response
        }
        (Ok(permit), _) => response.map(|body| Body::new(CountedBody { body, _permit: permit })),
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
    use axum::middleware::from_fn;
    use axum::routing::{get, post};
    use axum::{BoxError, Router};
    use http_body_util::BodyExt as _;
    use tokio::sync::Notify;
    use tower::ServiceExt as _;

    use super::*;

    fn section() -> HttpSection {
        HttpSection {
            request_timeout_ms: 60_000,
            body_bytes_max: 1024,
            requests_max: 1,
            streams_max: Some(1),
            ..HttpSection::default()
        }
    }

    fn apply(router: Router, section: &HttpSection, stats: &Arc<ListenerStats>) -> Router {
        let limits = Arc::new(Limits::new(section, stats));
        router.layer(from_fn(move |request: Request, next: Next| {
            let limits = Arc::clone(&limits);
            async move { limits.enforce(request, Handler::Routed(next)).await }
        }))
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
        let entered = Arc::new(Notify::new());
        let leave = Arc::new(Notify::new());
        let handler_entered = Arc::clone(&entered);
        let handler_leave = Arc::clone(&leave);
        let slow = move || {
            let entered = Arc::clone(&handler_entered);
            let leave = Arc::clone(&handler_leave);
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
    async fn streams_wait_for_their_turn_and_leave_the_request_slots() {
        for (name, value) in [(header::ACCEPT, "text/event-stream"), (header::UPGRADE, "websocket")] {
            let slow = || tokio::time::sleep(Duration::from_secs(40));
            let router = with_policy(Router::new().route("/slow", get(slow)).route("/", post(|| async {})));
            let subscribe = || {
                let mut request = request("GET", "/slow", Body::empty());
                request.headers_mut().insert(&name, value.parse().expect("a value"));
                router.clone().oneshot(request).map(|response| response.expect("response"))
            };
            let mut streams = [(); 3].map(|()| Box::pin(subscribe()));
            assert!(streams.iter_mut().all(|stream| stream.now_or_never().is_none()));
            let publish =
                router.clone().oneshot(request("POST", "/", Body::empty())).await.expect("response");
            assert_eq!(publish.status(), StatusCode::OK);

            // The second starts after 40 s and ends after 80 s. The third would have to wait for more than 60 s.
            let [first, second, third] = streams;
            let (first, second, third) = tokio::join!(first, second, third);
            assert_eq!([first.status(), second.status()], [StatusCode::OK; 2]);
            assert_eq!(code(third).await, (503, "overloaded".to_owned()));
        }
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
