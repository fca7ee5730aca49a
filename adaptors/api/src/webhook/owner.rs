//! Authorization of stored webhooks, whose owner may have lost a permission since creating them.

use framegate_broker::Principal;

use crate::HttpContext;

/// Returns whether a user or token named `owner` still exists and satisfies `is_allowed`.
///
/// If not, the caller must pause the webhook but keep it and its events. The result is always true if the
/// authenticator cannot look up users.
pub fn owner_is_authorized(
    context: &HttpContext,
    owner: &str,
    is_allowed: impl Fn(&Principal) -> bool,
) -> bool {
    let principals = context.authenticator.principals(owner, context.anonymous);
    principals.is_none_or(|principals| principals.iter().any(is_allowed))
}
