//! What happens around every route, in this order: the shard's fence, the listener's policy, its limits and the
//! watch on the login. Requests pass the same function, whether the router or a direct route serves them.

use std::future::ready;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use framegate_adaptor_api::http::DirectRoute;
use framegate_broker::lock::LockExt as _;
use futures_util::FutureExt as _;
use futures_util::future::Either;
use tokio::time::{Instant, Sleep, sleep_until};

use super::fence::ShardFence;
use super::policy::ListenerPolicy;
use super::policy::limits::Limits;

/// The route that serves a request.
pub(super) enum Handler<'a> {
    Routed(Next),
    Direct(&'a dyn DirectRoute, &'a SpareTimer),
}

#[derive(Clone)]
pub(super) struct Middleware {
    pub(super) fence: Option<ShardFence>,
    pub(super) policy: Arc<ListenerPolicy>,
    /// `None` for the routes that must answer while the listener is overloaded.
    pub(super) limits: Option<Arc<Limits>>,
}

impl Middleware {
    /// Wraps every route of `router`, and its fallback.
    pub(super) fn apply(self, router: Router) -> Router {
        let has_limits = self.limits.is_some();
        let layer = from_fn_with_state(Arc::new(self), routed);
        // Each call of `Router::layer` adds a boxed service that every request clones, so there is only one.
        if has_limits { router.layer((layer, DefaultBodyLimit::disable())) } else { router.layer(layer) }
    }

    /// Serves a request from the socket address `peer`.
    pub(super) async fn run(
        &self,
        mut request: Request,
        peer: Option<SocketAddr>,
        handler: Handler<'_>,
    ) -> Response {
        if let Some(fence) = &self.fence
            && let Some(refusal) = fence.refusal().await
        {
            // A page can read the refusal only if the policy adds its CORS headers.
            return match self.policy.admit(&mut request, peer, false) {
                Ok(admitted) => Box::pin(self.policy.respond(admitted, ready(refusal))).await,
                Err(_) => refusal,
            };
        }
        let response = match self.policy.admit(&mut request, peer, matches!(handler, Handler::Routed(_))) {
            Ok(admitted) => {
                // Pinned here, because a future that is passed by value takes up space in each one around it.
                let route = pin!(match (&self.limits, handler) {
                    (Some(limits), handler) => Either::Left(limits.enforce(request, handler)),
                    (None, Handler::Routed(next)) => Either::Right(next.run(request).boxed()),
                    (None, Handler::Direct(route, _)) => Either::Right(route.serve(request)),
                });
                self.policy.respond(admitted, route).await
            }
            Err(refusal) => *refusal,
        };
        match &self.fence {
            Some(fence) => fence.release(response).await,
            None => response,
        }
    }
}

async fn routed(State(middleware): State<Arc<Middleware>>, request: Request, next: Next) -> Response {
    let peer = request.extensions().get().map(|ConnectInfo(peer)| *peer);
    middleware.run(request, peer, Handler::Routed(next)).await
}

/// The timer of a connection's previous request. Postponing it needs no lock on the runtime's timers, unlike
/// starting and cancelling one.
#[derive(Default)]
pub(super) struct SpareTimer(Mutex<Option<Pin<Box<Sleep>>>>);

impl SpareTimer {
    pub(super) fn take(&self, deadline: Instant) -> Pin<Box<Sleep>> {
        let spare = self.0.locked().take();
        let Some(mut timer) = spare else { return Box::pin(sleep_until(deadline)) };
        timer.as_mut().reset(deadline);
        timer
    }

    pub(super) fn put(&self, timer: Pin<Box<Sleep>>) {
        *self.0.locked() = Some(timer);
    }
}
