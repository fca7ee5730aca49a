//! Tells the server that a request is a long poll, which it cancels and limits unlike other requests.

use std::sync::Arc;

use axum::http::Extensions;
use framegate_broker::BrokerError;

tokio::task_local! {
    static LIMIT: Arc<dyn LongPollLimit>;
}

/// The server's decision whether the current request may become a long poll.
pub trait LongPollLimit: Send + Sync {
    /// Counts the request as a long poll from now on.
    ///
    /// # Errors
    /// `Limit` if there is no room for it.
    fn admit(&self) -> Result<(), BrokerError>;
}

/// Runs a request handler, and asks `limit` if the handler [tracks](crate::connections::HttpPeer::track) a long
/// poll.
pub fn with_long_poll_limit<F: Future>(
    limit: Arc<dyn LongPollLimit>,
    handler: F,
) -> impl Future<Output = F::Output> {
    LIMIT.scope(limit, handler)
}

pub(crate) fn admit_long_poll() -> Result<(), BrokerError> {
    LIMIT.try_with(|limit| limit.admit()).unwrap_or(Ok(()))
}

/// Request extension of HTTP/1 connections.
///
/// A closed connection looks the same as a half-closed one, so by default the server finishes a request after
/// end of input. A route that waits for messages must call [`LongPoll::begin`], or it would consume messages
/// on behalf of a client that has disconnected.
#[derive(Clone)]
pub struct LongPoll(Arc<dyn Fn() + Send + Sync>);

impl LongPoll {
    /// Creates the extension. The server's `on_begin` makes end of input cancel the current request.
    pub fn new(on_begin: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(on_begin))
    }

    /// Marks the request as a long poll: its future is dropped at end of input.
    pub fn begin(extensions: &Extensions) {
        if let Some(Self(on_begin)) = extensions.get() {
            on_begin();
        }
    }
}
