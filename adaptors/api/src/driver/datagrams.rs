//! Runs the sessions of one UDP peer.
//!
//! The listener passes the peer's datagrams as a stream of [length-prefixed packets](crate::session::framing), which
//! another node can forward like a TCP connection. That stream outlives a session: a peer does not learn of a close,
//! so its next datagram opens a new one.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

use super::limits::{DATAGRAM_BYTES_MAX, DATAGRAM_READ_BYTES, OUTPUT_BYTES_MAX};
use super::linger::linger;
use super::output::Output;
use super::stream::feed_session;
use super::transport::{Input, Transport, Written};
use super::{DriverDeps, DriverMetrics, DropReason, drive_broker};
use crate::connections::{self, Endpoint, Registration};
use crate::session::framing::{FramingError, PREFIX_BYTES, Packet, next_packet, put_packet};
use crate::session::outbound::{Chunk, Close, Outbound, PacketFormats};
use crate::session::{Session, SessionContext, SessionError};

/// Serves a UDP peer until `io` ends or fails, or the server stops. Each direction of `io` has one length-prefixed
/// packet for each datagram. The peer is sent at most `amplification_max` bytes for each byte that it has sent.
pub async fn drive_datagrams<S: AsyncRead + AsyncWrite + Unpin + Send>(
    io: S,
    open: fn(&SessionContext) -> Box<dyn Session>,
    mut deps: DriverDeps,
    endpoint: Endpoint,
    amplification_max: u16,
) {
    let mut stream = Datagrams {
        io,
        input: BytesMut::new(),
        current: Bytes::new(),
        output: Output::default(),
        is_broken: false,
    };
    let metrics = Arc::clone(&deps.metrics);
    let count_dropped = |count| {
        metrics.datagram_drops.record(endpoint.listener, Some(endpoint.peer), DropReason::Closed, count);
    };
    while !stream.is_broken {
        let first = tokio::select! {
            biased;
            () = stopped(&mut deps.stop) => break,
            first = poll_fn(|cx| stream.poll_next_len(cx)) => first,
        };
        let Ok(Some(first_len)) = first else { break };
        let mut has_started = false;
        if let Some(session) = framegate_broker::contain("session", || open(&deps.context)) {
            let transport = DatagramTransport {
                stream: &mut stream,
                has_started: &mut has_started,
                first_len,
                endpoint,
                amplification_max,
                metrics: Arc::clone(&metrics),
            };
            let registration = Registration::new(deps.context.state(), endpoint, connections::Transport::Udp);
            drive_broker(transport, session, deps.clone(), registration).await;
        }
        // A session that closes before it reads would otherwise be opened again and again.
        if !has_started {
            stream.start_next();
        }
        count_dropped(u64::from(!std::mem::take(&mut stream.current).is_empty()));
        stream.discard_output();
        tokio::task::yield_now().await;
    }
    while stream.start_next() {
        count_dropped(1);
    }
    let (mut input, mut output) = tokio::io::split(stream.io);
    linger(&mut input, &mut output).await;
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    let is_abandoned = stop.wait_for(|is_set| *is_set).await.is_err();
    if is_abandoned {
        pending::<()>().await;
    }
}

/// The stream of one peer.
struct Datagrams<S> {
    io: S,
    /// The packets that no session has seen.
    input: BytesMut,
    /// The unconsumed part of the datagram that the session is reading.
    current: Bytes,
    output: Output,
    /// Whether the stream has failed, or may have been left with a part of a packet.
    is_broken: bool,
}

impl<S> Datagrams<S> {
    /// Returns the length of the next datagram, if all of it has been read.
    fn next_len(&self) -> Result<Option<usize>, FramingError> {
        Ok(match next_packet(&self.input, u16::MAX.into())? {
            Packet::Whole { payload, .. } => Some(payload.len()),
            Packet::Partial { .. } => None,
        })
    }

    /// Makes the next datagram the current one. Returns `false` if there is none.
    fn start_next(&mut self) -> bool {
        let Ok(Some(len)) = self.next_len() else { return false };
        self.input.advance(PREFIX_BYTES);
        self.current = self.input.split_to(len).freeze();
        // An idle peer keeps no buffer.
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        true
    }

    fn discard_output(&mut self) {
        self.is_broken |= std::mem::take(&mut self.output).bytes() > 0;
    }
}

