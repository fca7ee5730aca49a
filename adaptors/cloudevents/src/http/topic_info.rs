//! The `presence` and `history` queries of a topic.
//!
//! Presence omits the members of groups for a user who may read the topic only because it is public. Other users'
//! webhooks and EventMesh subscriptions are listed only to a user with `configure`. A page of history holds at most
//! 4 MiB plus one event.

use axum::body::Body;
use axum::http::{HeaderValue, Response};
use framegate_adaptor_api::{Client, Warnings};
use framegate_broker::internal::Action;
use framegate_broker::limits::PRESENCE_USERS_MAX;
use framegate_broker::{
    BrokerError, GroupStart, HistoryQuery, Kind, MemberInfo, MemberState, Name, Offset, Presence, Principal,
    Reply, Request, UserPage,
};
use serde_json::{Value, json};

use super::problem::Problem;
use super::query::Query;
use super::response::batch_response;
use crate::codec::Codec;
use crate::limits::{HISTORY_EVENTS_DEFAULT, HISTORY_EVENTS_MAX, PRESENCE_USERS_DEFAULT};
use crate::presence::with_users;
use crate::source::group::{START_POSITIONS, parse_start};

/// The header with the offset of the next page. The last page has none.
const NEXT: &str = "framegate-next";
/// The header with a warning. A page is an array, so it cannot have the member `warnings`.
const WARNING: &str = "framegate-warning";

/// A query for the presence of a topic, with one page of its users.
#[derive(Debug)]
pub(crate) struct PresenceRequest {
    pub(crate) topic: Name,
    /// The user after whom the page starts.
    pub(crate) after: Option<Name>,
    pub(crate) limit: usize,
}

impl PresenceRequest {
    pub(crate) fn read(topic: &str, query: &Query) -> Result<Self, Problem> {
        let limit = query.number("limit", 1, PRESENCE_USERS_MAX as u64)?;
        let after = query.get("after").map(Name::new).transpose();
        Ok(Self {
            topic: Name::topic(topic)?,
            after: after.map_err(|_| query.invalid("after", "a user name of at most 255 bytes"))?,
            limit: limit.map_or(PRESENCE_USERS_DEFAULT, |limit| limit as usize),
        })
    }
}

/// Returns the subscriber count, the users and the consumer group members of a topic.
pub(crate) async fn presence(client: &Client, request: &PresenceRequest) -> Result<Value, Problem> {
    let PresenceRequest { topic, after, limit } = request;
    let reply = client.call(Request::Query(framegate_broker::Query::Presence(topic.clone()))).await?;
    let Reply::Presence(mut presence) = reply else { return Err(BrokerError::Stopping.into()) };
    hide_members(&mut presence, &client.principal, topic, &client.vhost);
    let users =
        client.broker.present_users(&client.principal, &client.vhost, topic, after.as_deref(), *limit);
    Ok(presence_json(topic, &presence, &users))
}

/// Removes the group members if the user reads `topic` only because it is public, which covers no groups.
/// Otherwise removes other users' members of the private groups that the user may not join, such as webhooks.
pub(crate) fn hide_members(presence: &mut Presence, principal: &Principal, topic: &Name, vhost: &Name) {
    if !principal.may(Action::Consume(Kind::Topic, topic), vhost) {
        presence.members.clear();
    }
    presence.members.retain(|member| {
        member.user == *principal.name() || principal.check_group(topic, member.group.as_str(), vhost).is_ok()
    });
}

pub(crate) fn presence_json(topic: &str, presence: &Presence, users: &UserPage) -> Value {
    let member = |member: &MemberInfo| {
        json!({
            "group": member.group.as_str(),
            "name": member.name.as_ref().map(Name::as_str),
            "connection": member.connection.0,
            "client": member.label,
            "user": member.user.as_str(),
            "since": member.since_ms,
            "unacked": member.unacked,
            "assigned": member.assigned,
            "state": match member.state {
                MemberState::Healthy => "healthy",
                MemberState::Slow => "slow",
            },
        })
    };
    let members: Vec<Value> = presence.members.iter().map(member).collect();
    with_users(json!({"topic": topic, "subscribers": presence.subscribers, "members": members}), users)
}

