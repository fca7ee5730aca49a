//! Passes each HTTP request to the shard of its vhost, on this node or another, or to the shard's mirror.
//!
//! The shard's router applies the listener's policy and limits, so requests reach it unchanged.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::{Extension, Router};
use framegate_adaptor_api::Serve;
use framegate_adaptor_api::http::Query;
use framegate_adaptor_api::internal::path_vhost;
use framegate_adaptor_api::sharding::VhostRoutes;
use tower::ServiceExt as _;

use super::batched::try_publish;
use super::forward::{Forwarded, Forwarder};
use super::routes::{node_middleware, node_routes};
use super::service::{Routes, Shortcut};
use super::shard_unavailable;
use super::subscribers::{admit_connection, asks_for_websocket, starts_stream};
use crate::listeners::{ConnectionSlot, HTTP};
use crate::mirror;
use crate::node::{Listener, LocalShard, Node, Service};

/// Builds the routes of a listener whose shard can change, or can differ from one request to the next.
pub(crate) fn dispatching_routes(node: &Arc<Node>, listener: &Arc<Listener>) -> Routes {
    let dispatcher = Dispatcher { node: Arc::clone(node), listener: Arc::clone(listener) };
    Routes::new(dispatching_router(node, listener), Shortcut::Dispatched(Arc::new(dispatcher)))
}

/// Selects the shard whose direct routes may serve a request.
pub(super) struct Dispatcher {
    node: Arc<Node>,
    listener: Arc<Listener>,
}

impl Dispatcher {
    /// Returns the request's shard and the listener's name, or `None` if the request needs the router: to wait,
    /// to be forwarded, or to get the CORS headers of a refusal.
    pub(super) fn local_shard(&self, request: &Request) -> Option<(Arc<LocalShard>, &'static str)> {
        let Self { node, listener } = self;
        if request.headers().contains_key(header::ORIGIN) || node.check_directory().is_err() {
            return None;
        }
        Some((node.shards.serving(select_shard(node, listener, request.uri()))?, listener.plan.name))
    }
}

fn dispatching_router(node: &Arc<Node>, listener: &Arc<Listener>) -> Router {
    let own_routes = node_routes(node, listener).layer(from_fn_with_state(Arc::clone(node), update_users));
    let own_routes = node_middleware(node, listener).apply(own_routes);
    let refuse = |Extension(Unavailable(reason))| async move { shard_unavailable(&reason) };
    let refusals = node_middleware(node, listener).apply(Router::new().fallback(refuse));
    let node = Arc::clone(node);
    let listener = Arc::clone(listener);
    own_routes.fallback(move |request: Request| async move {
        // A page can read the refusal only if the policy adds its CORS headers.
        let head = request.headers().contains_key(header::ORIGIN).then(|| copy_head(&request));
        match (dispatch(&node, &listener, request).await, head) {
            (Ok(response), _) => response,
            (Err(reason), None) => shard_unavailable(&reason),
            (Err(reason), Some(mut head)) => {
                head.extensions_mut().insert(Unavailable(reason));
                let Ok(response) = refusals.oneshot(head).await;
                response
            }
        }
    })
}

/// The reason why a request reached no shard.
#[derive(Clone)]
struct Unavailable(String);

/// Copies what the policy reads.
fn copy_head(request: &Request) -> Request {
    let mut head = Request::default();
    *head.uri_mut() = request.uri().clone();
    *head.headers_mut() = request.headers().clone();
    if let Some(peer) = request.extensions().get::<ConnectInfo<SocketAddr>>() {
        head.extensions_mut().insert(*peer);
    }
    head
}

/// Updates the directory before an admin route that this node authorizes itself. A change of users waits only
/// for the owners of shards, so a standby may not know of it yet.
async fn update_users(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    if request.uri().path().starts_with("/admin/") && !node.update_directory(node.owner_timeout()).await {
        return shard_unavailable("shard 0 is unavailable: this node cannot read the current users");
    }
    next.run(request).await
}

