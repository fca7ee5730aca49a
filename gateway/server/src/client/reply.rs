//! Converts the replies of the admin API to typed models.
//!
//! The models are those of `framegate_management`. Where the server's own type is private or cannot be deserialized,
//! a command declares a struct with the members that it prints.

use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::output::items;
use crate::exit::FatalError;

/// A type that a reply can be converted to.
pub(super) trait Model: Default + Serialize + DeserializeOwned {}

impl<T: Default + Serialize + DeserializeOwned> Model for T {}

/// Converts a reply. Absent members get their default values, because some are optional, and a node that a rolling
/// update has yet to reach omits the newest ones.
///
/// `#[serde(default)]` on the shared models would do the same, but would also change their OpenAPI schemas.
pub(super) fn decode<T: Model>(reply: &Value) -> Result<T, FatalError> {
    serde_json::to_value(T::default())
        .and_then(|defaults| serde_json::from_value(with_defaults(reply, defaults)))
        .map_err(invalid_response)
}

pub(super) fn invalid_response(error: impl Display) -> FatalError {
    FatalError::failed(format!("invalid response from the server: {error}"))
}

fn with_defaults(reply: &Value, defaults: Value) -> Value {
    match (reply, defaults) {
        (Value::Object(members), Value::Object(mut merged)) => {
            merged.extend(members.clone());
            Value::Object(merged)
        }
        _ => reply.clone(),
    }
}

/// Returns the rows of a list, which are its first array.
pub(super) fn rows(list: &Value) -> &[Value] {
    list.as_object().and_then(|list| list.values().find(|member| member.is_array())).map_or(&[], items)
}

/// Converts each of `rows`.
pub(super) fn decode_all<T: Model>(rows: &[Value]) -> Result<Vec<T>, FatalError> {
    rows.iter().map(decode).collect()
}

/// Returns the first row that `is_wanted` accepts, as it arrived.
pub(super) fn find_row<T: Model>(
    rows: &[Value],
    is_wanted: impl Fn(&T) -> bool,
) -> Result<Option<&Value>, FatalError> {
    for row in rows {
        if is_wanted(&decode(row)?) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// The members that a list has beside its rows.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Paging {
    /// The number of matching rows on all pages.
    pub(super) total: Option<u64>,
    /// Whether the server left rows out.
    pub(super) partial: bool,
}

/// A page of retained messages, as they arrived.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct MessagePage {
    pub(super) messages: Vec<Value>,
    pub(super) more: bool,
}

#[cfg(test)]
mod tests {
    use framegate_management::Queue;
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_members_get_defaults_and_unknown_ones_are_ignored() {
        let queue: Queue = decode(&json!({"name": "q", "ready": 2, "added_later": true})).expect("a queue");
        assert_eq!(queue.name, "q");
        assert_eq!(queue.ready, 2);
        assert_eq!(queue.parked, 0);
    }

    #[test]
    fn a_member_of_another_type_is_an_error() {
        let error = decode::<Queue>(&json!({"ready": "many"})).expect_err("not a number");
        assert!(error.message.starts_with("invalid response from the server: "), "{}", error.message);
    }
}
