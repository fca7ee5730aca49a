//! Applies the origin policy to the APIs for web pages: their default logins and their CORS headers.
//!
//! This runs outside the listener's limits, so that a page can also read the errors that they cause.
//!
//! Browsers add remembered passwords by themselves, so a page's token in the URL, a subprotocol or `hello` takes
//! precedence. Images, and pages that are admitted only by default or by `*`, have limited use of a `Basic` login:
//!
//! - A WebSocket ignores it, and the page cannot embed a response.
//! - An event stream neither creates a topic nor shows in presence.
//! - A `POST`, or a request that takes messages, gets 403 unless it has a JSON body or the header `X-Requested-With`.
//!
//! A program counts as such a page if it sends `Accept-Language` and a browser's `User-Agent`.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use framegate_adaptor_api::http::origin::{self, BrowserApi, DefaultLogin, OriginAccess, OriginPolicy};
use framegate_management::identity::Identity;
use serde_json::Value;

use super::cookie::{LoginCookie, is_from_trusted_page};
use super::origin_log::OriginLog;

/// The ways to log in without sending credentials explicitly.
#[derive(Clone)]
pub(super) struct DefaultLogins {
    pub(super) cookie: Option<LoginCookie>,
    pub(super) identity: Arc<Identity>,
    /// The connections that anonymous readers may have on one shard.
    pub(super) readers_max: u32,
}

/// The origin policy of one listener.
pub(super) struct Pages {
    policy: Arc<OriginPolicy>,
    /// Each API with the settings of its protocol.
    apis: Vec<(&'static BrowserApi, Arc<Value>)>,
    /// The settings of all protocols.
    sections: Vec<Arc<Value>>,
    logins: DefaultLogins,
    log: Arc<OriginLog>,
}

/// What the response to an API request needs.
pub(super) struct Visit {
    exposed_headers: &'static str,
    origin: Option<(HeaderValue, OriginAccess)>,
    has_cookie: bool,
}

impl Pages {
    pub(super) fn new(
        allowed: Vec<String>,
        protocols: &[(&'static str, Arc<Value>)],
        logins: DefaultLogins,
        log: &Arc<OriginLog>,
    ) -> Self {
        let reporter = Arc::clone(log);
        let policy = OriginPolicy::new(allowed, Box::new(move |origin| reporter.origin_refused(origin)));
        let apis = protocols
            .iter()
            .filter_map(|(name, settings)| Some((BrowserApi::find(name)?, Arc::clone(settings))));
        let sections = protocols.iter().map(|(_, settings)| Arc::clone(settings)).collect();
        Self { policy: Arc::new(policy), apis: apis.collect(), sections, logins, log: Arc::clone(log) }
    }

    /// Adds the extensions with which routes check the origin and log in. Returns `None` for other routes than
    /// those of an API for pages.
    pub(super) fn prepare(&self, request: &mut Request) -> Option<Visit> {
        if origin::may_be_remembered(request.headers()) && has_own_credentials(request) {
            request.headers_mut().remove(header::AUTHORIZATION);
        }
        let origin = request.headers().get(header::ORIGIN).cloned();
        if origin.is_some() {
            request.extensions_mut().insert(Arc::clone(&self.policy));
        }
        let (api, settings) =
            self.apis.iter().find(|(api, _)| request.uri().path().starts_with(api.prefix))?;
        let access = self.policy.access(request.headers(), settings, true);
        if origin.is_some() {
            request.extensions_mut().insert(access);
        }
        let mut login = None;
        match (access, &origin) {
            // The browser stops after a failed preflight, so no route sees this origin.
            (OriginAccess::Refused, Some(origin)) if request.method() == Method::OPTIONS => {
                self.log.origin_refused(&String::from_utf8_lossy(origin.as_bytes()));
            }
            (OriginAccess::Refused, _) => {}
            _ => login = self.default_login(request, access, api),
        }
        let has_cookie = matches!(login, Some(DefaultLogin::Cookie(_)));
        if let Some(login) = login {
            request.extensions_mut().insert(login);
        }
        let origin = origin.map(|origin| (origin, access));
        Some(Visit { exposed_headers: api.exposed_headers, origin, has_cookie })
    }

    /// Returns whether `path` belongs to an API that gains nothing from the server's lack of credentials.
    pub(super) fn checks_own_credentials(&self, path: &str) -> bool {
        self.apis.iter().any(|(api, _)| api.has_own_credentials && path.starts_with(api.prefix))
    }

    /// Returns whether a [prepared](Self::prepare) request is a `POST` that another site may have forged.
    pub(super) fn is_forged_post(&self, request: &Request) -> bool {
        let method = request.method();
        let headers = request.headers();
        let extensions = request.extensions();
        if method != Method::POST || !headers.contains_key(header::ORIGIN) {
            return false;
        }
        // The protocol of any other route than an API for pages is unknown here, so each list counts.
        let access = extensions.get::<OriginAccess>().copied().or_else(|| {
            let mut all = self.sections.iter().map(|settings| self.policy.access(headers, settings, true));
            all.find(|access| matches!(access, OriginAccess::Own | OriginAccess::Listed))
        });
        origin::may_be_forged(method, headers, extensions, access.unwrap_or(OriginAccess::Unlisted))
    }

    fn default_login(
        &self,
        request: &Request,
        access: OriginAccess,
        api: &BrowserApi,
    ) -> Option<DefaultLogin> {
        let headers = request.headers();
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        if headers.contains_key(header::AUTHORIZATION)
            || parameters.any(|pair| pair.starts_with("access_token="))
        {
            return None;
        }
        if let Some(token) = self.logins.cookie.as_ref().and_then(|cookie| cookie.token(headers)) {
            if is_from_trusted_page(headers, access) {
                return Some(DefaultLogin::Cookie(token));
            }
            // The request goes on without the cookie, because a page cannot keep it from a WebSocket.
            let origin = headers.get(header::ORIGIN).map(|origin| String::from_utf8_lossy(origin.as_bytes()));
            self.log.cookie_ignored(origin.as_deref());
        }
        let reader = self.logins.identity.anonymous_reader()?;
        Some(DefaultLogin::Reader(
            reader.with_connections_max(self.logins.readers_max).with_protocol(api.protocol),
        ))
    }
}

/// Returns whether a page has put credentials in the URL or a subprotocol. They take precedence over a password
/// that its browser remembers, which the page cannot keep out of the request.
fn has_own_credentials(request: &Request) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    let offers = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
    let mut subprotocols =
        offers.flat_map(|offer| offer.to_str().unwrap_or_default().split(',')).map(str::trim);
    parameters.any(|pair| pair.strip_prefix("access_token=").is_some_and(|token| !token.is_empty()))
        || subprotocols.any(|name| name.starts_with("bearer.") || name.starts_with("authorization."))
}

impl Visit {
    pub(super) fn decorate(self, response: &mut HeaderMap) {
        if self.has_cookie {
            // Shared caches recognize a login only by `Authorization`.
            response.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        }
        let Some((origin, access)) = self.origin else { return };
        response.append(header::VARY, HeaderValue::from_static("Origin"));
        let allowed = match access {
            OriginAccess::Listed => {
                response.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
                origin
            }
            OriginAccess::Own | OriginAccess::Unlisted => HeaderValue::from_static("*"),
            _ => return,
        };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        response
            .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(self.exposed_headers));
    }
}
