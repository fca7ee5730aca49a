//! A blocking EventMesh TCP client, and EventMesh's HTTP requests. They are independent of the server's codec.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{Client, Response};

/// The generation of EventMesh's TCP framing. The two differ in the value of the length field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// The length field holds the size of the header and body plus 8.
    A,
    /// The length field holds the size of the header and body plus 13.
    B,
}

impl Generation {
    fn overhead(self) -> usize {
        if self == Self::A { 8 } else { 13 }
    }
}

/// A decoded package, which is EventMesh's term for a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// The JSON header.
    pub header: Value,
    /// The JSON body, or `Null`.
    pub body: Value,
}

impl Package {
    /// The command.
    #[must_use]
    pub fn command(&self) -> &str {
        self.header["cmd"].as_str().unwrap_or_default()
    }

    /// The status code.
    #[must_use]
    pub fn code(&self) -> i64 {
        self.header["code"].as_i64().unwrap_or(-1)
    }

    /// The sequence number, which pairs a response with its request.
    #[must_use]
    pub fn seq(&self) -> &str {
        self.header["seq"].as_str().unwrap_or_default()
    }

    /// The description of the status.
    #[must_use]
    pub fn desc(&self) -> &str {
        self.header["desc"].as_str().unwrap_or_default()
    }
}

/// A client connection.
pub struct EventMesh {
    socket: TcpStream,
    generation: Generation,
    /// The `protocoltype` of published messages.
    protocol: &'static str,
    /// Packages that arrived while the client was waiting for a response.
    pushed: std::collections::VecDeque<Package>,
}

static SEQ: AtomicU64 = AtomicU64::new(1_000_000_000);

impl EventMesh {
    /// Connects without logging in.
    ///
    /// # Panics
    /// If the connection fails.
    #[must_use]
    pub fn connect(address: &str, generation: Generation) -> Self {
        let socket = TcpStream::connect(address).expect("eventmesh connects");
        socket.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        Self { socket, generation, protocol: "eventmeshmessage", pushed: std::collections::VecDeque::new() }
    }

    /// Connects and logs in as a new process in `group`.
    ///
    /// # Panics
    /// If the login fails.
    #[must_use]
    pub fn hello(address: &str, generation: Generation, purpose: &str, group: &str) -> Self {
        let mut client = Self::connect(address, generation);
        let reply = client.call("HELLO_REQUEST", &user_agent(purpose, group, "user", "pw"));
        assert_eq!((reply.command(), reply.code()), ("HELLO_RESPONSE", 0), "{reply:?}");
        client
    }

    /// Publishes CloudEvents from now on.
    #[must_use]
    pub fn with_cloudevents(mut self) -> Self {
        self.protocol = "cloudevents";
        self
    }

    /// The socket, for tests that write raw bytes.
    pub fn socket(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    /// Writes a package.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn try_send(&mut self, command: &str, seq: &str, body: &Value) -> io::Result<()> {
        let properties = match command {
            "ASYNC_MESSAGE_TO_SERVER"
            | "BROADCAST_MESSAGE_TO_SERVER"
            | "REQUEST_TO_SERVER"
            | "RESPONSE_TO_SERVER" => {
                json!({"protocolversion": "1.0", "protocoldesc": "tcp", "protocoltype": self.protocol})
            }
            _ => json!({}),
        };
        let header =
            json!({"cmd": command, "code": 0, "seq": seq, "properties": properties, "command": command})
                .to_string();
        let body = match (body, self.generation) {
            (Value::Null, Generation::A) => "null".to_owned(),
            (Value::Null, Generation::B) => String::new(),
            (body, _) => body.to_string(),
        };
        let length = header.len() + body.len() + self.generation.overhead();
        let number = |n: usize| u32::try_from(n).expect("length fits").to_be_bytes();
        let bytes = [
            b"EventMesh0000",
            &number(length)[..],
            &number(header.len()),
            header.as_bytes(),
            body.as_bytes(),
        ]
        .concat();
        self.socket.write_all(&bytes)
    }

