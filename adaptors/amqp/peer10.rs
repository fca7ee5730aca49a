//! A blocking AMQP 1.0 client for the wire tests and the matrix, independent of the server's codec.
//!
//! A connection has one session, on channel 0. An error is the text `PERFORMATIVE CONDITION: DESCRIPTION`.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::Gateway;
use crate::peers::{Consumer, Peer, PreservedParts, Publish, Sample, Subscribe};
use crate::wait::WAIT_MAX;

/// The descriptors of the standard's types.
#[allow(missing_docs, reason = "the names are those of the standard")]
pub mod code {
    pub const OPEN: u64 = 0x10;
    pub const BEGIN: u64 = 0x11;
    pub const ATTACH: u64 = 0x12;
    pub const FLOW: u64 = 0x13;
    pub const TRANSFER: u64 = 0x14;
    pub const DISPOSITION: u64 = 0x15;
    pub const DETACH: u64 = 0x16;
    pub const END: u64 = 0x17;
    pub const CLOSE: u64 = 0x18;
    pub const ACCEPTED: u64 = 0x24;
    pub const REJECTED: u64 = 0x25;
    pub const RELEASED: u64 = 0x26;
    pub const MODIFIED: u64 = 0x27;
    pub const SOURCE: u64 = 0x28;
    pub const TARGET: u64 = 0x29;
    pub const COORDINATOR: u64 = 0x30;
    pub const SASL_MECHANISMS: u64 = 0x40;
    pub const SASL_INIT: u64 = 0x41;
    pub const SASL_OUTCOME: u64 = 0x44;
    pub const HEADER: u64 = 0x70;
    pub const MESSAGE_ANNOTATIONS: u64 = 0x72;
    pub const PROPERTIES: u64 = 0x73;
    pub const DATA: u64 = 0x75;
    pub const VALUE: u64 = 0x77;
}

/// The protocol header that starts AMQP frames.
pub const AMQP_HEADER: [u8; 8] = *b"AMQP\x00\x01\x00\x00";
/// The protocol header that starts SASL frames.
pub const SASL_HEADER: [u8; 8] = *b"AMQP\x03\x01\x00\x00";

/// The default session window, which no test fills.
const LARGE_WINDOW: u32 = 1 << 30;
const FRAME_BYTES_MAX: u32 = 131_072;

/// A value of the AMQP type system.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the standard")]
pub enum Value {
    Null,
    Bool(bool),
    Ubyte(u8),
    Uint(u32),
    Ulong(u64),
    Binary(Vec<u8>),
    String(String),
    Symbol(String),
    /// A list or an array.
    List(Vec<Value>),
    Map(Vec<(Value, Value)>),
    Described(Box<Value>, Box<Value>),
    /// Any other type, with its constructor.
    Encoded(Vec<u8>),
}

/// Creates a string.
#[must_use]
pub fn string(text: &str) -> Value {
    Value::String(text.to_owned())
}

/// Creates a symbol.
#[must_use]
pub fn symbol(text: &str) -> Value {
    Value::Symbol(text.to_owned())
}

/// Creates a map with string keys.
#[must_use]
pub fn map(entries: &[(&str, Value)]) -> Value {
    Value::Map(entries.iter().map(|(key, value)| (string(key), value.clone())).collect())
}

/// Creates a described list, such as a performative or a terminus.
#[must_use]
pub fn composite(code: u64, fields: Vec<Value>) -> Value {
    described(code, Value::List(fields))
}

fn described(code: u64, value: Value) -> Value {
    Value::Described(Box::new(Value::Ulong(code)), Box::new(value))
}

/// Creates a source, optionally with the name and value of a filter.
#[must_use]
pub fn source(address: &str, filter: Option<(&str, Value)>) -> Value {
    let mut fields = vec![string(address)];
    if let Some((name, value)) = filter {
        fields.resize(7, Value::Null);
        let filter = Value::Described(Box::new(symbol(name)), Box::new(value));
        fields.push(Value::Map(vec![(symbol(name), filter)]));
    }
    composite(code::SOURCE, fields)
}

/// Creates a target. Without an address, each message names its own.
#[must_use]
pub fn target(address: Option<&str>) -> Value {
    composite(code::TARGET, vec![address.map_or(Value::Null, string)])
}

