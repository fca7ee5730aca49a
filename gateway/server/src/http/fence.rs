//! Applies a shard's fence to HTTP requests, many of which are answered without the broker.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::response::Response;
use framegate_adaptor_api::http::sse::is_event_stream;
use framegate_broker::Fence;
use futures_util::StreamExt as _;
use tokio::time::timeout;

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
        if !self.opens().await {
            return self.unavailable("; the request may have taken effect");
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
            "shard {index} is unavailable: its owner cannot confirm its lease or its users{consequence}"
        ))
    }
}
