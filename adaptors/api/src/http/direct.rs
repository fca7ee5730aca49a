//! Routes that the server calls without its router, because their requests are frequent and cheap.

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use futures_util::future::BoxFuture;

/// A shortcut to some routes of a mount, registered with
/// [`VhostRoutes::with_direct`](crate::sharding::VhostRoutes::with_direct).
///
/// The listener's policy, request limits and login checks apply as to any route. The request lacks the
/// extensions that describe its connection and hosts, so the route must not be a long poll, a stream or an
/// upgrade. The mount's router must serve the same requests, because the server may use either.
pub trait DirectRoute: Send + Sync {
    /// Returns whether this route serves a request. It is called for every request of the listener.
    fn matches(&self, method: &Method, path: &str) -> bool;

    /// Responds to a request that [`matches`](Self::matches). Log in inside the future, because the server's checks of
    /// a login apply only there.
    fn serve(&self, request: Request) -> BoxFuture<'_, Response>;
}
