//! A response body for long polls. The headers are sent first, so the request timeout does not end the wait.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};

/// A body produced by a future, which is dropped if the client disconnects.
pub(crate) struct Late {
    /// `None` after the body has been yielded.
    answer: Option<Pin<Box<dyn Future<Output = Bytes> + Send>>>,
}

impl Late {
    pub(crate) fn new(answer: impl Future<Output = Bytes> + Send + 'static) -> Self {
        Self { answer: Some(Box::pin(answer)) }
    }
}

impl Body for Late {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(answer) = &mut self.answer else { return Poll::Ready(None) };
        let bytes = ready!(answer.as_mut().poll(context));
        self.answer = None;
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.answer.is_none()
    }
}
