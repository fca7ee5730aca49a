//! Support for clients that select a vhost on another shard than their listener's.
//!
//! A stream protocol whose login names a vhost implements
//! [`Session::may_select_vhost`](crate::Session::may_select_vhost). The server then runs the session where the client
//! connected until it has named its vhost, and replays its input to a new session on the shard of that vhost.
//!
//! HTTP routes that take a `vhost` query parameter declare [`VhostRoutes`]. A WebSocket mount runs on
//! the shard that this parameter selects, unless its protocol has a [`path_vhost`](crate::Protocol::path_vhost).

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, Uri};
use tokio::sync::watch;

use crate::http::DirectRoute;
use crate::http::client::HttpContext;
use crate::plugin::mirror_channel::MirrorChannel;
use crate::plugin::table;

tokio::task_local! {
    static CLIENT_STOPPING: watch::Receiver<bool>;
}

/// Runs the request of a client that another node forwards. `stopping` is also set when that node stops.
pub fn with_client_stopping<F: Future>(
    stopping: watch::Receiver<bool>,
    request: F,
) -> impl Future<Output = F::Output> {
    CLIENT_STOPPING.scope(stopping, request)
}

/// Returns the signal at which the stream or WebSocket of the current request must close. Call it in the
/// request handler, with [`HttpContext::stopping`], which applies unless another node forwards the client.
#[must_use]
pub fn client_stopping(stopping: &watch::Receiver<bool>) -> watch::Receiver<bool> {
    CLIENT_STOPPING.try_with(Clone::clone).unwrap_or_else(|_| stopping.clone())
}

/// The routes of an HTTP mount that act on the vhost in the `vhost` query parameter. Pass them to
/// [`Protocol::vhost_routes`](crate::Protocol::vhost_routes).
pub struct VhostRoutes {
    mount: &'static str,
    matches: fn(&str) -> bool,
    build: fn(&HttpContext) -> Router,
    vhost_in_path: fn(&str) -> Option<String>,
    direct: Option<BuildDirect>,
    is_mirrored: Option<fn(&Method, &Uri) -> bool>,
    is_batched: Option<fn(&Request) -> bool>,
    channel: Option<&'static MirrorChannel>,
}

type BuildDirect = fn(&HttpContext) -> Box<dyn DirectRoute>;

impl VhostRoutes {
    /// Creates the descriptor. `matches` recognizes the paths of the routes that `build` returns.
    ///
    /// `build` runs on shards that lack [`HttpContext::vhost`], so it must start no task for that vhost.
    #[must_use]
    pub const fn new(
        mount: &'static str,
        matches: fn(&str) -> bool,
        build: fn(&HttpContext) -> Router,
    ) -> Self {
        Self {
            mount,
            matches,
            build,
            vhost_in_path: |_| None,
            direct: None,
            is_mirrored: None,
            is_batched: None,
            channel: None,
        }
    }

    /// Declares that paths may name their vhost. `select` takes an encoded path, and returns the decoded vhost.
    #[must_use]
    pub const fn with_vhost_in_path(self, select: fn(&str) -> Option<String>) -> Self {
        Self { vhost_in_path: select, ..self }
    }

    /// Returns the vhost that `path` names.
    #[must_use]
    pub fn vhost_in_path(&self, path: &str) -> Option<String> {
        (self.vhost_in_path)(path)
    }

    /// Adds a shortcut to some of these routes. Like `build`, `direct` runs on every shard.
    #[must_use]
    pub const fn with_direct(self, direct: BuildDirect) -> Self {
        Self { direct: Some(direct), ..self }
    }

    /// Returns the descriptor of a mount, if it has one.
    #[must_use]
    pub fn find(mount: &str) -> Option<&'static Self> {
        table::active().flat_map(|protocol| protocol.vhost_routes).find(|routes| routes.mount == mount)
    }

    /// Returns whether `path` belongs to these routes.
    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        (self.matches)(path)
    }

    /// Builds the routes.
    pub fn build(&self, context: &HttpContext) -> Router {
        (self.build)(context)
    }

    /// Builds the shortcut, if there is one.
    #[must_use]
    pub fn build_direct(&self, context: &HttpContext) -> Option<Box<dyn DirectRoute>> {
        self.direct.map(|build| build(context))
    }
}

/// For the server and the bundled protocols. These methods may change in any release.
#[doc(hidden)]
impl VhostRoutes {
    /// Selects the requests that a node serves itself instead of forwarding them to the shard's owner. Their
    /// broker has no data, and only passes topic subscriptions and connections on to the owner.
    #[must_use]
    pub const fn with_mirrored(self, is_mirrored: fn(&Method, &Uri) -> bool) -> Self {
        Self { is_mirrored: Some(is_mirrored), ..self }
    }

    /// Returns the selection of [`with_mirrored`](Self::with_mirrored).
    #[must_use]
    pub fn mirrored(&self) -> Option<fn(&Method, &Uri) -> bool> {
        self.is_mirrored
    }

    /// Adds a channel to the owner, without which the [mirrored](Self::with_mirrored) requests are forwarded.
    #[must_use]
    pub const fn with_channel(self, channel: &'static MirrorChannel) -> Self {
        Self { channel: Some(channel), ..self }
    }

    /// Returns the channel of [`with_channel`](Self::with_channel).
    #[must_use]
    pub fn channel(&self) -> Option<&'static MirrorChannel> {
        self.channel
    }

    /// Selects the requests to the [shortcut](Self::with_direct) that a node parses itself, and passes to the
    /// shard's owner in batches. Their only effect must be one call to the broker, which publishes.
    #[must_use]
    pub const fn with_batched(self, is_batched: fn(&Request) -> bool) -> Self {
        Self { is_batched: Some(is_batched), ..self }
    }

    /// Returns whether [`with_batched`](Self::with_batched) selects a request.
    #[must_use]
    pub fn is_batched(&self, request: &Request) -> bool {
        self.is_batched.is_some_and(|is_batched| is_batched(request))
    }
}
