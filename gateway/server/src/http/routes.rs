//! Assembles the router of one HTTP listener: its mounts (plus the console and admin API on `http`) under the limits,
//! the probes, and the policy around both. A site serves its own probes.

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
use crate::exit::Ending;
use crate::listeners::{HTTP, HttpMount, ListenerStats};

/// What the routes of all listeners have in common.
pub(crate) struct Assembly {
    /// Made once; vhost and settings are replaced for each mount.
    pub(crate) context: HttpContext,
    /// Sections of the protocols.
    pub(crate) settings: BTreeMap<&'static str, Arc<serde_json::Value>>,
    /// The probes.
    pub(crate) health: Health,
    /// Limits.
    pub(crate) section: HttpSection,
    /// Rules for proxies and browsers.
    pub(crate) policy: Policy,
}

/// The routes of one listener.
///
/// # Errors
/// Two mounts that claim one path.
pub(crate) fn assemble(
    assembly: &Assembly,
    listener: &'static str,
    vhost: &Name,
    mounts: &[HttpMount],
    tls: bool,
    stats: &Arc<ListenerStats>,
) -> Result<Router, Ending> {
    let router = routes(assembly, listener, vhost, mounts, stats)?;
    let settings = mounts.iter().filter_map(|mount| assembly.settings.get(mount.protocol));
    Ok(assembly.policy.apply(router, settings.map(Arc::as_ref), tls, stats))
}

fn routes(
    assembly: &Assembly,
    listener: &'static str,
    vhost: &Name,
    mounts: &[HttpMount],
    stats: &Arc<ListenerStats>,
) -> Result<Router, Ending> {
    let authenticator = Arc::new(AuditedAuthenticator::new(&assembly.context.authenticator, stats));
    let mut router = Router::new();
    let base = HttpContext { vhost: vhost.clone(), authenticator, ..assembly.context.clone() };
    let mut is_site = false;
    for HttpMount { protocol, mount } in mounts {
        let settings = assembly.settings.get(protocol).cloned().unwrap_or_default();
        let context = HttpContext { settings, ..base.clone() };
        let routes = match mount.serve {
            Serve::Http(routes) => routes(&context),
            Serve::Site(routes) => {
                is_site = true;
                routes(&context)
            }
            Serve::WebSocket { .. } => {
                // The session driver reports failed logins itself.
                let authenticator = Arc::clone(&assembly.context.authenticator);
                websocket_router(mount, &HttpContext { authenticator, ..context }, stats.driver())
                    .unwrap_or_default()
            }
            Serve::Stream(_) => continue,
        };
        router = merged(router, routes, listener, protocol)?;
    }
    if is_site {
        return Ok(limits::apply(router, &assembly.section, stats));
    }
    if listener == HTTP {
        router = merged(router, framegate_web::router(&base), listener, "web")?;
    }
    let router = router.fallback(not_found).method_not_allowed_fallback(not_allowed);
    let router = limits::apply(router, &assembly.section, stats);
    let health = health::routes(assembly.health.clone()).method_not_allowed_fallback(not_allowed);
    merged(router, health, listener, "health")
}

/// axum's merge panics when two routers have a path in common; that is a start that failed, with its reason.
fn merged(router: Router, routes: Router, listener: &str, of: &str) -> Result<Router, Ending> {
    catch_unwind(AssertUnwindSafe(|| router.merge(routes))).map_err(|_| {
        Ending::usage(format!(
            "{listener}: the routes of '{of}' claim a path that another mount of this listener has; pass --listen with \
             an address of its own for one of them"
        ))
    })
}

async fn not_found(uri: Uri) -> Response {
    problem(StatusCode::NOT_FOUND, "not_found", &format!("there is nothing at {}", uri.path()))
}

async fn not_allowed(uri: Uri) -> Response {
    let detail = format!("{} does not take this method; see the header Allow", uri.path());
    problem(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", &detail)
}
