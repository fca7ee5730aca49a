//! The server side of an upgraded WebSocket, which holds no large buffer while it is idle.
//!
//! tungstenite parses and validates all input, answers pings and performs the closing handshake. Its buffers
//! never shrink, however, so data frames bypass its write buffer, and its read buffer is a small window on
//! the one in [`BufferedIo`].

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::Error;
use axum::extract::ws;
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tungstenite::Message;
use tungstenite::error::ProtocolError;
use tungstenite::protocol::frame::coding::{Data, OpCode};
use tungstenite::protocol::frame::{Frame, FrameHeader};
use tungstenite::protocol::{Role, WebSocketConfig};

use super::deflate::{compress, decompress};
use super::fragments::Fragmenter;
use super::frames::{Frames, first_byte};
use super::limits::{
    LINGER_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX, WEBSOCKET_PARSE_BYTES, WEBSOCKET_READ_BYTES,
    WEBSOCKET_WRITE_BYTES,
};
use super::linger::poll_sent;
use super::outgoing::{DirectWrite, SharedPart, join};
use super::upgrade::incoming;
use crate::session::MessageFormat;
use crate::session::budget::{Reservation, RoomWait, SMALL_BYTES_MAX, UnfinishedBudget};

pub(super) struct UpgradedSocket<I> {
    socket: WebSocketStream<BufferedIo<I>>,
    /// Whether tungstenite may have sent a close frame. No data frame may follow it.
    is_closing: bool,
    /// The input since the output was shut down.
    discarded: Option<u32>,
    /// Whether compression was negotiated.
    compresses: bool,
}