/// Percent-encodes a name or key.
#[must_use]
pub fn escape(name: &str) -> String {
    let escape_byte = |byte: u8| match byte.is_ascii_alphanumeric() {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.bytes().map(escape_byte).collect()
}

/// Returns the address of a queue or stream.
#[must_use]
pub fn queue_address(name: &str) -> String {
    format!("/queues/{}", escape(name))
}

/// Returns the address of an exchange with a routing key.
#[must_use]
pub fn exchange_address(name: &str, key: &str) -> String {
    format!("/exchanges/{}/{}", escape(name), escape(key))
}

fn length(count: usize) -> [u8; 4] {
    u32::try_from(count).expect("length fits in u32").to_be_bytes()
}

fn take<'a>(input: &mut &'a [u8], count: usize) -> &'a [u8] {
    input.split_off(..count).expect("a complete value")
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Value {
    /// Encodes the value, always in its widest form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let sized = |constructor: u8, bytes: &[u8]| [&[constructor][..], &length(bytes.len()), bytes].concat();
        let compound = |constructor: u8, items: Vec<&Self>| {
            let mut bytes = length(items.len()).to_vec();
            bytes.extend(items.into_iter().flat_map(Self::encode));
            sized(constructor, &bytes)
        };
        match self {
            Self::Null => vec![0x40],
            Self::Bool(flag) => vec![0x56, u8::from(*flag)],
            Self::Ubyte(number) => vec![0x50, *number],
            Self::Uint(number) => [&[0x70][..], &number.to_be_bytes()].concat(),
            Self::Ulong(number) => [&[0x80][..], &number.to_be_bytes()].concat(),
            Self::Binary(bytes) => sized(0xb0, bytes),
            Self::String(text) => sized(0xb1, text.as_bytes()),
            Self::Symbol(text) => sized(0xb3, text.as_bytes()),
            Self::List(items) => compound(0xd0, items.iter().collect()),
            Self::Map(entries) => compound(0xd1, entries.iter().flat_map(|(key, item)| [key, item]).collect()),
            Self::Described(descriptor, value) => [vec![0], descriptor.encode(), value.encode()].concat(),
            Self::Encoded(bytes) => bytes.clone(),
        }
    }

    fn decode(input: &mut &[u8]) -> Self {
        match take(input, 1)[0] {
            0 => Self::Described(Box::new(Self::decode(input)), Box::new(Self::decode(input))),
            constructor => Self::decode_as(constructor, input),
        }
    }

    fn decode_as(constructor: u8, input: &mut &[u8]) -> Self {
        // The high half of a constructor gives the width of the value, or of its size.
        let category = constructor >> 4;
        let width = match category {
            0x4 => 0,
            0x5 | 0xa | 0xc | 0xe => 1,
            0x6 => 2,
            0x7 | 0xb | 0xd | 0xf => 4,
            0x8 => 8,
            0x9 => 16,
            _ => panic!("invalid constructor {constructor:#x}"),
        };
        let head = take(input, width);
        let number = big_endian(head);
        let mut body = take(input, if category >= 0xa { number as usize } else { 0 });
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
        let count = if category >= 0xc { big_endian(take(&mut body, width)) } else { 0 };
        match constructor {
            0x40 => Self::Null,
            0x41 => Self::Bool(true),
            0x42 | 0x56 => Self::Bool(number == 1),
            0x50 => Self::Ubyte(head[0]),
            0x43 | 0x52 | 0x70 => Self::Uint(number as u32),
            0x44 | 0x53 | 0x80 => Self::Ulong(number),
            0xa0 | 0xb0 => Self::Binary(body.to_vec()),
            0xa1 | 0xb1 => Self::String(text(body)),
            0xa3 | 0xb3 => Self::Symbol(text(body)),
            0x45 | 0xc0 | 0xd0 => Self::List((0..count).map(|_| Self::decode(&mut body)).collect()),
            0xc1 | 0xd1 => {
                Self::Map((0..count / 2).map(|_| (Self::decode(&mut body), Self::decode(&mut body))).collect())
            }
            0xe0 | 0xf0 => {
                let element = take(&mut body, 1)[0];
                Self::List((0..count).map(|_| Self::decode_as(element, &mut body)).collect())
            }
            _ => Self::Encoded([&[constructor][..], head].concat()),
        }
    }

    /// Returns the descriptor of a described value.
    #[must_use]
    pub fn code(&self) -> Option<u64> {
        let Self::Described(descriptor, _) = self else { return None };
        if let Self::Ulong(code) = **descriptor { Some(code) } else { None }
    }

    /// Returns a field of a list, or null if it is absent.
    #[must_use]
    pub fn field(&self, index: usize) -> &Self {
        match self {
            Self::Described(_, value) => value.field(index),
            Self::List(items) => items.get(index).unwrap_or(&Self::Null),
            _ => &Self::Null,
        }
    }

    /// Returns an entry of a map, or null if it is absent.
    #[must_use]
    pub fn get(&self, name: &str) -> &Self {
        let Self::Map(entries) = self else { return &Self::Null };
        entries.iter().find(|(key, _)| key.text() == name).map_or(&Self::Null, |(_, value)| value)
    }

    /// Returns a string or symbol, and the empty text for other types.
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            Self::String(text) | Self::Symbol(text) => text,
            _ => "",
        }
    }

    fn uint(&self) -> u32 {
        if let Self::Uint(number) = self { *number } else { panic!("expected a uint, got {self:?}") }
    }

    /// Formats an `error`.
    fn error_text(&self) -> String {
        format!("{}: {}", self.field(0).text(), self.field(1).text())
    }
}

