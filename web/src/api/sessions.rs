//! Lists and deletes stored sessions.
//!
//! Unlike in other lists, `search` is case-sensitive and covers only the id, and `sort` and `all_vhosts` are refused.
//! A row has the session's first 100 subscriptions.

use axum::Router;
use axum::routing::get;
use framegate_management::Error;
use serde_json::json;

use super::etags::{encode, session_etag, with_etags};
use super::input::integer;
use super::{Admin, ApiResult, Json};

const DEFAULT_PAGE: usize = 100;
const SEARCH_PAGE: usize = 1000;

pub(super) fn routes() -> Router {
    Router::new().route("/sessions", get(list).delete(remove)).route("/sessions/totals", get(totals))
}

/// The broker selects the page from its index, so this list has only one order.
async fn list(admin: Admin) -> ApiResult {
    let query = &admin.query;
    let search = query.get("search").map_or("", String::as_str);
    let offset = integer(query, "offset")?.unwrap_or(0);
    let max = integer(query, "max")?.unwrap_or(DEFAULT_PAGE);
    let page = Json::ok(admin.vhost()?.sessions(search, offset, max).await?);
    with_etags(&admin, page, "sessions", &|row| {
        let url = format!("sessions?protocol={}&id={}", encode(&row["protocol"]), encode(&row["id"]));
        Some((url, session_etag(row)))
    })
}

/// Returns the entity tag of a session. The search also finds the ids that contain `id`.
pub(super) async fn etag(admin: &Admin, protocol: &str, id: &str) -> Result<String, Error> {
    let vhost = admin.vhost()?;
    let mut offset = 0;
    loop {
        let page = vhost.sessions(id, offset, SEARCH_PAGE).await?.sessions;
        if let Some(session) = page.iter().find(|session| session.protocol == protocol && session.id == id) {
            return Ok(session_etag(&json!(session)));
        }
        if page.len() < SEARCH_PAGE {
            return Err(Error::not_found(format!("session {id:?} does not exist")));
        }
        offset += SEARCH_PAGE;
    }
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
