//! The byte stream transport.
//!
//! Reads use a per-thread buffer, and the connection keeps only unconsumed input. A large incomplete message
//! is read directly into the connection's buffer.

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::limits::{LINGER_BYTES_MAX, OWN_BUFFER_BYTES, READ_BUFFER_BYTES};
use super::linger::poll_sent;
use super::output::Output;
use super::transport::{Input, Transport, Written};
use crate::session::outbound::{Chunk, Close, Outbound, PacketFormats};
use crate::session::{Session, SessionError};

thread_local! {
    /// The read buffer that a thread's connections share. Each borrows it only within one poll.
    static READ_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

pub(super) struct StreamTransport<S> {
    io: S,
    unwatch: fn(&mut S),
    /// Input that the session has not consumed.
    rest: BytesMut,
    /// The length that `rest` must reach before the session is called again.
    need: usize,
    /// Whether the session has consumed any input.
    has_consumed: bool,
    output: Output,
    read_closed: bool,
    /// The input bytes that were read and dropped while closing.
    discarded: usize,
    write_closed: bool,
}

impl<S> StreamTransport<S> {
    pub(super) fn new(io: S) -> Self {
        let output = Output::default();
        Self {
            io,
            unwatch: |_| {},
            rest: BytesMut::new(),
            need: 0,
            has_consumed: false,
            output,
            read_closed: false,
            discarded: 0,
            write_closed: false,
        }
    }

    pub(super) fn with_unwatch(self, unwatch: fn(&mut S)) -> Self {
        Self { unwatch, ..self }
    }

    /// Starts with input that was read elsewhere.
    pub(super) fn with_input(self, input: &[u8]) -> Self {
        Self { rest: BytesMut::from(input), ..self }
    }
}

/// Calls the session until it stops consuming, logs in or closes. Returns the bytes consumed and needed.
pub(super) fn feed_session(
    input: &[u8],
    session: &mut dyn Session,
    out: &mut Outbound,
) -> (usize, usize, Result<(), SessionError>) {
    let mut offset = 0;
    loop {
        let rest = input.get(offset..).unwrap_or_default();
        let progress = match session.read(rest, out) {
            Ok(progress) => progress,
            Err(error) => return (offset, 0, Err(error)),
        };
        let consumed = progress.consumed.min(rest.len());
        offset += consumed;
        let remaining = rest.len() - consumed;
        if consumed == 0 || remaining < progress.need.max(1) || out.login.is_some() || out.close.is_some() {
            return (offset, progress.need, Ok(()));
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> StreamTransport<S> {
    /// Reads into the thread's buffer, after a copy of the unconsumed input.
    fn read_shared(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input> {
        READ_BUFFER.with_borrow_mut(|buffer| {
            buffer.resize(READ_BUFFER_BYTES, 0);
            let buffered = self.rest.len();
            let (front, space) = buffer.split_at_mut(buffered);
            let mut read = ReadBuf::new(space);
            if let Err(error) = ready!(Pin::new(&mut self.io).poll_read(cx, &mut read)) {
                return Poll::Ready(Input::Failed(error));
            }
            let new = read.filled();
            if new.is_empty() {
                return Poll::Ready(Input::Eof);
            }
            let bytes = new.len();
            if buffered + bytes < self.need {
                self.rest.extend_from_slice(new);
                return Poll::Ready(Input::Read(bytes));
            }
            front.copy_from_slice(&self.rest);
            let input = buffer.get(..buffered + bytes).unwrap_or_default();
            let (offset, need, result) = feed_session(input, session, out);
            self.need = need;
            self.has_consumed |= offset > 0;
            match input.get(offset..) {
                None | Some([]) => self.rest = BytesMut::new(),
                Some(remaining) => {
                    self.rest.clear();
                    self.rest.extend_from_slice(remaining);
                }
            }
            Poll::Ready(result.map_or_else(Input::Session, |()| Input::Read(bytes)))
        })
    }

    /// Reads into the connection's buffer. It grows by at most 64 KiB or its own size, whatever length was
    /// announced.
    fn read_own(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input> {
        let buffered = self.rest.len();
        let growth_max = buffered.max(READ_BUFFER_BYTES);
        let missing = self.need.saturating_sub(buffered);
        self.rest.reserve(if missing == 0 { READ_BUFFER_BYTES } else { missing.min(growth_max) });
        let bytes = match ready!(pin!(self.io.read_buf(&mut self.rest)).poll(cx)) {
            Err(error) => return Poll::Ready(Input::Failed(error)),
            Ok(0) => return Poll::Ready(Input::Eof),
            Ok(bytes) => bytes,
        };
        if self.rest.len() < self.need {
            return Poll::Ready(Input::Read(bytes));
        }
        let result = self.process_buffered(session, out);
        Poll::Ready(result.map_or_else(Input::Session, |()| Input::Read(bytes)))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Transport for StreamTransport<S> {
    fn outbound(&self) -> Outbound {
        Outbound::joined()
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input> {
        let input = if self.rest.len() < OWN_BUFFER_BYTES {
            ready!(self.read_shared(cx, session, out))
        } else {
            ready!(self.read_own(cx, session, out))
        };
        self.read_closed |= matches!(input, Input::Eof | Input::Failed(_));
        Poll::Ready(input)
    }

    fn process_buffered(
        &mut self,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if self.rest.is_empty() || self.rest.len() < self.need {
            return Ok(());
        }
        let mut input = std::mem::take(&mut self.rest);
        let (offset, need, result) = feed_session(&input, session, out);
        self.need = need;
        self.has_consumed |= offset > 0;
        input.advance(offset);
        self.rest =
            if offset > 0 && input.len() < OWN_BUFFER_BYTES { BytesMut::from(&input[..]) } else { input };
        result
    }

    fn buffered_bytes(&self) -> usize {
        self.rest.len()
    }

    fn allocated_bytes(&self) -> usize {
        if self.rest.len() > 2 * READ_BUFFER_BYTES { self.rest.capacity() } else { self.rest.len() }
    }

    fn unread_opening(&self) -> &[u8] {
        if self.has_consumed { &[] } else { &self.rest[..] }
    }

    fn announced(&self) -> usize {
        self.need
    }

    fn clear_need(&mut self) {
        self.need = 0;
    }

    fn has_deferred_input(&self) -> bool {
        !self.rest.is_empty() && self.need <= self.rest.len()
    }

    fn unwatch(&mut self) {
        (self.unwatch)(&mut self.io);
    }

    fn discard(&mut self) {
        self.rest = BytesMut::new();
        self.need = 0;
    }

    fn discard_output(&mut self) {
        self.output = Output::default();
    }

    fn enqueue(&mut self, chunks: Vec<Chunk>, _formats: PacketFormats) {
        self.output.push(chunks);
    }

    fn unwritten(&self) -> usize {
        self.output.bytes()
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Written {
        self.output.poll_write(&mut self.io, cx)
    }

    fn poll_close(&mut self, cx: &mut Context<'_>, _close: &Close) -> Poll<()> {
        if !self.write_closed {
            let failed = ready!(Pin::new(&mut self.io).poll_shutdown(cx)).is_err();
            self.write_closed = true;
            self.read_closed |= failed;
        }
        // Closing with unread input sends a reset, which can destroy output that the peer has not read.
        self.poll_input_end(cx)
    }

    fn poll_input_end(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.read_closed {
            if self.discarded >= LINGER_BYTES_MAX {
                // The driver's deadline ends the wait.
                return Poll::Pending;
            }
            let read = READ_BUFFER.with_borrow_mut(|buffer| {
                buffer.resize(READ_BUFFER_BYTES, 0);
                let mut read = ReadBuf::new(buffer);
                Pin::new(&mut self.io).poll_read(cx, &mut read).map_ok(|()| read.filled().len())
            });
            match ready!(read) {
                Ok(0) | Err(_) => self.read_closed = true,
                Ok(bytes) => self.discarded += bytes,
            }
        }
        Poll::Ready(())
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        poll_sent(&mut self.io, cx)
    }

    fn deadline(&self) -> Option<Instant> {
        None
    }

    fn expired(&mut self, _now: Instant, _polled_input: bool) -> Option<Close> {
        None
    }
}
