//! Builds the router of an HTTP listener from the protocols' routes, the health probes and the
//! middleware. The `http` listener also gets the console. A `Serve::Site` serves its own probes.

mod mounted_paths;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use framegate_adaptor_api::http::problem;
use framegate_adaptor_api::internal::websocket_router;
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_adaptor_api::{Authenticator, DefaultListener, HttpContext, Serve};
use framegate_broker::Name;
use tower::ServiceExt as _;

use self::mounted_paths::MountedPaths;
use super::fence::ShardFence;
use super::middleware::Middleware;
use super::policy::AuditedAuthenticator;
use super::policy::limits::Limits;
use super::service::{DirectRoutes, Routes, Shortcut};
use super::subscribers::asks_for_websocket;
use super::{handover, health};
use crate::exit::FatalError;
use crate::listeners::{HTTP, HttpMount, anonymous_user};
use crate::mirror::CurrentUsers;
use crate::node::{Listener, Node};

/// The protocol under which the messages of the admin API are counted.
const ADMIN: &str = "admin";

/// Builds the routes of one listener on one shard. Fails if two mounts claim the same path.
///
/// If the listener's vhost is on another shard (`!has_vhost`), only routes that take a `vhost` are built.
pub(crate) fn build_routes(
    node: &Arc<Node>,
    listener: &Listener,
    context: &HttpContext,
    has_vhost: bool,
    fence: Option<ShardFence>,
) -> Result<Routes, FatalError> {
    let Listener { plan, stats } = listener;
    let context_of = |protocol| HttpContext {
        authenticator: audited_authenticator(node, listener, protocol),
        ..context.clone()
    };
    let mut router = Router::new();
    let mut direct = Vec::new();
    let mut paths = MountedPaths::default();
    for HttpMount { protocol, mount } in plan.mounts() {
        let context = HttpContext { settings: node.settings(protocol, plan.name), ..context_of(protocol) };
        direct.extend(VhostRoutes::find(mount.name).and_then(|routes| routes.build_direct(&context)));
        let routes = match mount.serve {
            Serve::Http(routes) | Serve::Site(routes) if has_vhost => {
                Some(routes(&anonymous_user::context(context, protocol, plan)))
            }
            Serve::WebSocket { .. } => {
                // The session driver reports failed logins itself.
                let authenticator = anonymous_user::authenticator(node.users.clone(), plan);
                let anonymous = context.anonymous || plan.anonymous_user.is_some();
                websocket_router(mount, &HttpContext { authenticator, anonymous, ..context }, stats.driver())
            }
            _ => VhostRoutes::find(mount.name).map(|routes| routes.build(&context)),
        };
        if let Some(routes) = &routes {
            paths.add(protocol, routes);
        }
        router = try_merge(router, routes.unwrap_or_default(), plan.name, protocol)?;
    }
    let unlimited = Middleware { fence, ..node_middleware(node, listener) };
    let limits = Some(Arc::new(Limits::new(&node.config.http, stats)));
    let middleware = Middleware { limits, ..unlimited.clone() };
    let router = if is_site(listener) {
        middleware.clone().apply(router)
    } else {
        if plan.kind_name == HTTP {
            router = try_merge(router, framegate_web::router(&context_of(ADMIN)), plan.name, "web")?;
        }
        // Refusing these would keep released plugins from starting.
        paths.shadowed().for_each(|warning| tracing::warn!(listener = plan.name, "{warning}"));
        let router = with_fallback(router, listener).method_not_allowed_fallback(not_allowed);
        let own_routes = unlimited.apply(node_routes(node, listener));
        try_merge(middleware.clone().apply(router), own_routes, plan.name, "health")?
    };
    Ok(Routes::new(router, Shortcut::Own(Arc::new(DirectRoutes { routes: direct, middleware }))))
}

/// Answers unknown paths with 404. The exception is a listener that serves only the WebSocket form of a TCP
/// protocol: it upgrades on any path, because the clients of such protocols have different default paths.
fn with_fallback(router: Router, listener: &Listener) -> Router {
    if let [HttpMount { mount, .. }] = listener.plan.mounts()
        && let Serve::WebSocket { path, .. } = mount.serve
        && matches!(mount.default, DefaultListener::Shared(host) if host != HTTP)
    {
        let routes = router.clone();
        return router.fallback(move |request: Request| upgrade_at(path, routes, request));
    }
    router.fallback(not_found)
}

/// Serves a WebSocket request as if it had asked for `path`.
async fn upgrade_at(path: &'static str, routes: Router, mut request: Request) -> Response {
    let uri = request.uri().clone();
    match format!("{path}?{}", uri.query().unwrap_or_default()).parse::<Uri>() {
        Ok(target) if asks_for_websocket(request.headers()) => *request.uri_mut() = target,
        _ => return not_found(uri).await,
    }
    let Ok(response) = routes.oneshot(request).await;
    response
}

