//! The tags that the server understands.

use framegate_adaptor_api::internal::nearest_name;

/// The tags that grant access to the management APIs.
pub const TAGS: [&str; 5] = ["administrator", "monitoring", "policymaker", "management", "revoker"];

/// Refuses a tag that resembles one of the server's. Any other may be meant for a plugin.
///
/// # Errors
/// A message with the tag that was probably meant.
pub fn check_tag(tag: &str) -> Result<(), String> {
    let written = tag.to_ascii_lowercase();
    let abbreviated = || TAGS.into_iter().find(|known| written.len() >= 3 && known.starts_with(&written));
    match nearest_name(tag, TAGS).or_else(abbreviated) {
        Some(meant) if !TAGS.contains(&tag) => Err(format!("unknown tag; did you mean {meant:?}?")),
        _ => Ok(()),
    }
}
