//! A minimal AMQP 0-9-1 client. It shares no code with the server, so a codec bug cannot cancel itself out.
//!
//! A frame is a type (u8), a channel (u16), a size (u32), the payload and 0xCE. A method payload starts with
//! the class id and the method id (both u16).

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const FRAME_END: u8 = 0xCE;
/// The negotiated `channel-max`.
pub(super) const CHANNELS_MAX: u16 = 2047;
const HEAD_BYTES: usize = 7;
const FRAME_MAX: u32 = 131_072;
/// Buffer space reserved for each read.
const READ_BYTES: usize = 256 * 1024;

/// A frame received from the server.
#[derive(Debug)]
pub(crate) enum Incoming<'a> {
    /// A publisher confirm.
    Ack { tag: u64, multiple: bool },
    /// The `basic.deliver` method that starts a delivery.
    Deliver { tag: u64 },
    /// A content header. `properties` holds the flags followed by the values.
    Header { size: u64, properties: &'a [u8] },
    /// A fragment of a message body.
    Body(&'a [u8]),
    /// Any other method and its arguments.
    Method { class: u16, method: u16, arguments: &'a [u8] },
}

/// An AMQP connection. Queue operations use channel 1.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
}

/// Encodes a string of at most 255 bytes.
pub(crate) fn short_string(text: &str) -> Vec<u8> {
    let mut out = vec![text.len() as u8];
    out.extend_from_slice(text.as_bytes());
    out
}

fn frame(kind: u8, channel: u16, payload: &[&[u8]]) -> Vec<u8> {
    let size: usize = payload.iter().map(|part| part.len()).sum();
    let mut out = vec![kind];
    out.extend(channel.to_be_bytes());
    out.extend((size as u32).to_be_bytes());
    for part in payload {
        out.extend_from_slice(part);
    }
    out.push(FRAME_END);
    out
}

fn method(channel: u16, id: (u16, u16), arguments: &[u8]) -> Vec<u8> {
    frame(1, channel, &[&id.0.to_be_bytes(), &id.1.to_be_bytes(), arguments])
}

/// Encodes a publish to the default exchange. Only the frame-end byte follows the body.
pub(crate) fn publish(queue: &str, persistent: bool, body: &[u8]) -> Vec<u8> {
    publish_with(queue, persistent, 0, body)
}

/// Encodes a transient publish that the server returns if it is unroutable.
pub(super) fn publish_mandatory(queue: &str, body: &[u8]) -> Vec<u8> {
    publish_with(queue, false, 1, body)
}

/// Encodes `channel.open`.
pub(super) fn open_channel(channel: u16) -> Vec<u8> {
    method(channel, (20, 10), &[0])
}

fn publish_with(queue: &str, persistent: bool, bits: u8, body: &[u8]) -> Vec<u8> {
    // The only property is `delivery-mode`.
    encode_message(queue, bits, &[0x10, 0, if persistent { 2 } else { 1 }], body)
}

/// Encodes a persistent reply with a content type and a correlation id.
pub(crate) fn reply(queue: &str, correlation: &str, content_type: &str, body: &[u8]) -> Vec<u8> {
    encode_message(
        queue,
        0,
        &[&[0x94, 0][..], &short_string(content_type), &[2], &short_string(correlation)].concat(),
        body,
    )
}

fn encode_message(queue: &str, bits: u8, properties: &[u8], body: &[u8]) -> Vec<u8> {
    let arguments = [&[0, 0, 0][..], &short_string(queue), &[bits]].concat();
    let mut out = method(1, (60, 40), &arguments);
    let size = (body.len() as u64).to_be_bytes();
    out.extend(frame(2, 1, &[&[0, 60, 0, 0], &size, properties]));
    out.extend(frame(3, 1, &[body]));
    out
}

/// Extracts the correlation id from encoded properties.
pub(crate) fn parse_correlation_id(properties: &[u8]) -> Option<String> {
    let (flags, mut rest) = properties.split_first_chunk::<2>()?;
    let flags = u16::from_be_bytes(*flags);
    // It is preceded by up to two short strings, a table and two octets.
    for flag in [0x8000, 0x4000, 0x2000, 0x1000, 0x0800, 0x0400_u16] {
        if flags & flag == 0 {
            continue;
        }
        let length = match flag {
            0x2000 => 4 + u32::from_be_bytes(*rest.first_chunk()?) as usize,
            0x1000 | 0x0800 => 1,
            _ => 1 + usize::from(*rest.first()?),
        };
        let value = rest.get(..length)?;
        if flag == 0x0400 {
            return String::from_utf8(value[1..].to_vec()).ok();
        }
        rest = &rest[length..];
    }
    None
}

/// Encodes `basic.ack` with `multiple` set.
pub(crate) fn ack_up_to(tag: u64) -> Vec<u8> {
    method(1, (60, 80), &[&tag.to_be_bytes()[..], &[1]].concat())
}

impl Connection {
    /// Connects as guest to `/` and opens channel 1.
    pub(crate) async fn open(address: &str) -> io::Result<Self> {
        let mut connection = Self::connect(address).await?;
        connection.call(1, (20, 10), &[0], (20, 11)).await?;
        Ok(connection)
    }

    /// Connects without a channel.
    pub(crate) async fn connect(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut connection = Self { socket, input: Vec::new() };
        connection.write(b"AMQP\0\0\x09\x01").await?;
        connection.expect_method((10, 10)).await?;
        let login = b"\0guest\0guest";
        let start_ok = [
            &0_u32.to_be_bytes()[..],
            &short_string("PLAIN"),
            &(login.len() as u32).to_be_bytes(),
            login,
            &short_string("en_US"),
        ]
        .concat();
        connection.call(0, (10, 11), &start_ok, (10, 30)).await?;
        // Heartbeats are disabled so that idle connections have no traffic.
        let tune_ok =
            [&CHANNELS_MAX.to_be_bytes()[..], &FRAME_MAX.to_be_bytes(), &0_u16.to_be_bytes()].concat();
        connection.write(&method(0, (10, 31), &tune_ok)).await?;
        connection.call(0, (10, 40), &[&short_string("/")[..], &[0, 0]].concat(), (10, 41)).await?;
        Ok(connection)
    }

    /// Declares a queue and returns its number of ready messages.
    pub(crate) async fn declare(&mut self, queue: &str, durable: bool, passive: bool) -> io::Result<u32> {
        let flags = u8::from(passive) | u8::from(durable) << 1;
        let arguments = [&[0, 0][..], &short_string(queue), &[flags], &[0; 4]].concat();
        let response = self.call(1, (50, 10), &arguments, (50, 11)).await?;
        let offset = 1 + queue.len();
        let count = response.get(offset..offset + 4).and_then(|b| b.try_into().ok()).map(u32::from_be_bytes);
        count.ok_or_else(|| io::Error::other("truncated queue.declare-ok"))
    }

    pub(crate) async fn delete(&mut self, queue: &str) -> io::Result<()> {
        self.call(1, (50, 40), &[&[0, 0][..], &short_string(queue), &[0]].concat(), (50, 41)).await.map(drop)
    }

    /// Enables publisher confirms.
    pub(crate) async fn select_confirms(&mut self) -> io::Result<()> {
        self.call(1, (85, 10), &[0], (85, 11)).await.map(drop)
    }

    /// Starts a consumer. Without `prefetch`, it uses auto-ack.
    pub(crate) async fn consume(&mut self, queue: &str, tag: &str, prefetch: Option<u16>) -> io::Result<()> {
        if let Some(prefetch) = prefetch {
            let qos = [&[0; 4][..], &prefetch.to_be_bytes(), &[0]].concat();
            self.call(1, (60, 10), &qos, (60, 11)).await?;
        }
        let no_ack = if prefetch.is_none() { 2 } else { 0 };
        let arguments = [&[0, 0][..], &short_string(queue), &short_string(tag), &[no_ack], &[0; 4]].concat();
        self.call(1, (60, 20), &arguments, (60, 21)).await.map(drop)
    }

    /// Sends `basic.get` and waits for the body. Fails if the queue is empty.
    pub(crate) async fn get(&mut self, queue: &str) -> io::Result<()> {
        self.write(&method(1, (60, 70), &[&[0, 0][..], &short_string(queue), &[0]].concat())).await?;
        let mut has_body = false;
        while !has_body {
            self.read(|incoming| match incoming {
                Incoming::Method { class: 60, method: 72, .. } => Err(io::Error::other("the queue is empty")),
                incoming => {
                    has_body |= matches!(incoming, Incoming::Body(_));
                    Ok(())
                }
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.write_all(bytes).await
    }

    /// Calls `handle` for each complete frame. Reads from the socket once if no frame is buffered.
    pub(crate) async fn read(
        &mut self,
        mut handle: impl FnMut(Incoming<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if split_frame(&self.input, 0)?.is_none() {
            self.read_more().await?;
        }
        let mut offset = 0;
        while let Some((kind, payload, next)) = split_frame(&self.input, offset)? {
            offset = next;
            if let Some(incoming) = decode_frame(kind, payload)? {
                handle(incoming)?;
            }
        }
        self.input.drain(..offset);
        Ok(())
    }

    async fn read_more(&mut self) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.input).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    async fn call(
        &mut self,
        channel: u16,
        id: (u16, u16),
        arguments: &[u8],
        response: (u16, u16),
    ) -> io::Result<Vec<u8>> {
        self.write(&method(channel, id, arguments)).await?;
        self.expect_method(response).await
    }

    /// Waits for a method and returns its arguments. Later frames stay buffered.
    async fn expect_method(&mut self, expected: (u16, u16)) -> io::Result<Vec<u8>> {
        loop {
            let Some((kind, payload, next)) = split_frame(&self.input, 0)? else {
                self.read_more().await?;
                continue;
            };
            let matched = match decode_frame(kind, payload)? {
                Some(Incoming::Method { class, method, arguments }) if (class, method) == expected => {
                    Some(arguments.to_vec())
                }
                None => None,
                Some(other) => {
                    return Err(io::Error::other(format!("expected method {expected:?}, got {other:?}")));
                }
            };
            self.input.drain(..next);
            if let Some(matched) = matched {
                return Ok(matched);
            }
        }
    }
}

/// Decodes a frame. Returns `None` for a heartbeat.
fn decode_frame(kind: u8, payload: &[u8]) -> io::Result<Option<Incoming<'_>>> {
    match kind {
        1 => decode_method(payload).map(Some),
        2 => Ok(Some(Incoming::Header {
            size: read_u64(payload, 4)?,
            properties: payload.get(12..).unwrap_or_default(),
        })),
        3 => Ok(Some(Incoming::Body(payload))),
        8 => Ok(None),
        other => Err(io::Error::other(format!("unknown frame type {other}"))),
    }
}

fn split_frame(input: &[u8], offset: usize) -> io::Result<Option<(u8, &[u8], usize)>> {
    let Some(head) = input.get(offset..offset + HEAD_BYTES) else { return Ok(None) };
    let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    let end = offset + HEAD_BYTES + size;
    match input.get(end) {
        None => Ok(None),
        Some(&FRAME_END) => Ok(Some((head[0], &input[offset + HEAD_BYTES..end], end + 1))),
        Some(other) => Err(io::Error::other(format!("invalid frame-end byte {other}"))),
    }
}

fn decode_method(payload: &[u8]) -> io::Result<Incoming<'_>> {
    let [c0, c1, m0, m1, arguments @ ..] = payload else {
        return Err(io::Error::other("truncated method frame"));
    };
    let (class, method) = (u16::from_be_bytes([*c0, *c1]), u16::from_be_bytes([*m0, *m1]));
    match (class, method) {
        (60, 80) => {
            let multiple = arguments.get(8).is_some_and(|bits| bits & 1 == 1);
            Ok(Incoming::Ack { tag: read_u64(arguments, 0)?, multiple })
        }
        (60, 60) => {
            let tag_offset = 1 + usize::from(arguments.first().copied().unwrap_or(0));
            Ok(Incoming::Deliver { tag: read_u64(arguments, tag_offset)? })
        }
        _ => Ok(Incoming::Method { class, method, arguments }),
    }
}

fn read_u64(bytes: &[u8], offset: usize) -> io::Result<u64> {
    let array = bytes.get(offset..offset + 8).and_then(|b| b.try_into().ok());
    array.map(u64::from_be_bytes).ok_or_else(|| io::Error::other("truncated integer"))
}
