//! The admin API, which has its own listener.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, Response, StatusCode, header};
use axum::routing::any;
use framegate_adaptor_api::http::credentials_of;
use framegate_adaptor_api::{Client, HttpContext, LoginError};
use framegate_broker::{GroupInfo, GroupStart, HistoryQuery, Name};
use serde_json::{Value, json};

use super::request::QueryParams;
use super::response::{HttpError, HttpResult, array_response, ok};
use super::state::HttpState;
use super::{lite, not_found, require_method};
use crate::groups::DEAD_LETTER_SUFFIX;
use crate::limits::{POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX};
use crate::metrics::Counters;
use crate::subscriptions::subscription::Subscription;

/// The consumer group that tracks which dead letters have been replayed.
const REPLAY: &str = "eventmesh.replay";

pub(crate) fn router(context: &HttpContext) -> Router {
    Router::new().route("/admin/{*rest}", any(serve)).with_state(HttpState::for_vhost(context))
}

async fn serve(State(state): State<Arc<HttpState>>, request: Request) -> Response<Body> {
    handle(&state, request).await.unwrap_or_else(HttpError::response)
}

/// Authenticates an administrator. Anonymous access never applies here.
///
/// Fails with 401, or with 503 for a request without credentials on a listener that allows anonymous clients,
/// where no administrator may be configured.
async fn administrator(context: &HttpContext, headers: &HeaderMap) -> Result<Client, HttpError> {
    let error = match headers.contains_key(header::AUTHORIZATION) || !context.allows_anonymous() {
        true => HttpError::new(StatusCode::UNAUTHORIZED, "unauthorized"),
        false => HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "admin_locked"),
    };
    match context.authenticator.authenticate(&credentials_of(headers, None), false).await {
        Ok(principal) if principal.has_tag("administrator") => {
            principal.check_vhost(&context.vhost)?;
            Ok(Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() })
        }
        Err(cause @ (LoginError::Token(..) | LoginError::Unavailable)) => Err(cause.into()),
        _ => Err(error),
    }
}

async fn handle(state: &HttpState, request: Request) -> HttpResult {
    let path = request.uri().path().trim_start_matches("/admin/").to_owned();
    if path == "health" {
        return Ok(ok(&json!({"status": "UP"})));
    }
    let admin = administrator(&state.context, request.headers()).await?;
    match path.as_str() {
        "client/reject" | "dlq/replay" => require_method(&request, &Method::POST)?,
        "ratelimit" => {}
        _ => require_method(&request, &Method::GET)?,
    }
    let params = QueryParams::parse(request.uri());
    let body = match path.as_str() {
        "metrics" => counts(&state.counters, &groups(&admin, None).await?),
        "subscriptions" => {
            let is_match =
                |row: &Arc<Subscription>| params.get("topic").is_none_or(|topic| row.topic == topic);
            state
                .mailboxes
                .all()
                .await
                .iter()
                .filter(|row| is_match(row))
                .map(|row| subscription_view(row))
                .collect()
        }
        "offsets" => groups(&admin, params.get("topic")).await?.iter().map(offsets).collect(),
        "clients" => {
            let groups = groups(&admin, params.get("topic")).await?;
            let members =
                groups.iter().flat_map(|group| group.members.iter().map(move |member| (group, member)));
            let row = |(group, member): (&GroupInfo, &framegate_broker::MemberInfo)| {
                let name = member.name.as_deref().unwrap_or(&member.label);
                json!({"clientId": name, "topic": &*group.spec.topic, "pending": member.unacked})
            };
            members.map(row).collect()
        }
        "client/reject" => {
            let client = params.require("clientId")?;
            let mut rejected = false;
            for subscription in state.mailboxes.all().await {
                if subscription.client_key.client == client {
                    rejected |= state.mailboxes.remove_all(&subscription.client_key).await;
                }
            }
            json!({"rejected": rejected})
        }
        "dlq/browse" => return browse(state, &admin, &params).await,
        "dlq/replay" => replay(&admin, &params).await?,
        "ratelimit" if request.method() == Method::POST => {
            let rate = params.get("rate").map(|_| params.number("rate", 0, u32::MAX)).transpose()?;
            state.guard.set_rate(params.require("topic")?, rate)?;
            json!({"status": "ok"})
        }
        "ratelimit" => state.guard.rates().into_iter().map(|(topic, rate)| (topic, json!(rate))).collect(),
        _ => return Err(not_found()),
    };
    Ok(ok(&body))
}

fn subscription_view(row: &Subscription) -> Value {
    let id = &row.id;
    let client = &row.client_key.client;
    let topic = &row.topic;
    let mode = row.mode;
    json!({"subscriptionId": id, "clientId": client, "topic": topic, "mode": mode})
}

async fn groups(admin: &Client, topic: Option<&str>) -> Result<Vec<GroupInfo>, HttpError> {
    let topic = topic.map(Name::topic).transpose()?;
    Ok(admin.queries().groups(topic).await?)
}

fn counts(counters: &Counters, groups: &[GroupInfo]) -> Value {
    let sum = |count: fn(&GroupInfo) -> u64| groups.iter().map(count).sum::<u64>();
    json!({
        "publishCount": counters.published.get(),
        "publishFailed": counters.publish_failed.get(),
        "rateLimited": counters.rate_limited.get(),
        "eventsDispatched": counters.dispatched.get(),
        "ackCount": counters.acked.get(),
        "redeliveries": counters.redelivered.get(),
        "dlqCount": sum(|group| group.counts.dead_lettered),
        "pendingDeliveries": sum(|group| group.unacked),
    })
}

fn offsets(group: &GroupInfo) -> Value {
    json!({
        "topic": &*group.spec.topic, "group": &*group.spec.name, "offset": group.floor.0, "lag": group.lag,
        "pending": group.unacked,
    })
}

/// The dead-letter topic of the topic in the query.
fn dead_letters(params: &QueryParams) -> Result<Name, HttpError> {
    Ok(Name::topic(&format!("{}{DEAD_LETTER_SUFFIX}", params.require("topic")?))?)
}

/// Returns the newest dead letters.
async fn browse(state: &HttpState, admin: &Client, params: &QueryParams) -> HttpResult {
    let max = params.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let converter = state.converter.with_accept(params.accept()?);
    let topic = dead_letters(params)?;
    let from = GroupStart::Latest;
    let query = HistoryQuery { topic, from, before: None, until_ms: None, max };
    let history = match admin.queries().history(query).await {
        Ok(history) => history,
        Err(framegate_broker::BrokerError::NotFound { .. }) => return Ok(ok(&json!([]))),
        Err(error) => return Err(error.into()),
    };

    let events = history
        .events
        .iter()
        .filter_map(|event| converter.encode_event(&event.envelope, &event.frame, &event.origin).ok());
    Ok(array_response(events))
}

/// Republishes the dead letters that were not replayed yet to their original topic.
async fn replay(admin: &Client, params: &QueryParams) -> Result<Value, HttpError> {
    let max = params.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let topic = Name::topic(params.require("topic")?)?;
    let replayed = lite::republish(admin, dead_letters(params)?, REPLAY, max, topic).await?;
    Ok(json!({"replayed": replayed}))
}
