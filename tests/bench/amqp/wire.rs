//! A minimal AMQP 0-9-1 client. It shares no code with the server, so a codec bug cannot cancel itself out.
//!
//! A frame is a type (u8), a channel (u16), a size (u32), the payload and 0xCE. A method payload starts with
//! the class id and the method id (both u16).

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A class id and a method id.
type MethodId = (u16, u16);

const CONNECTION_START: MethodId = (10, 10);
const CONNECTION_START_OK: MethodId = (10, 11);
const CONNECTION_TUNE: MethodId = (10, 30);
const CONNECTION_TUNE_OK: MethodId = (10, 31);
const CONNECTION_OPEN: MethodId = (10, 40);
const CONNECTION_OPEN_OK: MethodId = (10, 41);
const CHANNEL_OPEN: MethodId = (20, 10);
const CHANNEL_OPEN_OK: MethodId = (20, 11);
const EXCHANGE_DECLARE: MethodId = (40, 10);
const EXCHANGE_DECLARE_OK: MethodId = (40, 11);
const QUEUE_DECLARE: MethodId = (50, 10);
const QUEUE_DECLARE_OK: MethodId = (50, 11);
const QUEUE_BIND: MethodId = (50, 20);
const QUEUE_BIND_OK: MethodId = (50, 21);
const QUEUE_DELETE: MethodId = (50, 40);
const QUEUE_DELETE_OK: MethodId = (50, 41);
const BASIC_QOS: MethodId = (60, 10);
const BASIC_QOS_OK: MethodId = (60, 11);
const BASIC_CONSUME: MethodId = (60, 20);
const BASIC_CONSUME_OK: MethodId = (60, 21);
const BASIC_PUBLISH: MethodId = (60, 40);
const BASIC_DELIVER: MethodId = (60, 60);
const BASIC_GET: MethodId = (60, 70);
const BASIC_GET_EMPTY: MethodId = (60, 72);
const BASIC_ACK: MethodId = (60, 80);
const CONFIRM_SELECT: MethodId = (85, 10);
const CONFIRM_SELECT_OK: MethodId = (85, 11);

// Property flags of a content header.
const CONTENT_TYPE: u16 = 0x8000;
const CONTENT_ENCODING: u16 = 0x4000;
const HEADERS: u16 = 0x2000;
const DELIVERY_MODE: u16 = 0x1000;
const PRIORITY: u16 = 0x0800;
const CORRELATION_ID: u16 = 0x0400;