/// Builds the routes of one listener on a mirror: its WebSockets, and the mounts that select requests for it.
pub(crate) fn build_mirror_routes(
    node: &Arc<Node>,
    listener: &Listener,
    context: &HttpContext,
    fence: ShardFence,
) -> Result<Routes, FatalError> {
    let Listener { plan, stats } = listener;
    let mut router = Router::new();
    let mut direct = Vec::new();
    for HttpMount { protocol, mount } in plan.mounts() {
        let context = HttpContext { settings: node.settings(protocol, plan.name), ..context.clone() };
        let routes = if matches!(mount.serve, Serve::WebSocket { .. }) {
            let authenticator = Arc::new(CurrentUsers::new(node));
            websocket_router(mount, &HttpContext { authenticator, ..context }, stats.driver())
        } else {
            let authenticator = audited_authenticator(node, listener, protocol);
            let routes = VhostRoutes::find(mount.name).filter(|routes| routes.mirrored().is_some());
            let publishing = HttpContext {
                authenticator: Arc::new(audit_users(node, listener, protocol).without_reports()),
                ..context.clone()
            };
            direct.extend(routes.and_then(|routes| routes.build_direct(&publishing)));
            routes.map(|routes| routes.build(&HttpContext { authenticator, ..context }))
        };
        router = try_merge(router, routes.unwrap_or_default(), plan.name, protocol)?;
    }
    let limits = Some(Arc::new(Limits::new(&node.config.http, stats)));
    let middleware = Middleware { fence: Some(fence), limits, ..node_middleware(node, listener) };
    // Publishes need no fence, because the owner checks that this node's users are current.
    let direct =
        DirectRoutes { routes: direct, middleware: Middleware { fence: None, ..middleware.clone() } };
    let router = middleware.apply(router.fallback(not_found).method_not_allowed_fallback(not_allowed));
    Ok(Routes::new(router, Shortcut::Own(Arc::new(direct))))
}

/// Returns a URL at which a browser on this machine finds the console, if a listener serves it.
pub(crate) fn console_url(node: &Node) -> Option<String> {
    let consoles = node.listeners.iter().filter(|l| l.plan.kind_name == HTTP && !is_site(l));
    let plan = &consoles.min_by_key(|listener| listener.plan.is_additional())?.plan;
    let (_, address) = node.addresses.iter().find(|(name, _)| name == plan.name)?;
    Some(local_url(address.parse().ok()?, plan.tls.is_some()))
}

fn local_url(mut address: SocketAddr, has_tls: bool) -> String {
    // Browsers refuse to open the wildcard address.
    if address.ip().is_unspecified() {
        let loopback =
            if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        address.set_ip(loopback);
    }
    format!("{}://{address}/", if has_tls { "https" } else { "http" })
}

/// Returns the routes that need no shard.
pub(super) fn node_routes(node: &Arc<Node>, listener: &Listener) -> Router {
    if is_site(listener) {
        return Router::new();
    }
    let authenticator = audited_authenticator(node, listener, ADMIN);
    let mut router = health::routes(node);
    // These listeners are meant to be public, even on a server without credentials, whose metrics show every name.
    if !listener.plan.has_own_credentials() && listener.plan.anonymous_user.is_none() {
        router = router.merge(crate::metrics::routes(node, Arc::clone(&authenticator)));
    }
    if listener.plan.kind_name == HTTP {
        router = router.merge(handover::routes(node, authenticator));
    }
    router.method_not_allowed_fallback(not_allowed)
}

/// Returns the middleware of the routes that need no shard, which is the policy alone.
pub(super) fn node_middleware(node: &Node, listener: &Listener) -> Middleware {
    let mounts = listener.plan.mounts().iter();
    let protocols: Vec<_> =
        mounts.map(|mount| (mount.protocol, node.settings(mount.protocol, listener.plan.name))).collect();
    let policy = node.policy.for_listener(&protocols, listener);
    Middleware { fence: None, policy: Arc::new(policy), limits: None }
}

fn is_site(listener: &Listener) -> bool {
    listener.plan.mounts().iter().any(|http| matches!(http.mount.serve, Serve::Site(_)))
}

fn audited_authenticator(node: &Node, listener: &Listener, protocol: &'static str) -> Arc<dyn Authenticator> {
    Arc::new(audit_users(node, listener, protocol))
}

fn audit_users(node: &Node, listener: &Listener, protocol: &'static str) -> AuditedAuthenticator {
    let users: Arc<dyn Authenticator> = node.users.clone();
    let vhost = Name::new(&listener.plan.vhost).unwrap_or_default();
    AuditedAuthenticator::new(&users, &listener.stats, &node.login_log, protocol, vhost)
}

/// Merges two routers, turning axum's panic about overlapping paths into a startup error.
fn try_merge(router: Router, routes: Router, listener: &str, protocol: &str) -> Result<Router, FatalError> {
    catch_unwind(AssertUnwindSafe(|| router.merge(routes))).map_err(|_| {
        FatalError::usage(format!(
            "{listener}: the routes of '{protocol}' overlap with another mount of this listener; pass --listen with \
             a separate address for one of them"
        ))
    })
}

async fn not_found(uri: Uri) -> Response {
    problem(StatusCode::NOT_FOUND, "not_found", &format!("no route matches {}", uri.path()))
}

async fn not_allowed(uri: Uri) -> Response {
    let detail = format!("{} does not support this method; see the Allow header", uri.path());
    problem(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", &detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_url_replaces_a_wildcard_address_and_follows_tls() {
        for (address, has_tls, url) in [
            ("0.0.0.0:8080", false, "http://127.0.0.1:8080/"),
            ("[::]:8443", true, "https://[::1]:8443/"),
            ("127.0.0.2:80", false, "http://127.0.0.2:80/"),
        ] {
            assert_eq!(local_url(address.parse().expect("an address"), has_tls), url);
        }
    }
}
