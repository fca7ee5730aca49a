//! An MQTT test client, and the matrix's publishers and consumers.

#![allow(clippy::result_large_err, reason = "a refusal is a whole packet")]

#[path = "peer/packet.rs"]
mod packet;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use tungstenite::client::IntoClientRequest as _;
use tungstenite::http::HeaderName;

pub use self::packet::*;
use crate::Gateway;
use crate::peers::{Consumer, Peer, PreservedParts, Sample};
use crate::wait::WAIT_MAX;

/// A `CONNECT` packet.
#[derive(Debug, Clone, Default)]
pub struct Connect {
    pub is_v5: bool,
    pub client_id: String,
    pub clean_start: bool,
    pub keep_alive: u16,
    pub properties: Vec<(u8, Value)>,
    pub will: Option<Packet>,
    pub user: Option<String>,
    pub password: Option<Vec<u8>>,
}

/// Starts a clean session of 5.0.
pub fn v5(client_id: &str) -> Connect {
    Connect { is_v5: true, ..v3(client_id) }
}

/// Starts a clean session of 3.1.1.
pub fn v3(client_id: &str) -> Connect {
    Connect { client_id: client_id.to_owned(), clean_start: true, ..Connect::default() }
}

impl Connect {
    /// Resumes or creates a session that outlives the test.
    pub fn stored(self) -> Self {
        self.expiring(3600)
    }

    /// Resumes or creates a session. 3.1.1 cannot send the interval.
    pub fn expiring(self, seconds: u32) -> Self {
        Self { clean_start: false, ..self }.with_number(SESSION_EXPIRY, seconds)
    }

    pub fn with_number(mut self, id: u8, number: u32) -> Self {
        self.properties.push((id, Value::Number(number)));
        self
    }

    pub fn with_will(self, will: Packet) -> Self {
        Self { will: Some(will), ..self }
    }

    pub fn with_login(self, user: &str, password: &str) -> Self {
        Self { user: Some(user.to_owned()), password: Some(password.into()), ..self }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut flags = u8::from(self.clean_start) << 1;
        let mut payload = string(&self.client_id);
        if let Some(will) = &self.will {
            flags |= 0x04 | (will.qos << 3) | (u8::from(will.retain) << 5);
            payload.extend(encode_properties(self.is_v5, &will.properties));
            payload.extend([string(&will.topic), string(&will.payload)].concat());
        }
        for (flag, field) in
            [(0x80, self.user.as_ref().map(string)), (0x40, self.password.as_ref().map(string))]
        {
            flags |= if field.is_some() { flag } else { 0 };
            payload.extend(field.unwrap_or_default());
        }
        let level = 4 + u8::from(self.is_v5);
        let properties = encode_properties(self.is_v5, &self.properties);
        framed(0x10, &[b"\0\x04MQTT", &[level, flags], &self.keep_alive.to_be_bytes(), &properties, &payload])
    }

    /// Connects over any transport. The error is the `CONNACK`.
    pub fn over(&self, transport: impl Read + Write + Send + 'static) -> Result<Mqtt, Packet> {
        let mut client = Mqtt::new(transport, self.is_v5);
        client.write(&self.encode());
        client.connack = client.expect(CONNACK);
        if client.connack.code == 0 { Ok(client) } else { Err(client.connack) }
    }

    /// Connects to the `mqtt` listener. The error is the `CONNACK`.
    pub fn try_open(&self, gateway: &Gateway) -> Result<Mqtt, Packet> {
        self.over(tcp(&gateway.address("mqtt")))
    }

    #[track_caller]
    pub fn open(&self, gateway: &Gateway) -> Mqtt {
        self.try_open(gateway).expect("CONNECT is accepted")
    }

    /// Connects, and expects the session to be present.
    #[track_caller]
    pub fn resume(&self, gateway: &Gateway) -> Mqtt {
        let client = self.open(gateway);
        assert!(client.connack.session_present, "the session {:?} has ended", self.client_id);
        client
    }

    /// Returns the reason code of the `CONNACK`.
    pub fn code(&self, gateway: &Gateway) -> u8 {
        self.try_open(gateway).map_or_else(|connack| connack.code, |_| 0)
    }
}

/// Opens a socket whose reads time out.
pub fn tcp(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
    socket.set_nodelay(true).expect("set TCP_NODELAY");
    socket
}

/// A byte stream that sends each write as one binary message.
pub struct WebSocket(tungstenite::WebSocket<TcpStream>, VecDeque<u8>);

/// Opens `/mqtt` with more request headers. The error is the HTTP status.
pub fn websocket(address: &str, headers: &[(&str, &str)]) -> Result<WebSocket, u16> {
    websocket_at(address, "/mqtt", headers)
}

