//! An SSE or WebSocket subscriber. It ignores pings, because runs are shorter than the heartbeat timeouts.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::frames::Frames;
use crate::load::{Body, BodyVerifier};
use crate::publisher::Progress;

const READ_BYTES: usize = 8 * 1024;
/// The header with which a browser offers compression.
pub(crate) const DEFLATE_OFFER: &str =
    "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n";
const HTTP2_PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The exchange that establishes a subscription.
#[derive(Debug, Clone)]
pub(crate) struct Handshake {
    pub(crate) request: String,
    /// The string to wait for before sending `subscribe_message`.
    pub(crate) head_marker: &'static str,
    pub(crate) subscribe_message: Vec<u8>,
    /// The string that signals that the subscription is active.
    pub(crate) ready_marker: &'static str,
}

impl Handshake {
    /// Builds a `GET` request with additional header lines.
    pub(crate) fn get(path: &str, headers: &str) -> Self {
        let request = format!("GET {path} HTTP/1.1\r\nHost: bench\r\n{headers}\r\n");
        Self { request, head_marker: "\r\n\r\n", subscribe_message: Vec::new(), ready_marker: "\r\n\r\n" }
    }

    /// Converts the request of an event stream to HTTP/2 (RFC 9113), with windows that never need an update.
    /// `ready_marker` is the start of the response's body.
    pub(crate) fn over_http2(&self, ready_marker: &'static str) -> Self {
        const WINDOW: &str = "\x7f\0\0\0";
        // Every length is below 128, so the frames are ASCII.
        let sized = |text: &str| format!("{}{text}", char::from(text.len() as u8));
        let frame = |kind: char, flags: char, stream: char, payload: &str| {
            format!("\0\0{}{kind}{flags}\0\0\0{stream}{payload}", char::from(payload.len() as u8))
        };
        let path = self.request.split(' ').nth(1).unwrap_or_default();
        let fields = [
            (":method", "GET"),
            (":scheme", "https"),
            (":authority", "bench"),
            (":path", path),
            ("accept", "text/event-stream"),
        ];
        let fields = fields.map(|(name, value)| format!("\0{}{}", sized(name), sized(value))).concat();
        let settings = frame('\x04', '\0', '\0', &format!("\0\x04{WINDOW}"));
        let window_update = frame('\x08', '\0', '\0', WINDOW);
        let headers = frame('\x01', '\x05', '\x01', &fields);
        Self {
            request: [HTTP2_PREFACE, &settings, &window_update, &headers].concat(),
            head_marker: ready_marker,
            // Acknowledges the server's settings.
            subscribe_message: frame('\x04', '\x01', '\0', "").into_bytes(),
            ready_marker,
        }
    }

    /// Connects and sends the request.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let mut socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        socket.write_all(self.request.as_bytes()).await?;
        Ok(socket)
    }

    /// Completes the handshake, and returns its input.
    pub(crate) async fn subscribe(&self, socket: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        wait_for(socket, &mut text, self.head_marker).await?;
        if !self.request.starts_with(HTTP2_PREFACE)
            && !["HTTP/1.1 200", "HTTP/1.0 200", "HTTP/1.1 101"]
                .iter()
                .any(|status| text.starts_with(status.as_bytes()))
        {
            return Err(io::Error::other(format!("subscription failed: {}", String::from_utf8_lossy(&text))));
        }
        socket.write_all(&self.subscribe_message).await?;
        wait_for(socket, &mut text, self.ready_marker).await?;
        // Linux delays the ACKs of a socket that has answered its peer, as a subscribe message does. On loopback, the
        // server is then charged for sending them. This gives every subscriber the mode of one that has only listened.
        #[cfg(target_os = "linux")]
        socket.set_quickack(true)?;
        Ok(text)
    }
}

/// Appends input to `text` until that contains `expected`.
pub(crate) async fn wait_for(
    socket: &mut (impl AsyncRead + Unpin),
    text: &mut Vec<u8>,
    expected: &str,
) -> io::Result<()> {
    while !text.windows(expected.len()).any(|w| w == expected.as_bytes()) {
        if socket.read_buf(text).await? == 0 {
            return Err(io::Error::other(format!("subscription failed: {}", String::from_utf8_lossy(text))));
        }
    }
    Ok(())
}

/// Returns the headers of a WebSocket upgrade request.
pub(crate) fn upgrade(subprotocol: &str) -> String {
    format!(
        "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{subprotocol}"
    )
}

/// Encodes a client text frame. The zero mask leaves the payload unchanged.
pub(crate) fn text_message(text: &str) -> Vec<u8> {
    let mut message = match text.len() {
        length @ ..126 => vec![0x81, 0x80 | length as u8],
        length @ ..0x1_0000 => [&[0x81, 0xfe], &(length as u16).to_be_bytes()[..]].concat(),
        length => [&[0x81, 0xff], &(length as u64).to_be_bytes()[..]].concat(),
    };
    message.extend([0; 4]);
    message.extend_from_slice(text.as_bytes());
    message
}

/// Subscribes and verifies all bodies. Returns their latencies if `sample` is set, and the socket, so that
/// the cost of closing it stays out of the measurement.
pub(crate) async fn read(
    mut socket: TcpStream,
    handshake: Arc<Handshake>,
    progress: Arc<Progress>,
    bodies: Arc<Vec<Body>>,
    sample: bool,
) -> io::Result<(Vec<u32>, TcpStream)> {
    let result = read_all(&mut socket, &handshake, &progress, bodies, sample).await;
    if let Err(error) = &result {
        progress.fail(error);
    }
    Ok((result?, socket))
}

async fn read_all(
    socket: &mut TcpStream,
    handshake: &Handshake,
    progress: &Progress,
    bodies: Arc<Vec<Body>>,
    sample: bool,
) -> io::Result<Vec<u32>> {
    let response = handshake.subscribe(socket).await?;
    let mut frames = handshake.request.contains(DEFLATE_OFFER).then(|| Frames::after_head(response));
    progress.subscribed();
    let mut verifier = BodyVerifier::new(bodies);
    let mut latencies = Vec::new();
    let mut buffer = [0; READ_BYTES];
    while verifier.next < progress.events() {
        let message;
        let input = if let Some(frames) = &mut frames {
            message = frames.next_compressed(socket).await?;
            &message[..]
        } else {
            let len = socket.read(&mut buffer).await?;
            &buffer[..len]
        };
        if input.is_empty() {
            return Err(io::Error::other(format!("the stream ended after {} events", verifier.next)));
        }
        let before = verifier.next;
        verifier.feed(input, |number| {
            if sample {
                latencies.push(progress.age_us(number));
            }
        })?;
        progress.deliver(verifier.next - before);
    }
    Ok(latencies)
}
