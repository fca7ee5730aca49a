//! The WebSocket transport. Each message is one `read`, and each output packet is one message.
//!
//! For a byte-stream session, messages are reassembled instead. The transport also sends pings, and closes
//! the connection if the peer is silent. A peer cannot answer a ping in the middle of a frame, so a part of a
//! message also counts as an answer.

use std::collections::VecDeque;
use std::error::Error as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Error;
use axum::extract::ws::{CloseFrame, Message};
use bytes::Bytes;
use framegate_broker::FeedEvent;
use futures_util::{Sink, Stream};
use tokio::time::Instant;
use tungstenite::Error as SocketError;

use super::deflate::{InvalidDeflate, compress_part};
use super::limits::{CLOSE_REASON_BYTES, MESSAGES_BYTES_MAX, MESSAGES_MAX, PING_INTERVAL, PONGS_MISSED_MAX};
use super::outgoing::{DirectWrite, Outgoing, SharedPart, UNFRAGMENTED_BYTES_MAX, data_message, join};
use super::reassembly::Reassembly;
use super::transport::{Input, Transport, Written};
use super::wake_filter::WakeFilter;
use crate::close_code;
use crate::connections::truncate;
use crate::session::outbound::{Chunk, ChunkFormat, Close, Outbound, PacketFormats};
use crate::session::spare::recycle_chunks;
use crate::session::{MessageFormat, Session, SessionError};

/// The state of the outgoing close frame.
#[derive(Debug, PartialEq, Eq)]
enum CloseState {
    None,
    /// The closing handshake is due, and the frame has yet to be queued.
    Due,
    Queued,
    Sent,
    /// The closing handshake has ended.
    Finished,
}

/// A message that waits for the socket.
enum Queued<M> {
    Item(M),
    /// A valid message for one frame. Its segments are joined only if the socket cannot take them.
    Packet(Box<[Bytes]>, MessageFormat, Option<SharedPart>),
}

pub(super) struct WebSocketTransport<S, M> {
    socket: S,
    /// Avoids needless polls of the socket, each of which prepares a read buffer.
    readiness: WakeFilter,
    format: MessageFormat,
    /// Set if the session reads a byte stream.
    stream: Option<Box<Reassembly>>,
    /// The messages that wait to be written, each with its size as returned by `weight`.
    outgoing: VecDeque<(Queued<M>, usize)>,
    /// The total `weight` of `outgoing`.
    bytes: usize,
    /// The total `weight` of the messages in the socket's buffer.
    unflushed: usize,
    /// The payload bytes that have bypassed `outgoing` since the last `poll_write`.
    appended: usize,
    /// The output since the last packet boundary.
    open_packet: Vec<Bytes>,
    ping_interval_ms: u32,
    ping_at: Instant,
    missed_pongs: u32,
    /// An EOF or error that is reported after the messages before it.
    end: Option<Box<Input>>,
    read_failed: bool,
    /// Whether the peer's close frame has been read. The socket refuses messages after it, unless it holds its reply.
    has_peer_closed: bool,
    delays_close_reply: bool,
    has_auto_ack: bool,
    close_state: CloseState,
    login_flag: Option<Arc<AtomicBool>>,
}

impl<S, M: Outgoing> WebSocketTransport<S, M> {
    pub(super) fn new(socket: S, format: MessageFormat) -> Self {
        Self {
            socket,
            readiness: WakeFilter::new(),
            format,
            stream: None,
            outgoing: VecDeque::new(),
            bytes: 0,
            unflushed: 0,
            appended: 0,
            open_packet: Vec::new(),
            ping_interval_ms: PING_INTERVAL.as_millis() as u32,
            ping_at: Instant::now() + PING_INTERVAL,
            missed_pongs: 0,
            end: None,
            read_failed: false,
            has_peer_closed: false,
            delays_close_reply: false,
            has_auto_ack: false,
            close_state: CloseState::None,
            login_flag: None,
        }
    }