/// Like [`websocket`], for any path.
pub fn websocket_at(address: &str, path: &str, headers: &[(&str, &str)]) -> Result<WebSocket, u16> {
    let mut request = format!("ws://{address}{path}").into_client_request().expect("a request");
    for (name, value) in [("Sec-WebSocket-Protocol", "mqtt")].iter().chain(headers) {
        let name: HeaderName = name.parse().expect("a header name");
        request.headers_mut().insert(name, value.parse().expect("a header value"));
    }
    match tungstenite::client(request, tcp(address)) {
        Ok((socket, _)) => Ok(WebSocket(socket, VecDeque::new())),
        Err(tungstenite::HandshakeError::Failure(tungstenite::Error::Http(response))) => {
            Err(response.status().as_u16())
        }
        Err(error) => panic!("{error}"),
    }
}

impl WebSocket {
    /// Sends a last message and the close frame in one write.
    pub fn close_after(&mut self, bytes: Vec<u8>) {
        self.0.write(tungstenite::Message::binary(bytes)).expect("queued");
        self.0.close(None).expect("sent");
    }

    pub fn send_text(&mut self, text: &str) {
        self.0.send(tungstenite::Message::text(text)).expect("sent");
    }
}

impl Read for WebSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty() {
            match self.0.read() {
                Ok(tungstenite::Message::Binary(bytes)) => self.1.extend(bytes.iter()),
                Ok(tungstenite::Message::Text(text)) => panic!("a text message: {text}"),
                Err(tungstenite::Error::Io(error)) => return Err(error),
                Ok(tungstenite::Message::Close(_)) | Err(_) => break,
                Ok(_) => {}
            }
        }
        self.1.read(buffer)
    }
}

impl Write for WebSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(tungstenite::Message::binary(bytes.to_vec())).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

trait Transport: Read + Write + Send {}

impl<T: Read + Write + Send> Transport for T {}

/// A connection.
pub struct Mqtt {
    transport: io::BufReader<Box<dyn Transport>>,
    is_v5: bool,
    /// The messages that arrived while the client waited for another packet.
    early: VecDeque<Packet>,
    pub connack: Packet,
}

impl Mqtt {
    /// Wraps a transport, without sending `CONNECT`.
    pub fn new(transport: impl Read + Write + Send + 'static, is_v5: bool) -> Self {
        let transport: Box<dyn Transport> = Box::new(transport);
        Self {
            transport: io::BufReader::new(transport),
            is_v5,
            early: VecDeque::new(),
            connack: Packet::default(),
        }
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.transport.get_mut().write_all(bytes).expect("write");
    }

    pub fn send(&mut self, message: &Packet) {
        self.write(&message.encode(self.is_v5));
    }

    /// Sends `PUBACK`, `PUBREC`, `PUBREL` or `PUBCOMP`.
    pub fn ack(&mut self, kind: u8, id: u16) {
        self.write(&framed((kind << 4) | if kind == PUBREL { 2 } else { 0 }, &[&id.to_be_bytes()]));
    }

    fn read(&mut self) -> Option<Packet> {
        let input = &mut self.transport;
        let packet = read_number(input, 1).and_then(|first| {
            let len = read_varint(input)?;
            Ok((first as u8, read_bytes(input, len as usize)?))
        });
        match packet {
            Ok((first, body)) => Some(Packet::parse(first, &body, self.is_v5).expect("a valid packet")),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("no packet for {WAIT_MAX:?}"),
            Err(_) => None,
        }
    }

    /// Returns the next packet, or `None` if the connection is closed.
    pub fn receive(&mut self) -> Option<Packet> {
        self.early.pop_front().or_else(|| self.read())
    }

    /// Returns the next packet, which must have the type `kind`.
    #[track_caller]
    pub fn expect(&mut self, kind: u8) -> Packet {
        let packet = self.receive().expect("an open connection");
        assert_eq!(packet.kind, kind, "{packet:?}");
        packet
    }

    /// Returns the next packet that is not a message, or `None` if the connection is closed.
    pub fn reply(&mut self) -> Option<Packet> {
        loop {
            match self.read()? {
                packet if packet.kind == PUBLISH => self.early.push_back(packet),
                packet => return Some(packet),
            }
        }
    }

    #[track_caller]
    pub fn expect_reply(&mut self, kind: u8, id: u16) -> Packet {
        let packet = self.reply().expect("an open connection");
        assert_eq!((packet.kind, packet.id), (kind, id), "{packet:?}");
        packet
    }

    /// Publishes with QoS 1 or 2. The error is the refusal, or an empty packet if the connection closes.
    pub fn try_publish(&mut self, message: &Packet) -> Result<(), Packet> {
        self.send(message);
        let reply = self.reply().unwrap_or_default();
        if (reply.kind, reply.id) != (PUBLISH + message.qos, message.id) || reply.code >= 0x80 {
            return Err(reply);
        }
        if message.qos == 2 {
            self.ack(PUBREL, message.id);
            assert_eq!(self.expect_reply(PUBCOMP, message.id).code, 0);
        }
        Ok(())
    }

