//! The history of the last hour, and the flow graph.
//!
//! Samples are in memory, so a restart or failover clears the history. A shard follows at most 256 objects: the 50
//! busiest, the 50 deepest, and those that were requested most recently. The history of any other object begins with
//! the first request for it. `published` counts a message once for each queue, topic or session that stores it, and
//! `protocols` counts it once. Rates cover the last sampling interval, which is 5 seconds for each 10,000 objects in
//! the shard.
//!
//! The flow graph has the `max` busiest and deepest objects: 30 by default, and at most 200. A publish counts when it
//! has been routed, even if a full queue then refuses it. Dead letters, scheduled jobs and the records of engines
//! count in a node's `rate_in`, but have no measured edge. A long poll has an edge while it waits.

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use framegate_management::Error;

use super::input::integer;
use super::{Admin, ApiResult, Json, name, queue_name};

const DEFAULT_FLOW_NODES: usize = 30;

pub(super) fn routes() -> Router {
    Router::new()
        .route("/flow", get(flow))
        .route("/history", get(vhost_history))
        .route("/queues/{name}/history", get(queue_history))
        .route("/topics/{name}/history", get(topic_history))
        .route("/topics/{name}/groups/{group}/history", get(group_history))
}

async fn flow(admin: Admin) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.flow(integer(&admin.query, "max")?.unwrap_or(DEFAULT_FLOW_NODES)).await?))
}

fn since_ms(admin: &Admin) -> Result<u64, Error> {
    Ok(integer(&admin.query, "since_ms")?.unwrap_or(0))
}

async fn vhost_history(admin: Admin) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.history(since_ms(&admin)?)?))
}

async fn queue_history(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.queue_history(&queue_name(&queue)?, since_ms(&admin)?).await?))
}

async fn topic_history(admin: Admin, Path(topic): Path<String>) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.topic_history(&name(&topic)?, since_ms(&admin)?).await?))
}

async fn group_history(admin: Admin, Path((topic, group)): Path<(String, String)>) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.group_history(&name(&topic)?, &name(&group)?, since_ms(&admin)?).await?))
}
