//! Applies a shard's fence to HTTP requests, many of which are answered without the broker.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use framegate_adaptor_api::http::sse::is_event_stream;
use framegate_adaptor_api::problem;
use framegate_broker::Fence;
use futures_util::StreamExt as _;
use tokio::time::timeout;

#[derive(Clone)]
struct ShardFence {
    index: u16,
    fence: Fence,
    wait_max: Duration,
}

/// Makes each request, and then its response, wait up to `wait_max` for the fence of shard `index`.
pub(super) fn apply(router: Router, index: u16, fence: Fence, wait_max: Duration) -> Router {
    router.layer(from_fn_with_state(ShardFence { index, fence, wait_max }, enforce))
}

async fn enforce(State(shard): State<ShardFence>, request: Request, next: Next) -> Response {
    if !shard.opens().await {
        return shard.unavailable("");
    }
    let response = next.run(request).await;
    if !shard.opens().await {
        return shard.unavailable("; the request may have taken effect");
    }
    // An event stream gets its events through the fence, and its heartbeats must continue.
    if response.body().size_hint().exact().is_some() || is_event_stream(response.headers()) {
        return response;
    }
    response.map(|body| fence_download(body, shard.fence))
}

/// Pauses a streamed body, such as a backup, while the fence is closed.
fn fence_download(body: Body, fence: Fence) -> Body {
    Body::from_stream(body.into_data_stream().then(move |chunk| {
        let fence = fence.clone();
        async move { fence.opened().await.map_err(axum::Error::new).and(chunk) }
    }))
}

impl ShardFence {
    async fn opens(&self) -> bool {
        self.fence.is_open() || matches!(timeout(self.wait_max, self.fence.opened()).await, Ok(Ok(())))
    }

    fn unavailable(&self, consequence: &str) -> Response {
        let index = self.index;
        let detail = format!(
            "shard {index} is unavailable: its owner cannot confirm its lease or its users{consequence}"
        );
        problem(StatusCode::SERVICE_UNAVAILABLE, "shard_unavailable", &detail)
    }
}
