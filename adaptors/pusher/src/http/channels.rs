//! The operations on occupied channels and their users.

use framegate_adaptor_api::axum::http::StatusCode;
use framegate_adaptor_api::broker::Access;
use framegate_adaptor_api::http::Query;
use serde_json::{Value, json};

use super::error::ApiError;
use super::{Api, Caller};
use crate::channel::{Channel, ChannelKind, USER_PREFIX};
use crate::membership::Counts;

/// The attributes that a request's `info` asks for.
#[derive(Clone, Copy, Default)]
pub(super) struct Info {
    user_count: bool,
    subscription_count: bool,
}

impl Info {
    pub(super) fn parse(list: &str) -> Result<Self, ApiError> {
        let mut info = Self::default();
        for name in list.split(',').map(str::trim) {
            match name {
                "user_count" => info.user_count = true,
                "subscription_count" => info.subscription_count = true,
                // A single channel reports `occupied` in any case.
                "" | "occupied" => {}
                _ => {
                    let detail =
                        format!("invalid info '{name:.80}': expected user_count or subscription_count");
                    return Err(ApiError::bad_request(detail));
                }
            }
        }
        Ok(info)
    }

    /// Like Reverb, this leaves out the `user_count` of a channel without presence instead of failing.
    pub(super) fn attributes(self, channel: &Channel, counts: Counts) -> Value {
        let mut attributes = json!({});
        if self.user_count && channel.kind == ChannelKind::Presence {
            attributes["user_count"] = counts.users.into();
        }
        if self.subscription_count {
            attributes["subscription_count"] = counts.subscriptions.into();
        }
        attributes
    }
}

pub(super) fn list(caller: &Caller<'_>, query: &Query) -> Result<Value, ApiError> {
    let prefix = query.get("filter_by_prefix").unwrap_or_default();
    let info = Info::parse(query.get("info").unwrap_or_default())?;
    let mut reply = json!({"channels": {}});
    for (name, counts) in caller.api.membership.query(&caller.scope, |registry| registry.occupied(prefix)) {
        let channel = caller.channel(&name)?;
        if caller.check(Access::Read, &channel).is_ok() {
            reply["channels"][channel.name.as_str()] = info.attributes(&channel, counts);
        }
    }
    Ok(reply)
}

pub(super) fn get(caller: &Caller<'_>, name: &str, query: &Query) -> Result<Value, ApiError> {
    let channel = caller.channel(name)?;
    caller.check(Access::Read, &channel)?;
    let counts = caller.counts(&channel);
    let mut reply = Info::parse(query.get("info").unwrap_or_default())?.attributes(&channel, counts);
    reply["occupied"] = (counts.subscriptions > 0).into();
    Ok(reply)
}

pub(super) fn users(caller: &Caller<'_>, name: &str) -> Result<Value, ApiError> {
    let channel = caller.channel(name)?;
    caller.check(Access::Read, &channel)?;
    if channel.kind != ChannelKind::Presence {
        return Err(ApiError::bad_request(format!("'{name}' is not a presence channel")));
    }
    let users = caller.api.membership.query(&caller.scope, |registry| registry.users(&channel.name));
    let users: Vec<_> = users.iter().map(|user| json!({"id": user.id()})).collect();
    Ok(json!({"users": users}))
}

/// Needs the same permission as sending an event to the user.
pub(super) async fn terminate(caller: &Caller<'_>, user_id: &str) -> Result<Value, ApiError> {
    caller.check(Access::Write, &caller.channel(&format!("{USER_PREFIX}{user_id}"))?)?;
    let Api { membership, context, .. } = caller.api;
    membership.terminate(&caller.scope, user_id).await;
    // A stopping owner sends no orders to other gateways, and the next one does not know of this termination.
    if *context.stopping.borrow() && membership.is_shared() {
        let detail = "the shard is moving to another server; repeat the request".to_owned();
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail));
    }
    Ok(json!({}))
}
