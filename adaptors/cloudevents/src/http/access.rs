//! Admits a request by its origin, and logs it in.

use axum::http::{Extensions, HeaderMap, Method, header};
use framegate_adaptor_api::http::credentials_of;
use framegate_adaptor_api::http::origin::{self, DefaultLogin, FORGERY_DETAIL, OriginAccess, REFUSAL_DETAIL};
use framegate_adaptor_api::{Client, Credentials};

use super::Context;
use super::problem::Problem;
use super::query::Query;

pub(crate) const EXPOSED_HEADERS: &str = "x-framegate-resume, framegate-next, framegate-stream, retry-after, location, www-authenticate, allow, accept-post";

/// Logs in with the request's credentials, or else its cookie. A request with neither becomes an anonymous
/// reader if it only reads topics (`is_read`). `vhost` is the one that the login is for, if not the listener's.
pub(crate) async fn log_in(
    context: &Context,
    headers: &HeaderMap,
    extensions: &Extensions,
    query: &Query,
    vhost: Option<&str>,
    is_read: bool,
) -> Result<Client, Problem> {
    let http = &context.http;
    // Browsers send simple requests without a preflight, so CORS headers alone would not stop them.
    if origin::check(headers, extensions, &http.settings) == OriginAccess::Refused {
        return Err(Problem::new(403, "origin_refused", REFUSAL_DETAIL));
    }
    let token = query.get("access_token");
    let has_credentials = token.is_some() || headers.contains_key(header::AUTHORIZATION);
    Ok(match extensions.get::<DefaultLogin>().filter(|_| !has_credentials) {
        Some(DefaultLogin::Cookie(cookie)) => http.client_for(vhost, headers, Some(&cookie.0)).await?,
        Some(DefaultLogin::Reader(reader)) if is_read => {
            Client { broker: http.broker.clone(), principal: reader.clone(), vhost: http.vhost.clone() }
        }
        _ => http.client_for(vhost, headers, token).await?,
    })
}

/// Refuses a `GET` that takes messages if another site may have forged it.
pub(crate) fn check_consumer(
    context: &Context,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<(), Problem> {
    let access = origin::check(headers, extensions, &context.http.settings);
    if origin::may_be_forged(&Method::GET, headers, extensions, access) {
        return Err(Problem::new(403, "origin_refused", FORGERY_DETAIL));
    }
    Ok(())
}

/// Keeps a stream of topics from creating them or joining their presence if another site may have forged it. It is
/// not refused, because a page that sets `Basic` itself sends the same request.
pub(crate) fn restrict_subscriber(
    context: &Context,
    headers: &HeaderMap,
    extensions: &Extensions,
    client: &mut Client,
) {
    let access = origin::check(headers, extensions, &context.http.settings);
    if origin::is_suspect(&Method::GET, headers, extensions, access) {
        client.principal = client.principal.clone().possibly_forged();
    }
}

/// Returns the credentials that [`log_in`] checks.
pub(crate) fn credentials(headers: &HeaderMap, extensions: &Extensions, query: &Query) -> Credentials {
    match (credentials_of(headers, query.get("access_token")), extensions.get::<DefaultLogin>()) {
        (Credentials::Anonymous, Some(DefaultLogin::Cookie(cookie))) => Credentials::Token(cookie.clone()),
        (credentials, _) => credentials,
    }
}