impl<I: AsyncRead + AsyncWrite + Unpin> UpgradedSocket<I> {
    /// Until `trusted` is set, reads fail with `QuotaExceeded` after the limit on input before login.
    pub(super) async fn new(
        io: I,
        message_bytes_max: usize,
        trusted: Arc<AtomicBool>,
        budget: &UnfinishedBudget,
    ) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(WEBSOCKET_PARSE_BYTES)
            // Control frames must reach `BufferedIo` at once, which orders them with the data frames.
            .write_buffer_size(0)
            // Limits the pongs for a peer that sends pings without reading.
            .max_write_buffer_size(WEBSOCKET_WRITE_BYTES)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let io = BufferedIo {
            io,
            partial_header: BytesMut::new(),
            fragmenter: Fragmenter::new(message_bytes_max),
            input: BytesMut::new(),
            unfinished_bytes: 0,
            has_grown: false,
            reservation: budget.reservation(),
            budget_wait: None,
            output: Frames::default(),
            has_written: false,
            control_bytes: 0,
            holds_close_reply: false,
            is_reading: false,
            trusted,
            untrusted_bytes: 0,
            added_bytes: 0,
        };
        let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
        Self { socket, is_closing: false, discarded: None, compresses: false }
    }

    pub(super) fn enable_compression(&mut self) {
        self.socket.get_mut().fragmenter.accept_compressed();
        self.compresses = true;
    }

    /// Decompresses a message if necessary. The size limits apply to the result.
    fn decode(&mut self, message: Message) -> tungstenite::Result<Message> {
        let bytes_max = self.socket.get_config().max_message_size.unwrap_or_default();
        let io = self.socket.get_mut();
        let is_data = message.is_text() || message.is_binary();
        let Some(kind) = is_data.then(|| io.fragmenter.take_compressed()).flatten() else {
            return Ok(message);
        };
        let compressed = message.into_data();
        let quota = io.login_quota();
        let bytes_max = quota.map_or(bytes_max, |quota| bytes_max.min(quota + compressed.len()));
        let data = decompress(&compressed, bytes_max)?;
        if quota.is_some() {
            io.untrusted_bytes += data.len().saturating_sub(compressed.len());
        }
        Ok(if kind == Data::Text { Message::Text(data.try_into()?) } else { Message::binary(data) })
    }

    /// Buffers a data frame. One that is a whole message is compressed, if that was negotiated.
    fn push_frame(&mut self, frame: Frame) {
        let FrameHeader { opcode, is_final, .. } = *frame.header();
        let is_whole = is_final && opcode != OpCode::Data(Data::Continue);
        let compressed = (self.compresses && is_whole).then(|| compress(frame.payload())).flatten();
        let first_byte = first_byte(opcode, is_final, compressed.is_some());
        let payload = compressed.map_or_else(|| frame.into_payload(), Bytes::from);
        self.socket.get_mut().output.push(first_byte, &[payload]);
    }

    /// Returns the memory that the input and output buffers hold.
    #[cfg(test)]
    pub(super) fn buffer_capacity(&self) -> usize {
        let io = self.socket.get_ref();
        io.input.capacity() + io.output.capacity()
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> Stream for UpgradedSocket<I> {
    type Item = Result<ws::Message, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.socket.get_mut().is_reading = true;
        let polled = self.socket.poll_next_unpin(cx);
        let io = self.socket.get_mut();
        io.is_reading = false;
        let message = ready!(polled);
        match &message {
            // A control frame has a masked header of 6 bytes.
            Some(Ok(Message::Ping(data) | Message::Pong(data))) => {
                io.set_unfinished(io.unfinished_bytes.saturating_sub(data.len() + 6));
            }
            _ => io.set_unfinished(0),
        }
        self.is_closing |= matches!(message, None | Some(Ok(Message::Close(_))));
        let message = message.map(|message| self.decode(message?));
        Poll::Ready(message.map(|message| incoming(message.map_err(Error::new)?)))
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> DirectWrite for UpgradedSocket<I> {
    const CAN_LINGER: bool = true;

    fn compresses(&self) -> bool {
        self.compresses
    }

    fn try_append(&mut self, payload: &[Bytes], format: MessageFormat, shared: Option<&SharedPart>) -> bool {
        let io = self.socket.get_mut();
        if self.is_closing || io.must_flush() {
            return false;
        }
        let kind = if format == MessageFormat::Text { Data::Text } else { Data::Binary };
        match shared {
            _ if !self.compresses => io.output.push(first_byte(OpCode::Data(kind), true, false), payload),
            Some(shared) => io.output.push_spliced(kind, payload, shared),
            None => self.push_frame(Frame::message(join(payload), OpCode::Data(kind), true)),
        }
        true
    }

    fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.socket.get_mut().has_written)
    }

    /// tungstenite has only queued its reply, which it writes at its next read or flush.
    fn hold_close_reply(&mut self) -> bool {
        self.is_closing = false;
        self.socket.get_mut().holds_close_reply = true;
        true
    }

    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let io = self.socket.get_mut();
        if self.discarded.is_none() && ready!(Pin::new(&mut *io).poll_shutdown(cx)).is_err() {
            return Poll::Ready(());
        }
        let discarded = self.discarded.get_or_insert(0);
        while (*discarded as usize) < LINGER_BYTES_MAX {
            match ready!(pin!(io.io.read(&mut [0; WEBSOCKET_PARSE_BYTES])).poll(cx)) {
                Ok(0) | Err(_) => return Poll::Ready(()),
                Ok(bytes) => *discarded += bytes as u32,
            }
        }
        // The driver's deadline ends the wait.
        Poll::Pending
    }

    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        poll_sent(self.socket.get_mut(), cx)
    }

    fn take_partial_input(&mut self) -> bool {
        std::mem::take(&mut self.socket.get_mut().has_grown)
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> Sink<Message> for UpgradedSocket<I> {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.socket.get_ref().must_flush() {
            return self.poll_flush(cx);
        }
        Poll::Ready(Ok(()))
    }

    fn start_send(mut self: Pin<&mut Self>, message: Message) -> Result<(), Error> {
        let frame = match message {
            Message::Frame(frame) => frame,
            Message::Text(text) => Frame::message(text, OpCode::Data(Data::Text), true),
            Message::Binary(data) => Frame::message(data, OpCode::Data(Data::Binary), true),
            // tungstenite refuses control frames after the peer's close. Its reply takes the place of ours.
            control if self.socket.get_ref().holds_close_reply => {
                if control.is_close() {
                    self.is_closing = true;
                    self.socket.get_mut().holds_close_reply = false;
                }
                return Ok(());
            }
            control => {
                self.is_closing |= control.is_close();
                return self.socket.start_send_unpin(control).map_err(Error::new);
            }
        };
        if self.is_closing {
            return Err(Error::new(tungstenite::Error::Protocol(ProtocolError::SendAfterClosing)));
        }
        self.push_frame(frame);
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        if self.is_closing || self.socket.get_ref().control_bytes > 0 {
            let flushed = self.socket.poll_flush_unpin(cx);
            let io = self.socket.get_ref();
            if !io.holds_close_reply || io.control_bytes > 0 {
                return flushed.map_err(Error::new);
            }
        }
        let flushed = Pin::new(self.socket.get_mut()).poll_flush(cx);
        flushed.map_err(|error| Error::new(tungstenite::Error::Io(error)))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.is_closing = true;
        self.socket.poll_close_unpin(cx).map_err(Error::new)
    }
}

