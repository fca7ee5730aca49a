//! Minimal blocking HTTP/1.1, with one connection per request. Most tests use it through [`Client`].

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::Gateway;
pub use crate::client::Client;
use crate::wait::WAIT_MAX;

/// A complete response.
#[derive(Debug, Clone)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// Headers with lower-case names.
    pub headers: Vec<(String, String)>,
    /// Body bytes.
    pub body: Vec<u8>,
}

impl Response {
    /// Returns the first header with the given lower-case name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// Returns the body as a string.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON.
    ///
    /// # Panics
    /// Panics if the body is not valid JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|e| panic!("{e} in {:?} {}", self.status, self.text()))
    }

    /// Like [`Self::json`], but an empty body is null.
    #[must_use]
    pub fn json_or_null(&self) -> serde_json::Value {
        if self.body.is_empty() { serde_json::Value::Null } else { self.json() }
    }

    /// Returns the cursor in the reply to a publish.
    #[must_use]
    pub fn cursor(&self) -> String {
        self.json()["cursor"].as_str().expect("a cursor").to_owned()
    }

    /// Asserts that the status is below 300.
    #[track_caller]
    pub fn expect_success(self) -> Self {
        assert!(self.status < 300, "{} {}", self.status, self.text());
        self
    }

    /// Asserts the status.
    #[track_caller]
    pub fn expect_status(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text());
        self
    }
}

/// An open response whose body is read by the caller.
pub struct Stream {
    /// Status code.
    pub status: u16,
    /// Headers with lower-case names.
    pub headers: Vec<(String, String)>,
    reader: BufReader<TcpStream>,
    chunked: bool,
    /// Unread bytes of a body that is not chunked. Starts at `usize::MAX` if the length is unknown.
    remaining: usize,
}

/// Sends a request and returns once the response head has arrived.
///
/// # Errors
/// The connection fails or the status line is invalid.
pub fn open(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Stream> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut head = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
        head.push_str(&format!("Host: {address}\r\n"));
    }
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str(&format!("Content-Length: {}\r\n\r\n", body.len()));
    socket.write_all(head.as_bytes())?;
    socket.write_all(body)?;
    let mut reader = BufReader::new(socket);
    let invalid = |line: &str| io::Error::other(format!("invalid HTTP status line: {line:?}"));
    let mut line = String::new();
    reader.read_line(&mut line)?;
    let status = line.split(' ').nth(1).and_then(|s| s.parse().ok()).ok_or_else(|| invalid(&line))?;
    let mut headers = Vec::new();
    loop {
        line.clear();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    let value = |name: &str| headers.iter().find(|(n, _)| n == name).map(|(_, v)| v.clone());
    let chunked = value("transfer-encoding").is_some_and(|v| v.contains("chunked"));
    let remaining =
        value("content-length").and_then(|v| v.parse().ok()).unwrap_or(if chunked { 0 } else { usize::MAX });
    Ok(Stream { status, headers, reader, chunked, remaining })
}

impl Stream {
    /// Reads the next part of the body, which is empty at the end.
    ///
    /// # Errors
    /// The connection fails or closes within a chunk.
    pub fn next_piece(&mut self) -> io::Result<Vec<u8>> {
        if self.chunked {
            let mut line = String::new();
            if self.reader.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let size = usize::from_str_radix(line.trim(), 16).map_err(io::Error::other)?;
            let mut chunk = vec![0; size + 2];
            self.reader.read_exact(&mut chunk)?;
            chunk.truncate(size);
            return Ok(chunk);
        }
        let mut chunk = vec![0; self.remaining.min(16 * 1024)];
        let n = self.reader.read(&mut chunk)?;
        self.remaining -= n;
        chunk.truncate(n);
        Ok(chunk)
    }

    /// Reads the rest of the body.
    ///
    /// # Errors
    /// See [`Self::next_piece`].
    pub fn finish(mut self) -> io::Result<Response> {
        let mut body = Vec::new();
        loop {
            let chunk = self.next_piece()?;
            if chunk.is_empty() {
                return Ok(Response { status: self.status, headers: self.headers, body });
            }
            body.extend(chunk);
        }
    }
}

/// Sends a request and reads the complete response.
///
/// # Errors
/// The connection fails or the response is invalid.
pub fn try_request(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Response> {
    open(address, method, path, headers, body)?.finish()
}

/// Sends a request and reads the complete response.
///
/// # Panics
/// Panics if [`try_request`] fails.
#[must_use]
pub fn request(address: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
    try_request(address, method, path, headers, body).unwrap_or_else(|e| panic!("{method} {path}: {e}"))
}

/// Publishes a structured CloudEvent to a topic.
///
/// # Panics
/// Panics if the connection fails.
#[must_use]
pub fn publish(address: &str, topic: &str, event: &serde_json::Value) -> Response {
    let body = event.to_string();
    let path = format!("/v1/topics/{topic}/events");
    request(address, "POST", &path, &[("Content-Type", "application/cloudevents+json")], body.as_bytes())
}

/// Publishes over one connection that is kept alive.
pub struct Publisher(BufReader<TcpStream>);

impl Publisher {
    /// Connects to the `http` listener.
    #[must_use]
    pub fn connect(gateway: &Gateway) -> Self {
        let socket = TcpStream::connect(gateway.address("http")).expect("a connection");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        Self(BufReader::new(socket))
    }

    /// Expects a publish to be accepted. Each line of `headers` ends with CRLF.
    pub fn publish(&mut self, topic: &str, headers: &str, body: &str) {
        let head = format!("POST /v1/topics/{topic}/events HTTP/1.1\r\nHost: localhost\r\n{headers}");
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        self.0.get_mut().write_all(request.as_bytes()).expect("a sent request");
        let lines = (&mut self.0).lines().map(|line| line.expect("a line"));
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "HTTP/1.1 202 Accepted");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        self.0.read_exact(&mut vec![0; length.expect("a length")]).expect("a body");
    }
}
