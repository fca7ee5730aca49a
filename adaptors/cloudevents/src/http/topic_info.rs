//! The `presence` query of a topic.
//!
//! Presence omits the members of groups for a user who may read the topic only because it is public. Other users'
//! webhooks and EventMesh subscriptions are listed only to a user with `configure`.

use framegate_adaptor_api::Client;
use framegate_broker::internal::Action;
use framegate_broker::limits::PRESENCE_USERS_MAX;
use framegate_broker::{Kind, MemberInfo, MemberState, Name, Presence, Principal, UserPage};
use serde_json::{Value, json};

use super::problem::Problem;
use super::query::Query;
use crate::limits::PRESENCE_USERS_DEFAULT;
use crate::presence::with_users;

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
    let mut presence = client.queries().presence(topic).await?;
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