impl<S: AsyncRead + Unpin> Datagrams<S> {
    /// Reads until there is a whole datagram, and returns its length, or `None` at the end of the stream.
    fn poll_next_len(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<usize>>> {
        loop {
            if let Some(len) = self.next_len().map_err(io::Error::other)? {
                return Poll::Ready(Ok(Some(len)));
            }
            let mut buffer = [0; DATAGRAM_READ_BYTES];
            let mut read = ReadBuf::new(&mut buffer);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(None));
            }
            self.input.extend_from_slice(read.filled());
        }
    }
}

/// Passes one datagram at a time to a session, so that the others remain for its successor.
struct DatagramTransport<'a, S> {
    stream: &'a mut Datagrams<S>,
    /// Whether the session has been given a datagram.
    has_started: &'a mut bool,
    /// The length of the datagram that has opened the session.
    first_len: usize,
    endpoint: Endpoint,
    amplification_max: u16,
    metrics: Arc<DriverMetrics>,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> DatagramTransport<'_, S> {
    /// Pending work may be a close, which discards all input that the session has.
    fn is_ready_for_next(&self, session: &dyn Session) -> bool {
        self.stream.current.is_empty() && !session.has_pending_work()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Transport for DatagramTransport<'_, S> {
    fn outbound(&self) -> Outbound {
        let mut out =
            Outbound::for_datagrams(self.endpoint, self.amplification_max, Arc::clone(&self.metrics));
        // A greeting precedes the first read.
        out.add_allowance(self.first_len);
        out
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input> {
        // Whatever lets the session continue also wakes the driver.
        if self.has_deferred_input() && !self.is_ready_for_next(session) {
            return Poll::Pending;
        }
        match ready!(self.stream.poll_next_len(cx)) {
            Ok(Some(_)) => {}
            Ok(None) => return Poll::Ready(Input::Eof),
            Err(error) => {
                self.stream.is_broken = true;
                return Poll::Ready(Input::Failed(error));
            }
        }
        let mut bytes = 0;
        while self.is_ready_for_next(session)
            && out.login.is_none()
            && out.close.is_none()
            && out.len() < OUTPUT_BYTES_MAX
            && self.stream.start_next()
        {
            let len = self.stream.current.len();
            bytes += len;
            if std::mem::replace(self.has_started, true) {
                out.add_allowance(len);
            }
            session.message_arrived(len);
            if let Err(error) = self.process_buffered(session, out) {
                return Poll::Ready(Input::Session(error));
            }
        }
        if bytes == 0 { Poll::Pending } else { Poll::Ready(Input::Read(bytes)) }
    }

    fn process_buffered(
        &mut self,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let mut datagram = std::mem::take(&mut self.stream.current);
        let (consumed, need, result) = feed_session(&datagram, session, out);
        datagram.advance(consumed);
        // No later datagram continues this one.
        if datagram.len() >= need.max(1) {
            self.stream.current = datagram;
        }
        result
    }

    fn buffered_bytes(&self) -> usize {
        self.stream.current.len()
    }

    fn allocated_bytes(&self) -> usize {
        self.stream.current.len() + self.stream.input.len()
    }

    fn has_deferred_input(&self) -> bool {
        !self.stream.current.is_empty() || matches!(self.stream.next_len(), Ok(Some(_)))
    }

    /// [`drive_datagrams`] counts the current datagram as dropped, and keeps the others.
    fn discard(&mut self) {}

    fn discard_output(&mut self) {
        self.stream.discard_output();
    }

    fn enqueue(&mut self, chunks: Vec<Chunk>, _: PacketFormats) {
        let mut packets = BytesMut::new();
        for datagram in chunks.split(|chunk| *chunk == Chunk::EndPacket) {
            // It fails only for an empty packet, because `Outbound` has removed those that are too long.
            let _ = put_packet(&mut packets, DATAGRAM_BYTES_MAX, |packet| {
                for chunk in datagram {
                    if let Chunk::Bytes(bytes) = chunk {
                        packet.extend_from_slice(bytes);
                    }
                }
            });
        }
        if !packets.is_empty() {
            self.stream.output.push(vec![Chunk::Bytes(packets.freeze())]);
        }
    }

    fn unwritten(&self) -> usize {
        self.stream.output.bytes()
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Written {
        let written = self.stream.output.poll_write(&mut self.stream.io, cx);
        self.stream.is_broken |= matches!(written.status, Poll::Ready(Err(_)));
        written
    }

    fn poll_sent(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn poll_close(&mut self, _: &mut Context<'_>, _: &Close) -> Poll<()> {
        Poll::Ready(())
    }

    fn deadline(&self) -> Option<Instant> {
        None
    }

    fn expired(&mut self, _: Instant, _: bool) -> Option<Close> {
        None
    }
}
