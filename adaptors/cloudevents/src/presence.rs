//! The JSON form of the users of a topic, and of their joins and leaves.
//!
//! A `sync` replaces the list with up to 1,000 users. It is sent at the start, and whenever a watcher has missed a
//! change. Anonymous readers get only `userCount`. Presence is not stored, and its changes are not ordered with the
//! topic's events.

use framegate_broker::{Name, PresenceChange, PresenceEvent, PresentUser, UserPage};
use serde_json::{Value, json};

use crate::event::format_time;

/// Returns the data of the control event that reports `event` on an event stream.
pub(crate) fn sse_json(event: &PresenceEvent) -> Value {
    event_json("presence", event)
}

/// Returns the members of the WebSocket message `presence`.
pub(crate) fn ws_members(event: &PresenceEvent) -> Value {
    event_json("change", event)
}

fn event_json(change_member: &str, event: &PresenceEvent) -> Value {
    let mut object = json!({change_member: "sync", "topic": event.topic.as_str()});
    let (change, user) = match &event.change {
        PresenceChange::Join(user) => ("join", user),
        PresenceChange::Leave(user) => ("leave", user),
        PresenceChange::Sync(page) => return with_users(object, page),
        _ => return object,
    };
    object[change_member] = change.into();
    with_names(object, user)
}

/// Adds `users`, `userCount` and `next` to an object.
pub(crate) fn with_users(mut object: Value, page: &UserPage) -> Value {
    let entry = |user: &PresentUser| {
        let mut entry = with_names(json!({}), user);
        entry["connections"] = user.connections.into();
        entry["since"] = format_time(user.since_ms).into();
        entry
    };
    object["users"] = page.users.iter().map(entry).collect();
    object["userCount"] = page.total.into();
    object["next"] = page.next.as_ref().map(Name::as_str).into();
    object
}

fn with_names(mut object: Value, user: &PresentUser) -> Value {
    object["user"] = user.user.as_str().into();
    if let Some(name) = &user.name {
        object["name"] = name.as_str().into();
    }
    if let Some(info) = &user.info {
        object["info"] = serde_json::from_str(info).unwrap_or_default();
    }
    object
}
