//! Builds the router of an HTTP listener: the protocols' routes under the limits, the health probes, and the
//! policy around both. The `http` listener also gets the console. A `Serve::Site` serves its own probes.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use framegate_adaptor_api::{HttpContext, Serve, problem, websocket_router};
use framegate_broker::Name;

use super::health::{self, Health};
use super::policy::{AuditedAuthenticator, Policy, limits};
use crate::config::HttpSection;
use crate::exit::FatalError;
use crate::listeners::{HTTP, HttpMount, ListenerStats};

/// The inputs that the routers of all listeners share.
pub(crate) struct RouterInputs {
    /// A template; the vhost and settings are replaced for each mount.
    pub(crate) context: HttpContext,
    /// The configuration section of each protocol.
    pub(crate) settings: BTreeMap<&'static str, Arc<serde_json::Value>>,
    pub(crate) health: Health,
    pub(crate) section: HttpSection,
    /// Rules for proxies and browsers.
    pub(crate) policy: Policy,
}

/// Builds the router of one listener. Fails if two mounts claim the same path.
pub(crate) fn build_router(
    inputs: &RouterInputs,
    listener: &'static str,
    vhost: &Name,
    mounts: &[HttpMount],
    tls: bool,
    stats: &Arc<ListenerStats>,
) -> Result<Router, FatalError> {
    let router = routes(inputs, listener, vhost, mounts, stats)?;
    let settings = mounts.iter().filter_map(|mount| inputs.settings.get(mount.protocol));
    Ok(inputs.policy.apply(router, settings.map(Arc::as_ref), tls, stats))
}

fn routes(
    inputs: &RouterInputs,
    listener: &'static str,
    vhost: &Name,
    mounts: &[HttpMount],
    stats: &Arc<ListenerStats>,
) -> Result<Router, FatalError> {
    let authenticator = Arc::new(AuditedAuthenticator::new(&inputs.context.authenticator, stats));
    let mut router = Router::new();
    let base = HttpContext { vhost: vhost.clone(), authenticator, ..inputs.context.clone() };
    let mut is_site = false;
    for HttpMount { protocol, mount } in mounts {
        let settings = inputs.settings.get(protocol).cloned().unwrap_or_default();
        let context = HttpContext { settings, ..base.clone() };
        let routes = match mount.serve {
            Serve::Http(routes) => routes(&context),
            Serve::Site(routes) => {
                is_site = true;
                routes(&context)
            }
            Serve::WebSocket { .. } => {
                // The session driver reports failed logins itself.
                let authenticator = Arc::clone(&inputs.context.authenticator);
                websocket_router(mount, &HttpContext { authenticator, ..context }, stats.driver())
                    .unwrap_or_default()
            }
            Serve::Stream(_) => continue,
        };
        router = try_merge(router, routes, listener, protocol)?;
    }
    if is_site {
        return Ok(limits::apply(router, &inputs.section, stats));
    }
    if listener == HTTP {
        router = try_merge(router, framegate_web::router(&base), listener, "web")?;
    }
    let router = router.fallback(not_found).method_not_allowed_fallback(not_allowed);
    let router = limits::apply(router, &inputs.section, stats);
    let health = health::routes(inputs.health.clone()).method_not_allowed_fallback(not_allowed);
    try_merge(router, health, listener, "health")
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
