//! A request body that can be read a second time.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes, HttpBody};
use framegate_broker::lock::LockExt as _;
use hyper::body::{Frame, SizeHint};

/// Keeps a copy of what is read. Clones refer to the same body.
#[derive(Clone)]
pub(super) struct RecordedBody(Arc<Mutex<Recording>>);

struct Recording {
    body: Body,
    /// The announced length. `None` after an error, with which a client can abort even a complete body.
    length: Option<u64>,
    /// `None` until the body is polled.
    copy: Option<Vec<u8>>,
}

impl RecordedBody {
    pub(super) fn new(body: Body) -> Self {
        Self(Arc::new(Mutex::new(Recording { length: body.size_hint().exact(), body, copy: None })))
    }

    /// Returns the whole body, or `None` if reading has stopped before its end, as when the client stalls.
    pub(super) fn rewind(self) -> Option<Body> {
        let mut recording = self.0.locked();
        match recording.copy.take() {
            None => Some(mem::take(&mut recording.body)),
            Some(copy) => (recording.length == Some(copy.len() as u64)).then(|| Body::from(copy)),
        }
    }
}

impl HttpBody for RecordedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Recording { body, length, copy } = &mut *self.0.locked();
        let copy = copy.get_or_insert_default();
        let frame = ready!(Pin::new(body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            copy.extend_from_slice(data);
        }
        if matches!(frame, Some(Err(_))) {
            *length = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.locked().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.locked().body.size_hint()
    }
}