    /// Overrides the default time between pings.
    pub(super) fn with_ping_interval(self, interval: Option<Duration>) -> Self {
        let ping_interval = interval.unwrap_or(PING_INTERVAL);
        let ping_interval_ms = u32::try_from(ping_interval.as_millis()).unwrap_or(u32::MAX);
        Self { ping_interval_ms, ping_at: Instant::now() + ping_interval, ..self }
    }

    /// Sets whether the messages are parts of one byte stream.
    pub(super) fn with_byte_stream(self, is_byte_stream: bool) -> Self {
        Self { stream: is_byte_stream.then(Box::default), ..self }
    }

    /// Reports the end of input, deferring it if this poll also read messages.
    fn end_input(&mut self, read: Option<usize>, end: Input) -> Poll<Input> {
        let Some(bytes) = read else { return Poll::Ready(end) };
        self.end = Some(Box::new(end));
        Poll::Ready(Input::Read(bytes))
    }

    /// Sets `flag` when the session has logged in.
    pub(super) fn with_login_flag(self, flag: Arc<AtomicBool>) -> Self {
        Self { login_flag: Some(flag), ..self }
    }

    fn push(&mut self, message: Message) {
        let weight = weight(&message);
        self.bytes += weight;
        self.outgoing.push_back((Queued::Item(M::from_message(message)), weight));
    }

    /// Returns the message type for a packet. Text that is not UTF-8 becomes binary if the session chose the
    /// type for this packet or writes a byte stream, whose clients accept both.
    fn format_of(&self, packet: &[Bytes], chosen: Option<MessageFormat>) -> MessageFormat {
        let format = chosen.unwrap_or(self.format);
        let may_fall_back = format == MessageFormat::Text && (chosen.is_some() || self.stream.is_some());
        if may_fall_back && !is_utf8(packet) { MessageFormat::Binary } else { format }
    }
}

impl<S: DirectWrite, M: Outgoing> WebSocketTransport<S, M> {
    /// Queues a message that is sent as one frame.
    fn push_packet(&mut self, segments: &[Bytes], format: MessageFormat, shared: Option<SharedPart>) {
        let (before, after) = shared.as_ref().map_or((segments, &[][..]), |shared| shared.others(segments));
        let len: usize = segments.iter().map(Bytes::len).sum();
        let is_whole = segments.len() == 1 && shared.is_none();
        if (is_whole && !self.outgoing.is_empty())
            || (format == MessageFormat::Text && !(is_utf8(before) && is_utf8(after)))
        {
            self.push(data_message(join(segments), format));
        } else if self.outgoing.is_empty() && self.socket.try_append(segments, format, shared.as_ref()) {
            self.appended += len;
            self.unflushed += len + 1;
        } else {
            self.bytes += len + 1;
            self.outgoing.push_back((Queued::Packet(segments.into(), format, shared), len + 1));
        }
    }

    /// Describes an event's text as the next segment of the open packet. The event keeps the compressed form, so
    /// that it counts towards the budget of its ring buffers.
    fn share(&self, text: &[u8], event: &FeedEvent, cache_key: &'static str) -> SharedPart {
        let compress = |_: &FeedEvent| compress_part(text).unwrap_or_default().into_boxed_slice().into();
        let compresses = self.socket.compresses() && text.len() <= UNFRAGMENTED_BYTES_MAX;
        let blocks = if compresses { event.encoded(cache_key, compress) } else { Bytes::new() };
        SharedPart { index: self.open_packet.len(), blocks }
    }

    fn end_packet(&mut self, chosen: Option<MessageFormat>, shared: Option<SharedPart>) {
        let segments = std::mem::take(&mut self.open_packet);
        let format = self.format_of(&segments, chosen);
        if segments.iter().map(Bytes::len).sum::<usize>() <= UNFRAGMENTED_BYTES_MAX {
            return self.push_packet(&segments, format, shared);
        }
        for (fragment, len) in M::fragments(segments, format) {
            self.bytes += len + 1;
            self.outgoing.push_back((Queued::Item(fragment), len + 1));
        }
    }
}

fn is_utf8(segments: &[Bytes]) -> bool {
    // The copy is needed only if a segment is invalid on its own, as when it ends within a character.
    segments.iter().all(|segment| str::from_utf8(segment).is_ok())
        || (segments.len() > 1 && str::from_utf8(&segments.concat()).is_ok())
}

