//! Sends the last input of a client that has left in one segment with the end of its link.
//!
//! The owner could otherwise act on that input just before the end arrives, as if the client were still waiting.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Controls the socket of a link from above its TLS layer.
#[derive(Clone, Default)]
pub(crate) struct Cork(Arc<AtomicBool>);

impl Cork {
    /// Makes later writes wait in the kernel for the shutdown, or for at most 200 ms. Only Linux supports this.
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) struct LinkSocket {
    pub(super) stream: TcpStream,
    pub(super) cork: Cork,
}

impl AsyncRead for LinkSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for LinkSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.cork.0.swap(false, Ordering::Relaxed) {
            #[cfg(target_os = "linux")]
            socket2::SockRef::from(&self.stream).set_tcp_cork(true)?;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