/// A durable message. Empty texts are absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    /// The `message-id`.
    pub id: String,
    /// The address, for a link without one.
    pub to: String,
    /// The `subject`.
    pub subject: String,
    /// The `reply-to` address.
    pub reply_to: String,
    /// The `content-type`.
    pub content_type: String,
    /// The annotation `x-basic-type`.
    pub kind: String,
    /// The header's `ttl`.
    pub ttl_ms: Option<u32>,
    /// The `data` sections.
    pub data: Vec<u8>,
    /// An `amqp-value` section, which replaces the data.
    pub value: Option<Value>,
}

impl Message {
    /// Creates a message with one `data` section.
    #[must_use]
    pub fn new(data: impl Into<Vec<u8>>) -> Self {
        Self { data: data.into(), ..Self::default() }
    }

    /// Returns the data as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.data).into_owned()
    }

    fn encode(&self) -> Vec<u8> {
        let optional =
            |text: &str, create: fn(&str) -> Value| if text.is_empty() { Value::Null } else { create(text) };
        let mut header = vec![Value::Bool(true)];
        if let Some(ttl_ms) = self.ttl_ms {
            header.extend([Value::Null, Value::Uint(ttl_ms)]);
        }
        let mut sections = vec![composite(code::HEADER, header)];
        if !self.kind.is_empty() {
            let annotations = Value::Map(vec![(symbol("x-basic-type"), string(&self.kind))]);
            sections.push(described(code::MESSAGE_ANNOTATIONS, annotations));
        }
        let properties = vec![
            optional(&self.id, string),
            Value::Null,
            optional(&self.to, string),
            optional(&self.subject, string),
            optional(&self.reply_to, string),
            Value::Null,
            optional(&self.content_type, symbol),
        ];
        sections.push(composite(code::PROPERTIES, properties));
        sections.push(match &self.value {
            Some(value) => described(code::VALUE, value.clone()),
            None => described(code::DATA, Value::Binary(self.data.clone())),
        });
        sections.iter().flat_map(Value::encode).collect()
    }

    /// Decodes the payload of a delivery.
    #[must_use]
    pub fn decode(mut payload: &[u8]) -> Self {
        let mut message = Self::default();
        while !payload.is_empty() {
            let section = Value::decode(&mut payload);
            let descriptor = section.code();
            let Value::Described(_, content) = section else { panic!("expected a section, got {section:?}") };
            match (descriptor, *content) {
                (Some(code::MESSAGE_ANNOTATIONS), annotations) => {
                    annotations.get("x-basic-type").text().clone_into(&mut message.kind);
                }
                (Some(code::PROPERTIES), properties) => {
                    let text = |index| properties.field(index).text().to_owned();
                    message.id = text(0);
                    message.to = text(2);
                    message.subject = text(3);
                    message.reply_to = text(4);
                    message.content_type = text(6);
                }
                (Some(code::DATA), Value::Binary(bytes)) => message.data.extend(bytes),
                (Some(code::VALUE), value) => message.value = Some(value),
                _ => {}
            }
        }
        message
    }
}

