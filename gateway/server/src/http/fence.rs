//! Applies a shard's fence to HTTP requests, many of which are answered without the broker.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::response::Response;
use framegate_adaptor_api::http::sse::is_event_stream;
use framegate_adaptor_api::internal::AcksOnWrite;
use framegate_broker::Fence;
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::subscribers::with_cors_of;

/// Makes each request, and then its response, wait up to `wait_max` for the fence of shard `index`.
#[derive(Clone)]
pub(crate) struct ShardFence {
    pub(crate) index: u16,
    pub(crate) fence: Fence,
    pub(crate) wait_max: Duration,
}

/// Pauses a streamed body, such as a backup, while the fence is closed.
fn fence_download(body: Body, fence: Fence) -> Body {
    Body::from_stream(body.into_data_stream().then(move |chunk| {
        let fence = fence.clone();
        async move { fence.opened().await.map_err(axum::Error::new).and(chunk) }
    }))
}

impl ShardFence {
    /// Waits until a request may start. Returns the refusal if it may not.
    pub(super) async fn refusal(&self) -> Option<Response> {
        (!self.opens().await).then(|| self.unavailable(""))
    }

    /// Waits until a response may leave, or replaces it.
    pub(super) async fn release(&self, response: Response) -> Response {
        // The messages of a poll passed the fence when they were fetched. Their acks may be stored, so withholding
        // the response would lose them. An event stream has acknowledged nothing yet.
        if response.extensions().get::<AcksOnWrite>().is_some() && !is_event_stream(response.headers()) {
            return response;
        }
        if !self.opens().await {
            return with_cors_of(&response, self.unavailable("; the request may have taken effect"));
        }
        // An event stream gets its events through the fence, and its heartbeats must continue.
        if response.body().size_hint().exact().is_some() || is_event_stream(response.headers()) {
            return response;
        }
        response.map(|body| fence_download(body, self.fence.clone()))
    }

    async fn opens(&self) -> bool {
        self.fence.is_open()
            || matches!(Box::pin(timeout(self.wait_max, self.fence.opened())).await, Ok(Ok(())))
    }

    fn unavailable(&self, consequence: &str) -> Response {
        let index = self.index;
        super::shard_unavailable(&format!(
            "shard {index} is unavailable: its owner cannot confirm its lease or its users in NATS{consequence}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use axum::http::{HeaderValue, header};
    use framegate_broker::Config;
    use framegate_broker::mirror::Mirror;
    use framegate_storage_memory::MemoryStore;
    use futures_util::{FutureExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn a_closed_fence_passes_only_a_response_whose_messages_are_acknowledged() {
        let mirror =
            Mirror::start(Arc::new(MemoryStore::new()), Config::default(), Box::new(|| false)).unwrap();
        let fence = ShardFence { index: 0, fence: mirror.broker().fence().clone(), wait_max: Duration::ZERO };
        let acknowledged = || {
            let mut response = Response::new(Body::from_stream(stream::iter([Ok::<_, io::Error>("events")])));
            response.extensions_mut().insert(AcksOnWrite);
            response
        };

        let poll = fence.release(acknowledged()).await;
        assert_eq!(poll.status(), 200);
        let chunk = poll.into_body().into_data_stream().next().now_or_never();
        assert_eq!(chunk.flatten().unwrap().unwrap(), "events");

        let mut events = acknowledged();
        events.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        events.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        let refusal = fence.release(events).await;
        assert_eq!(refusal.status(), 503);
        assert_eq!(refusal.headers()[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        let refusal = fence.release(Response::new(Body::empty())).await;
        assert_eq!(refusal.status(), 503);
        let problem = axum::body::to_bytes(refusal.into_body(), usize::MAX).await.unwrap();
        assert!(String::from_utf8_lossy(&problem).contains("NATS"));
    }
}