#[derive(Debug)]
pub(crate) struct HistoryRequest {
    pub(crate) query: HistoryQuery,
    /// Whether the page is returned newest first.
    pub(crate) reverse: bool,
}

impl HistoryRequest {
    pub(crate) fn read(topic: &str, query: &Query) -> Result<Self, Problem> {
        let limit = query.number("limit", 1, u64::from(HISTORY_EVENTS_MAX))?;
        let position = |name| {
            query
                .get(name)
                .map(|text| parse_start(text).ok_or_else(|| query.invalid(name, START_POSITIONS)))
                .transpose()
        };
        let from = position("from")?.or(position("since")?).unwrap_or(GroupStart::Earliest);
        let until_ms = match query.get("until").map(parse_start) {
            None => None,
            Some(Some(GroupStart::Time(ms))) => Some(ms),
            Some(_) => return Err(query.invalid("until", "an RFC 3339 time")),
        };
        let before = query.number("before", 0, u64::MAX)?.map(Offset);
        let max = limit.and_then(|limit| u32::try_from(limit).ok()).unwrap_or(HISTORY_EVENTS_DEFAULT);
        let reverse = match query.get("reverse") {
            None | Some("false" | "0") => false,
            Some("" | "true" | "1") => true,
            Some(_) => return Err(query.invalid("reverse", "true or false")),
        };
        Ok(Self { query: HistoryQuery { topic: Name::topic(topic)?, from, before, until_ms, max }, reverse })
    }
}

/// Returns a page of retained events, omitting those that CloudEvents cannot represent.
pub(crate) async fn history(
    client: &Client,
    topic: &str,
    query: &Query,
    codec: &Codec,
) -> Result<Response<Body>, Problem> {
    let request = HistoryRequest::read(topic, query)?;
    let reply = client.call(Request::Query(framegate_broker::Query::History(request.query))).await?;
    let Reply::History(mut history) = reply else { return Err(BrokerError::Stopping.into()) };
    if request.reverse {
        history.events.reverse();
    }
    let events = history.events.iter().filter_map(|event| codec.chunked_history_json(event).ok());
    let mut response = batch_response(events.collect());
    if let Some(next) = history.next {
        response.headers_mut().insert(NEXT, next.0.into());
    }
    let mut warnings = Warnings::default();
    query.warn_unknown(&mut warnings);
    for warning in warnings.as_slice().iter().filter_map(|text| HeaderValue::from_str(text).ok()) {
        response.headers_mut().append(WARNING, warning);
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_history_parameters() {
        let parse = |text: &str| HistoryRequest::read("t", &Query::parse(Some(text)));
        let HistoryRequest { query, reverse } = parse("").unwrap();
        assert_eq!((query.from, query.max, reverse), (GroupStart::Earliest, HISTORY_EVENTS_DEFAULT, false));
        let HistoryRequest { query, reverse } = parse("from=offset:7&before=9&limit=3&reverse").unwrap();
        assert_eq!(
            (query.from, query.before, query.max),
            (GroupStart::Offset(Offset(7)), Some(Offset(9)), 3)
        );
        assert!(reverse);
        let HistoryRequest { query, .. } =
            parse("since=1970-01-01T00:00:01Z&until=1970-01-01T00:00:02Z").unwrap();
        assert_eq!((query.from, query.until_ms), (GroupStart::Time(1000), Some(2000)));
        for invalid in ["limit=0", "since=now", "until=latest", "from=offset:x", "before=x", "reverse=no"] {
            assert_eq!(parse(invalid).unwrap_err().status, 400, "{invalid}");
        }
    }
}
