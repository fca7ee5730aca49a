//! `POST /v1/users/USER/revoke`, with which a backend revokes the tokens of a JWT user.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use framegate_adaptor_api::http::unwatch_login;
use framegate_adaptor_api::{Client, RevokeError};

use super::Context;
use super::problem::Problem;
use super::query::Query;
use crate::limits::{REVOCATION_TTL_DEFAULT, REVOCATION_TTL_MAX};

pub(super) fn authorize(client: &Client) -> Result<(), Problem> {
    let Client { principal, vhost, .. } = client;
    // No permission on names is enough, because browsers may have those too. Public topics admit every user to
    // their vhost, so they do not count.
    let has_tag = principal.has_tag("revoker") || principal.has_tag("administrator");
    if !has_tag || !principal.own_rights().may_enter(vhost) {
        let detail =
            format!("revoking needs the tag revoker, and read, write or configure access in vhost '{vhost}'");
        return Err(Problem::new(403, "forbidden", detail));
    }
    Ok(())
}

/// Revokes a user for a client that has passed [`authorize`].
pub(super) async fn revoke(
    context: &Context,
    client: &Client,
    user: &str,
    query: &Query,
) -> Result<Response<Body>, Problem> {
    let Client { principal, vhost, .. } = client;
    let ttl_s = query.number("ttl", 1, REVOCATION_TTL_MAX.as_secs())?;
    let ttl = ttl_s.map_or(REVOCATION_TTL_DEFAULT, Duration::from_secs);
    // A caller that revokes itself still gets the result.
    unwatch_login();
    match context.http.authenticator.revoke(principal, vhost, user, ttl).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(RevokeError::NotFound(detail)) => Err(Problem::new(404, "not_found", detail)),
        Err(RevokeError::Limit(detail)) => Err(Problem::new(429, "limit", detail)),
        Err(error) => {
            Err(Problem { retry_after_s: Some(2), ..Problem::new(503, "unavailable", error.to_string()) })
        }
    }
}
