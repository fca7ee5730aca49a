//! The admin surface, a listener of its own, for administrators (reference `eventmesh.md` 4.11).

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, Response, StatusCode, header};
use axum::routing::any;
use framegate_adaptor_api::{Client, CompactJson, HttpContext, credentials_of};
use framegate_broker::{
    GroupInfo, GroupStart, HistoryQuery, Name, Publish, Query, Reply, Request as Question,
};
use serde_json::{Value, json};

use super::answer::{Answer, Refusal, ok, typed};
use super::ask::Query as Asked;
use super::subscription::Subscription;
use super::surface::Surface;
use super::{event, expect, lite, no_route};
use crate::groups::DEAD_LETTER_SUFFIX;
use crate::limits::{POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX};
use crate::metrics;

/// Cursor of dead letters that were published again.
const REPLAY: &str = "eventmesh.replay";

/// The routes of the listener.
pub(crate) fn router(context: &HttpContext) -> Router {
    Router::new().route("/admin/{*rest}", any(serve)).with_state(Surface::of(context))
}

async fn serve(State(surface): State<Arc<Surface>>, request: Request) -> Response<Body> {
    answer(&surface, request).await.unwrap_or_else(Refusal::response)
}

/// The administrator who asks. Nobody else is let in, not even where everybody is elsewhere.
///
/// # Errors
/// 401; 503 to who brings nothing where there may be nothing to bring.
async fn administrator(context: &HttpContext, headers: &HeaderMap) -> Result<Client, Refusal> {
    let refused = match headers.contains_key(header::AUTHORIZATION) || !context.anonymous {
        true => Refusal::new(StatusCode::UNAUTHORIZED, "unauthorized"),
        false => Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "admin_locked"),
    };
    match context.authenticator.authenticate(&credentials_of(headers, None), false).await {
        Ok(principal) if principal.has_tag("administrator") => {
            principal.check_vhost(&context.vhost)?;
            Ok(Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() })
        }
        _ => Err(refused),
    }
}

async fn answer(surface: &Surface, request: Request) -> Answer {
    let path = request.uri().path().trim_start_matches("/admin/").to_owned();
    if path == "health" {
        return Ok(ok(&json!({"status": "UP"})));
    }
    let admin = administrator(&surface.context, request.headers()).await?;
    match path.as_str() {
        "client/reject" | "dlq/replay" => expect(&request, &Method::POST)?,
        "ratelimit" => {}
        _ => expect(&request, &Method::GET)?,
    }
    let asked = Asked::of(request.uri())?;
    let shown = match path.as_str() {
        "metrics" => counts(&groups(&admin, None).await?),
        "subscriptions" => {
            let is_wanted =
                |row: &Arc<Subscription>| asked.get("topic").is_none_or(|topic| row.topic == topic);
            surface.mailboxes.all().iter().filter(|row| is_wanted(row)).map(|row| shown_row(row)).collect()
        }
        "offsets" => groups(&admin, asked.get("topic")).await?.iter().map(offsets).collect(),
        "clients" => {
            let groups = groups(&admin, asked.get("topic")).await?;
            let members =
                groups.iter().flat_map(|group| group.members.iter().map(move |member| (group, member)));
            let row = |(group, member): (&GroupInfo, &framegate_broker::MemberInfo)| {
                let name = member.name.as_deref().unwrap_or(&member.label);
                json!({"clientId": name, "topic": &*group.spec.topic, "pending": member.unacked})
            };
            members.map(row).collect()
        }
        "client/reject" => {
            let client = asked.need("clientId")?;
            let mut rejected = false;
            for subscription in surface.mailboxes.all() {
                if subscription.who.client == client {
                    rejected |= surface.mailboxes.remove(&subscription.who, None).await;
                }
            }
            json!({"rejected": rejected})
        }
        "dlq/browse" => return browse(surface, &admin, &asked).await,
        "dlq/replay" => replay(&admin, &asked).await?,
        "ratelimit" if request.method() == Method::POST => {
            let rate = asked.get("rate").map(|_| asked.number("rate", 0, u32::MAX)).transpose()?;
            surface.guard.set_rate(asked.need("topic")?, rate)?;
            json!({"status": "ok"})
        }
        "ratelimit" => surface.guard.rates().into_iter().map(|(topic, rate)| (topic, json!(rate))).collect(),
        _ => return Err(no_route()),
    };
    Ok(ok(&shown))
}

