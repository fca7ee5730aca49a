//! Lists and deletes stored sessions.
//!
//! Unlike in other lists, `search` is case-sensitive and covers only the id, and `sort` and `all_vhosts` are refused.
//! A row has the session's first 100 subscriptions.

use axum::Router;
use axum::routing::get;
use framegate_management::Error;

use super::input::integer;
use super::{Admin, ApiResult, Json};

const DEFAULT_PAGE: usize = 100;

pub(super) fn routes() -> Router {
    Router::new().route("/sessions", get(list).delete(remove)).route("/sessions/totals", get(totals))
}

/// The broker selects the page from its index, so this list has only one order.
async fn list(admin: Admin) -> ApiResult {
    let query = &admin.query;
    let search = query.get("search").map_or("", String::as_str);
    let offset = integer(query, "offset")?.unwrap_or(0);
    let max = integer(query, "max")?.unwrap_or(DEFAULT_PAGE);
    Ok(Json::ok(admin.vhost()?.sessions(search, offset, max).await?))
}

async fn totals(admin: Admin) -> ApiResult {
    Ok(Json::ok(admin.vhost()?.session_totals().await?))
}

/// The id is in the query, because browsers and proxies rewrite path segments such as `..`.
async fn remove(admin: Admin) -> ApiResult {
    let required = |key: &str| {
        admin.query.get(key).ok_or_else(|| Error::bad_request(format!("missing query parameter {key}")))
    };
    let protocol = required("protocol")?;
    let id = required("id")?;
    admin.vhost()?.delete_session(protocol, id).await?;
    Ok(Json::empty())
}
