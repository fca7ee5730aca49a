//! The policy that every HTTP listener applies to every request, whichever protocol serves it.

mod browser;
mod cookie;
mod forwarded;
pub(super) mod limits;
mod logins;
mod origin_log;
mod pages;
mod stream_queue;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use framegate_adaptor_api::http::origin::{FORGERY_DETAIL, UnknownPage, may_be_remembered};
use framegate_adaptor_api::http::problem;
use framegate_management::identity::{GUEST, Identity, Source};
use serde_json::Value;

use self::browser::{AllowList, is_browser};
use self::cookie::LoginCookie;
use self::forwarded::{TrustedProxies, UNKNOWN_CLIENT};
pub(super) use self::logins::AuditedAuthenticator;
use self::origin_log::OriginLog;
use self::pages::{DefaultLogins, Pages, Visit};
use super::event_stream::is_event_stream;
use super::subscribers::asks_for_stream;
use crate::config::{Config, ConfigError, Origins};
use crate::listeners::ListenerStats;
use crate::node::Listener;

/// The JavaScript client, which holds no data and which every page may load.
const CLIENT_MODULE: &str = "/v1/client.js";
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
const REQUESTED_WITH: HeaderName = HeaderName::from_static("x-requested-with");

/// The validated settings that all listeners share.
#[derive(Clone)]
pub(crate) struct Policy {
    proxies: TrustedProxies,
    allowed: AllowList,
    /// `auth.allow_anonymous`, which extends anonymous access beyond loopback.
    allows_remote_anonymous: bool,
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
            allowed: AllowList::new(config, origins)?,
            allows_remote_anonymous: config.auth.allow_anonymous,
            logins: DefaultLogins {
                cookie: LoginCookie::new(&config.http, origins)?,
                identity: Arc::clone(identity),
                readers_max: u32::try_from(readers_max.max(1)).unwrap_or(u32::MAX),
            },
        })
    }

    /// Returns the policy of a listener. `protocols` are those that it serves, with their sections.
    pub(super) fn for_listener(
        &self,
        protocols: &[(&'static str, Arc<Value>)],
        listener: &Listener,
    ) -> ListenerPolicy {
        let Listener { plan, stats } = listener;
        let mut policy = self.clone();
        let log = Arc::new(OriginLog::new(stats));
        let pages = Pages::new(self.allowed.origins().to_vec(), protocols, self.logins.clone(), &log);
        let lists = protocols.iter().filter_map(|(_, settings)| settings["cors_origins"].as_array());
        policy.allowed.add_origins(lists.flatten().filter_map(Value::as_str));
        let frame_ancestors = policy.allowed.frame_ancestors();
        ListenerPolicy {
            is_local_without_logins: !self.allows_remote_anonymous && !plan.has_own_credentials(),
            has_anonymous_user: plan.anonymous_user.is_some(),
            tls: plan.tls.is_some(),
            policy,
            pages,
            frame_ancestors,
            log,
            stats: Arc::clone(stats),
        }
    }
}

pub(super) struct ListenerPolicy {
    policy: Policy,
    pages: Pages,
    frame_ancestors: HeaderValue,
    log: Arc<OriginLog>,
    tls: bool,
    has_anonymous_user: bool,
    /// Whether the listener serves only this machine for as long as the server has no credentials.
    is_local_without_logins: bool,
    stats: Arc<ListenerStats>,
}

/// Why a web page could use a listener without knowing a secret.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exposure {
    Anonymous,
    /// The stored `guest` has a well-known password, and web pages can reach loopback too.
    Guest,
}

/// What the response to an admitted request needs.
pub(super) struct Admitted {
    /// The client's address, which a trusted proxy may have reported.
    peer: Option<SocketAddr>,
    visit: Option<Visit>,
    is_public: bool,
    /// Whether the request is for the admin API.
    is_admin: bool,
    has_remembered_password: bool,
    has_origin: bool,
    is_script: bool,
    is_stream: bool,
}

impl ListenerPolicy {
    /// Returns why the browser at `peer` must pass the allow list, if it must. Public topics are no reason: they are
    /// meant for everyone, and can only be read.
    fn exposure(&self, peer: Option<SocketAddr>) -> Option<Exposure> {
        if self.has_anonymous_user || self.policy.logins.identity.directory().allows_anonymous() {
            return Some(Exposure::Anonymous);
        }
        self.admits_guest(peer).then_some(Exposure::Guest)
    }

    fn admits_guest(&self, peer: Option<SocketAddr>) -> bool {
        let directory = self.policy.logins.identity.directory();
        peer.is_none_or(|peer| peer.ip().to_canonical().is_loopback())
            && directory.user(GUEST).is_some_and(|user| user.source == Source::Stored)
    }