fn shown_row(row: &Subscription) -> Value {
    let (id, client, topic, mode) = (&row.id, &row.who.client, &row.topic, row.mode);
    json!({"subscriptionId": id, "clientId": client, "topic": topic, "mode": mode})
}

async fn groups(admin: &Client, topic: Option<&str>) -> Result<Vec<GroupInfo>, Refusal> {
    let topic = topic.map(Name::topic).transpose()?;
    match admin.call(Question::Query(Query::Groups(topic))).await? {
        Reply::Groups(groups) => Ok(groups),
        _ => Ok(Vec::new()),
    }
}

fn counts(groups: &[GroupInfo]) -> Value {
    let sum = |count: fn(&GroupInfo) -> u64| groups.iter().map(count).sum::<u64>();
    json!({
        "publishCount": metrics::PUBLISHED.get(), "publishFailed": metrics::PUBLISH_FAILED.get(),
        "rateLimited": metrics::RATE_LIMITED.get(), "eventsDispatched": metrics::DISPATCHED.get(),
        "ackCount": metrics::ACKED.get(), "redeliveries": metrics::REDELIVERED.get(),
        "dlqCount": sum(|group| group.counts.dead_lettered), "pendingDeliveries": sum(|group| group.unacked),
    })
}

fn offsets(group: &GroupInfo) -> Value {
    json!({
        "topic": &*group.spec.topic, "group": &*group.spec.name, "offset": group.floor.0, "lag": group.lag,
        "pending": group.unacked,
    })
}

/// The topic of the dead letters of the topic that the query names.
fn dead_letters(asked: &Asked) -> Result<Name, Refusal> {
    Ok(Name::topic(&format!("{}{DEAD_LETTER_SUFFIX}", asked.need("topic")?))?)
}

/// The newest dead letters.
async fn browse(surface: &Surface, admin: &Client, asked: &Asked) -> Answer {
    let max = asked.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let (topic, from) = (dead_letters(asked)?, GroupStart::Latest);
    let query = HistoryQuery { topic, from, before: None, until_ms: None, max };
    let history = match admin.call(Question::Query(Query::History(query))).await {
        Ok(Reply::History(history)) => history,
        Ok(_) | Err(framegate_broker::BrokerError::NotFound { .. }) => return Ok(ok(&json!([]))),
        Err(error) => return Err(error.into()),
    };
    let adaptors = &surface.context.adaptors;
    let shown = history.events.iter().filter_map(|event| {
        let (envelope, frame, origin) = (&event.envelope, &event.frame, &event.origin);
        let headers = adaptors.headers();
        let message = framegate_adaptor_api::Egress { envelope, frame, origin, headers };
        serde_json::from_slice::<CompactJson>(&event::write(adaptors, message).ok()?).ok().map(String::from)
    });
    let body = format!("[{}]", shown.collect::<Vec<_>>().join(","));
    Ok(typed(StatusCode::OK, "application/json", body.into()))
}

/// Publishes dead letters to their topic again, each once.
async fn replay(admin: &Client, asked: &Asked) -> Result<Value, Refusal> {
    let max = asked.number("max", POLL_EVENTS_DEFAULT, POLL_EVENTS_MAX)?;
    let topic = Name::topic(asked.need("topic")?)?;
    let letters = lite::take(admin, (dead_letters(asked)?, REPLAY), max, Duration::ZERO).await?;
    let publishes = letters.iter().map(|letter| Publish::to_topic(topic.clone(), letter.frame.clone()));
    admin.publish_all(publishes.collect()).await?;
    Ok(json!({"replayed": letters.len()}))
}
