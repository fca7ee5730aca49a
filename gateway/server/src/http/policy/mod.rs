//! The policy that every HTTP listener applies to every request, whichever protocol serves it.

mod browser;
mod forwarded;
pub(super) mod limits;
mod logins;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use framegate_adaptor_api::problem;
use framegate_management::identity::{GUEST, Identity, Source};
use serde_json::Value;

use self::browser::{AllowList, Refusal};
use self::forwarded::TrustedProxies;
pub(super) use self::logins::AuditedAuthenticator;
use super::event_stream::is_event_stream;
use crate::config::{Config, ConfigError, Origins};
use crate::listeners::ListenerStats;

/// The validated settings that all listeners share.
#[derive(Clone)]
pub(crate) struct Policy {
    proxies: TrustedProxies,
    allowed: AllowList,
    /// `None` with `allow_anonymous`, which admits every web page.
    identity: Option<Arc<Identity>>,
}

impl Policy {
    /// Reads the policy from the configuration.
    ///
    /// # Errors
    /// An invalid proxy address, host or origin.
    pub(crate) fn new(
        config: &Config,
        identity: &Arc<Identity>,
        origins: &Origins,
    ) -> Result<Self, ConfigError> {
        Ok(Self {
            proxies: TrustedProxies::new(&config.http, origins)?,
            allowed: AllowList::new(&config.http, origins)?,
            identity: (!config.auth.allow_anonymous).then(|| Arc::clone(identity)),
        })
    }

    /// Returns whether a browser request must pass the allow list, and if so, a hint for the refusal. Web
    /// pages can reach loopback too, where they need no secret without credentials or with the well-known
    /// `guest`.
    fn browser_restriction(&self, peer: Option<SocketAddr>) -> Option<&'static str> {
        let directory = self.identity.as_ref()?.directory();
        if !directory.has_credentials() {
            return Some("");
        }
        let has_guest = directory.user(GUEST).is_some_and(|user| user.source == Source::Stored);
        let is_local = peer.is_none_or(|peer| peer.ip().to_canonical().is_loopback());
        (has_guest && is_local).then_some(" and delete the user guest")
    }

    /// Wraps all routes of a listener. `protocol_settings` are the sections of the protocols that it serves.
    pub(super) fn apply<'a>(
        &self,
        router: Router,
        protocol_settings: impl Iterator<Item = &'a Value>,
        tls: bool,
        stats: &Arc<ListenerStats>,
    ) -> Router {
        let mut policy = self.clone();
        let lists = protocol_settings.filter_map(|settings| settings["cors_origins"].as_array());
        policy.allowed.add_origins(lists.flatten().filter_map(Value::as_str));
        let listener = Listener { policy, tls, stats: Arc::clone(stats) };
        router.layer(from_fn_with_state(Arc::new(listener), enforce))
    }
}

struct Listener {
    policy: Policy,
    tls: bool,
    stats: Arc<ListenerStats>,
}

async fn enforce(State(listener): State<Arc<Listener>>, mut request: Request, next: Next) -> Response {
    let Listener { policy, tls, stats } = &*listener;
    let replaced_host = match policy.proxies.normalize(&mut request, *tls) {
        Ok(host) => host,
        Err(detail) => return problem(StatusCode::BAD_REQUEST, "bad_request", &detail),
    };
    // Also check the original `Host`: a browser on the proxy's machine can set `X-Forwarded-Host` itself.
    let hosts = policy.allowed.unlisted(request.headers().get_all(header::HOST).iter().chain(&replaced_host));
    if let Some(hint) = policy.browser_restriction(peer(&request))
        && let Err(refusal) = policy.allowed.check(&request, &hosts)
    {
        let hint = if matches!(refusal, Refusal::CrossSite) { "" } else { hint };
        tracing::debug!(listener = stats.name(), "browser request refused: {refusal}");
        return problem(StatusCode::FORBIDDEN, refusal.code(), &format!("{refusal}{hint}"));
    }
    request.extensions_mut().insert(hosts);

    let is_script = request.headers().contains_key("x-requested-with");
    let mut response = logins::audit(stats, peer(&request), next.run(request)).await;
    if is_script && offers_basic(&response) {
        // A browser would answer with its own login dialog instead of passing the 401 to the page.
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if is_event_stream(response.headers()) {
        // nginx buffers responses unless told otherwise.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    response
}

fn offers_basic(response: &Response) -> bool {
    let mut challenges = response.headers().get_all(header::WWW_AUTHENTICATE).iter();
    challenges.any(|challenge| challenge.to_str().is_ok_and(|text| text.contains("Basic ")))
}

fn peer(request: &Request) -> Option<SocketAddr> {
    request.extensions().get().map(|ConnectInfo(peer)| *peer)
}
