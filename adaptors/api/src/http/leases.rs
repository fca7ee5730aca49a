//! Returns the messages that a request has leased if they do not reach its client.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use framegate_broker::{Broker, Token};
use http_body::{Frame, SizeHint};

/// The leases of a response. Dropping this requeues their messages, unless the response is being sent.
pub(super) struct ResponseLeases {
    broker: Broker,
    pub(super) tokens: Vec<Token>,
    is_sent: bool,
}

impl ResponseLeases {
    pub(super) fn new(broker: Broker) -> Self {
        Self { broker, tokens: Vec::new(), is_sent: false }
    }

    /// Moves the leases into a successful response, which the server may still discard or abort.
    pub(super) fn attach(self, response: Response) -> Response {
        if !response.status().is_success() {
            return response;
        }
        response.map(|body| Body::new(LeasedBody { body, leases: self }))
    }

    fn requeue(&mut self) {
        self.broker.return_unsent(mem::take(&mut self.tokens));
    }
}

impl Drop for ResponseLeases {
    fn drop(&mut self) {
        if !self.is_sent {
            self.requeue();
        }
    }
}

/// A body that requeues its messages if it fails or is never read. If the client stops reading, the leases expire
/// and count as failed deliveries, because a message may be the cause.
struct LeasedBody {
    body: Body,
    leases: ResponseLeases,
}

impl HttpBody for LeasedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        match polled {
            Poll::Ready(Some(Err(_))) => self.leases.requeue(),
            Poll::Ready(_) => self.leases.is_sent = true,
            Poll::Pending => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