/// A frame from the server.
#[derive(Debug, Clone)]
pub struct Frame {
    /// The performative.
    pub body: Value,
    /// The part of a message that a transfer carries.
    pub payload: Vec<u8>,
}

impl Frame {
    /// Returns whether a transfer is followed by another of the same message.
    #[must_use]
    pub fn has_more(&self) -> bool {
        *self.body.field(5) == Value::Bool(true)
    }
}

/// A received message.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The `delivery-id`.
    pub id: u32,
    /// The message.
    pub message: Message,
    /// The header section.
    pub header: Value,
    /// The map of message annotations, or null.
    pub annotations: Value,
}

/// Returns the content of a section of a message, or null if it is absent.
fn section(mut payload: &[u8], code: u64) -> Value {
    while !payload.is_empty() {
        if let Value::Described(descriptor, content) = Value::decode(&mut payload)
            && *descriptor == Value::Ulong(code)
        {
            return *content;
        }
    }
    Value::Null
}

/// A client connection.
pub struct Amqp10 {
    socket: TcpStream,
    /// The transfers that arrived while the client waited for another frame.
    early: VecDeque<Frame>,
    next_handle: u32,
    next_delivery_id: u32,
    next_outgoing_id: u32,
    next_incoming_id: u32,
    /// The `incoming-window` that `begin` and `flow` announce.
    pub window: u32,
    /// The `max-frame-size` that `open` announces.
    pub frame_max: u32,
}

impl Amqp10 {
    /// Connects without sending anything.
    #[must_use]
    pub fn raw(address: &str) -> Self {
        let socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        Self {
            socket,
            early: VecDeque::new(),
            next_handle: 0,
            next_delivery_id: 0,
            next_outgoing_id: 0,
            next_incoming_id: 0,
            window: LARGE_WINDOW,
            frame_max: FRAME_BYTES_MAX,
        }
    }

    /// Connects, logs in as guest and begins a session.
    #[must_use]
    pub fn connect(gateway: &Gateway) -> Self {
        Self::login(gateway, "guest", "localhost").expect("a login")
    }

    /// Connects as a user whose name is also its password, and begins a session.
    pub fn login(gateway: &Gateway, user: &str, hostname: &str) -> Result<Self, String> {
        let mut client = Self::raw(&gateway.address("amqp"));
        client.authenticate(user)?;
        client.open(hostname)?;
        Ok(client)
    }

    /// Sends a protocol header, and returns the server's.
    pub fn exchange_headers(&mut self, header: [u8; 8]) -> [u8; 8] {
        self.bytes(&header);
        let mut reply = [0; 8];
        self.socket.read_exact(&mut reply).expect("a protocol header");
        reply
    }

    /// Completes SASL PLAIN as a user whose name is also its password.
    pub fn authenticate(&mut self, user: &str) -> Result<(), String> {
        self.authenticate_with(user, user)
    }

    /// Completes SASL PLAIN.
    pub fn authenticate_with(&mut self, user: &str, password: &str) -> Result<(), String> {
        assert_eq!(self.exchange_headers(SASL_HEADER), SASL_HEADER);
        self.wait_for(code::SASL_MECHANISMS)?;
        let response = Value::Binary(format!("\0{user}\0{password}").into_bytes());
        self.frame(1, 0, &composite(code::SASL_INIT, vec![symbol("PLAIN"), response]).encode());
        match self.wait_for(code::SASL_OUTCOME)?.body.field(0) {
            Value::Ubyte(0) => Ok(()),
            outcome => Err(format!("sasl-outcome {outcome:?}")),
        }
    }

    /// Opens the connection and begins the session.
    pub fn open(&mut self, hostname: &str) -> Result<(), String> {
        assert_eq!(self.exchange_headers(AMQP_HEADER), AMQP_HEADER);
        let mut fields = vec![string("tests"), string(hostname), Value::Uint(self.frame_max)];
        // Only a client with properties is told why it is refused.
        fields.resize(9, Value::Null);
        fields.push(Value::Map(vec![(symbol("product"), string("tests"))]));
        self.perform(code::OPEN, fields);
        self.wait_for(code::OPEN)?;
        let begin = vec![Value::Null, Value::Uint(0), Value::Uint(self.window), Value::Uint(LARGE_WINDOW)];
        self.perform(code::BEGIN, begin);
        self.next_incoming_id = self.wait_for(code::BEGIN)?.body.field(1).uint();
        Ok(())
    }

