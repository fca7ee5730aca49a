//! The body of a command's response.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

/// Maximum size of an HTTP body frame. The connection copies each frame into its write buffer, so a large
/// shared reply is split.
const FRAME_BYTES_MAX: usize = 64 * 1024;

pub(crate) struct ReplyBody {
    unsent: Bytes,
}

impl ReplyBody {
    pub(crate) fn new(reply: Bytes) -> Self {
        Self { unsent: reply }
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let len = self.unsent.len().min(FRAME_BYTES_MAX);
        Poll::Ready((len > 0).then(|| Ok(Frame::data(self.unsent.split_to(len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.unsent.len() as u64)
    }
}