    /// Refuses a request that a proxy has carried to a server whose only protection is its loopback address.
    fn check_forwarding(&self, headers: &HeaderMap) -> Result<(), Box<Response>> {
        if self.is_local_without_logins
            && let Some(client) = forwarded::remote_client(headers)
            && !self.policy.logins.identity.directory().has_credentials()
        {
            return Err(self.refuse(
                "forbidden",
                &format!(
                    "the request was forwarded for {client:?}, but a server without credentials serves only its own \
                     machine: add a user or a token, or set auth.allow_anonymous"
                ),
            ));
        }
        Ok(())
    }

    fn refuse(&self, code: &'static str, detail: &str) -> Box<Response> {
        self.log.report(detail);
        Box::new(problem(StatusCode::FORBIDDEN, code, detail))
    }

    /// Normalizes a request from the socket address `peer`, or refuses it. Only a request for the router
    /// (`is_routed`) gets the extension with its unlisted hosts.
    pub(super) fn admit(
        &self,
        request: &mut Request,
        mut peer: Option<SocketAddr>,
        is_routed: bool,
    ) -> Result<Admitted, Box<Response>> {
        let Self { policy, pages, tls, .. } = self;
        let normalized = policy.proxies.normalize(request, &mut peer, *tls);
        let replaced_host =
            normalized.map_err(|detail| problem(StatusCode::BAD_REQUEST, "bad_request", &detail))?;
        self.check_forwarding(request.headers())?;
        // A proxy on this machine must not lend its address to a client that knows the password of `guest`.
        if forwarded::remote_client(request.headers()).is_some() && self.admits_guest(peer) {
            peer = Some(UNKNOWN_CLIENT);
            request.extensions_mut().insert(ConnectInfo(UNKNOWN_CLIENT));
        }
        // Also check the original `Host`: a browser on the proxy's machine can set `X-Forwarded-Host` itself.
        let hosts =
            || policy.allowed.unlisted(request.headers().get_all(header::HOST).iter().chain(&replaced_host));
        let is_public = request.uri().path() == CLIENT_MODULE;
        let is_page = !is_public && is_browser(request.headers());
        let is_guarded = is_page && !pages.checks_own_credentials(request.uri().path());
        let exposure = if is_guarded { self.exposure(peer) } else { None };
        if let Some(exposure) = exposure
            && let Err(refusal) = policy.allowed.check(request, &hosts())
        {
            let alternative = match exposure {
                Exposure::Anonymous => "require a login",
                Exposure::Guest => "delete the user guest",
            };
            return Err(self.refuse(refusal.code(), &format!("{refusal}, or {alternative}")));
        }
        if is_routed {
            let hosts = hosts();
            request.extensions_mut().insert(hosts);
        }
        if exposure == Some(Exposure::Anonymous) && policy.allowed.is_from_unknown_page(request.headers()) {
            request.extensions_mut().insert(UnknownPage);
        }
        let visit = if is_public { None } else { pages.prepare(request) };
        if pages.is_forged_post(request) {
            let mut refusal = problem(StatusCode::FORBIDDEN, "origin_refused", FORGERY_DETAIL);
            if let Some(visit) = visit {
                visit.decorate(refusal.headers_mut());
            }
            return Err(Box::new(refusal));
        }
        let is_admin = request.uri().path().starts_with("/admin/v1/");
        Ok(Admitted {
            peer,
            visit,
            is_public,
            is_admin,
            has_remembered_password: is_page && may_be_remembered(request.headers()),
            has_origin: request.headers().contains_key(header::ORIGIN),
            is_script: request.headers().contains_key(REQUESTED_WITH),
            is_stream: asks_for_stream(request),
        })
    }

    /// Runs the route of an admitted request for as long as its login is valid, and completes its response.
    pub(super) async fn respond(
        &self,
        admitted: Admitted,
        route: impl Future<Output = Response> + Unpin,
    ) -> Response {
        let mut response = logins::audit(&self.stats, admitted.peer, admitted.is_stream, route).await;
        if let Some(visit) = admitted.visit {
            visit.decorate(response.headers_mut());
        } else if admitted.is_public {
            response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        }
        // An `<object>` on another page carries a remembered password, and its events reveal the status.
        if admitted.is_admin {
            response.headers_mut().insert(header::X_FRAME_OPTIONS, HeaderValue::from_static("SAMEORIGIN"));
        } else if admitted.has_remembered_password {
            response.headers_mut().append(header::CONTENT_SECURITY_POLICY, self.frame_ancestors.clone());
        }
        // So does a `<link rel="prefetch">`, which is no frame. The rules for origins cover requests that name one.
        if (admitted.is_admin || admitted.has_remembered_password) && !admitted.has_origin {
            response.headers_mut().insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
        }
        if admitted.is_script && offers_basic(&response) {
            // A browser would answer with its own login dialog instead of passing the 401 to the page.
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if is_event_stream(response.headers()) {
            // nginx buffers responses unless told otherwise.
            response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        }
        response
    }
}

fn offers_basic(response: &Response) -> bool {
    let mut challenges = response.headers().get_all(header::WWW_AUTHENTICATE).iter();
    challenges.any(|challenge| challenge.to_str().is_ok_and(|text| text.contains("Basic ")))
}