    /// Publishes a message, and completes its exchange.
    #[track_caller]
    pub fn publish(&mut self, message: &Packet) {
        match message.qos {
            0 => self.send(message),
            _ => self.try_publish(message).expect("PUBLISH is accepted"),
        }
    }

    /// Sends filters with their options, and returns the reply.
    pub fn try_subscribe(&mut self, filters: &[(&str, u8)], properties: &[(u8, Value)]) -> Packet {
        let list: Vec<u8> =
            filters.iter().flat_map(|(text, options)| [string(text), vec![*options]].concat()).collect();
        self.write(&framed(0x82, &[&[0, 1], &encode_properties(self.is_v5, properties), &list]));
        self.reply().unwrap_or_default()
    }

    /// Subscribes, and expects the QoS of `options` to be granted.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, options: u8) {
        let reply = self.try_subscribe(&[(filter, options)], &[]);
        assert_eq!((reply.kind, &reply.payload[..]), (SUBACK, &[options & 3][..]), "{filter}: {reply:?}");
    }

    /// Returns the reason codes, which 3.1.1 does not have.
    pub fn unsubscribe(&mut self, filter: &str) -> Vec<u8> {
        self.write(&framed(0xa2, &[&[0, 1], &encode_properties(self.is_v5, &[]), &string(filter)]));
        self.expect_reply(UNSUBACK, 1).payload
    }

    /// Receives a message, and completes its exchange.
    #[track_caller]
    pub fn take(&mut self) -> Packet {
        let message = self.expect(PUBLISH);
        if message.qos > 0 {
            self.ack(PUBLISH + message.qos, message.id);
        }
        if message.qos == 2 {
            self.expect_reply(PUBREL, message.id);
            self.ack(PUBCOMP, message.id);
        }
        message
    }

    /// Takes every message that is in the session's queue, by sending itself a marker behind them.
    pub fn take_all(&mut self) -> Vec<Packet> {
        let marker = format!("$marker/{self:p}");
        self.subscribe(&marker, 0);
        self.send(&message(&marker, "").with_qos(0));
        let messages = std::iter::repeat_with(|| self.take()).take_while(|m| m.topic != marker).collect();
        self.unsubscribe(&marker);
        messages
    }

    /// Returns the bodies of [`take_all`](Self::take_all).
    pub fn bodies(&mut self) -> Vec<String> {
        self.take_all().iter().map(Packet::body).collect()
    }

    pub fn ping(&mut self) {
        self.write(&[0xc0, 0]);
        self.expect_reply(PINGRESP, 0);
    }

    /// Waits until the server closes the connection, and returns its `DISCONNECT` or an empty packet.
    #[track_caller]
    pub fn closed(&mut self) -> Packet {
        let packet = self.reply().unwrap_or_default();
        assert!(matches!(packet.kind, 0 | DISCONNECT), "{packet:?}");
        assert_eq!(self.read(), None);
        packet
    }

    /// Disconnects normally, and waits until the server closes the connection.
    pub fn disconnect(mut self) {
        self.write(&[0xe0, 0]);
        assert_eq!(self.closed(), Packet::default());
    }
}

/// Returns the matrix's MQTT publishers and consumers.
#[must_use]
pub fn peers() -> Vec<Peer> {
    vec![
        Peer {
            protocol: "mqtt",
            transport: "5.0 over tcp",
            publish: Some(|gateway, topic, sample| v5("").open(gateway).publish(&event(topic, sample))),
            subscribe: Some(|gateway, topic| subscribe(v5("").open(gateway), topic)),
            preserves: PreservedParts::Everything,
        },
        Peer {
            protocol: "mqtt",
            transport: "3.1.1 over websocket",
            publish: Some(|gateway, topic, sample| {
                in_page(gateway).publish(&event(topic, sample).with_qos(2));
            }),
            subscribe: Some(|gateway, topic| subscribe(in_page(gateway), topic)),
            preserves: PreservedParts::LineOfText,
        },
    ]
}

fn in_page(gateway: &Gateway) -> Mqtt {
    v3("").over(websocket(&gateway.address("http"), &[]).expect("an upgrade")).expect("CONNECT is accepted")
}

fn event(topic: &str, sample: &Sample) -> Packet {
    let attributes =
        [("specversion", "1.0"), ("id", &sample.id), ("source", "/tests"), ("type", &sample.kind)];
    let event = message(&topic_of(topic), &sample.data).with_text(CONTENT_TYPE, &sample.content_type);
    attributes.into_iter().fold(event, |event, (name, value)| event.with_pair(name, value))
}

fn subscribe(mut client: Mqtt, topic: &str) -> Box<dyn Consumer> {
    client.subscribe(&topic_of(topic), 2);
    Box::new(client)
}

impl Consumer for Mqtt {
    fn next(&mut self) -> Sample {
        let message = self.take();
        let [id, kind, content_type] = [message.pair("id"), message.pair("type"), message.text(CONTENT_TYPE)]
            .map(|text| text.unwrap_or_default().to_owned());
        Sample { id, kind, content_type, data: message.payload }
    }
}