const FRAME_METHOD: u8 = 1;
const FRAME_HEADER: u8 = 2;
const FRAME_BODY: u8 = 3;
const FRAME_HEARTBEAT: u8 = 8;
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
    Method { id: MethodId, arguments: &'a [u8] },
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

fn method(channel: u16, id: MethodId, arguments: &[u8]) -> Vec<u8> {
    frame(FRAME_METHOD, channel, &[&id.0.to_be_bytes(), &id.1.to_be_bytes(), arguments])
}

/// Encodes a publish to the default exchange. Only the frame-end byte follows the body.
pub(crate) fn publish(queue: &str, persistent: bool, body: &[u8]) -> Vec<u8> {
    publish_with(queue, persistent, 0, body)
}

/// Encodes a persistent publish to `amq.topic`. Only the frame-end byte follows the body.
#[cfg(feature = "kafka")]
pub(super) fn publish_to_topic(topic: &str, body: &[u8]) -> Vec<u8> {
    encode_message("amq.topic", topic, 0, &[0x10, 0, 2], body)
}

/// Encodes a persistent publish of plain text to `amq.topic`.
pub(crate) fn publish_text(topic: &str, body: &[u8]) -> Vec<u8> {
    let properties = [&(CONTENT_TYPE | DELIVERY_MODE).to_be_bytes()[..], &short_string("text/plain"), &[2]];
    encode_message("amq.topic", topic, 0, &properties.concat(), body)
}

/// Encodes a transient publish that the server returns if it is unroutable.
pub(super) fn publish_mandatory(queue: &str, body: &[u8]) -> Vec<u8> {
    publish_with(queue, false, 1, body)
}

/// Encodes `channel.open`.
pub(super) fn open_channel(channel: u16) -> Vec<u8> {
    method(channel, CHANNEL_OPEN, &[0])
}

fn publish_with(queue: &str, persistent: bool, flags: u8, body: &[u8]) -> Vec<u8> {
    // The only property is `delivery-mode`.
    encode_message("", queue, flags, &[0x10, 0, if persistent { 2 } else { 1 }], body)
}

/// Encodes a persistent reply with a content type and a correlation id.
pub(crate) fn reply(queue: &str, correlation: &str, content_type: &str, body: &[u8]) -> Vec<u8> {
    encode_message(
        "",
        queue,
        0,
        &[
            &(CONTENT_TYPE | DELIVERY_MODE | CORRELATION_ID).to_be_bytes()[..],
            &short_string(content_type),
            &[2],
            &short_string(correlation),
        ]
        .concat(),
        body,
    )
}

fn encode_message(exchange: &str, key: &str, flags: u8, properties: &[u8], body: &[u8]) -> Vec<u8> {
    let arguments = [&[0, 0][..], &short_string(exchange), &short_string(key), &[flags]].concat();
    let mut out = method(1, BASIC_PUBLISH, &arguments);
    let size = (body.len() as u64).to_be_bytes();
    out.extend(frame(FRAME_HEADER, 1, &[&[0, 60, 0, 0], &size, properties]));
    out.extend(frame(FRAME_BODY, 1, &[body]));
    out
}

/// Extracts the correlation id from encoded properties.
pub(crate) fn parse_correlation_id(properties: &[u8]) -> Option<String> {
    let (flags, mut rest) = properties.split_first_chunk::<2>()?;
    let flags = u16::from_be_bytes(*flags);
    // It is preceded by up to two short strings, a table and two octets.
    for flag in [CONTENT_TYPE, CONTENT_ENCODING, HEADERS, DELIVERY_MODE, PRIORITY, CORRELATION_ID] {
        if flags & flag == 0 {
            continue;
        }
        let length = match flag {
            HEADERS => 4 + u32::from_be_bytes(*rest.first_chunk()?) as usize,
            DELIVERY_MODE | PRIORITY => 1,
            _ => 1 + usize::from(*rest.first()?),
        };
        let value = rest.get(..length)?;
        if flag == CORRELATION_ID {
            return String::from_utf8(value[1..].to_vec()).ok();
        }
        rest = &rest[length..];
    }
    None
}

/// Encodes `basic.ack` with `multiple` set.
pub(crate) fn ack_up_to(tag: u64) -> Vec<u8> {
    method(1, BASIC_ACK, &[&tag.to_be_bytes()[..], &[1]].concat())
}

impl Connection {
    /// Connects as guest to `/` and opens channel 1.
    pub(crate) async fn open(address: &str) -> io::Result<Self> {
        let mut connection = Self::connect(address).await?;
        connection.call(1, CHANNEL_OPEN, &[0], CHANNEL_OPEN_OK).await?;
        Ok(connection)
    }

    /// Connects without a channel.
    pub(crate) async fn connect(address: &str) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut connection = Self { socket, input: Vec::new() };
        connection.write(b"AMQP\0\0\x09\x01").await?;
        connection.expect_method(CONNECTION_START).await?;
        let login = b"\0guest\0guest";
        let start_ok = [
            &0_u32.to_be_bytes()[..],
            &short_string("PLAIN"),
            &(login.len() as u32).to_be_bytes(),
            login,
            &short_string("en_US"),
        ]
        .concat();
        connection.call(0, CONNECTION_START_OK, &start_ok, CONNECTION_TUNE).await?;
        // Heartbeats are disabled so that idle connections have no traffic.
        let tune_ok =
            [&CHANNELS_MAX.to_be_bytes()[..], &FRAME_MAX.to_be_bytes(), &0_u16.to_be_bytes()].concat();
        connection.write(&method(0, CONNECTION_TUNE_OK, &tune_ok)).await?;
        connection
            .call(0, CONNECTION_OPEN, &[&short_string("/")[..], &[0, 0]].concat(), CONNECTION_OPEN_OK)
            .await?;
        Ok(connection)
    }

    /// Declares a queue and returns its number of ready messages.
    pub(crate) async fn declare(&mut self, queue: &str, durable: bool, passive: bool) -> io::Result<u32> {
        let flags = u8::from(passive) | u8::from(durable) << 1;
        let arguments = [&[0, 0][..], &short_string(queue), &[flags], &[0; 4]].concat();
        let response = self.call(1, QUEUE_DECLARE, &arguments, QUEUE_DECLARE_OK).await?;
        let offset = 1 + queue.len();
        let count = response.get(offset..offset + 4).and_then(|b| b.try_into().ok()).map(u32::from_be_bytes);
        count.ok_or_else(|| io::Error::other("truncated queue.declare-ok"))
    }

    pub(crate) async fn delete(&mut self, queue: &str) -> io::Result<()> {
        self.call(1, QUEUE_DELETE, &[&[0, 0][..], &short_string(queue), &[0]].concat(), QUEUE_DELETE_OK)
            .await
            .map(drop)
    }

    /// Declares durable direct exchanges, pipelined.
    pub(crate) async fn declare_exchanges(&mut self, names: &[String]) -> io::Result<()> {
        let arguments = |name: &String| {
            [&[0, 0][..], &short_string(name), &short_string("direct"), &[2], &[0; 4]].concat()
        };
        self.pipeline(EXCHANGE_DECLARE, names.iter().map(arguments).collect(), EXCHANGE_DECLARE_OK).await
    }

    /// Binds a queue with each key, pipelined.
    pub(crate) async fn bind(&mut self, queue: &str, exchange: &str, keys: &[String]) -> io::Result<()> {
        let arguments = |key: &String| {
            [&[0, 0][..], &short_string(queue), &short_string(exchange), &short_string(key), &[0; 5]].concat()
        };
        self.pipeline(QUEUE_BIND, keys.iter().map(arguments).collect(), QUEUE_BIND_OK).await
    }

    /// Sends one method per item of `arguments`, and then waits for all responses.
    async fn pipeline(
        &mut self,
        id: MethodId,
        arguments: Vec<Vec<u8>>,
        response: MethodId,
    ) -> io::Result<()> {
        self.write(&arguments.iter().flat_map(|arguments| method(1, id, arguments)).collect::<Vec<_>>())
            .await?;
        for _ in &arguments {
            self.expect_method(response).await?;
        }
        Ok(())
    }

    /// Enables publisher confirms.
    pub(crate) async fn select_confirms(&mut self) -> io::Result<()> {
        self.call(1, CONFIRM_SELECT, &[0], CONFIRM_SELECT_OK).await.map(drop)
    }

    /// Starts a consumer. Without `prefetch`, it uses auto-ack.
    pub(crate) async fn consume(&mut self, queue: &str, tag: &str, prefetch: Option<u16>) -> io::Result<()> {
        if let Some(prefetch) = prefetch {
            let qos = [&[0; 4][..], &prefetch.to_be_bytes(), &[0]].concat();
            self.call(1, BASIC_QOS, &qos, BASIC_QOS_OK).await?;
        }
        let no_ack = if prefetch.is_none() { 2 } else { 0 };
        let arguments = [&[0, 0][..], &short_string(queue), &short_string(tag), &[no_ack], &[0; 4]].concat();
        self.call(1, BASIC_CONSUME, &arguments, BASIC_CONSUME_OK).await.map(drop)
    }

    /// Sends `basic.get` and waits for the body. Fails if the queue is empty.
    pub(crate) async fn get(&mut self, queue: &str) -> io::Result<()> {
        self.write(&method(1, BASIC_GET, &[&[0, 0][..], &short_string(queue), &[0]].concat())).await?;
        let mut has_body = false;
        while !has_body {
            self.read(|incoming| match incoming {
                Incoming::Method { id: BASIC_GET_EMPTY, .. } => Err(io::Error::other("the queue is empty")),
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
        id: MethodId,
        arguments: &[u8],
        response: MethodId,
    ) -> io::Result<Vec<u8>> {
        self.write(&method(channel, id, arguments)).await?;
        self.expect_method(response).await
    }

    /// Waits for a method and returns its arguments. Later frames stay buffered.
    async fn expect_method(&mut self, expected: MethodId) -> io::Result<Vec<u8>> {
        loop {
            let Some((kind, payload, next)) = split_frame(&self.input, 0)? else {
                self.read_more().await?;
                continue;
            };
            let matched = match decode_frame(kind, payload)? {
                Some(Incoming::Method { id, arguments }) if id == expected => Some(arguments.to_vec()),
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
        FRAME_METHOD => decode_method(payload).map(Some),
        FRAME_HEADER => Ok(Some(Incoming::Header {
            size: read_u64(payload, 4)?,
            properties: payload.get(12..).unwrap_or_default(),
        })),
        FRAME_BODY => Ok(Some(Incoming::Body(payload))),
        FRAME_HEARTBEAT => Ok(None),
        other => Err(io::Error::other(format!("unknown frame type {other}"))),
    }
}

/// Returns the type, payload and end offset of the frame at `offset`, or `None` if it is incomplete.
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
    let id = (u16::from_be_bytes([*c0, *c1]), u16::from_be_bytes([*m0, *m1]));
    match id {
        BASIC_ACK => {
            let multiple = arguments.get(8).is_some_and(|flags| flags & 1 == 1);
            Ok(Incoming::Ack { tag: read_u64(arguments, 0)?, multiple })
        }
        BASIC_DELIVER => {
            let tag_offset = 1 + usize::from(arguments.first().copied().unwrap_or(0));
            Ok(Incoming::Deliver { tag: read_u64(arguments, tag_offset)? })
        }
        _ => Ok(Incoming::Method { id, arguments }),
    }
}

fn read_u64(bytes: &[u8], offset: usize) -> io::Result<u64> {
    let array = bytes.get(offset..offset + 8).and_then(|b| b.try_into().ok());
    array.map(u64::from_be_bytes).ok_or_else(|| io::Error::other("truncated integer"))
}
