//! Ends a client's link after its owner has been replaced, without cutting off what that owner has sent.
//!
//! Deliveries with automatic acks may still be in the link. An owner closes it after the last one, but a hung owner
//! never does, so the link also ends once it is silent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};

use super::Link;
use crate::listeners::Io;
use crate::shutdown::signalled;

/// How long a read may wait for a replaced owner, including the time before it was replaced.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl Link {
    /// Makes reads fail once `replaced` is set and the link is silent.
    pub(crate) fn drained_after(self, mut replaced: watch::Receiver<bool>) -> Self {
        let replaced: BoxFuture<'static, ()> = Box::pin(async move { signalled(&mut replaced).await });
        let io = Drained { io: self.io, replaced: Some(replaced), silent_since: None, timer: None };
        Self { io: Box::new(io), ..self }
    }
}

struct Drained {
    io: Box<dyn Io>,
    /// `None` once it has completed.
    replaced: Option<BoxFuture<'static, ()>>,
    silent_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Drained {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.io).poll_read(context, buffer) {
            self.silent_since = None;
            self.timer = None;
            return Poll::Ready(result);
        }
        let deadline = *self.silent_since.get_or_insert_with(Instant::now) + SILENCE_MAX;
        if let Some(replaced) = &mut self.replaced {
            ready!(replaced.as_mut().poll(context));
            self.replaced = None;
        }
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline))).as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the owner was replaced")))
    }
}

impl AsyncWrite for Drained {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
