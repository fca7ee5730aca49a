//! The policy that every HTTP listener applies to every request, whichever protocol serves it.

mod browser;
mod cookie;
mod forwarded;
pub(super) mod limits;
mod logins;
mod origin_log;
mod pages;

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
use self::cookie::LoginCookie;
use self::forwarded::TrustedProxies;
pub(super) use self::logins::AuditedAuthenticator;
use self::origin_log::OriginLog;
use self::pages::{DefaultLogins, Pages};
use super::event_stream::is_event_stream;
use crate::config::{Config, ConfigError, Origins};
use crate::listeners::ListenerStats;

/// The JavaScript client, which holds no data and which every page may load.
const CLIENT_MODULE: &str = "/v1/client.js";

/// The validated settings that all listeners share.
#[derive(Clone)]
pub(crate) struct Policy {
    proxies: TrustedProxies,
    allowed: AllowList,
    /// `None` with `allow_anonymous`, which admits every web page.
    identity: Option<Arc<Identity>>,
    logins: DefaultLogins,
}

impl Policy {
    /// Reads the policy from the configuration.
    ///
    /// # Errors
    /// An invalid proxy address, host, origin or cookie name.
    pub(crate) fn new(
        config: &Config,
        identity: &Arc<Identity>,
        origins: &Origins,
    ) -> Result<Self, ConfigError> {
        // Half of a listener's streams remain for clients that log in. Each shard counts its own readers.
        let readers_max = config.subscribers_max() / 2 / usize::from(config.shards.max(1));
        Ok(Self {
            proxies: TrustedProxies::new(&config.http, origins)?,
            allowed: AllowList::new(&config.http, origins)?,
            identity: (!config.auth.allow_anonymous).then(|| Arc::clone(identity)),
            logins: DefaultLogins {
                cookie: LoginCookie::new(&config.http, origins)?,
                identity: Arc::clone(identity),
                readers_max: u32::try_from(readers_max.max(1)).unwrap_or(u32::MAX),
            },
        })
    }

    /// Describes the entries that are accepted although no page can match them.
    pub(crate) fn warnings(config: &Config) -> Vec<String> {
        browser::origin_warnings(config)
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

    /// Wraps all routes of a listener. `protocols` are those that it serves, with their sections.
    pub(super) fn apply(
        &self,
        router: Router,
        protocols: &[(&'static str, Arc<Value>)],
        tls: bool,
        stats: &Arc<ListenerStats>,
    ) -> Router {
        let mut policy = self.clone();
        let log = Arc::new(OriginLog::new(stats));
        let pages = Pages::new(self.allowed.origins().to_vec(), protocols, self.logins.clone(), &log);
        let lists = protocols.iter().filter_map(|(_, settings)| settings["cors_origins"].as_array());
        policy.allowed.add_origins(lists.flatten().filter_map(Value::as_str));
        let listener = Listener { policy, pages, log, tls, stats: Arc::clone(stats) };
        router.layer(from_fn_with_state(Arc::new(listener), enforce))
    }
}

struct Listener {
    policy: Policy,
    pages: Pages,
    log: Arc<OriginLog>,
    tls: bool,
    stats: Arc<ListenerStats>,
}

async fn enforce(State(listener): State<Arc<Listener>>, mut request: Request, next: Next) -> Response {
    let Listener { policy, pages, log, tls, stats } = &*listener;
    let replaced_host = match policy.proxies.normalize(&mut request, *tls) {
        Ok(host) => host,
        Err(detail) => return problem(StatusCode::BAD_REQUEST, "bad_request", &detail),
    };
    // Also check the original `Host`: a browser on the proxy's machine can set `X-Forwarded-Host` itself.
    let hosts = policy.allowed.unlisted(request.headers().get_all(header::HOST).iter().chain(&replaced_host));
    let is_public = request.uri().path() == CLIENT_MODULE;
    if !is_public
        && let Some(hint) = policy.browser_restriction(peer(&request))
        && let Err(refusal) = policy.allowed.check(&request, &hosts)
    {
        let hint = if matches!(refusal, Refusal::CrossSite) { "" } else { hint };
        let detail = format!("{refusal}{hint}");
        log.report(&detail);
        return problem(StatusCode::FORBIDDEN, refusal.code(), &detail);
    }
    request.extensions_mut().insert(hosts);
    let visit = if is_public { None } else { pages.prepare(&mut request) };

    let is_script = request.headers().contains_key("x-requested-with");
    let mut response = logins::audit(stats, peer(&request), next.run(request)).await;
    if let Some(visit) = visit {
        visit.decorate(response.headers_mut());
    } else if is_public {
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    }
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
