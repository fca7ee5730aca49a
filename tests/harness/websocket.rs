//! A blocking WebSocket client with helpers for `framegate.v1.json`.

use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tungstenite::client::IntoClientRequest;
use tungstenite::{Message, WebSocket};

/// A WebSocket connection.
pub struct Ws {
    socket: WebSocket<TcpStream>,
    next_id: u64,
}

impl Ws {
    /// Connects to `/v1/ws`. `query` is empty or starts with `?`.
    ///
    /// # Errors
    /// Fails if the handshake is rejected.
    pub fn try_connect(address: &str, query: &str, protocols: &str) -> Result<Self, Box<tungstenite::Error>> {
        Self::try_open(address, &format!("/v1/ws{query}"), protocols)
    }

    /// Connects to `path`, offering the comma-separated `protocols`.
    ///
    /// # Errors
    /// Fails if the handshake is rejected.
    pub fn try_open(address: &str, path: &str, protocols: &str) -> Result<Self, Box<tungstenite::Error>> {
        Self::try_open_with(address, path, protocols, &[])
    }

    /// Like [`try_open`](Self::try_open), with more request headers.
    ///
    /// # Errors
    /// Fails if the handshake is rejected.
    pub fn try_open_with(
        address: &str,
        path: &str,
        protocols: &str,
        headers: &[(&str, &str)],
    ) -> Result<Self, Box<tungstenite::Error>> {
        let stream = TcpStream::connect(address).expect("websocket connects");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
        let mut request = format!("ws://{address}{path}").into_client_request().expect("request");
        for (name, value) in headers {
            let name: tungstenite::http::HeaderName = name.parse().expect("a header name");
            request.headers_mut().insert(name, value.parse().expect("header"));
        }
        if !protocols.is_empty() {
            request.headers_mut().insert("Sec-WebSocket-Protocol", protocols.parse().expect("header"));
        }
        match tungstenite::client(request, stream) {
            Ok((socket, _)) => Ok(Self { socket, next_id: 0 }),
            Err(tungstenite::HandshakeError::Failure(error)) => Err(Box::new(error)),
            Err(tungstenite::HandshakeError::Interrupted(_)) => panic!("handshake timed out"),
        }
    }

    /// Connects with the `framegate.v1.json` subprotocol.
    ///
    /// # Panics
    /// Panics if the handshake fails.
    #[must_use]
    pub fn connect(address: &str) -> Self {
        Self::try_connect(address, "", "framegate.v1.json").expect("websocket")
    }

    /// Sends a text message.
    ///
    /// # Panics
    /// Panics if the connection is closed.
    pub fn send_text(&mut self, text: &str) {
        self.socket.send(Message::text(text)).expect("message sent");
    }

    /// Sends a binary message.
    ///
    /// # Panics
    /// Panics if the connection is closed.
    pub fn send_binary(&mut self, bytes: &[u8]) {
        self.socket.send(Message::binary(bytes.to_vec())).expect("message sent");
    }

    /// Sends an operation with a new id and returns the id.
    pub fn send(&mut self, mut op: Value) -> u64 {
        self.next_id += 1;
        op["id"] = json!(self.next_id);
        self.send_text(&op.to_string());
        self.next_id
    }

    /// Returns the next JSON message, or the close code: 1005 if the close frame has no code, and 1006 if
    /// there was no close frame.
    ///
    /// # Panics
    /// Panics on a transport error.
    pub fn receive(&mut self) -> Result<Value, u16> {
        loop {
            match self.socket.read() {
                Ok(Message::Text(text)) => return Ok(serde_json::from_str(&text).expect("valid JSON")),
                Ok(Message::Close(frame)) => return Err(frame.map_or(1005, |f| f.code.into())),
                Ok(_) => {}
                Err(tungstenite::Error::ConnectionClosed | tungstenite::Error::AlreadyClosed) => {
                    return Err(1006);
                }
                Err(error) => panic!("websocket: {error}"),
            }
        }
    }

    /// Sends pings for `duration` without reading, and ignores a broken connection.
    #[expect(clippy::disallowed_methods, reason = "simulates a reader that is busy")]
    pub fn ping_without_reading(&mut self, duration: std::time::Duration) {
        for _ in 0..10 {
            std::thread::sleep(duration / 10);
            let _ = self.socket.send(Message::Ping(Vec::new().into()));
        }
    }

    /// Sends a close frame, and waits until the server has ended the connection.
    ///
    /// # Panics
    /// Panics on a transport error.
    pub fn close(mut self) {
        self.socket.close(None).expect("a close frame");
        while self.socket.read().is_ok() {}
    }

    /// Returns the complete JSON messages that arrive before the connection closes or breaks.
    #[must_use]
    pub fn into_messages(mut self) -> Vec<Value> {
        let messages = std::iter::from_fn(|| self.socket.read().ok());
        messages.filter_map(|message| serde_json::from_str(message.to_text().ok()?).ok()).collect()
    }

    /// Returns the next JSON message.
    ///
    /// # Panics
    /// Panics if the connection is closed.
    pub fn message(&mut self) -> Value {
        self.receive().expect("connection should be open")
    }

    /// Sends an operation and returns its response, which must be the next message.
    pub fn call(&mut self, op: Value) -> Value {
        let id = self.send(op);
        let response = self.message();
        assert_eq!(response["id"], id, "{response}");
        response
    }

    /// Subscribes to new events of a topic.
    pub fn subscribe(&mut self, sub: &str, topic: &str) {
        let response = self.call(json!({"op": "subscribe", "sub": sub, "topic": topic}));
        assert_eq!(response["op"], "ok", "{response}");
    }
}
