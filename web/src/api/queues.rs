//! Lists, declares, purges and deletes queues.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{get, post};
use framegate_broker::Define;

use super::etags::{Tagged, TaggedResult};
use super::filter::Filter;
use super::input::{QueueBody, body, flag};
use super::paging::Listing;
use super::{Admin, ApiResult, Json, queue_name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/queues", get(list).post(declare))
        .route("/queues/{name}", get(show).delete(remove))
        .route("/queues/{name}/purge", post(purge))
}

async fn list(admin: Admin) -> ApiResult {
    let mut queues = admin.caller.queues(admin.scope()?.as_ref()).await?;
    let filter = Filter::read(&admin.query)?;
    queues.retain(|queue| filter.queue(queue));
    Listing::new("queues", &["name"]).respond(&admin.query, queues)
}

async fn show(admin: Admin, Path(queue): Path<String>) -> TaggedResult {
    Ok(Tagged::of(&admin.vhost()?.queue(&queue_name(&queue)?).await?))
}

async fn declare(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let spec = body::<QueueBody>(&bytes)?.spec()?;
    let is_new = admin.check_new("queue", &spec.name, vhost.queue(&spec.name).await.is_ok())?;
    Ok(Json::stored(is_new, vhost.declare_queue(spec).await?))
}

async fn remove(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    let if_unused = flag(&admin.query, "if_unused")?;
    let if_empty = flag(&admin.query, "if_empty")?;
    let define = Define::DeleteQueue { name: queue_name(&queue)?, if_unused, if_empty };
    Ok(Json::removed(&admin.vhost()?.define(define).await?))
}

async fn purge(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    Ok(Json::removed(&admin.vhost()?.define(Define::Purge(queue_name(&queue)?)).await?))
}
