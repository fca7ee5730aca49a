//! `POST /v1/users/USER/revoke`, with which a backend revokes the tokens of a JWT user.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use axum::response::IntoResponse as _;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::http::unwatch_login;
use framegate_adaptor_api::session::RevokeError;
use framegate_broker::internal::Action;

use super::Context;
use super::problem::Problem;
use super::query::Query;
use crate::limits::REVOCATION_TTL_MAX;

pub(super) fn authorize(client: &Client) -> Result<(), Problem> {
    let Client { principal, vhost, .. } = client;
    if !principal.may(Action::Revoke, vhost) {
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
    let ttl = ttl_s.map_or(Duration::MAX, Duration::from_secs);
    // A caller that revokes itself still gets the result.
    unwatch_login();
    let authenticator = &context.http.authenticator;
    let revocation = if query.get("vhost").is_none() && principal.may(Action::RevokeEverywhere, vhost) {
        authenticator.revoke_everywhere(principal, vhost, user, ttl)
    } else {
        authenticator.revoke(principal, vhost, user, ttl)
    };
    match revocation.await {
        Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
        Err(RevokeError::NotFound(detail)) => Err(Problem::new(404, "not_found", detail)),
        Err(RevokeError::Limit(detail)) => Err(Problem::new(429, "limit", detail)),
        Err(error) => {
            Err(Problem { retry_after_s: Some(2), ..Problem::new(503, "unavailable", error.to_string()) })
        }
    }
}