/// Returns the payload size plus one, so that an empty message counts as pending output.
fn weight(message: &Message) -> usize {
    1 + match message {
        Message::Text(text) => text.len(),
        Message::Binary(bytes) | Message::Ping(bytes) | Message::Pong(bytes) => bytes.len(),
        Message::Close(_) => 0,
    }
}

/// Closes with 1003 (unsupported data), for a message of the wrong type.
fn unsupported(reason: &str) -> Input {
    Input::Close(Close::new(close_code::UNSUPPORTED, reason))
}

/// Maps a read error to a close code.
fn classify_read_error(error: Error) -> Input {
    let close = |code, reason: &str| Input::Close(Close { code, reason: reason.to_owned() });
    match error.source().and_then(|source| source.downcast_ref::<SocketError>()) {
        Some(SocketError::Capacity(_)) => close(close_code::SIZE, "message too big"),
        Some(SocketError::Io(error)) if error.kind() == io::ErrorKind::QuotaExceeded => {
            close(close_code::SIZE, "more than 64 KiB before login")
        }
        Some(SocketError::Io(error)) if error.get_ref().is_some_and(|cause| cause.is::<InvalidDeflate>()) => {
            close(close_code::INVALID, &error.to_string())
        }
        Some(SocketError::Utf8(_)) => close(close_code::INVALID, "text is not UTF-8"),
        Some(SocketError::Protocol(tungstenite::error::ProtocolError::ResetWithoutClosingHandshake))
        | Some(SocketError::ConnectionClosed | SocketError::AlreadyClosed) => Input::Closed,
        Some(SocketError::Protocol(error)) => close(close_code::PROTOCOL, &error.to_string()),
        _ => Input::Failed(io::Error::other(error)),
    }
}

