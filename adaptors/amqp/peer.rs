//! A blocking AMQP client for the wire tests and the matrix, independent of the server's codec.

#[path = "peer10.rs"]
pub mod v1;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::Gateway;
use crate::amqp_spec::*;
use crate::peers::{Consumer, Peer, PreservedParts, Publish, Sample, Subscribe};

/// Returns the matrix's AMQP publishers and consumers.
#[must_use]
pub fn peers() -> Vec<Peer> {
    let peer = |transport, publish: Option<Publish>, subscribe: Subscribe| Peer {
        protocol: "amqp",
        transport,
        publish,
        subscribe: Some(subscribe),
        preserves: PreservedParts::Everything,
    };
    let mut peers = vec![peer("queue", Some(amqp_publish), amqp_subscribe), peer("stream", None, amqp_stream)];
    peers.extend(v1::peers());
    peers
}

/// A builder for method arguments.
#[derive(Debug, Clone, Default)]
pub struct Args(pub Vec<u8>);

/// Creates an empty argument list.
#[must_use]
pub fn args() -> Args {
    Args::default()
}

impl Args {
    /// Appends an octet or a group of packed bits.
    #[must_use]
    pub fn octet(mut self, value: u8) -> Self {
        self.0.push(value);
        self
    }

    /// Appends a 16-bit integer.
    #[must_use]
    pub fn short(mut self, value: u16) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Appends a 32-bit integer.
    #[must_use]
    pub fn long(mut self, value: u32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Appends a 64-bit integer.
    #[must_use]
    pub fn longlong(mut self, value: u64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    /// Appends a short string.
    #[must_use]
    pub fn text(mut self, value: &str) -> Self {
        self.0.push(u8::try_from(value.len()).expect("length fits its prefix"));
        self.0.extend(value.as_bytes());
        self
    }

    /// Appends a long string.
    #[must_use]
    pub fn long_text(mut self, value: &[u8]) -> Self {
        self.0.extend(u32::try_from(value.len()).expect("length fits in u32").to_be_bytes());
        self.0.extend(value);
        self
    }

    /// Appends a field table.
    #[must_use]
    pub fn table(self, entries: &[(&str, Field)]) -> Self {
        let mut bytes = Vec::new();
        for (key, field) in entries {
            bytes.push(u8::try_from(key.len()).expect("length fits its prefix"));
            bytes.extend(key.as_bytes());
            field.encode(&mut bytes);
        }
        self.long_text(&bytes)
    }
}

/// A field table value.
#[derive(Debug, Clone)]
pub enum Field {
    /// Type `t`.
    Bool(bool),
    /// Type `I`.
    Int(i32),
    /// Type `l`.
    Long(i64),
    /// Type `b`.
    Tiny(i8),
    /// Type `S`.
    Text(&'static str),
    /// Type `A`, with string elements.
    List(&'static [&'static str]),
    /// Type `F`.
    Table(Vec<(&'static str, Field)>),
}

impl Field {
    fn encode(&self, out: &mut Vec<u8>) {
        let put_with_length = |out: &mut Vec<u8>, bytes: &[u8]| {
            out.extend(u32::try_from(bytes.len()).expect("length fits in u32").to_be_bytes());
            out.extend(bytes);
        };
        match self {
            Self::Bool(flag) => out.extend([b't', u8::from(*flag)]),
            Self::Int(number) => {
                out.push(b'I');
                out.extend(number.to_be_bytes());
            }
            Self::Long(number) => {
                out.push(b'l');
                out.extend(number.to_be_bytes());
            }
            Self::Tiny(number) => {
                out.push(b'b');
                out.extend(number.to_be_bytes());
            }
            Self::Text(text) => {
                out.push(b'S');
                put_with_length(out, text.as_bytes());
            }
            Self::List(items) => {
                let mut inner = Vec::new();
                for item in *items {
                    Self::Text(item).encode(&mut inner);
                }
                out.push(b'A');
                put_with_length(out, &inner);
            }
            Self::Table(entries) => {
                let table = args().table(entries).0;
                out.push(b'F');
                out.extend(table);
            }
        }
    }
}

/// A method received from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedMethod {
    /// Channel.
    pub channel: u16,
    /// Class and method.
    pub id: MethodId,
    /// Arguments.
    pub args: Vec<u8>,
}

impl ReceivedMethod {
    /// Returns the short string at an offset of the arguments.
    #[must_use]
    pub fn text_at(&self, offset: usize) -> String {
        let length = usize::from(self.args[offset]);
        String::from_utf8_lossy(&self.args[offset + 1..offset + 1 + length]).into_owned()
    }

    /// Returns the 32-bit integer at an offset of the arguments.
    #[must_use]
    pub fn long_at(&self, offset: usize) -> u32 {
        u32::from_be_bytes(self.args[offset..offset + 4].try_into().expect("four bytes"))
    }

    /// Returns the 64-bit integer at an offset of the arguments.
    #[must_use]
    pub fn longlong_at(&self, offset: usize) -> u64 {
        u64::from_be_bytes(self.args[offset..offset + 8].try_into().expect("eight bytes"))
    }

    /// Formats a close as `scope code text class.method`, and any other method as `class.method`.
    #[must_use]
    pub fn summary(&self) -> String {
        let scope = match self.id {
            CONNECTION_CLOSE => "connection",
            CHANNEL_CLOSE => "channel",
            (class, method) => return format!("{class}.{method}"),
        };
        let code = u16::from_be_bytes([self.args[0], self.args[1]]);
        let text = self.text_at(2);
        let end = &self.args[3 + text.len()..];
        let class = u16::from_be_bytes([end[0], end[1]]);
        let method = u16::from_be_bytes([end[2], end[3]]);
        format!("{scope} {code} {text} {class}.{method}")
    }
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// The property flags and values of the content header.
    pub properties: Vec<u8>,
    /// The reassembled body.
    pub body: Vec<u8>,
}

impl Content {
    /// Returns the short-string property with this flag.
    #[must_use]
    pub fn text(&self, flag: u16) -> Option<String> {
        let flags = u16::from_be_bytes([self.properties[0], self.properties[1]]);
        let mut offset = 2;
        for bit in (0..16).rev().map(|bit| 1_u16 << bit).filter(|bit| flags & bit != 0) {
            let size = match bit {
                property::HEADERS => {
                    4 + u32::from_be_bytes(self.properties[offset..offset + 4].try_into().ok()?) as usize
                }
                property::DELIVERY_MODE | property::PRIORITY => 1,
                property::TIMESTAMP => 8,
                _ => 1 + usize::from(self.properties[offset]),
            };
            if bit == flag {
                return Some(
                    String::from_utf8_lossy(&self.properties[offset + 1..offset + size]).into_owned(),
                );
            }
            offset += size;
        }
        None
    }
}

/// A client connection.
pub struct Amqp {
    socket: TcpStream,
    /// The output that [`Amqp::pipeline`] is collecting.
    pipelined: Option<Vec<u8>>,
}

impl Amqp {
    /// Returns the underlying socket.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    /// Connects and sends the protocol header.
    #[must_use]
    pub fn raw(address: &str) -> Self {
        let mut socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        socket.write_all(b"AMQP\x00\x00\x09\x01").expect("write");
        Self { socket, pipelined: None }
    }

    /// Connects, logs in as guest, opens `/` and channel 1.
    #[must_use]
    pub fn connect(address: &str) -> Self {
        let mut client = Self::login(address, "/");
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    }

    /// Logs in as guest and sends `connection.open` without waiting for the reply.
    #[must_use]
    pub fn login(address: &str, vhost: &str) -> Self {
        Self::login_as(address, vhost, b"\0guest\0guest")
    }

    /// Like [`Self::login`], with a custom PLAIN response.
    #[must_use]
    pub fn login_as(address: &str, vhost: &str, plain: &[u8]) -> Self {
        Self::try_login_as(address, vhost, plain).unwrap_or_else(|close| panic!("{}", close.summary()))
    }

    /// Like [`Self::login_as`]. The error is the server's refusal of the credentials.
    pub fn try_login_as(address: &str, vhost: &str, plain: &[u8]) -> Result<Self, ReceivedMethod> {
        let mut client = Self::raw(address);
        client.expect_method(CONNECTION_START);
        let capabilities = vec![
            ("authentication_failure_close", Field::Bool(true)),
            ("consumer_cancel_notify", Field::Bool(true)),
            ("connection.blocked", Field::Bool(true)),
        ];
        let properties = [("capabilities", Field::Table(capabilities))];
        let start_ok = args().table(&properties).text("PLAIN").long_text(plain).text("en_US");
        client.send_method(0, CONNECTION_START_OK, start_ok);
        let reply = client.method();
        if reply.id != CONNECTION_TUNE {
            return Err(reply);
        }
        client.send_method(0, CONNECTION_TUNE_OK, args().short(2047).long(131_072).short(0));
        client.send_method(0, CONNECTION_OPEN, args().text(vhost).text("").octet(0));
        Ok(client)
    }

    /// Opens a channel.
    pub fn open(&mut self, channel: u16) {
        self.send_method(channel, CHANNEL_OPEN, args().text(""));
        self.expect_method(CHANNEL_OPEN_OK);
    }

    /// Sends a frame.
    pub fn frame(&mut self, kind: u8, channel: u16, payload: &[u8]) {
        let mut bytes = vec![kind];
        bytes.extend(channel.to_be_bytes());
        bytes.extend(u32::try_from(payload.len()).expect("length fits in u32").to_be_bytes());
        bytes.extend(payload);
        bytes.push(FRAME_END);
        self.bytes(&bytes);
    }

    /// Sends bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        match &mut self.pipelined {
            Some(pipelined) => pipelined.extend(bytes),
            None => self.socket.write_all(bytes).expect("write"),
        }
    }

    /// Sends all output of `commands` in one write, so that the server reads it at once.
    pub fn pipeline(&mut self, commands: impl FnOnce(&mut Self)) {
        self.pipelined = Some(Vec::new());
        commands(self);
        let bytes = self.pipelined.take().unwrap_or_default();
        self.bytes(&bytes);
    }

    /// Sends a method.
    pub fn send_method(&mut self, channel: u16, (class, method): MethodId, args: Args) {
        self.send(channel, class, method, args);
    }

    /// Like [`Self::send_method`], with separate class and method ids.
    pub fn send(&mut self, channel: u16, class: u16, method: u16, args: Args) {
        let mut payload = Vec::new();
        payload.extend(class.to_be_bytes());
        payload.extend(method.to_be_bytes());
        payload.extend(args.0);
        self.frame(FRAME_METHOD, channel, &payload);
    }

    /// Returns the type, channel and payload of the next frame, or `None` at EOF. Skips heartbeats.
    pub fn next_frame(&mut self) -> Option<(u8, u16, Vec<u8>)> {
        loop {
            let mut head = [0; 7];
            self.socket.read_exact(&mut head).ok()?;
            let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
            let mut payload = vec![0; size + 1];
            self.socket.read_exact(&mut payload).ok()?;
            assert_eq!(payload.pop(), Some(FRAME_END), "invalid frame end");
            if head[0] != FRAME_HEARTBEAT {
                return Some((head[0], u16::from_be_bytes([head[1], head[2]]), payload));
            }
        }
    }

    /// Reads the next method.
    ///
    /// # Panics
    /// If another frame type arrives.
    pub fn method(&mut self) -> ReceivedMethod {
        let (kind, channel, payload) = self.next_frame().expect("a frame");
        assert_eq!(kind, FRAME_METHOD, "expected a method frame");
        let number = |offset: usize| u16::from_be_bytes([payload[offset], payload[offset + 1]]);
        ReceivedMethod { channel, id: (number(0), number(2)), args: payload[4..].to_vec() }
    }

    /// Reads the next method and checks its id.
    ///
    /// # Panics
    /// If another method arrives.
    pub fn expect_method(&mut self, (class, method): MethodId) -> ReceivedMethod {
        self.expect(class, method)
    }

    /// Like [`Self::expect_method`], with separate class and method ids.
    pub fn expect(&mut self, class: u16, method: u16) -> ReceivedMethod {
        let received = self.method();
        assert_eq!(received.id, (class, method), "{}", received.summary());
        received
    }

    /// Reads the content that follows a method.
    pub fn content(&mut self) -> Content {
        let (kind, _, header) = self.next_frame().expect("a header");
        assert_eq!(kind, FRAME_HEADER, "expected a content header frame");
        let size = u64::from_be_bytes(header[4..12].try_into().expect("eight bytes"));
        let mut body = Vec::new();
        while (body.len() as u64) < size {
            let (kind, _, fragment) = self.next_frame().expect("a body");
            assert_eq!(kind, FRAME_BODY, "expected a body frame");
            body.extend(fragment);
        }
        Content { properties: header[12..].to_vec(), body }
    }

    /// Sends `queue.declare` without waiting for the reply.
    pub fn send_declare(&mut self, channel: u16, queue: &str, flags: u8, arguments: &[(&str, Field)]) {
        self.send_method(channel, QUEUE_DECLARE, args().short(0).text(queue).octet(flags).table(arguments));
    }

    /// Declares a durable queue on channel 1.
    pub fn declare(&mut self, queue: &str) {
        self.send_declare(1, queue, DURABLE, &[]);
        self.expect_method(QUEUE_DECLARE_OK);
    }

    /// Publishes a message. `properties` holds the encoded flags and values.
    pub fn publish(
        &mut self,
        channel: u16,
        exchange: &str,
        key: &str,
        flags: u8,
        properties: &[u8],
        body: &[u8],
    ) {
        self.send_method(channel, BASIC_PUBLISH, args().short(0).text(exchange).text(key).octet(flags));
        let mut header = args().short(BASIC_CLASS).short(0).longlong(body.len() as u64).0;
        header.extend(properties);
        self.frame(FRAME_HEADER, channel, &header);
        for fragment in body.chunks(131_064) {
            self.frame(FRAME_BODY, channel, fragment);
        }
    }

    /// Starts a consumer on channel 1. `flags` may contain [`NO_ACK`] and [`EXCLUSIVE`].
    pub fn consume(&mut self, queue: &str, tag: &str, flags: u8) {
        self.send_method(1, BASIC_CONSUME, args().short(0).text(queue).text(tag).octet(flags).table(&[]));
        self.expect_method(BASIC_CONSUME_OK);
    }

    /// Reads a delivery and returns its tag, redelivered flag and content.
    pub fn delivery(&mut self) -> (u64, bool, Content) {
        let received = self.expect_method(BASIC_DELIVER);
        let after_tag = 1 + usize::from(received.args[0]);
        let tag = received.longlong_at(after_tag);
        (tag, received.args[after_tag + 8] & 1 == 1, self.content())
    }

    /// Acks on channel 1.
    pub fn ack(&mut self, tag: u64, multiple: bool) {
        self.send_method(1, BASIC_ACK, args().longlong(tag).octet(multiple.into()));
    }

    /// Calls `basic.get` on channel 1 with manual acknowledgement.
    pub fn get(&mut self, queue: &str) -> Option<(ReceivedMethod, Content)> {
        self.send_method(1, BASIC_GET, args().short(0).text(queue).octet(0));
        let received = self.method();
        match received.id {
            BASIC_GET_OK => {
                let content = self.content();
                Some((received, content))
            }
            BASIC_GET_EMPTY => None,
            _ => panic!("{}", received.summary()),
        }
    }
}

fn amqp_publish(gateway: &Gateway, topic: &str, sample: &Sample) {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    let mut flags = property::DELIVERY_MODE;
    for (flag, text) in [
        (property::CONTENT_TYPE, &sample.content_type),
        (property::MESSAGE_ID, &sample.id),
        (property::TYPE, &sample.kind),
    ] {
        if !text.is_empty() {
            flags |= flag;
        }
    }
    let mut properties = args().short(flags);
    if !sample.content_type.is_empty() {
        properties = properties.text(&sample.content_type);
    }
    properties = properties.octet(MODE_PERSISTENT);
    for text in [&sample.id, &sample.kind] {
        if !text.is_empty() {
            properties = properties.text(text);
        }
    }
    client.publish(1, "amq.topic", topic, 0, &properties.0, &sample.data);
    client.expect_method(BASIC_ACK);
}

struct AmqpConsumer(Amqp);

impl Consumer for AmqpConsumer {
    fn next(&mut self) -> Sample {
        let (tag, _, content) = self.0.delivery();
        self.0.ack(tag, false);
        let text = |flag| content.text(flag).unwrap_or_default();
        Sample {
            id: text(property::MESSAGE_ID),
            kind: text(property::TYPE),
            content_type: text(property::CONTENT_TYPE),
            data: content.body.clone(),
        }
    }
}

fn amqp_subscribe(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    let queue = format!("to-{topic}");
    client.declare(&queue);
    let binding = args().short(0).text(&queue).text("amq.topic").text(topic).octet(0).table(&[]);
    client.send_method(1, QUEUE_BIND, binding);
    client.expect_method(QUEUE_BIND_OK);
    client.send_method(1, BASIC_QOS, args().long(0).short(10).octet(0));
    client.expect_method(BASIC_QOS_OK);
    client.consume(&queue, "", 0);
    Box::new(AmqpConsumer(client))
}

/// Consumes the topic directly, as a stream queue.
fn amqp_stream(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_declare(1, topic, DURABLE, &[("x-queue-type", Field::Text("stream"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    client.send_method(1, BASIC_QOS, args().long(0).short(10).octet(0));
    client.expect_method(BASIC_QOS_OK);
    client.consume(topic, "", 0);
    Box::new(AmqpConsumer(client))
}
