//! Fails the body of an HTTP/2 request that the client has aborted.
//!
//! hyper reports `RST_STREAM` with the code `NO_ERROR` as the regular end of a body. That suits a server's early
//! response, but a route would take the received part of a request for the whole.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Bytes, HttpBody};
use hyper::body::{Frame, Incoming, SizeHint};
use tower::BoxError;

/// A request body that ends without an error only after `END_STREAM`.
pub(super) struct Http2Body(pub(super) Incoming);

impl HttpBody for Http2Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(context));
        if frame.is_none() && !self.0.is_end_stream() {
            return Poll::Ready(Some(Err(BoxError::from("the client aborted the request body"))));
        }
        Poll::Ready(frame.map(|result| result.map_err(BoxError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
