//! The state and counters that a route reports.
//!
//! The *backlog* of a route from a topic is the internal queue that holds its unforwarded events.

use serde::{Deserialize, Serialize};

use super::spec::RouteSpec;

/// Where a route was defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RouteOrigin {
    /// In the configuration.
    Config,
    /// At run time.
    Api,
}

/// What a route is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RouteState {
    /// It forwards messages as they arrive.
    Running,
    /// It cannot forward the next message, and keeps retrying.
    Blocked,
    /// It was deleted, and forwards the rest of its backlog.
    Draining,
    /// It was to run until its source was empty, and has stopped.
    Finished,
}

/// The definition and status of a route. Counters start at zero when the broker starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RouteInfo {
    /// The definition, with its defaults filled in.
    #[serde(flatten)]
    pub spec: RouteSpec,
    /// Where the route was defined.
    pub origin: RouteOrigin,
    /// What the route is doing.
    pub state: RouteState,
    /// Why the next message cannot be forwarded.
    pub error: Option<String>,
    /// Messages added to the target.
    pub forwarded: u64,
    /// Messages that did not match the filter or are in a dead-letter loop, or for which the target exchange
    /// had no binding.
    pub skipped: u64,
    /// Ready and leased messages in the source queue or backlog.
    pub pending: u64,
}

/// Why a route cannot forward its next message.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ForwardError {
    /// A relay's source has failed.
    #[error("source: {0}")]
    Source(String),
    /// A relay's target has failed.
    #[error("target: {0}")]
    Target(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

/// The part of the status that a forwarder updates.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// Messages added to the target.
    pub forwarded: u64,
    /// Messages passed over.
    pub skipped: u64,
    /// Why the next message cannot be forwarded.
    pub error: Option<ForwardError>,
    /// The messages that were last seen in a source outside the route's vhost.
    pub pending: u64,
    /// Whether a relay has yet to bind its queue outside the route's vhost, since it was started.
    pub is_unbound: bool,
    /// Why the backlog of a relay is not bound to its exchange.
    pub(super) bind_error: Option<String>,
    pub(super) is_finished: bool,
}

impl Progress {
    /// Returns why the route is blocked.
    pub(super) fn blocker(&self) -> Option<String> {
        let unbound = || self.is_unbound.then(|| ForwardError::Source("not connected yet".to_owned()));
        let error = self.bind_error.clone().map(ForwardError::Source).or_else(|| self.error.clone());
        error.or_else(unbound).map(|error| error.to_string())
    }
}
