//! Reads the signed descriptions of users, and writes the member list of a presence channel.

use std::sync::Arc;

use framegate_adaptor_api::ServerState;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::NAME;
use crate::limits::{USER_DATA_BYTES_MAX, USER_ID_BYTES_MAX};
use crate::registry::User;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Description {
    id: Value,
    user_id: Value,
    user_info: Option<Box<RawValue>>,
    watchlist: Option<IgnoredAny>,
}

/// Reads the member of a presence subscription.
pub(super) fn from_channel_data(text: &str) -> Result<Arc<User>, String> {
    let description = parse("channel_data", text)?;
    Ok(Arc::new(User { id: read_id("user_id", description.user_id)?, info: description.user_info }))
}

/// Reads the user of a sign-in.
pub(super) fn from_user_data(text: &str, state: &ServerState) -> Result<Arc<User>, String> {
    let description = parse("user_data", text)?;
    if description.watchlist.is_some() {
        state.warn_ignored(NAME, "watchlist", "watchlist events are not supported");
    }
    Ok(Arc::new(User { id: read_id("id", description.id)?, info: description.user_info }))
}

fn parse(field: &str, text: &str) -> Result<Description, String> {
    if text.len() > USER_DATA_BYTES_MAX {
        return Err(format!("{field} has {} bytes, but the limit is {USER_DATA_BYTES_MAX}", text.len()));
    }
    framegate_adaptor_api::broker::json::parse(text.as_bytes())
        .map_err(|error| format!("invalid {field}: {error}"))
}

fn read_id(field: &str, id: Value) -> Result<String, String> {
    match id {
        Value::String(id) if (1..=USER_ID_BYTES_MAX).contains(&id.len()) => Ok(id),
        Value::Number(id) => Ok(id.to_string()),
        _ => Err(format!("{field} must be a number, or a string of 1 to {USER_ID_BYTES_MAX} bytes")),
    }
}

/// Returns the data of a presence channel's `subscription_succeeded`. Each `user_info` is copied without parsing it.
pub(super) fn member_list(users: &[Arc<User>]) -> String {
    let mut ids = Vec::new();
    let mut entries = Vec::new();
    for user in users {
        let id = json!(user.id).to_string();
        entries.push(format!("{id}:{}", user.info.as_deref().map_or("null", RawValue::get)));
        ids.push(id);
    }
    let count = users.len();
    let ids = ids.join(",");
    let entries = entries.join(",");
    format!(r#"{{"presence":{{"count":{count},"ids":[{ids}],"hash":{{{entries}}}}}}}"#)
}
