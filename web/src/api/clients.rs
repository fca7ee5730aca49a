//! Lists connections and consumers, and closes connections.
//!
//! A connection's `id` is the one in broker events, and is unique only within a shard. `log_id` is the value of
//! `connection=` in the log, and the routes accept either. The filter `topic` finds the subscribers of a topic or
//! pattern, except stored sessions.

use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use framegate_broker::external::patterns_overlap;
use framegate_management::internal::etag;
use framegate_management::{Connection, Error};
use serde_json::Value;

use super::etags::{Tagged, TaggedResult, connection_state, with_etags};
use super::input::flag;
use super::paging::Listing;
use super::{Admin, ApiResult, Json, name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/connections", get(list))
        .route("/connections/{id}", get(show).delete(close))
        .route("/consumers", get(consumers))
}

async fn list(admin: Admin) -> ApiResult {
    let topic = admin.query.get("topic").map(|topic| name(topic)).transpose()?;
    let clients_only = flag(&admin.query, "clients_only")?;
    let mut connections = match admin.scope()? {
        Some(_) if !admin.query.contains_key("vhost") => admin.vhost()?.caller().shard_connections().await?,
        scope => admin.caller.connections(scope.as_ref()).await?,
    };
    connections.retain(|connection| {
        (!clients_only || connection.protocol.is_some())
            && topic.as_ref().is_none_or(|topic| is_subscriber(connection, topic.as_str()))
    });
    let page =
        Listing::new("connections", &["name", "label", "user", "peer"]).respond(&admin.query, connections)?;
    with_etags(&admin, page, "connections", &|row| connection_etag(row, "id"))
}

/// Returns the URL and the tag of the connection whose id is in a row's `member`.
fn connection_etag(row: &Value, member: &str) -> Option<(String, String)> {
    let id = row[member].as_u64()?;
    Some((format!("connections/{id}"), etag(&connection_state(id, row["connected_ms"].as_u64()))))
}

/// Returns whether the topic counts the connection among its subscribers. `#` selects every subscriber.
fn is_subscriber(connection: &Connection, topic: &str) -> bool {
    if topic == "#" {
        return !connection.subscriptions.is_empty();
    }
    // MQTT filters have another syntax, and belong to stored sessions, which a topic does not count.
    connection.protocol.as_deref() != Some("mqtt")
        && connection.subscriptions.iter().any(|pattern| pattern == topic || patterns_overlap(pattern, topic))
}

pub(super) async fn read(admin: &Admin, id: &str) -> Result<Connection, Error> {
    admin.vhost()?.connection(connection_id(id)?).await
}

async fn show(admin: Admin, Path(id): Path<String>) -> TaggedResult {
    Ok(Tagged::of(&read(&admin, &id).await?))
}

async fn close(admin: Admin, Path(id): Path<String>) -> ApiResult {
    let reason = admin.query.get("reason").map_or("closed by an administrator", String::as_str);
    admin.caller.close_connection(&admin.vhost_name()?, connection_id(&id)?, reason).await?;
    Ok(Json::empty())
}

fn connection_id(text: &str) -> Result<u64, Error> {
    text.parse()
        .map_err(|_| Error::bad_request(format!("invalid connection id {text:?}: expected an integer")))
}

async fn consumers(admin: Admin) -> ApiResult {
    let mut consumers = admin.caller.consumers(admin.scope()?.as_ref()).await?;
    let connection = admin.query.get("connection").map(|id| connection_id(id)).transpose()?;
    consumers.retain(|consumer| {
        admin.selects("queue", consumer.queue.as_deref())
            && admin.selects("topic", consumer.topic.as_deref())
            && admin.selects("group", consumer.group.as_deref())
            && connection.is_none_or(|id| id == consumer.connection)
    });
    let searched = &["queue", "topic", "group", "tag", "connection_name", "label", "user"];
    let page = Listing::new("consumers", searched).respond(&admin.query, consumers)?;
    with_etags(&admin, page, "consumers", &|row| connection_etag(row, "connection"))
}
