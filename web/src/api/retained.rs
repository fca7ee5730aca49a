//! Lists, sets and clears retained messages.
//!
//! Setting or clearing one is a publish, so that the current subscribers see the change. The topic is not in the path,
//! because browsers and proxies rewrite path segments such as `..`.

use axum::Router;
use axum::body::Bytes;
use axum::routing::get;
use framegate_adaptor_api::Warnings;
use framegate_broker::{AMQ_TOPIC, FeedEvent, Name, Publish};
use framegate_frame::names::DATACONTENTTYPE;
use framegate_management::Error;
use serde_json::{Value, json};

use super::etags::{Versioned as _, encode, with_etags};
use super::input::{body, integer};
use super::messages::{PublishBody, build_frame, page_size, send};
use super::payload::Excerpt;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new().route("/retained", get(list).post(set).delete(clear))
}

async fn list(admin: Admin) -> ApiResult {
    let vhost = admin.vhost()?;
    let pattern = Name::new(admin.query.get("topic").map_or("#", String::as_str))?;
    let after = Name::new(admin.query.get("after").map_or("", String::as_str))?;
    let max = page_size(&admin)?;
    let data_max = integer(&admin.query, "data_max")?.unwrap_or(usize::MAX);
    let (messages, more) = vhost.retained_messages(&pattern, after, max).await?;
    let rows: Vec<_> = messages.iter().map(|message| describe(message, data_max)).collect();
    let mut warnings = Warnings::default();
    warnings.check_pattern(&pattern);
    warnings.log(admin.context.state());
    let page = Json::ok(warnings.attach(json!({ "messages": rows, "more": more })));
    with_etags(&admin, page, "messages", &|row| {
        let message = messages.iter().find(|message| row["topic"] == message.topic.as_str())?;
        Some((format!("retained?topic={}", encode(&row["topic"])), message.etag()))
    })
}

/// Returns the entity tag of a topic's retained message.
pub(super) async fn etag(admin: &Admin, topic: &str) -> Result<String, Error> {
    let (messages, _) = admin.vhost()?.retained_messages(&Name::topic(topic)?, Name::default(), 1).await?;
    let missing = || Error::not_found(format!("topic '{topic}' has no retained message"));
    Ok(messages.first().ok_or_else(missing)?.etag())
}

fn describe(message: &FeedEvent, data_max: usize) -> Value {
    let data = Excerpt::new(message.frame.data(), data_max);
    let expires_at_ms = message.envelope.expires_at_ms;
    json!({
        "topic": message.topic.as_str(),
        "content_type": message.frame.attr(DATACONTENTTYPE),
        "expires_at_ms": (expires_at_ms != 0).then_some(expires_at_ms),
        "bytes": data.bytes,
        "truncated": data.truncated,
        "data": data.text,
        "data_base64": data.base64,
    })
}

async fn set(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let message = body::<PublishBody>(&bytes)?;
    let key = message.key.as_deref().ok_or_else(|| Error::bad_request("missing key: expected the topic"))?;
    let topic = Name::topic(key)?;
    let mut warnings = Warnings::default();
    warnings.check_topic(&topic);
    let Json(_, receipt) =
        send(&vhost, message.into_publish(Name::from_static(AMQ_TOPIC), topic)?.into_retained()).await?;
    warnings.log(admin.context.state());
    Ok(Json::ok(warnings.attach(receipt)))
}

async fn clear(admin: Admin) -> ApiResult {
    let vhost = admin.vhost()?;
    let topic =
        admin.query.get("topic").ok_or_else(|| Error::bad_request("missing query parameter topic"))?;
    let topic = Name::topic(topic)?;
    // The publish succeeds without a retained message, which would hide a typing error.
    if vhost.retained_messages(&topic, Name::default(), 1).await?.0.is_empty() {
        let mut reasons = Warnings::default();
        reasons.push(format!("topic '{topic}' has no retained message"));
        reasons.check_topic(&topic);
        return Err(Error::not_found(reasons.as_slice().join("; ")));
    }
    let publish = Publish::to_topic(topic, build_frame(&[], b"")?).into_retained();
    vhost.publish(publish).await?;
    Ok(Json::empty())
}