impl<S, M: Outgoing> WebSocketTransport<S, M>
where
    S: Stream<Item = Result<Message, Error>> + Sink<M, Error = Error> + DirectWrite + Unpin,
{
    /// Sends the close frame, and waits for the peer's.
    fn poll_handshake(&mut self, cx: &mut Context<'_>, close: &Close) -> Poll<()> {
        if matches!(self.close_state, CloseState::None | CloseState::Due) {
            self.close_state = CloseState::Due;
            let reason = truncate(&close.reason, CLOSE_REASON_BYTES).into();
            if ready!(Pin::new(&mut self.socket).poll_ready(cx)).is_err() {
                return Poll::Ready(());
            }
            let frame = CloseFrame { code: close.code, reason };
            if Pin::new(&mut self.socket).start_send(M::from_message(Message::Close(Some(frame)))).is_err() {
                return Poll::Ready(());
            }
            self.close_state = CloseState::Queued;
        }
        if self.close_state == CloseState::Queued {
            if ready!(Pin::new(&mut self.socket).poll_flush(cx)).is_err() {
                return Poll::Ready(());
            }
            self.close_state = CloseState::Sent;
        }
        // After a read error, wait for the driver's deadline. A peer that is still sending a large message
        // must see the close frame before the reset.
        while !self.read_failed {
            if !matches!(ready!(Pin::new(&mut self.socket).poll_next(cx)), Some(Ok(_))) {
                return Poll::Ready(());
            }
        }
        // Lingering also waits.
        if self.has_auto_ack && S::CAN_LINGER { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<S, M: Outgoing> Transport for WebSocketTransport<S, M>
where
    S: Stream<Item = Result<Message, Error>> + Sink<M, Error = Error> + DirectWrite + Unpin + Send,
{
    fn outbound(&self) -> Outbound {
        Outbound::for_websocket(self.socket.compresses())
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input> {
        if let Some(end) = self.end.take() {
            return Poll::Ready(*end);
        }
        let mut total = None;
        let mut is_pending = false;
        for _ in 0..MESSAGES_MAX {
            let message = match self.readiness.poll(cx, |cx| Pin::new(&mut self.socket).poll_next(cx)) {
                // The reply to the close frame waits behind other output. Lingering sends it, so the consumer can end now.
                Poll::Pending if self.has_peer_closed && self.has_auto_ack && S::CAN_LINGER => {
                    return self.end_input(total, Input::Closed);
                }
                Poll::Pending => {
                    is_pending = true;
                    break;
                }
                Poll::Ready(None) => return self.end_input(total, Input::Closed),
                Poll::Ready(Some(Err(error))) => {
                    self.read_failed = true;
                    return self.end_input(total, classify_read_error(error));
                }
                Poll::Ready(Some(Ok(message))) => message,
            };
            let input: &[u8] = match (&message, self.format) {
                (Message::Text(text), MessageFormat::Text) => text.as_bytes(),
                (Message::Binary(bytes), MessageFormat::Binary) => bytes,
                (Message::Text(text), _) if self.stream.is_some() && session.accepts_text_messages() => {
                    text.as_bytes()
                }
                (Message::Binary(bytes), _) if self.stream.is_some() => bytes,
                (Message::Text(_), MessageFormat::Binary) => {
                    return self.end_input(total, unsupported("expected a binary message"));
                }
                (Message::Binary(_), MessageFormat::Text) => {
                    return self.end_input(total, unsupported("expected a text message"));
                }
                (Message::Pong(_), _) => {
                    self.missed_pongs = 0;
                    continue;
                }
                // tungstenite answers pings and close frames itself, and ends its stream after a close.
                (Message::Ping(_), _) => continue,
                (Message::Close(_), _) => {
                    self.has_peer_closed = true;
                    if self.delays_close_reply && self.socket.hold_close_reply() {
                        return self.end_input(total, Input::Eof);
                    }
                    continue;
                }
            };
            // A slow reader finds a ping only behind its backlog, so any message shows that it is alive.
            self.missed_pongs = 0;
            *total.get_or_insert(0) += input.len();
            let result = match &mut self.stream {
                Some(stream) => stream.push(input, session, out),
                None => session.read(input, out).map(drop),
            };
            if let Err(error) = result {
                return Poll::Ready(Input::Session(error));
            }
            // Return to the driver with buffered input, so that it applies its limits before the next message.
            let is_full = total > Some(MESSAGES_BYTES_MAX);
            if out.login.is_some() || out.close.is_some() || self.buffered_bytes() > 0 || is_full {
                break;
            }
        }
        match total {
            Some(bytes) => Poll::Ready(Input::Read(bytes)),
            None if self.socket.take_partial_input() => {
                self.missed_pongs = 0;
                Poll::Ready(Input::Partial)
            }
            None if is_pending => Poll::Pending,
            None => Poll::Ready(Input::Read(0)),
        }
    }

    fn process_buffered(
        &mut self,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.stream.as_mut().map_or(Ok(()), |stream| stream.process(session, out))
    }

    fn buffered_bytes(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.len())
    }

    fn announced(&self) -> usize {
        self.stream.as_ref().map_or(0, |stream| stream.need())
    }

    fn has_deferred_input(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.has_deferred_input())
    }

    fn logged_in(&mut self) {
        if let Some(flag) = self.login_flag.take() {
            flag.store(true, Ordering::Relaxed);
        }
    }

    fn discard(&mut self) {
        if let Some(stream) = &mut self.stream {
            **stream = Reassembly::default();
        }
    }

    fn discard_output(&mut self) {
        self.outgoing.clear();
        self.bytes = 0;
        self.unflushed = 0;
        self.appended = 0;
    }

    fn enqueue(&mut self, mut list: Vec<Chunk>, formats: PacketFormats) {
        let mut formats = formats.into_iter().peekable();
        let mut format_at = |index| formats.next_if(|(at, _)| *at == index).map(|(_, format)| format);
        let mut shared = None;
        let mut chunks = list.drain(..).enumerate().peekable();
        while let Some((index, chunk)) = chunks.next() {
            match (chunk, format_at(index)) {
                (Chunk::Bytes(text), Some(ChunkFormat::EventText(event, cache_key))) => {
                    shared = Some(self.share(&text, &event, cache_key));
                    self.open_packet.push(text);
                }
                (Chunk::Bytes(bytes), _)
                    if self.open_packet.is_empty()
                        && bytes.len() <= UNFRAGMENTED_BYTES_MAX
                        && chunks.next_if(|(_, next)| matches!(next, Chunk::EndPacket)).is_some() =>
                {
                    let packet = [bytes];
                    let chosen = format_at(index + 1).and_then(ChunkFormat::message);
                    self.push_packet(&packet, self.format_of(&packet, chosen), None);
                }
                (Chunk::Bytes(bytes), _) => self.open_packet.push(bytes),
                (Chunk::EndPacket, format) => {
                    self.end_packet(format.and_then(ChunkFormat::message), shared.take());
                }
            }
        }
        drop(chunks);
        recycle_chunks(list);
        // A session that was written for TCP need not mark the end of its packets.
        if self.stream.is_some() && !self.open_packet.is_empty() {
            self.end_packet(None, shared);
        }
    }

    fn unwritten(&self) -> usize {
        self.bytes + self.unflushed
    }

    fn has_peer_closed(&self) -> bool {
        self.has_peer_closed
    }

    fn set_auto_ack(&mut self, delays_close_reply: bool) {
        self.has_auto_ack = true;
        self.delays_close_reply = delays_close_reply;
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Written {
        let mut written = std::mem::take(&mut self.appended);
        let status = loop {
            if self.outgoing.is_empty() {
                if self.unflushed == 0 {
                    break Poll::Ready(Ok(()));
                }
                let flushed = Pin::new(&mut self.socket).poll_flush(cx);
                if flushed.is_ready() {
                    self.unflushed = 0;
                }
                break flushed;
            }
            match Pin::new(&mut self.socket).poll_ready(cx) {
                Poll::Ready(Ok(())) => {}
                blocked => break blocked,
            }
            let Some((queued, bytes)) = self.outgoing.pop_front() else { continue };
            self.bytes -= bytes;
            self.unflushed += bytes;
            written += bytes - 1;
            let message = match queued {
                Queued::Item(item) => item,
                Queued::Packet(segments, format, shared) => {
                    if self.socket.try_append(&segments, format, shared.as_ref()) {
                        continue;
                    }
                    M::from_message(data_message(join(&segments), format))
                }
            };
            if let Err(error) = Pin::new(&mut self.socket).start_send(message) {
                break Poll::Ready(Err(error));
            }
        };
        if self.outgoing.is_empty() {
            self.outgoing = VecDeque::new();
        }
        Written { bytes: written, status: status.map_err(io::Error::other) }
    }

    fn take_progress(&mut self) -> bool {
        self.socket.take_progress()
    }

    fn poll_close(&mut self, cx: &mut Context<'_>, close: &Close) -> Poll<()> {
        if self.close_state != CloseState::Finished {
            ready!(self.poll_handshake(cx, close));
            self.close_state = CloseState::Finished;
        }
        // The peer's close frame does not show that it has read the acknowledged deliveries.
        if self.has_auto_ack { self.socket.poll_linger(cx) } else { Poll::Ready(()) }
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.socket.poll_sent(cx)
    }

    fn take_pending_linger(&mut self) -> bool {
        let is_pending = S::CAN_LINGER && self.has_peer_closed && self.close_state == CloseState::None;
        if is_pending {
            self.close_state = CloseState::Due;
        }
        is_pending
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.ping_at)
    }

    fn expired(&mut self, now: Instant, polled_input: bool) -> Option<Close> {
        self.ping_at = now + Duration::from_millis(self.ping_interval_ms.into());
        // While output is blocked, the write timeout tells a slow reader from a dead one.
        if !polled_input || self.unwritten() > 0 {
            self.missed_pongs = 0;
        }
        if self.missed_pongs >= PONGS_MISSED_MAX {
            return Some(Close::new(close_code::TIMEOUT, "heartbeat lost"));
        }
        // Once its input has failed, tungstenite refuses a ping, which would end the remaining output.
        if self.unwritten() == 0 && !self.read_failed {
            self.missed_pongs += 1;
            self.push(Message::Ping(Bytes::new()));
        }
        None
    }
}
