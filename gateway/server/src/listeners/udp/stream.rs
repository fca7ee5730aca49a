//! Presents a UDP peer as a byte stream of length-prefixed datagrams, for the driver or for a link to the owner.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use framegate_adaptor_api::internal::DropReason;
use framegate_adaptor_api::session::{PREFIX_BYTES, Packet, next_packet};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::queue::Queue;

pub(crate) struct PeerStream {
    queue: Arc<Queue>,
    /// The rest of a packet that did not fit the reader's buffer.
    unread: Bytes,
    unsent: BytesMut,
    /// `poll_send_to` would wake only one of the peers that wait for the socket.
    sending: Option<BoxFuture<'static, io::Result<()>>>,
    /// Whether the stream has ended, which leaves further datagrams to the next one.
    is_shut_down: bool,
}

impl PeerStream {
    pub(super) fn new(queue: Arc<Queue>) -> Self {
        Self { queue, unread: Bytes::new(), unsent: BytesMut::new(), sending: None, is_shut_down: false }
    }

    /// Sends every whole packet that has been written.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(sending) = &mut self.sending {
                let result = ready!(sending.as_mut().poll(cx));
                self.sending = None;
                result?;
            }
            let packet = next_packet(&self.unsent, u16::MAX.into()).map_err(io::Error::other)?;
            let Packet::Whole { consumed, .. } = packet else {
                if self.unsent.is_empty() {
                    self.unsent = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            };
            let mut datagram = self.unsent.split_to(consumed);
            datagram.advance(PREFIX_BYTES);
            self.sending = Some(Box::pin(send(Arc::clone(&self.queue), datagram)));
        }
    }
}

/// An error ends the session, which returns its unacknowledged messages to their queues.
async fn send(queue: Arc<Queue>, datagram: BytesMut) -> io::Result<()> {
    let shared = &queue.shared;
    let sent = shared.socket.send_to(&datagram, queue.peer).await;
    let bytes = sent.inspect_err(|_| shared.count_dropped(Some(queue.peer), DropReason::SendFailed, 1))?;
    shared.listener.stats.written(bytes);
    Ok(())
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_shut_down {
            return Poll::Ready(Ok(()));
        }
        if self.unread.is_empty() {
            // The driver reads again only when the broker has admitted the earlier datagrams.
            self.queue.release();
            if !ready!(self.queue.poll_datagram(cx)) {
                return Poll::Ready(Ok(()));
            }
            let space = buffer.remaining();
            while let Some(packet) = self.queue.take(buffer.remaining()) {
                buffer.put_slice(&packet);
            }
            if buffer.remaining() < space {
                return Poll::Ready(Ok(()));
            }
            self.unread = self.queue.take(usize::MAX).unwrap_or_default();
        }
        let len = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        self.unsent.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_shut_down = true;
        self.poll_send(cx)
    }
}

impl Drop for PeerStream {
    fn drop(&mut self) {
        self.queue.release();
    }
}
