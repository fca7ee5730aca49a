//! A client connection with one channel: its handshake, buffers, heartbeats and incoming frames.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, BytesMut};
use framegate_broker::routes::relay::{Dialer, Location, Stream};
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};
use tokio::time::Instant;

use super::url::{Address, Login};
use super::vhost_token;
use crate::codec::{
    BASIC, ContentHeader, FRAME_MIN_BYTES, FRAME_OVERHEAD_BYTES, FrameType, HEARTBEAT, Long, Method,
    PROTOCOL_HEADER, ParsedFrame, Short, Table, TableWriter, next_frame, put_frame, put_method,
};
use crate::limits::{FRAME_BYTES_CEILING, FRAME_BYTES_MAX};

/// The largest body or frame that is read, which is the most that RabbitMQ can be configured to accept.
pub(super) const BODY_BYTES_MAX: u64 = 512 * 1024 * 1024;
const CHANNEL: u16 = 1;
const READ_BYTES: usize = 64 * 1024;
/// A peer that is silent for this many heartbeat intervals is dead.
const SILENT_INTERVALS_MAX: u32 = 3;
/// How RabbitMQ and framegate start to explain that they will never accept a message. The reply code does not tell,
/// because temporary limits have the same.
const FINAL_REFUSALS: [&str; 3] = ["message size", "invalid expiration", "payload does not match schema"];

/// Why a connection or its channel has ended.
pub(super) struct Closed {
    /// The reply code if the broker closed only the channel, and otherwise 0.
    pub(super) code: u16,
    pub(super) reason: String,
}

impl Closed {
    /// Returns whether the broker has refused the vhost, the login or an operation, as opposed to being
    /// unavailable.
    pub(super) fn is_refusal(&self) -> bool {
        self.code != 0 || ["NOT_ALLOWED", "ACCESS_REFUSED"].iter().any(|name| self.reason.starts_with(name))
    }

    /// Returns whether the broker has closed the channel because it will never accept a message.
    pub(super) fn is_final_refusal(&self) -> bool {
        let text = self.reason.strip_prefix("PRECONDITION_FAILED - ").unwrap_or_default();
        FINAL_REFUSALS.iter().any(|start| text.starts_with(start))
    }
}

impl From<String> for Closed {
    fn from(reason: String) -> Self {
        Self { code: 0, reason }
    }
}

