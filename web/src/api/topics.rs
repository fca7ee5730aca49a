//! Manages topics.
//!
//! A vhost is *large* if it has more than 10,000 topics, unless `limits.topics_max` is 100,000 or less. Its lists are
//! bounded. A page in the default order or by name is exact at any offset, and has at most 10,000 rows. A search
//! stops after 10,000 matches. Any other order or filter, and sorting across vhosts, considers the first 10,000
//! matching topics by name, the 100 busiest, and up to 1,000 that are declared or have groups.
//!
//! A list that omits topics has `"partial": true`. RabbitMQ's API sets the header `Framegate-Partial: true` instead,
//! and is exact only for requests with `page`. MessageX lists the first 10,000 topics and all declared ones. The
//! totals of a user who may see only some topics include only those that are declared or have groups.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::get;
use framegate_adaptor_api::Warnings;
use framegate_broker::Define;
use framegate_broker::limits::TOPICS_LISTED_MAX;
use framegate_management::{Error, Group, Topic, TopicList, TopicOrder, TopicQuery};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::etags::{Tagged, TaggedResult, Versioned as _};
use super::filter::Filter;
use super::input::{TopicBody, body, integer, nullable};
use super::paging::Listing;
use super::{Admin, ApiResult, Json, name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/topics", get(list).post(declare).delete(erase))
        .route("/topics/{name}", get(show).patch(set_retention).delete(remove))
}

async fn list(admin: Admin) -> ApiResult {
    let query = &admin.query;
    let listing = Listing::new("topics", &["name"]);
    let scope = admin.scope()?;
    let filter = Filter::read(query)?;
    let parameter = |name: &str| query.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let order = match parameter("sort") {
        None => Some(TopicOrder::Vhost),
        Some("name") => Some(TopicOrder::Name),
        Some("-name") => Some(TopicOrder::NameDescending),
        Some(_) => None,
    };
    let offset: usize = integer(query, "offset")?.unwrap_or(0);
    let max: usize = integer(query, "max")?.unwrap_or(usize::MAX);
    let end = offset.saturating_add(max.min(TOPICS_LISTED_MAX));
    let selection = match order.filter(|_| filter.is_empty() && parameter("search").is_none()) {
        Some(order) => TopicQuery::Page(order, offset..end),
        None => {
            let texts = parameter("name")
                .into_iter()
                .flat_map(|pattern| pattern.split('*'))
                .chain(parameter("search"));
            TopicQuery::Containing(texts.filter(|text| !text.is_empty()).map(str::to_owned).collect())
        }
    };
    let TopicList { mut topics, page_of, mut is_partial, .. } =
        admin.caller.select_topics(scope.as_ref(), selection).await?;
    let mut response = if let Some(total) = page_of {
        is_partial = max > TOPICS_LISTED_MAX && end < total;
        Json::ok(json!({"topics": topics, "total": total}))
    } else {
        topics.retain(|topic| filter.topic(topic));
        listing.respond(query, topics)?
    };
    if is_partial {
        response.1["partial"] = true.into();
    }
    Ok(response)
}

/// A topic and its consumer groups.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct TopicWithGroups {
    #[serde(flatten)]
    topic: Topic,
    groups: Vec<Group>,
}

async fn show(admin: Admin, Path(topic): Path<String>) -> TaggedResult {
    let vhost = admin.vhost()?;
    let name = name(&topic)?;
    let topic = vhost.topic(&name).await?;
    let groups = vhost.groups(Some(name)).await?;
    Ok(Tagged(topic.etag(), Json::ok(TopicWithGroups { topic, groups })))
}

async fn declare(admin: Admin, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let spec = body::<TopicBody>(&bytes)?.spec()?;
    let topic = spec.name.clone();
    let is_new = admin.check_new("topic", &topic, vhost.topic(&topic).await.is_ok())?;
    vhost.define(Define::Topic(spec)).await?;
    let mut warnings = Warnings::default();
    warnings.check_topic(&topic);
    warnings.log(admin.context.state());
    Ok(Json::stored(is_new, warnings.attach(vhost.topic(&topic).await?)))
}

/// A change of retention. An absent limit stays, and `null` restores the server's default.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Retention"))]
#[serde(deny_unknown_fields)]
pub(super) struct RetentionBody {
    #[serde(default, deserialize_with = "nullable")]
    age_ms_max: Option<Option<u64>>,
    #[serde(default, deserialize_with = "nullable")]
    bytes_max: Option<Option<u64>>,
}

async fn set_retention(admin: Admin, Path(topic): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let topic = name(&topic)?;
    let RetentionBody { age_ms_max, bytes_max } = body(&bytes)?;
    if age_ms_max.is_none() && bytes_max.is_none() {
        return Err(Error::bad_request("expected age_ms_max or bytes_max"));
    }
    vhost.set_retention(&topic, age_ms_max, bytes_max).await?;
    Ok(Json::ok(vhost.topic(&topic).await?))
}

async fn erase(admin: Admin) -> ApiResult {
    let vhost = admin.vhost()?;
    let missing = || Error::bad_request("expected the parameter pattern, such as tenants.acme.%23");
    let pattern = admin.query.get("pattern").ok_or_else(missing)?;
    Ok(Json::ok(vhost.erase_topics(pattern).await?))
}

async fn remove(admin: Admin, Path(topic): Path<String>) -> ApiResult {
    Ok(Json::removed(&admin.vhost()?.define(Define::DeleteTopic(name(&topic)?)).await?))
}