    /// Reads a package.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn try_read(&mut self) -> io::Result<Package> {
        // The magic and version (13 bytes), the package length and the header length.
        let mut prefix = [0; 21];
        self.socket.read_exact(&mut prefix)?;
        assert_eq!(&prefix[..13], b"EventMesh0000");
        let number = |at: usize| {
            u32::from_be_bytes([prefix[at], prefix[at + 1], prefix[at + 2], prefix[at + 3]]) as usize
        };
        let length = number(13) - self.generation.overhead();
        let header = number(17);
        let mut rest = vec![0; length];
        self.socket.read_exact(&mut rest)?;
        let body = match &rest[header..] {
            [] => Value::Null,
            body => serde_json::from_slice(body).map_err(io::Error::other)?,
        };
        let header: Value = serde_json::from_slice(&rest[..header]).map_err(io::Error::other)?;
        assert!(header["seq"].is_string(), "a package without sequence: {header}");
        Ok(Package { header, body })
    }

    /// Sends a request and waits for its response, buffering any pushes.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn call(&mut self, command: &str, body: &Value) -> Package {
        let seq = SEQ.fetch_add(1, Ordering::Relaxed).to_string();
        self.try_send(command, &seq, body).expect("package sent");
        self.answer(&seq)
    }

    /// Waits for the response with sequence `seq`.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn answer(&mut self, seq: &str) -> Package {
        loop {
            let package = self.try_read().expect("a response");
            if package.seq() == seq {
                return package;
            }
            self.pushed.push_back(package);
        }
    }

    /// Subscribes to a topic and starts delivery.
    ///
    /// # Panics
    /// If the server refuses.
    pub fn listen(&mut self, topic: &str, mode: &str, kind: &str) {
        let body = json!({"topicList": [{"topic": topic, "mode": mode, "type": kind}]});
        let reply = self.call("SUBSCRIBE_REQUEST", &body);
        assert_eq!((reply.command(), reply.code()), ("SUBSCRIBE_RESPONSE", 0), "{reply:?}");
        let reply = self.call("LISTEN_REQUEST", &Value::Null);
        assert_eq!((reply.command(), reply.code()), ("LISTEN_RESPONSE", 0), "{reply:?}");
    }

    /// Publishes a message and waits for the ack.
    ///
    /// # Panics
    /// If the server refuses.
    pub fn publish(&mut self, message: &Value) {
        let reply = self.call("ASYNC_MESSAGE_TO_SERVER", message);
        assert_eq!((reply.command(), reply.code()), ("ASYNC_MESSAGE_TO_SERVER_ACK", 0), "{reply:?}");
    }

    /// Waits for the next push.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn push(&mut self) -> Package {
        self.pushed.pop_front().unwrap_or_else(|| self.try_read().expect("a push"))
    }

    /// Waits for the next push.
    ///
    /// # Errors
    /// If the connection is closed or the read times out.
    pub fn try_push(&mut self) -> io::Result<Package> {
        self.pushed.pop_front().map_or_else(|| self.try_read(), Ok)
    }

    /// Acknowledges a push as the SDKs do, echoing its body as a string.
    ///
    /// # Panics
    /// If the connection is closed.
    pub fn ack(&mut self, push: &Package) {
        let command = format!("{}_ACK", push.command());
        self.try_send(&command, push.seq(), &json!(push.body.to_string())).expect("ack sent");
    }
}

/// Builds a `HELLO_REQUEST` body with a unique process ID.
#[must_use]
pub fn user_agent(purpose: &str, group: &str, user: &str, password: &str) -> Value {
    let pid = SEQ.fetch_add(1, Ordering::Relaxed);
    json!({"env": "test", "subsystem": "5023", "path": "/data/app", "pid": pid, "host": "127.0.0.1",
        "port": 8362,
        "version": "2.1", "username": user, "password": password, "idc": "FT", "group": group,
        "purpose": purpose, "unack": 0})
}

/// Builds a MeshMessage.
#[must_use]
pub fn mesh_message(topic: &str, body: &str) -> Value {
    json!({"topic": topic, "properties": {"ttl": "60000"}, "headers": {}, "body": body})
}

/// Publishes a CloudEvent through EventMesh's HTTP API, and expects it to be accepted.
#[track_caller]
pub fn publish(client: &Client, topic: &str, event: &Value) {
    let reply = client.expect(202, &format!("POST /events/publish?topic={topic}"), event);
    assert_eq!(reply, json!({"status": "accepted"}));
}

/// Posts a form of the legacy HTTP protocol, with the headers that the Java SDK sends.
#[must_use]
pub fn post_form(
    client: Client,
    (user, password): (&str, &str),
    code: &str,
    protocol: &str,
    fields: &[(&str, &str)],
) -> Response {
    let headers = [
        ("code", code),
        ("protocoltype", protocol),
        ("idc", "FT"),
        ("sys", "1234"),
        ("pid", "1"),
        ("username", user),
        ("passwd", password),
        ("Content-Type", "application/x-www-form-urlencoded; charset=UTF-8"),
    ];
    let encode = |text: &str| text.bytes().map(|byte| format!("%{byte:02X}")).collect::<String>();
    let form: Vec<_> = fields.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
    client.headers(&headers).send_text("POST /", &form.join("&"))
}