/// A frame that the connection does not handle itself.
pub(super) enum Input<'a> {
    Method(Method<'a>),
    Header(ContentHeader<'a>),
    Body(&'a [u8]),
}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    input: BytesMut,
    /// The length of the frame that `next` returned last, which is still in `input`.
    returned: usize,
    output: BytesMut,
    needs_flush: bool,
    pub(super) frame_max: usize,
    /// The user that a remote broker knows this connection as. `None` for a vhost of this server.
    pub(super) user: Option<String>,
    /// The token of the vhost, if the broker is a framegate.
    pub(super) vhost_token: Option<String>,
    /// Why the broker has blocked publishers.
    blocked: Option<String>,
    /// Whether the broker has forbidden publishes with `channel.flow`.
    pub(super) is_flow_stopped: bool,
    heartbeat: Duration,
    last_read: Instant,
    last_heartbeat: Instant,
}

impl Connection {
    /// Connects, logs in and opens the channel. The caller limits the time.
    pub(super) async fn open(location: &Location, dialer: &Dialer, name: &str) -> Result<Self, Closed> {
        let (stream, login, user) = match location {
            Location::Vhost(vhost) => (dialer(vhost).await?, Login::guest(vhost), None),
            Location::Remote(url) => {
                let Address { server, login } = Address::parse(url.expose())?;
                let stream = server.connect(&url.to_string()).await?;
                let user = if login.is_external { String::new() } else { login.user.clone() };
                (stream, login, Some(user))
            }
        };
        let mut connection = Self {
            stream,
            input: BytesMut::new(),
            returned: 0,
            output: BytesMut::from(&PROTOCOL_HEADER[..]),
            needs_flush: false,
            frame_max: FRAME_BYTES_MAX as usize,
            user,
            vhost_token: None,
            blocked: None,
            is_flow_stopped: false,
            heartbeat: Duration::from_secs(login.heartbeat_s.into()),
            last_read: Instant::now(),
            last_heartbeat: Instant::now(),
        };
        connection.log_in(&login, name).await?;
        connection.open_channel().await?;
        Ok(connection)
    }

    async fn log_in(&mut self, login: &Login, name: &str) -> Result<(), Closed> {
        self.reply().await?;
        let mut properties = BytesMut::new();
        let mut table = TableWriter::begin(&mut properties);
        let mut capabilities = table.table("capabilities");
        for name in
            ["authentication_failure_close", "basic.nack", "connection.blocked", "consumer_cancel_notify"]
        {
            capabilities.flag(name, true);
        }
        capabilities.flag(vhost_token::CAPABILITY, true);
        capabilities.end();
        table.text("connection_name", format!("route {name}").as_bytes());
        table.text("product", b"framegate");
        table.text("version", env!("CARGO_PKG_VERSION").as_bytes());
        table.end();
        let (mechanism, response) = if login.is_external {
            ("EXTERNAL", String::new())
        } else {
            ("PLAIN", format!("\0{}\0{}", login.user, login.password))
        };
        let start = Method::ConnectionStartOk {
            client_properties: Table::parse(properties.get(4..).unwrap_or_default()).unwrap_or_default(),
            mechanism: Short::text(mechanism),
            response: Long(response.as_bytes()),
            locale: Short::text("en_US"),
        };
        put_method(&mut self.output, 0, &start);
        let Ok(Method::ConnectionTune { frame_max, .. }) = Method::decode(&self.reply().await?) else {
            return Err("the broker did not accept the login".to_owned().into());
        };
        let frame_max = if frame_max == 0 { FRAME_BYTES_CEILING } else { frame_max };
        let frame_max = frame_max.clamp(FRAME_MIN_BYTES, FRAME_BYTES_CEILING);
        self.frame_max = frame_max as usize;
        let tune = Method::ConnectionTuneOk { channel_max: CHANNEL, frame_max, heartbeat: login.heartbeat_s };
        put_method(&mut self.output, 0, &tune);
        let vhost = Short::text(&login.vhost);
        put_method(
            &mut self.output,
            0,
            &Method::ConnectionOpen { vhost, reserved_1: Short(&[]), reserved_2: false },
        );
        if let Ok(Method::ConnectionOpenOk { reserved_1 }) = Method::decode(&self.reply().await?) {
            self.vhost_token = vhost_token::parse(reserved_1.0);
        }
        Ok(())
    }

    /// Returns why the broker takes no publishes.
    pub(super) fn blocker(&self) -> Option<&str> {
        self.blocked.as_deref().or(self.is_flow_stopped.then_some("channel.flow"))
    }

    /// Opens the channel, also after the broker has closed it.
    pub(super) async fn open_channel(&mut self) -> Result<(), Closed> {
        self.is_flow_stopped = false;
        self.call(Method::ChannelOpen { reserved_1: Short(&[]) }).await
    }

    /// Sends a method and waits for its reply.
    pub(super) async fn call(&mut self, method: Method<'_>) -> Result<(), Closed> {
        self.send(&method);
        self.reply().await.map(drop)
    }

    /// Waits for the next method, and returns its payload.
    async fn reply(&mut self) -> Result<BytesMut, Closed> {
        loop {
            match self.next()? {
                Some(Input::Method(method)) => {
                    let mut payload = BytesMut::new();
                    method.encode(&mut payload);
                    return Ok(payload);
                }
                Some(_) => {}
                None => poll_fn(|cx| self.poll_io(cx, true)).await?,
            }
        }
    }

    /// Closes the connection, and waits until the broker has read everything that was sent.
    pub(super) async fn close(mut self) {
        // A channel that is closed first has applied its acknowledgements.
        self.send(&Method::ChannelClose { code: 200, text: Short(&[]), class: 0, method: 0 });
        while let Ok(payload) = self.reply().await {
            match Method::decode(&payload) {
                Ok(Method::ChannelCloseOk {}) => {
                    let close = Method::ConnectionClose { code: 200, text: Short(&[]), class: 0, method: 0 };
                    put_method(&mut self.output, 0, &close);
                }
                Ok(Method::ConnectionCloseOk {}) => return,
                _ => {}
            }
        }
    }

    pub(super) fn send(&mut self, method: &Method<'_>) {
        put_method(&mut self.output, CHANNEL, method);
    }

    /// Sends the content of a publish. `properties` must fit a frame.
    pub(super) fn send_content(&mut self, properties: &[u8], body: &[u8]) {
        put_frame(&mut self.output, FrameType::Header, CHANNEL, |out| {
            ContentHeader::put(BASIC, body.len() as u64, out, |out| out.put_slice(properties));
        });
        for fragment in body.chunks(self.frame_max - FRAME_OVERHEAD_BYTES) {
            put_frame(&mut self.output, FrameType::Body, CHANNEL, |out| out.put_slice(fragment));
        }
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// Writes what it can and, with `reads`, reads once. It is ready if either made progress.
    pub(super) fn poll_io(&mut self, cx: &mut Context<'_>, reads: bool) -> Poll<Result<(), Closed>> {
        let lost = |error: std::io::Error| Closed::from(format!("the connection was lost: {error}"));
        let mut has_progressed = false;
        // Reading comes first, because a broker states its reason before a write can fail.
        if reads {
            self.input.reserve(READ_BYTES);
            match pin!(self.stream.read_buf(&mut self.input)).poll(cx).map_err(lost)? {
                Poll::Ready(0) => {
                    return Poll::Ready(Err("the broker closed the connection".to_owned().into()));
                }
                Poll::Ready(_) => (has_progressed, self.last_read) = (true, Instant::now()),
                Poll::Pending => {}
            }
        } else {
            self.last_read = Instant::now();
        }
        while !self.output.is_empty() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.output) {
                Poll::Ready(Ok(0) | Err(_)) if has_progressed => return Poll::Ready(Ok(())),
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(lost(std::io::ErrorKind::WriteZero.into()))),
                Poll::Ready(Err(error)) => return Poll::Ready(Err(lost(error))),
                Poll::Ready(Ok(written)) => {
                    // After a large message, the buffer is released instead of being reused.
                    if written == self.output.len() && self.output.capacity() > 16 * READ_BYTES {
                        self.output = BytesMut::new();
                    } else {
                        self.output.advance(written);
                    }
                    has_progressed = true;
                    self.needs_flush = true;
                }
                Poll::Pending => break,
            }
        }
        if self.needs_flush && Pin::new(&mut self.stream).poll_flush(cx).is_ready() {
            self.needs_flush = false;
        }
        if has_progressed { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Returns how long the broker may take to send a heartbeat or a confirm.
    pub(super) fn timeout(&self) -> Duration {
        self.heartbeat * SILENT_INTERVALS_MAX
    }

    /// Sends a heartbeat when one is due, and fails if the broker has been silent for too long.
    pub(super) fn keep_alive(&mut self) -> Result<(), Closed> {
        if self.last_heartbeat.elapsed() >= self.heartbeat / 2 && self.output.is_empty() {
            self.last_heartbeat = Instant::now();
            self.output.put_slice(&HEARTBEAT);
        }
        if self.last_read.elapsed() > self.timeout() {
            return Err("the broker sends no heartbeats".to_owned().into());
        }
        Ok(())
    }

    /// Returns the next frame that has been read. Fails if it closes the channel or the connection.
    pub(super) fn next(&mut self) -> Result<Option<Input<'_>>, Closed> {
        let (kind, bytes) = loop {
            self.input.advance(std::mem::take(&mut self.returned));
            // RabbitMQ exceeds `frame_max` if it has added headers, and reconnecting would use up its delivery limit.
            let (kind, payload, bytes) = match next_frame(&self.input, BODY_BYTES_MAX as usize) {
                ParsedFrame::Complete { kind, payload, bytes, .. } => (kind, payload, bytes),
                ParsedFrame::Partial { .. } => return Ok(None),
                ParsedFrame::Invalid(_) => {
                    let reason = "the peer does not speak AMQP 0-9-1; check the URL's scheme and port";
                    return Err(reason.to_owned().into());
                }
            };
            self.returned = bytes;
            // The methods of the classes connection and channel are the only ones that are handled here.
            if kind == FrameType::Method && matches!(payload, [0, 10 | 20, ..]) {
                let text = |text: Short<'_>| {
                    String::from_utf8_lossy(text.0).escape_debug().to_string().replace("\\'", "'")
                };
                match Method::decode(payload) {
                    Ok(Method::ConnectionClose { text: reason, .. }) => {
                        put_method(&mut self.output, 0, &Method::ConnectionCloseOk {});
                        return Err(text(reason).into());
                    }
                    Ok(Method::ChannelClose { code, text: reason, .. }) => {
                        put_method(&mut self.output, CHANNEL, &Method::ChannelCloseOk {});
                        return Err(Closed { code, reason: text(reason) });
                    }
                    Ok(Method::ChannelFlow { active }) => {
                        self.is_flow_stopped = !active;
                        put_method(&mut self.output, CHANNEL, &Method::ChannelFlowOk { active });
                    }
                    Ok(Method::ConnectionBlocked { reason }) => self.blocked = Some(text(reason)),
                    Ok(Method::ConnectionUnblocked {}) => self.blocked = None,
                    _ => break (kind, bytes),
                }
            } else if kind != FrameType::Heartbeat {
                break (kind, bytes);
            }
        };
        let payload = self.input.get(FRAME_OVERHEAD_BYTES - 1..bytes - 1).unwrap_or_default();
        let input = match kind {
            FrameType::Method => Method::decode(payload).map(Input::Method),
            FrameType::Header => ContentHeader::parse(payload).map(Input::Header),
            FrameType::Body | FrameType::Heartbeat => Ok(Input::Body(payload)),
        };
        Ok(Some(input.map_err(|error| format!("the broker sent an invalid frame: {error}"))?))
    }

    /// Says goodbye as far as that is possible without waiting, so that the broker logs no error.
    pub(super) fn abandon(mut self) {
        let close = Method::ConnectionClose { code: 200, text: Short(&[]), class: 0, method: 0 };
        put_method(&mut self.output, 0, &close);
        let _ = self.poll_io(&mut Context::from_waker(std::task::Waker::noop()), false);
    }
}
