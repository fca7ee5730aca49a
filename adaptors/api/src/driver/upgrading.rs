//! The socket of a WebSocket, which a session may use before the handshake is complete.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Reads and writes wait until the response to the upgrade request has been sent.
pub(super) enum Upgrading {
    Waiting(OnUpgrade),
    Ready(TokioIo<Upgraded>),
    Failed,
}

impl Upgrading {
    #[inline]
    fn poll_socket(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut TokioIo<Upgraded>>>> {
        if let Self::Waiting(upgrade) = self {
            *self = ready!(Pin::new(upgrade).poll(context))
                .map_or(Self::Failed, |io| Self::Ready(TokioIo::new(io)));
        }
        Poll::Ready(match self {
            Self::Ready(io) => Ok(Pin::new(io)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for Upgrading {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_socket(context))?.poll_read(context, into)
    }
}

impl AsyncWrite for Upgrading {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_socket(context))?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_socket(context))?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Ready(io) if io.is_write_vectored())
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Ready(io) => Pin::new(io).poll_flush(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_socket(context))?.poll_shutdown(context)
    }
}
