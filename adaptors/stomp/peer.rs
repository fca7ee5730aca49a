//! A STOMP 1.2 test client, and the matrix's publisher and consumer.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use crate::Gateway;
use crate::peers::{Consumer, Peer, PreservedParts, Sample};
use crate::wait::WAIT_MAX;

/// A packet from the server.
#[derive(Debug)]
pub struct Packet {
    /// The command.
    pub command: String,
    /// The unescaped headers, in order.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Packet {
    /// Returns the first header called `name`, or an empty string.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|header| header.0 == name).map_or("", |header| &header.1)
    }
}

/// A connection.
pub struct Stomp(BufReader<TcpStream>);

impl Stomp {
    /// Opens a socket.
    #[must_use]
    pub fn open(address: &str) -> Self {
        let socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("set the timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        Self(BufReader::new(socket))
    }

    /// Opens a socket and logs in anonymously.
    #[must_use]
    pub fn connect(gateway: &Gateway) -> Self {
        let mut client = Self::open(&gateway.address("stomp"));
        client.send("CONNECT", &[("accept-version", "1.2")], b"");
        client.expect("CONNECTED");
        client
    }

    /// Sends a packet. The headers must already be escaped.
    pub fn send(&mut self, command: &str, headers: &[(&str, &str)], body: &[u8]) {
        let lines: Vec<_> = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let head = format!("{command}\n{}content-length:{}\n\n", lines.concat(), body.len());
        self.bytes(&[head.as_bytes(), body, b"\0"].concat());
    }

    /// Sends bytes in one write.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).expect("write");
    }

    /// Sends a packet and expects its receipt next.
    pub fn call(&mut self, command: &str, headers: &[(&str, &str)], body: &[u8]) {
        self.send(command, &[headers, &[("receipt", command)]].concat(), body);
        assert_eq!(self.expect("RECEIPT").header("receipt-id"), command);
    }

    /// Receives a packet with the given command.
    pub fn expect(&mut self, command: &str) -> Packet {
        let packet = self.receive();
        assert_eq!(packet.command, command, "{packet:?}");
        packet
    }

    /// Receives the next packet.
    pub fn receive(&mut self) -> Packet {
        let unescape = |text: &str| {
            let plain = |part: &str| part.replace("\\c", ":").replace("\\n", "\n").replace("\\r", "\r");
            text.split("\\\\").map(plain).collect::<Vec<_>>().join("\\")
        };
        let mut lines = (&mut self.0).lines().map(|line| line.expect("read"));
        let command = lines.find(|line| !line.is_empty()).expect("an open connection");
        let headers = lines.take_while(|line| !line.is_empty()).map(|line| {
            let (name, value) = line.split_once(':').expect("a header");
            (unescape(name), unescape(value))
        });
        let mut packet = Packet { command, headers: headers.collect(), body: Vec::new() };
        packet.body = vec![0; packet.header("content-length").parse().unwrap_or(0) + 1];
        self.0.read_exact(&mut packet.body).expect("read");
        assert_eq!(packet.body.pop(), Some(0));
        packet
    }
}

/// Returns the matrix's STOMP publisher and consumer.
#[must_use]
pub fn peers() -> Vec<Peer> {
    vec![Peer {
        protocol: "stomp",
        transport: "tcp",
        publish: Some(publish),
        subscribe: Some(subscribe),
        preserves: PreservedParts::Everything,
    }]
}

fn publish(gateway: &Gateway, topic: &str, sample: &Sample) {
    let destination = format!("/topic/{topic}");
    let headers = [
        ("destination", destination.as_str()),
        ("amqp-message-id", &sample.id),
        ("type", &sample.kind),
        ("content-type", &sample.content_type),
        ("persistent", "true"),
    ];
    Stomp::connect(gateway).call("SEND", &headers, &sample.data);
}

impl Consumer for Stomp {
    fn next(&mut self) -> Sample {
        let message = self.expect("MESSAGE");
        let [id, kind, content_type] =
            ["amqp-message-id", "type", "content-type"].map(|name| message.header(name).to_owned());
        Sample { id, kind, content_type, data: message.body }
    }
}

fn subscribe(gateway: &Gateway, topic: &str) -> Box<dyn Consumer> {
    let mut client = Stomp::connect(gateway);
    client.call("SUBSCRIBE", &[("id", "1"), ("destination", &format!("/topic/{topic}"))], b"");
    Box::new(client)
}
