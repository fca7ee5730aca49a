//! Manages consumer groups and their dead letters.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use framegate_adaptor_api::Warnings;
use framegate_broker::internal::{DeadLetter, DeadLetterStore, RetryChange};
use framegate_broker::{Browsed, Define, Envelope, GroupStart, Offset, Reply, Seq};
use framegate_management::Error;
use framegate_management::internal::DeadLetterPage;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::etags::{Tagged, TaggedResult};
use super::input::{body, integer, nullable};
use super::messages::{Message, message, page_size};
use super::paging::Listing;
use super::{Admin, ApiResult, Json, name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/groups", get(groups))
        .route("/topics/{name}/groups/{group}", get(show_group).patch(change_retry).delete(remove_group))
        .route("/topics/{name}/groups/{group}/seek", post(seek))
        .route("/topics/{name}/groups/{group}/dead-letters", get(dead_letters).delete(discard))
        .route("/topics/{name}/groups/{group}/dead-letters/resend", post(resend))
}

async fn groups(admin: Admin) -> ApiResult {
    let mut groups = admin.caller.groups(admin.scope()?.as_ref()).await?;
    groups.retain(|group| admin.selects("topic", Some(&group.topic)));
    // The list of webhooks already counts the dead letters that are being sent again.
    groups.retain(|group| !DeadLetterStore::contains(&group.topic));
    Listing::new("groups", &["topic", "name"]).respond(&admin.query, groups)
}

async fn show_group(admin: Admin, Path((topic, group)): Path<(String, String)>) -> TaggedResult {
    Ok(Tagged::of(&admin.vhost()?.group(&name(&topic)?, &name(&group)?).await?))
}

async fn remove_group(admin: Admin, Path((topic, group)): Path<(String, String)>) -> ApiResult {
    let vhost = admin.vhost()?;
    let topic = name(&topic)?;
    let group = name(&group)?;
    // The broker's deletion is idempotent, which would hide a typing error.
    vhost.group(&topic, &group).await?;
    vhost.define(Define::DeleteGroup { topic, group }).await?;
    Ok(Json::empty())
}

/// A position in a topic, given by exactly one member.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Position"))]
#[serde(deny_unknown_fields)]
pub(super) struct SeekBody {
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["earliest", "latest"])))]
    to: Option<String>,
    offset: Option<u64>,
    time_ms: Option<u64>,
    /// Continues after the event with this cursor.
    cursor: Option<String>,
}

impl SeekBody {
    fn position(&self) -> Result<GroupStart, Error> {
        match (self.to.as_deref(), self.offset, self.time_ms, &self.cursor) {
            (Some("earliest"), None, None, None) => Ok(GroupStart::Earliest),
            (Some("latest"), None, None, None) => Ok(GroupStart::Latest),
            (Some(to), None, None, None) => {
                Err(Error::bad_request(format!("invalid to {to:?}: expected earliest or latest")))
            }
            (None, Some(offset), None, None) => Ok(GroupStart::Offset(Offset(offset))),
            (None, None, Some(time_ms), None) => Ok(GroupStart::Time(time_ms)),
            (None, None, None, Some(cursor)) => Ok(GroupStart::After(cursor.parse()?)),
            _ => Err(Error::bad_request("expected exactly one of to, offset, time_ms and cursor")),
        }
    }
}

async fn seek(admin: Admin, Path((topic, group)): Path<(String, String)>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let topic = name(&topic)?;
    let group = name(&group)?;
    let to = body::<SeekBody>(&bytes)?.position()?;
    let reply = vhost.define(Define::SeekGroup { topic: topic.clone(), group: group.clone(), to }).await?;
    let mut warnings = Warnings::default();
    if reply.is_start_lost() {
        warnings.push(
            "events from this position on may be missing; the group continues with those that the topic has",
        );
    }
    Ok(Json::ok(warnings.attach(vhost.group(&topic, &group).await?)))
}