async fn dispatch(node: &Arc<Node>, listener: &Listener, mut request: Request) -> Result<Response, String> {
    node.wait_for_directory().await?;
    let index = select_shard(node, listener, request.uri());
    let name = listener.plan.name;
    let forwarder = request.extensions_mut().remove::<Arc<Forwarder>>();
    let slot = request.extensions().get::<Arc<ConnectionSlot>>().cloned();
    if asks_for_websocket(request.headers())
        && let Err(refusal) = admit_connection(slot.as_deref())
    {
        return Ok(refusal.respond(&listener.stats));
    }
    if forwarder.is_some() && node.shards.serving(index).is_none() {
        request = match Box::pin(try_publish(node, listener, index, request)).await {
            ControlFlow::Break(result) => return result,
            ControlFlow::Continue(request) => request,
        };
        let method = request.method().clone();
        let uri = request.uri().clone();
        let mirror = Box::pin(mirror::select(node, listener, index, (&method, &uri))).await?;
        if let Some(router) = mirror.and_then(|mirror| Some(mirror.routes(name)?.router().clone())) {
            let Ok(response) = router.oneshot(request).await;
            return Ok(response);
        }
    }
    let (shard, request) = match (node.shards.serving(index), forwarder) {
        (Some(shard), _) => (shard, request),
        (None, Some(forwarder)) => match Box::pin(forwarder.send(node, name, index, request)).await? {
            // The owner has applied its own limits, but the subscriber also occupies a connection here.
            Forwarded::Response(response) if starts_stream(&response) => {
                return Ok(match admit_connection(slot.as_deref()) {
                    Ok(()) => response,
                    Err(refusal) => refusal.replace(&response, &listener.stats),
                });
            }
            Forwarded::Response(response) => return Ok(response),
            Forwarded::Local(shard, request) => (shard, request),
        },
        (None, None) => return Err(format!("shard {index} is not on this node")),
    };
    let Some(Service::Http(routes)) = shard.service(name) else {
        return Err(format!("shard {index} does not serve the listener {name}"));
    };
    let response = shard.track(pin!(routes.router().clone().oneshot(request))).await;
    response.map(|Ok(response)| response).ok_or_else(|| shard_moved(index))
}

pub(super) fn shard_moved(index: u16) -> String {
    format!("shard {index} moved; the request may have taken effect")
}

/// Returns the shard that the request's path or `vhost` parameter selects, or else that of the listener's
/// vhost.
fn select_shard(node: &Node, listener: &Listener, uri: &Uri) -> u16 {
    let config = &node.config;
    let path = uri.path();
    if config.shards == 1 {
        return 0;
    }
    if let Some(index) = shard_in_path(listener, path).filter(|index| *index < config.shards) {
        return index;
    }
    let mut mounts = listener.plan.mounts().iter();
    if let Some(vhost) = mounts.find_map(|http| VhostRoutes::find(http.mount.name)?.vhost_in_path(path)) {
        return config.shard_of(&vhost);
    }
    for http in listener.plan.mounts() {
        let reloaded = node.reloads.section(http.protocol);
        if let Some(settings) = reloaded.as_deref().or(config.protocols.get(http.protocol))
            && let Some(vhost) = path_vhost(http.protocol, settings, path)
        {
            return config.shard_of(vhost);
        }
    }
    let query = Query::parse(uri.query());
    let selected = query.get("vhost").filter(|_| takes_vhost(listener, path));
    config.shard_of(selected.unwrap_or(&listener.plan.vhost))
}

/// Returns `n` for a path under `/admin/v1/shards/{n}/`.
fn shard_in_path(listener: &Listener, path: &str) -> Option<u16> {
    let rest = path.strip_prefix("/admin/v1/shards/").filter(|_| listener.plan.kind_name == HTTP)?;
    rest.split_once('/')?.0.parse().ok()
}

/// Returns whether the route at `path` honours the `vhost` parameter. The others use the listener's vhost.
fn takes_vhost(listener: &Listener, path: &str) -> bool {
    let is_admin =
        listener.plan.kind_name == HTTP && path.starts_with("/admin/v1/") && path != "/admin/v1/views";
    is_admin
        || listener.plan.mounts().iter().any(|http| match http.mount.serve {
            Serve::WebSocket { path: endpoint, .. } => path == endpoint,
            _ => VhostRoutes::find(http.mount.name).is_some_and(|routes| routes.matches(path)),
        })
}
