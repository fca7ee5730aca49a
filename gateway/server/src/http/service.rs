//! Passes the requests of one connection to a direct route, or else to the router.
//!
//! axum's router allocates and copies for each request, so frequent requests such as publishes bypass it. Both
//! paths pass through `middleware`.

use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::header::UPGRADE;
use axum::response::Response;
use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::http::{DirectRoute, LongPoll};
use framegate_adaptor_api::internal::EventSourceRequest;
use tower::ServiceExt as _;

use super::dispatch::{Dispatcher, shard_moved};
use super::forward::Forwarder;
use super::half_close::HalfClose;
use super::middleware::{Handler, Middleware, SpareTimer};
use super::shard_unavailable;
use crate::listeners::ConnectionSlot;
use crate::node::{LocalShard, Service};

/// The routes of one listener. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Routes {
    router: Router,
    shortcut: Option<Shortcut>,
}

/// Where a listener finds its direct routes.
#[derive(Clone)]
pub(super) enum Shortcut {
    Own(Arc<DirectRoutes>),
    /// On the shard of each request.
    Dispatched(Arc<Dispatcher>),
}

/// The direct routes of one listener on one shard, with the middleware of its router.
pub(super) struct DirectRoutes {
    pub(super) routes: Vec<Box<dyn DirectRoute>>,
    pub(super) middleware: Middleware,
}

impl Routes {
    pub(super) fn new(router: Router, shortcut: Shortcut) -> Self {
        Self { router, shortcut: Some(shortcut) }
    }

    /// Returns the router, which serves every request.
    pub(crate) fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the same direct routes with another router.
    pub(crate) fn with_router(&self, router: Router) -> Self {
        Self { router, shortcut: self.shortcut.clone() }
    }

    pub(super) fn find_direct(&self, request: &Request) -> Option<(&Middleware, &dyn DirectRoute)> {
        let Some(Shortcut::Own(direct)) = &self.shortcut else { return None };
        let route =
            direct.routes.iter().find(|route| route.matches(request.method(), request.uri().path()))?;
        // A request that asks for an upgrade counts as a subscriber.
        (!request.headers().contains_key(UPGRADE)).then_some((&direct.middleware, &**route))
    }

    /// Returns the local shard that a dispatcher selects, and the name of the listener.
    fn find_shard(&self, request: &Request) -> Option<(Arc<LocalShard>, &'static str)> {
        let Some(Shortcut::Dispatched(dispatcher)) = &self.shortcut else { return None };
        dispatcher.local_shard(request)
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Self { router, shortcut: None }
    }
}

/// What the requests of one connection share.
pub(super) struct ConnectionService {
    routes: Routes,
    endpoint: Endpoint,
    slot: Arc<ConnectionSlot>,
    /// `None` for HTTP/2.
    long_poll: Option<LongPoll>,
    forwarder: Option<Arc<Forwarder>>,
    timer: SpareTimer,
}

impl ConnectionService {
    /// `half_close` is `None` for HTTP/2. A connection that `forwards` may reach the shards of other nodes.
    pub(super) fn new(
        routes: Routes,
        endpoint: Endpoint,
        slot: Arc<ConnectionSlot>,
        half_close: Option<&HalfClose>,
        forwards: bool,
    ) -> Self {
        let long_poll = half_close.cloned().map(|half_close| LongPoll::for_input(Arc::new(half_close)));
        let forwarder = forwards.then(|| Arc::new(Forwarder::new(endpoint.peer, half_close.cloned())));
        Self { routes, endpoint, slot, long_poll, forwarder, timer: SpareTimer::default() }
    }

    pub(super) async fn respond(&self, mut request: Request) -> Response {
        let shard = self.routes.find_shard(&request);
        let routes = match shard.as_ref().and_then(|(shard, listener)| shard.service(listener)) {
            Some(Service::Http(routes)) => routes,
            _ => &self.routes,
        };
        let Some((middleware, route)) = routes.find_direct(&request) else {
            // A long poll or a forwarded request must not keep a shard that has moved in memory.
            drop(shard);
            self.add_extensions(&mut request);
            let source = EventSourceRequest::of(&request);
            let Ok(response) = self.routes.router.clone().oneshot(request).await;
            // Every refusal passes here, whether a limit, a route or another node has caused it.
            return match source {
                Some(source) => Box::pin(source.retry_if_refused(response)).await,
                None => response,
            };
        };
        let handler = Handler::Direct(route, &self.timer);
        let response = pin!(middleware.run(request, Some(self.endpoint.peer), handler));
        let Some((shard, _)) = &shard else { return response.await };
        shard.track(response).await.unwrap_or_else(|| shard_unavailable(&shard_moved(shard.index())))
    }

    /// Adds the extensions that routes rely on.
    fn add_extensions(&self, request: &mut Request) {
        let extensions = request.extensions_mut();
        extensions.insert(ConnectInfo(self.endpoint.peer));
        extensions.insert(self.endpoint);
        extensions.insert(Arc::clone(&self.slot));
        if let Some(long_poll) = &self.long_poll {
            extensions.insert(long_poll.clone());
        }
        if let Some(forwarder) = &self.forwarder {
            extensions.insert(Arc::clone(forwarder));
        }
    }
}
