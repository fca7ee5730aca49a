//! Applies a shard's fence to HTTP requests, many of which are answered without the broker.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use framegate_adaptor_api::problem;
use framegate_broker::Fence;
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
    if shard.opens().await { response } else { shard.unavailable("; the request may have taken effect") }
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
