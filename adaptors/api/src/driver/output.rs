//! Queues the output of a byte stream and writes it with vectored writes.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use tokio::io::AsyncWrite;

use super::limits::SLICES_MAX;
use super::transport::Written;
use crate::session::outbound::Chunk;
use crate::session::spare::recycle_chunks;

#[derive(Debug, Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// Whether the stream still buffers data that it has accepted, as TLS may.
    unflushed: bool,
}

impl Output {
    pub(super) fn push(&mut self, mut chunks: Vec<Chunk>) {
        // An idle connection keeps the queue, and most write one chunk at a time.
        self.chunks.reserve_exact(usize::from(self.chunks.is_empty()));
        for chunk in chunks.drain(..) {
            if let Chunk::Bytes(bytes) = chunk {
                self.bytes += bytes.len();
                self.chunks.push_back(bytes);
            }
        }
        recycle_chunks(chunks);
    }

    /// Returns the unwritten bytes, and at least 1 until the stream is flushed.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.max(self.unflushed.into())
    }

    /// Writes until the queue is empty or the stream would block.
    pub(super) fn poll_write(&mut self, io: &mut (impl AsyncWrite + Unpin), cx: &mut Context<'_>) -> Written {
        let mut written = 0;
        while self.bytes > 0 {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let mut count = 0;
            for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
                *slice = IoSlice::new(chunk);
                count += 1;
            }
            let result = Pin::new(&mut *io).poll_write_vectored(cx, slices.get(..count).unwrap_or_default());
            match result {
                Poll::Ready(Ok(0)) => {
                    let zero = io::Error::from(io::ErrorKind::WriteZero);
                    return Written { bytes: written, status: Poll::Ready(Err(zero)) };
                }
                Poll::Ready(Ok(bytes)) => {
                    written += bytes;
                    self.advance(bytes);
                }
                Poll::Ready(Err(error)) => {
                    return Written { bytes: written, status: Poll::Ready(Err(error)) };
                }
                Poll::Pending => return Written { bytes: written, status: Poll::Pending },
            }
        }
        if self.chunks.capacity() > SLICES_MAX {
            self.chunks = VecDeque::new();
        }
        let status = Pin::new(io).poll_flush(cx);
        self.unflushed = status.is_pending();
        Written { bytes: written, status }
    }

    fn advance(&mut self, mut bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        while let Some(chunk) = self.chunks.front_mut() {
            if bytes < chunk.len() {
                chunk.advance(bytes);
                return;
            }
            bytes -= chunk.len();
            self.chunks.pop_front();
        }
    }
}
