//! Queue name validation. As in bunqueue, only PUSH, PULL and a few other commands are strict.

use framegate_broker::Name;

use super::fields::{CommandError, Fields};
use crate::codec::Item;
use crate::limits::{NAME_BYTES_MAX, QUEUE_NAME_CHARS_MAX};

/// Reads `queue`, allowing only letters, digits and `_-.:`.
///
/// bunqueue accepts 256 characters, but the broker's limit is 255.
pub(crate) fn checked_queue(fields: &Fields<'_>) -> Result<Name, CommandError> {
    let name = match fields.item("queue") {
        Some(Item::Text(name)) if !name.is_empty() => name,
        _ => return Err("Queue name is required".into()),
    };
    if name.chars().count() > QUEUE_NAME_CHARS_MAX {
        return Err(format!("Queue name too long (max {QUEUE_NAME_CHARS_MAX} characters)").into());
    }
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(&byte)) {
        return Err("Queue name contains invalid characters".into());
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("Queue name too long (max {NAME_BYTES_MAX} characters)").into());
    }
    Name::declared(name).map_err(|error| error.to_string().into())
}

/// Reads the required `queue` without the strict rules. Returns `None` if the broker cannot use the name.
pub(crate) fn lenient_queue(fields: &Fields<'_>) -> Result<Option<Name>, CommandError> {
    Ok(Name::declared(fields.required_text("queue")?).ok())
}
