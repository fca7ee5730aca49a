//! The users that a backend has vouched for: their signed descriptions, and the member list of a presence channel.

use std::sync::Arc;

use framegate_adaptor_api::ServerState;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::NAME;
use crate::limits::{USER_DATA_BYTES_MAX, USER_ID_BYTES_MAX};

/// A user, which is cheap to clone. It serializes as the data of `member_added`.
#[derive(Clone)]
pub(crate) struct User(Arc<Profile>);

#[derive(Serialize, Deserialize)]
struct Profile {
    user_id: String,
    user_info: Option<Box<RawValue>>,
}

impl User {
    pub(crate) fn new(user_id: String, user_info: Option<Box<RawValue>>) -> Self {
        Self(Arc::new(Profile { user_id, user_info }))
    }

    pub(crate) fn id(&self) -> &str {
        &self.0.user_id
    }

    pub(crate) fn bytes(&self) -> usize {
        self.id().len() + self.info().map_or(0, str::len)
    }

    fn info(&self) -> Option<&str> {
        self.0.user_info.as_deref().map(RawValue::get)
    }
}

impl Serialize for User {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for User {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Profile::deserialize(deserializer).map(Arc::new).map(Self)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Description {
    id: Value,
    user_id: Value,
    user_info: Option<Box<RawValue>>,
    watchlist: Option<IgnoredAny>,
}

/// Reads the member of a presence subscription.
pub(crate) fn from_channel_data(text: &str) -> Result<User, String> {
    let description = parse("channel_data", text)?;
    Ok(User::new(read_id("user_id", description.user_id)?, description.user_info))
}

/// Reads the user of a sign-in.
pub(crate) fn from_user_data(text: &str, state: &ServerState) -> Result<User, String> {
    let description = parse("user_data", text)?;
    if description.watchlist.is_some() {
        state.warn_ignored(NAME, "watchlist", "watchlist events are not supported");
    }
    Ok(User::new(read_id("id", description.id)?, description.user_info))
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
pub(crate) fn member_list(users: &[User]) -> String {
    let mut ids = Vec::new();
    let mut entries = Vec::new();
    for user in users {
        let id = json!(user.id()).to_string();
        entries.push(format!("{id}:{}", user.info().unwrap_or("null")));
        ids.push(id);
    }
    let count = users.len();
    let ids = ids.join(",");
    let entries = entries.join(",");
    format!(r#"{{"presence":{{"count":{count},"ids":[{ids}],"hash":{{{entries}}}}}}}"#)
}
