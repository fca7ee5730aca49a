//! A blocking MessageX client, independent of the server's codec.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

/// One connection.
pub struct MessageX {
    socket: TcpStream,
    has_lines: bool,
    next_request: u64,
    events: VecDeque<Value>,
    responses: VecDeque<Value>,
}

/// A failure response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Error code.
    pub code: String,
    /// Error message.
    pub message: String,
}

impl MessageX {
    /// Connects.
    ///
    /// # Panics
    /// If the connection fails.
    #[must_use]
    pub fn connect(address: &str) -> Self {
        let socket = TcpStream::connect(address).expect("messagex connects");
        socket.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        Self {
            socket,
            has_lines: false,
            next_request: 0,
            events: VecDeque::new(),
            responses: VecDeque::new(),
        }
    }

    /// Connects, and exchanges lines of JSON instead of length-prefixed packets.
    #[must_use]
    pub fn connect_with_lines(address: &str) -> Self {
        Self { has_lines: true, ..Self::connect(address) }
    }

    /// The socket, for tests that write raw bytes.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    /// Sends one command and returns its request id.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn try_send(&mut self, command: &str, payload: Value) -> io::Result<String> {
        self.next_request += 1;
        let id = format!("r{}", self.next_request);
        let message =
            json!({"version": 1, "type": "COMMAND", "command": command, "requestId": id, "payload": payload});
        self.write_frame(message.to_string().as_bytes())?;
        Ok(id)
    }

    /// Writes one payload with its length or line feed.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn write_frame(&mut self, payload: &[u8]) -> io::Result<()> {
        if self.has_lines {
            return self.socket.write_all(&[payload, &b"\n"[..]].concat());
        }
        let mut bytes = u32::try_from(payload.len()).expect("length fits").to_be_bytes().to_vec();
        bytes.extend_from_slice(payload);
        self.socket.write_all(&bytes)
    }

    /// Reads one message of any type.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn read_message(&mut self) -> io::Result<Value> {
        if self.has_lines {
            let mut line = Vec::new();
            let mut buffer = [0; 4096];
            while !line.ends_with(b"\n") {
                let available = self.socket.peek(&mut buffer)?;
                let count = buffer[..available]
                    .iter()
                    .position(|byte| *byte == b'\n')
                    .map_or(available.max(1), |end| end + 1);
                self.socket.read_exact(&mut buffer[..count])?;
                line.extend_from_slice(&buffer[..count]);
            }
            return serde_json::from_slice(&line).map_err(io::Error::other);
        }
        let mut length = [0; 4];
        self.socket.read_exact(&mut length)?;
        let mut payload = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut payload)?;
        serde_json::from_slice(&payload).map_err(io::Error::other)
    }

    /// Waits for the response to a request; earlier events are buffered.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn try_response(&mut self, id: &str) -> io::Result<Result<Value, Failure>> {
        if let Some(index) = self.responses.iter().position(|r| r["requestId"] == id) {
            let response = self.responses.remove(index).expect("index is in range");
            return Ok(outcome(&response));
        }
        loop {
            let message = self.read_message()?;
            if message["type"] == "EVENT" {
                self.events.push_back(message);
            } else if message["requestId"] == id {
                return Ok(outcome(&message));
            } else {
                self.responses.push_back(message);
            }
        }
    }

    /// Sends a command and waits for its response.
    ///
    /// # Errors
    /// The failure response.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn call(&mut self, command: &str, payload: Value) -> Result<Value, Failure> {
        let id = self.try_send(command, payload).expect("command sent");
        self.try_response(&id).expect("response")
    }

    /// Runs a command and returns its payload.
    ///
    /// # Panics
    /// If the command fails.
    pub fn ok(&mut self, command: &str, payload: Value) -> Value {
        self.call(command, payload).unwrap_or_else(|failure| panic!("{command} failed: {failure:?}"))
    }

    /// Runs a command that must fail, and returns the error code.
    ///
    /// # Panics
    /// If the command succeeds.
    pub fn fails(&mut self, command: &str, payload: Value) -> String {
        match self.call(command, payload) {
            Ok(payload) => panic!("{command} succeeded: {payload}"),
            Err(failure) => failure.code,
        }
    }

    /// Waits for the next event and returns it with its envelope.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn event(&mut self) -> Value {
        self.try_event().expect("event")
    }

    /// Waits for the next event and returns it with its envelope.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn try_event(&mut self) -> io::Result<Value> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            let message = self.read_message()?;
            if message["type"] == "EVENT" {
                return Ok(message);
            }
            self.responses.push_back(message);
        }
    }

    /// The next `MESSAGE_DELIVERED` payload.
    ///
    /// # Panics
    /// If another event arrives.
    pub fn delivery(&mut self) -> Value {
        let event = self.event();
        assert_eq!(event["event"], "MESSAGE_DELIVERED", "{event}");
        event["payload"].clone()
    }

    /// Declares a durable queue.
    pub fn declare(&mut self, queue: &str) {
        self.ok("QUEUE_DECLARE", json!({"name": queue, "durable": true}));
    }

    /// Publishes a persistent message to a queue and waits for the confirm.
    pub fn publish(&mut self, queue: &str, body: &Value) -> Value {
        self.ok("PUBLISH", json!({"routingKey": queue, "body": body, "persistent": true}))
    }

    /// Starts a consumer.
    pub fn consume(&mut self, queue: &str, prefetch: u32) -> String {
        let reply = self.ok("CONSUME", json!({"queueName": queue, "prefetch": prefetch}));
        reply["consumerTag"].as_str().expect("consumer tag").to_owned()
    }

    /// Acks one delivery.
    pub fn ack(&mut self, delivery: &Value) {
        self.ok("ACK", json!({"deliveryTag": delivery["deliveryTag"]}));
    }

    /// Gets one message with auto-ack.
    pub fn get(&mut self, queue: &str) -> Option<Value> {
        let reply = self.ok("GET", json!({"queueName": queue, "autoAck": true}));
        Some(reply["message"].clone()).filter(|m| !m.is_null())
    }
}

fn outcome(response: &Value) -> Result<Value, Failure> {
    if response["success"] == true {
        return Ok(response["payload"].clone());
    }
    let text = |key: &str| response["error"][key].as_str().unwrap_or_default().to_owned();
    Err(Failure { code: text("code"), message: text("message") })
}
