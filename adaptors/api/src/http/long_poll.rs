//! Tells the server that a request is a long poll, which it cancels and limits unlike other requests.

use std::sync::Arc;

use axum::http::Extensions;
use framegate_broker::BrokerError;
use futures_util::future::BoxFuture;

use crate::ServerState;
use crate::connections::{Connections, Endpoint};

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

/// The server's view of the end of an HTTP/1 connection's input.
pub trait EndOfInput: Send + Sync {
    /// Makes the end of input cancel the current request.
    fn cancel_request(&self);
    /// Returns whether the input has ended.
    fn has_arrived(&self) -> bool;
}

struct OnBegin<F>(F);

impl<F: Fn() + Send + Sync> EndOfInput for OnBegin<F> {
    fn cancel_request(&self) {
        (self.0)();
    }

    fn has_arrived(&self) -> bool {
        false
    }
}

/// Request extension of HTTP/1 connections.
///
/// A closed connection looks the same as a half-closed one, so by default the server finishes a request after
/// end of input. A route that waits for messages must call [`LongPoll::begin`], or it would consume messages
/// on behalf of a client that has disconnected.
#[derive(Clone)]
pub struct LongPoll(Arc<dyn EndOfInput>);

impl LongPoll {
    /// Creates the extension. The server's `on_begin` makes end of input cancel the current request.
    pub fn new(on_begin: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(OnBegin(on_begin)))
    }

    /// Creates the extension for a server that also reports an end of input that has already arrived.
    #[must_use]
    pub fn for_input(input: Arc<dyn EndOfInput>) -> Self {
        Self(input)
    }

    /// Cancels the request, and never completes, if its client has given up during a stall. A route that does not
    /// wait for messages awaits this before it removes any for its response.
    #[must_use]
    pub fn cancel_if_abandoned(extensions: &Extensions, state: &ServerState) -> BoxFuture<'static, ()> {
        let link = extensions.get::<Endpoint>().and_then(|endpoint| endpoint.link);
        if state.get::<Connections>().has_stalled(link) {
            Self::cancel_if_ended(extensions, state)
        } else {
            Box::pin(std::future::ready(()))
        }
    }

    /// Cancels the request, and never completes, if its client's input has already ended. A long poll or an event
    /// stream awaits this first, because that end would cancel it after it has taken the available messages.
    #[must_use]
    pub fn cancel_if_ended(extensions: &Extensions, state: &ServerState) -> BoxFuture<'static, ()> {
        let input = extensions.get().map(|Self(input)| Arc::clone(input));
        let forwarded = extensions.get::<Endpoint>().filter(|endpoint| endpoint.link.is_some());
        let forwarded = forwarded.map(|endpoint| (*endpoint, state.get::<Connections>()));
        let answered = forwarded.as_ref().and_then(|(endpoint, connections)| connections.ask_node(endpoint));
        Box::pin(async move {
            if let Some(answered) = answered {
                answered.await;
            }
            // The server looks for the end of input, or for the reset of an HTTP/2 stream, between two polls.
            tokio::task::yield_now().await;
            if input.as_ref().is_some_and(|input| input.has_arrived())
                || forwarded.is_some_and(|(endpoint, connections)| connections.is_link_ending(&endpoint))
            {
                if let Some(input) = input {
                    input.cancel_request();
                }
                std::future::pending::<()>().await;
            }
        })
    }

    /// Marks the request as a long poll: its future is dropped at end of input.
    pub fn begin(extensions: &Extensions) {
        if let Some(Self(input)) = extensions.get() {
            input.cancel_request();
        }
    }
}