/// The byte stream under tungstenite. Each buffer is released as soon as it is empty.
struct BufferedIo<I> {
    io: I,
    partial_header: BytesMut,
    fragmenter: Fragmenter,
    /// Input that tungstenite has not taken yet.
    input: BytesMut,
    /// The bytes that tungstenite has taken since the end of the last data message.
    unfinished_bytes: usize,
    /// Whether `unfinished_bytes` has grown since the last message, and since the driver last asked.
    has_grown: bool,
    reservation: Reservation,
    budget_wait: Option<Box<RoomWait>>,
    /// Encoded data frames. They are written before any control frame from tungstenite.
    output: Frames,
    /// Whether a part of `output` was written since the driver last asked.
    has_written: bool,
    /// The unwritten bytes of tungstenite's control frames. Data frames wait for them, so that they split none.
    control_bytes: usize,
    /// Whether tungstenite may write only `control_bytes`, and not the close frame that follows them.
    holds_close_reply: bool,
    /// Whether tungstenite is reading. It writes pongs meanwhile, and a write error would end the input before the
    /// messages that have already arrived. Such errors are ignored, and recur at the driver's next write.
    is_reading: bool,
    /// Whether the peer has logged in or the listener allows anonymous access.
    trusted: Arc<AtomicBool>,
    /// The bytes that tungstenite took before `trusted` was set.
    untrusted_bytes: usize,
    /// The bytes that the fragmenter has added to the input.
    added_bytes: usize,
}

impl<I> BufferedIo<I> {
    /// Returns how much more input is allowed before the login, or `None` after it.
    fn login_quota(&self) -> Option<usize> {
        let is_trusted = self.trusted.load(Ordering::Relaxed);
        (!is_trusted).then(|| UNAUTHENTICATED_BYTES_MAX + self.added_bytes - self.untrusted_bytes)
    }

    /// Returns whether a data frame must wait until the output is written.
    fn must_flush(&self) -> bool {
        self.control_bytes > 0 || self.output.len() >= WEBSOCKET_WRITE_BYTES
    }

    fn set_unfinished(&mut self, bytes: usize) {
        self.has_grown = bytes > self.unfinished_bytes;
        self.unfinished_bytes = bytes;
        // The message's buffer doubles as it grows.
        self.reservation.set(if bytes > SMALL_BYTES_MAX { bytes.next_power_of_two() } else { 0 });
    }
}

impl<I: AsyncWrite + Unpin> BufferedIo<I> {
    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.output.len() > 0 {
            ready!(self.output.poll_write(&mut self.io, cx))?;
            self.has_written = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for BufferedIo<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (is_trusted, quota) = this.login_quota().map_or((true, usize::MAX), |quota| (false, quota));
        if quota == 0 {
            return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
        }
        while this.input.is_empty() {
            if this.unfinished_bytes > SMALL_BYTES_MAX {
                ready!(this.reservation.poll_room(&mut this.budget_wait, cx));
            }
            let mut input = BytesMut::with_capacity(WEBSOCKET_READ_BYTES);
            input.extend_from_slice(&this.partial_header);
            if ready!(pin!(this.io.read_buf(&mut input)).poll(cx))? == 0 {
                break;
            }
            this.input.reserve(input.len());
            let received = input.len();
            this.fragmenter.convert(&mut input, &mut this.input);
            // The headers of added fragments are not the client's input.
            this.added_bytes += this.input.len().saturating_sub(received - input.len());
            this.partial_header = BytesMut::from(&input[..]);
        }
        let len = this.input.len().min(buffer.remaining()).min(quota);
        this.input.copy_to_slice(buffer.initialize_unfilled_to(len));
        buffer.advance(len);
        if this.input.is_empty() {
            this.input = BytesMut::new();
        }
        if is_trusted {
            this.set_unfinished(this.unfinished_bytes + len);
        } else {
            this.untrusted_bytes += len;
        }
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for BufferedIo<I> {
    /// Writes tungstenite's control frames.
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.holds_close_reply {
            self.control_bytes = bytes.len();
        } else if self.control_bytes == 0 {
            // No wakeup is needed, because the socket's flush ignores this result.
            return Poll::Pending;
        }
        let bytes = bytes.get(..self.control_bytes).unwrap_or(bytes);
        let result = match ready!(self.poll_write_output(cx)) {
            Ok(()) => ready!(Pin::new(&mut self.io).poll_write(cx, bytes)),
            Err(error) => Err(error),
        };
        let written = if self.is_reading { result.unwrap_or(bytes.len()) } else { result? };
        self.control_bytes = bytes.len() - written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = match ready!(self.poll_write_output(cx)) {
            Ok(()) => ready!(Pin::new(&mut self.io).poll_flush(cx)),
            Err(error) => Err(error),
        };
        Poll::Ready(if self.is_reading { Ok(()) } else { result })
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_output(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