/// A change of a group's retries. An absent setting stays, and `null` restores its default.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "GroupRetry"))]
#[serde(deny_unknown_fields)]
pub(super) struct RetryBody {
    /// The delivery limit, from 1 to 100.
    #[serde(default, deserialize_with = "nullable")]
    max_attempts: Option<Option<u32>>,
    /// The delays between attempts. The last one repeats.
    #[serde(default, deserialize_with = "nullable")]
    schedule_ms: Option<Option<Vec<u64>>>,
}

async fn change_retry(admin: Admin, Path((topic, group)): Path<(String, String)>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let topic = name(&topic)?;
    let group = name(&group)?;
    let RetryBody { max_attempts, schedule_ms } = body(&bytes)?;
    let change = RetryChange { attempts_max: max_attempts, schedule_ms };
    if change == RetryChange::default() {
        return Err(Error::bad_request("expected max_attempts or schedule_ms"));
    }
    vhost.define(Define::GroupRetry { topic: topic.clone(), group: group.clone(), change }).await?;
    Ok(Json::ok(vhost.group(&topic, &group).await?))
}

/// A page of a group's dead letters, oldest first.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct GroupDeadLetters<'a> {
    /// The number of all dead letters.
    count: u64,
    /// The dead letters that their age and size limits have removed.
    evicted: u64,
    dead_letters: Vec<GroupDeadLetter<'a>>,
    /// The value of `after` for the next page.
    next: Option<u64>,
}

/// An event that a group has given up on.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct GroupDeadLetter<'a> {
    /// The position among the group's dead letters.
    offset: u64,
    /// When the group gave up.
    time_ms: u64,
    /// `delivery_limit`, `rejected` or `undeliverable`.
    reason: &'a str,
    attempts: u32,
    /// The event. Its `seq` is its offset in the group.
    message: Message<'a>,
}

async fn dead_letters(admin: Admin, Path((topic, group)): Path<(String, String)>) -> Result<Response, Error> {
    let vhost = admin.vhost()?;
    let after: Option<u64> = integer(&admin.query, "after")?;
    let from =
        after.map_or(GroupStart::Earliest, |after| GroupStart::Offset(Offset(after.saturating_add(1))));
    let data_max = integer(&admin.query, "data_max")?.unwrap_or(usize::MAX);
    let DeadLetterPage { count, evicted, history } =
        vhost.group_dead_letters(&name(&topic)?, &name(&group)?, from, page_size(&admin)?).await?;
    let originals = history.events.iter().filter_map(|event| {
        let DeadLetter { reason, origin, accepted_ms, .. } = DeadLetter::read(vhost.name(), &event.envelope)?;
        let envelope = Envelope { time_ms: accepted_ms, deaths: Vec::new(), ..event.envelope.clone() };
        let frame = event.frame.clone();
        Some((
            event,
            reason,
            Browsed {
                seq: Seq(origin.seq),
                held: false,
                hold: None,
                redelivered: false,
                envelope,
                frame,
                origin,
            },
        ))
    });
    let originals: Vec<_> = originals.collect();
    let headers = admin.context.adaptors.headers();
    let dead_letters = originals.iter().map(|(event, reason, original)| GroupDeadLetter {
        offset: event.origin.seq,
        time_ms: event.envelope.time_ms,
        reason: reason.as_str(),
        attempts: event.envelope.attempts,
        message: message(original, headers, data_max),
    });
    let next = history.next.map(|next| next.0.saturating_sub(1));
    let page = GroupDeadLetters { count, evicted, dead_letters: dead_letters.collect(), next };
    Ok(Json(StatusCode::OK, page).into_response())
}

async fn resend(admin: Admin, Path((topic, group)): Path<(String, String)>) -> ApiResult {
    let resent = admin.vhost()?.resend_dead_letters(&name(&topic)?, &name(&group)?).await?;
    Ok(Json::ok(json!({ "resent": resent })))
}

async fn discard(admin: Admin, Path((topic, group)): Path<(String, String)>) -> ApiResult {
    let messages = admin.vhost()?.discard_dead_letters(&name(&topic)?, &name(&group)?).await?;
    Ok(Json::removed(&Reply::Removed { messages }))
}