    /// Sends bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).expect("write");
    }

    /// Reads until the server closes the socket, and returns what it has sent.
    pub fn remaining_bytes(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.socket.read_to_end(&mut bytes).expect("the end of the connection");
        bytes
    }

    /// Sends a frame of any type on any channel.
    pub fn frame(&mut self, kind: u8, channel: u16, body: &[u8]) {
        self.bytes(&[&length(8 + body.len())[..], &[2, kind], &channel.to_be_bytes(), body].concat());
    }

    /// Sends a performative on the session's channel.
    pub fn perform(&mut self, code: u64, fields: Vec<Value>) {
        self.frame(0, 0, &composite(code, fields).encode());
    }

    /// Reads the next frame that has a body. A `detach`, `end` or `close` is an error.
    ///
    /// # Panics
    /// If the connection breaks, or the frame is larger than the client allows.
    pub fn next_frame(&mut self) -> Result<Frame, String> {
        let mut head = [0; 8];
        while big_endian(&head[..4]) <= 8 {
            self.socket.read_exact(&mut head).expect("a frame");
        }
        let size = big_endian(&head[..4]) as usize;
        assert!(size <= self.frame_max as usize, "a frame of {size} bytes");
        let mut bytes = vec![0; size - 8];
        self.socket.read_exact(&mut bytes).expect("the frame's body");
        let mut rest = &bytes[usize::from(head[4]) * 4 - 8..];
        let body = Value::decode(&mut rest);
        match body.code() {
            Some(code::DETACH) => return Err(format!("detach {}", body.field(2).error_text())),
            Some(code::END) => return Err(format!("end {}", body.field(0).error_text())),
            Some(code::CLOSE) => return Err(format!("close {}", body.field(0).error_text())),
            Some(code::TRANSFER) => self.next_incoming_id = self.next_incoming_id.wrapping_add(1),
            _ => {}
        }
        Ok(Frame { body, payload: rest.to_vec() })
    }

    /// Reads up to a performative. It keeps transfers for [`Self::receive`], and skips `flow`.
    pub fn wait_for(&mut self, code: u64) -> Result<Frame, String> {
        loop {
            let frame = self.next_frame()?;
            match frame.body.code() {
                Some(found) if found == code => return Ok(frame),
                Some(code::TRANSFER) => self.early.push_back(frame),
                Some(code::FLOW) => {}
                _ => panic!("expected the performative {code:#x}, got {frame:?}"),
            }
        }
    }

    /// Reads until the server ends a link, the session or the connection, and returns its error.
    pub fn error(&mut self) -> String {
        loop {
            if let Err(error) = self.next_frame() {
                return error;
            }
        }
    }

    /// Sends `attach` without waiting for the reply. A source makes the client the receiver.
    pub fn send_attach(&mut self, name: &str, handle: u32, terminus: Value, is_settled: bool) {
        let is_receiver = terminus.code() == Some(code::SOURCE);
        let mut fields = vec![string(name), Value::Uint(handle), Value::Bool(is_receiver)];
        fields.extend([Value::Ubyte(is_settled.into()), Value::Ubyte(0)]);
        if is_receiver {
            fields.extend([terminus, target(None)]);
        } else {
            fields.extend([composite(code::SOURCE, Vec::new()), terminus]);
            fields.extend([Value::Null, Value::Null, Value::Uint(0)]);
        }
        self.perform(code::ATTACH, fields);
    }

    fn attach_as(&mut self, name: &str, terminus: Value, is_settled: bool) -> Result<u32, String> {
        let is_receiver = terminus.code() == Some(code::SOURCE);
        let handle = self.next_handle;
        self.next_handle += 1;
        self.send_attach(name, handle, terminus, is_settled);
        let reply = self.wait_for(code::ATTACH)?;
        if *reply.body.field(if is_receiver { 5 } else { 6 }) == Value::Null {
            return Err(self.error());
        }
        if !is_receiver {
            assert!(self.wait_for(code::FLOW)?.body.field(6).uint() > 0, "a sender got no credit");
        }
        Ok(handle)
    }

    /// Attaches a link to a source or target, and returns its handle.
    pub fn attach(&mut self, terminus: Value) -> Result<u32, String> {
        self.attach_as(&format!("link-{}", self.next_handle), terminus, false)
    }

    /// Attaches a receiver and gives it credit.
    pub fn consume(&mut self, source: Value, credit: u32) -> Result<u32, String> {
        let handle = self.attach(source)?;
        self.allow(handle, 0, credit);
        Ok(handle)
    }

    fn session_state(&self) -> Vec<Value> {
        [self.next_incoming_id, self.window, self.next_outgoing_id, LARGE_WINDOW].map(Value::Uint).into()
    }

    /// Gives credit to a link on which `received` deliveries have arrived.
    pub fn allow(&mut self, handle: u32, received: u32, credit: u32) {
        let mut fields = self.session_state();
        fields.extend([handle, received, credit].map(Value::Uint));
        self.perform(code::FLOW, fields);
    }

    /// Drains new credit of a link on which `received` deliveries have arrived, and returns the messages.
    pub fn drain(&mut self, handle: u32, received: u32, credit: u32) -> Result<Vec<Message>, String> {
        let mut fields = self.session_state();
        fields.extend([handle, received, credit].map(Value::Uint));
        fields.extend([Value::Null, Value::Bool(true)]);
        self.perform(code::FLOW, fields);
        self.wait_for(code::FLOW)?;
        Ok(self.early.drain(..).map(|frame| Message::decode(&frame.payload)).collect())
    }

    /// Detaches a link, and waits for the server's `detach`.
    pub fn detach(&mut self, handle: u32) {
        self.perform(code::DETACH, vec![Value::Uint(handle), Value::Bool(true)]);
        assert_eq!(self.error(), "detach : ");
    }

    /// Announces a new session window. With `echo`, the server replies with a `flow`.
    pub fn set_window(&mut self, window: u32, echo: bool) {
        self.window = window;
        let mut fields = self.session_state();
        fields.resize(9, Value::Null);
        fields.push(Value::Bool(echo));
        self.perform(code::FLOW, fields);
    }

    /// Sends a message without waiting for its outcome, and returns its `delivery-id`.
    pub fn transfer(&mut self, handle: u32, message: &Message, is_settled: bool) -> u32 {
        let id = self.next_delivery_id;
        self.next_delivery_id += 1;
        let encoded = message.encode();
        let mut fragments = encoded.chunks(FRAME_BYTES_MAX as usize / 2).peekable();
        while let Some(fragment) = fragments.next() {
            let fields = vec![
                Value::Uint(handle),
                Value::Uint(id),
                Value::Binary(id.to_be_bytes().into()),
                Value::Uint(0),
                Value::Bool(is_settled),
                Value::Bool(fragments.peek().is_some()),
            ];
            self.frame(0, 0, &[&composite(code::TRANSFER, fields).encode(), fragment].concat());
            self.next_outgoing_id += 1;
        }
        id
    }

    /// Sends a message. Any outcome but `accepted` is an error.
    pub fn send(&mut self, handle: u32, message: &Message) -> Result<(), String> {
        let id = self.transfer(handle, message, false);
        let disposition = self.wait_for(code::DISPOSITION)?.body;
        assert_eq!(disposition.field(1).uint(), id, "{disposition:?}");
        let outcome = disposition.field(4);
        match outcome.code() {
            Some(code::ACCEPTED) => Ok(()),
            Some(code::RELEASED) => Err("released".to_owned()),
            Some(code::REJECTED) => Err(format!("rejected {}", outcome.field(0).error_text())),
            _ => panic!("unexpected outcome {outcome:?}"),
        }
    }

    /// Sends a message on a new link to an address.
    pub fn publish(&mut self, address: &str, message: &Message) -> Result<(), String> {
        let handle = self.attach(target(Some(address)))?;
        self.send(handle, message)
    }

    /// Sends a message to an address on a new link that has none.
    pub fn relay(&mut self, address: &str, message: Message) -> Result<(), String> {
        let handle = self.attach(target(None))?;
        self.send(handle, &Message { to: address.to_owned(), ..message })
    }

    fn next_transfer(&mut self) -> Result<Frame, String> {
        self.early.pop_front().map_or_else(|| self.wait_for(code::TRANSFER), Ok)
    }

    /// Waits for the next message of any link.
    pub fn receive(&mut self) -> Result<Delivery, String> {
        let mut frame = self.next_transfer()?;
        let id = frame.body.field(1).uint();
        let mut payload = std::mem::take(&mut frame.payload);
        while frame.has_more() {
            frame = self.next_transfer()?;
            payload.append(&mut frame.payload);
        }
        let header = section(&payload, code::HEADER);
        let annotations = section(&payload, code::MESSAGE_ANNOTATIONS);
        Ok(Delivery { id, message: Message::decode(&payload), header, annotations })
    }

    /// Settles a delivery with an outcome, such as [`code::ACCEPTED`].
    pub fn settle(&mut self, id: u32, outcome: u64) {
        self.settle_with(id, composite(outcome, Vec::new()));
    }

    /// Settles a delivery with an outcome that has fields.
    pub fn settle_with(&mut self, id: u32, state: Value) {
        let fields = vec![Value::Bool(true), Value::Uint(id), Value::Null, Value::Bool(true), state];
        self.perform(code::DISPOSITION, fields);
    }

    /// Sends a request on a new pair of management links, and returns the response's body.
    pub fn manage(&mut self, method: &str, path: &str, body: Value) -> Result<Value, String> {
        let name = format!("management-{}", self.next_handle);
        let sender = self.attach_as(&name, target(Some("/management")), true)?;
        let receiver = self.attach_as(&name, source("/management", None), true)?;
        self.allow(receiver, 0, 1);
        let request = Message {
            id: name,
            to: path.to_owned(),
            subject: method.to_owned(),
            reply_to: "$me".to_owned(),
            value: Some(body),
            ..Message::default()
        };
        self.transfer(sender, &request, true);
        let response = self.receive()?.message;
        let body = response.value.unwrap_or(Value::Null);
        if response.subject.starts_with('2') {
            Ok(body)
        } else {
            Err(format!("status {} {}", response.subject, body.text()))
        }
    }

    /// Declares a durable queue, and returns its address.
    pub fn declare(&mut self, queue: &str, arguments: &[(&str, Value)]) -> String {
        let address = queue_address(queue);
        self.manage("PUT", &address, map(&[("arguments", map(arguments))])).expect("a declaration");
        address
    }
}

/// Returns the matrix's AMQP 1.0 publishers and consumers.
pub(super) fn peers() -> [Peer; 2] {
    let peer = |transport, publish: Option<Publish>, subscribe: Subscribe| Peer {
        protocol: "amqp10",
        transport,
        publish,
        subscribe: Some(subscribe),
        preserves: PreservedParts::Everything,
    };
    [peer("queue", Some(publish), subscribe_to_queue), peer("stream", None, subscribe_to_stream)]
}

fn publish(gateway: &Gateway, topic: &str, sample: &Sample) {
    let message = Message {
        id: sample.id.clone(),
        kind: sample.kind.clone(),
        content_type: sample.content_type.clone(),
        ..Message::new(sample.data.clone())
    };
    Amqp10::connect(gateway).publish(&exchange_address("amq.topic", topic), &message).expect(topic);
}

impl Consumer for Amqp10 {
    fn next(&mut self) -> Sample {
        let Delivery { id, message, .. } = self.receive().expect("a delivery");
        self.settle(id, code::ACCEPTED);
        Sample { id: message.id, kind: message.kind, content_type: message.content_type, data: message.data }
    }
}

fn subscribe_to_queue(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Amqp10::connect(gateway);
    let queue = format!("to-{topic}");
    let address = client.declare(&queue, &[]);
    let binding =
        [("source", string("amq.topic")), ("destination_queue", string(&queue)), ("binding_key", string(topic))];
    client.manage("POST", "/bindings", map(&binding)).expect("a binding");
    client.consume(source(&address, None), 100).expect("a receiver");
    Box::new(client)
}

/// Consumes the topic directly, as a stream queue.
fn subscribe_to_stream(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Amqp10::connect(gateway);
    let address = client.declare(topic, &[("x-queue-type", string("stream"))]);
    client.consume(source(&address, None), 100).expect("a receiver");
    Box::new(client)
}
