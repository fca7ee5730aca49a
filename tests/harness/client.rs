//! The HTTP client of the tests. It checks every complete reply of the admin API against the OpenAPI document.
//!
//! A route is a method and a path, such as `POST /queues`. In a table whose rows use several listeners of a gateway, it may
//! start with the name of one, as in `amqp-http GET /api/queues`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::http::{self, Response, Stream};
use crate::openapi::Document;
use crate::sse::Sse;
use crate::{gateway, wait_until};

const ADMIN_PREFIX: &str = "/admin/v1";
const EVENT_TYPE: &str = "application/cloudevents+json";

/// A client of one HTTP listener, which opens a connection for each request.
///
/// Methods panic if the connection fails, unless they return an [`io::Result`].
#[derive(Clone)]
pub struct Client {
    address: String,
    /// The addresses of the listeners that a route may name.
    listeners: BTreeMap<String, String>,
    /// The server's binary, whose plugins determine the OpenAPI document.
    binary: PathBuf,
    prefix: &'static str,
    headers: Vec<(String, String)>,
    labels_events: bool,
}

impl Client {
    /// Returns a client of a server that no [`Gateway`](crate::Gateway) stands for, or of a proxy.
    #[must_use]
    pub fn new(address: &str) -> Self {
        Self::of_server(address.to_owned(), BTreeMap::new(), gateway::binary())
    }

    pub(crate) fn of_server(address: String, listeners: BTreeMap<String, String>, binary: PathBuf) -> Self {
        Self { address, listeners, binary, prefix: "", headers: Vec::new(), labels_events: false }
    }

    /// Makes paths relative to `/admin/v1`.
    #[must_use]
    pub fn admin(self) -> Self {
        self.under(ADMIN_PREFIX)
    }

    pub(crate) fn under(self, prefix: &'static str) -> Self {
        Self { prefix, ..self }
    }

    /// Logs in with a bearer token. An empty token means no login.
    #[must_use]
    pub fn token(self, token: &str) -> Self {
        if token.is_empty() { self.authorization("") } else { self.authorization(&format!("Bearer {token}")) }
    }

    /// Logs in with a password.
    #[must_use]
    pub fn password(self, user: &str, password: &str) -> Self {
        self.authorization(&format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }

    /// Replaces the `Authorization` header. An empty value means no login.
    #[must_use]
    pub fn authorization(mut self, value: &str) -> Self {
        self.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("authorization"));
        if value.is_empty() { self } else { self.header("Authorization", value) }
    }

    /// Adds a header to every request.
    #[must_use]
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds headers to every request.
    #[must_use]
    pub fn headers(self, headers: &[(&str, &str)]) -> Self {
        headers.iter().fold(self, |client, (name, value)| client.header(name, value))
    }

    /// Sends a JSON body that has `specversion` as a structured CloudEvent.
    #[must_use]
    pub fn labelling_events(self) -> Self {
        Self { labels_events: true, ..self }
    }

    /// Expects `GET` to succeed, and returns the reply.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), &Value::Null)
    }

    /// Expects `POST` to succeed, and returns the reply.
    #[track_caller]
    pub fn post(&self, path: &str, body: Value) -> Value {
        self.ok(&format!("POST {path}"), &body)
    }

    /// Expects `PUT` to succeed, and returns the reply.
    #[track_caller]
    pub fn put(&self, path: &str, body: Value) -> Value {
        self.ok(&format!("PUT {path}"), &body)
    }

    /// Expects `DELETE` to succeed, and returns the reply.
    #[track_caller]
    pub fn delete(&self, path: &str) -> Value {
        self.ok(&format!("DELETE {path}"), &Value::Null)
    }

    /// Expects a request to succeed, and returns the reply, which is null if it is empty.
    #[track_caller]
    pub fn ok(&self, route: &str, body: &Value) -> Value {
        let response = self.send(route, body);
        assert!(response.status < 300, "{}", refusal(route, &response));
        let reply = response.json_or_null();
        // bunqueue reports some failures with status 200.
        assert_ne!(reply["ok"], false, "{route}: {reply}");
        reply
    }

    /// Returns the reply to a request that may be refused.
    ///
    /// # Errors
    /// The status is 300 or more.
    #[track_caller]
    pub fn try_ok(&self, route: &str, body: &Value) -> Result<Value, String> {
        let response = self.send(route, body);
        if response.status < 300 { Ok(response.json_or_null()) } else { Err(refusal(route, &response)) }
    }

    /// Expects this status, and returns the reply, which is null if it is empty.
    #[track_caller]
    pub fn expect(&self, status: u16, route: &str, body: &Value) -> Value {
        let response = self.send(route, body);
        assert_eq!(response.status, status, "{route}: {}", response.text());
        response.json_or_null()
    }

    /// Expects a problem document with this status, whose explanation contains `detail`.
    #[track_caller]
    pub fn fails(&self, route: &str, body: Value, status: u16, detail: &str) {
        let (actual, problem) = self.call(route, &body);
        let explains = problem["detail"].as_str().is_some_and(|text| text.contains(detail));
        assert!(actual == status && explains, "{route} {body}: {actual} {problem}");
    }

    /// Returns the status and the reply, which is null if it is empty.
    #[track_caller]
    pub fn call(&self, route: &str, body: &Value) -> (u16, Value) {
        let response = self.send(route, body);
        (response.status, response.json_or_null())
    }

    /// Sends `GET`, and returns the response whatever its status.
    #[track_caller]
    pub fn fetch(&self, path: &str) -> Response {
        self.send_bytes(&format!("GET {path}"), b"")
    }

    /// Sends JSON, and returns the response whatever its status. Null, or the body of `GET` or `HEAD`, is not sent.
    #[track_caller]
    pub fn send(&self, route: &str, body: &Value) -> Response {
        connected(route, self.try_send(route, body))
    }

    /// Like [`Self::send`], for a server that may be gone.
    ///
    /// # Errors
    /// The connection fails or the response is invalid.
    #[track_caller]
    pub fn try_send(&self, route: &str, body: &Value) -> io::Result<Response> {
        let response = self.start_json(route, body)?.finish()?;
        self.check(route, body, &response);
        Ok(response)
    }

    /// Like [`Self::send_bytes`], for text.
    #[track_caller]
    pub fn send_text(&self, route: &str, body: &str) -> Response {
        self.send_bytes(route, body.as_bytes())
    }

    /// Sends a body as it is, without adding a `Content-Type`, and returns the response whatever its status.
    #[track_caller]
    pub fn send_bytes(&self, route: &str, body: &[u8]) -> Response {
        let response = connected(route, self.open_bytes(route, body).finish());
        self.check(route, &Value::Null, &response);
        response
    }

    /// Like [`Self::send`], but returns once the head of the response has arrived.
    #[track_caller]
    pub fn open(&self, route: &str, body: &Value) -> Stream {
        connected(route, self.start_json(route, body))
    }

    /// Like [`Self::open`], for a request that may be refused.
    ///
    /// # Errors
    /// The status is 300 or more.
    #[track_caller]
    pub fn try_open(&self, route: &str, body: &Value) -> Result<Stream, String> {
        let stream = self.open(route, body);
        if stream.status < 300 { Ok(stream) } else { Err(refusal(route, &connected(route, stream.finish()))) }
    }

    /// Like [`Self::send_bytes`], but returns once the head of the response has arrived.
    #[track_caller]
    pub fn open_bytes(&self, route: &str, body: &[u8]) -> Stream {
        connected(route, self.start(route, None, body))
    }

    /// Publishes a structured CloudEvent, or an array of them, to a topic, and expects it to be accepted.
    #[track_caller]
    pub fn publish(&self, topic: &str, event: &Value) -> Response {
        self.post_event(&format!("/v1/topics/{topic}/events"), event).expect_status(202)
    }

    /// Publishes JSON as the data of a new event, and returns the response whatever its status.
    #[track_caller]
    pub fn publish_json(&self, topic: &str, data: &Value) -> Response {
        self.send(&format!("POST /v1/topics/{topic}/events"), data)
    }

    /// Publishes bytes as the data of a new event, and returns the response whatever its status.
    #[track_caller]
    pub fn publish_bytes(&self, topic: &str, data: &[u8]) -> Response {
        self.send_bytes(&format!("POST /v1/topics/{topic}/events"), data)
    }

    /// Posts a structured CloudEvent, or an array of them, and returns the response whatever its status.
    #[track_caller]
    pub fn post_event(&self, path: &str, event: &Value) -> Response {
        let media_type = if event.is_array() { "application/cloudevents-batch+json" } else { EVENT_TYPE };
        let route = format!("POST {path}");
        let stream = self.start(&route, Some(media_type), event.to_string().as_bytes());
        connected(&route, stream.and_then(Stream::finish))
    }

    /// Posts a body that the server may refuse before it has read it, or take minutes to process, and returns the status.
    #[must_use]
    pub fn post_large(&self, path: &str, content_type: &str, body: &str) -> u16 {
        let address = &self.address;
        let mut socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(Duration::from_secs(600))).expect("set timeout");
        let mut head = format!("POST {}{path} HTTP/1.1\r\nHost: {address}\r\n", self.prefix);
        for (name, value) in &self.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("Content-Type: {content_type}\r\nContent-Length: {}\r\n", body.len()));
        let _ = socket.write_all(format!("{head}\r\n{body}").as_bytes());
        let mut line = String::new();
        BufReader::new(socket).read_line(&mut line).expect("read status line");
        line.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("parse status line")
    }

    /// Opens `/v1/sse?{query}`.
    #[must_use]
    pub fn subscribe(&self, query: &str) -> Sse {
        Sse::open(&self.address, query, &self.header_list())
    }

    /// Waits until the admin API reports this many ready messages in a queue.
    pub fn wait_for_ready(&self, queue: &str, count: u64) {
        wait_until(&format!("{count} messages in {queue}"), || {
            (self.get(&format!("/queues/{queue}"))["ready"] == count).then_some(())
        });
    }

    fn header_list(&self) -> Vec<(&str, &str)> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }

    /// Returns the address, the method and the full path.
    fn split<'a>(&'a self, route: &'a str) -> (&'a str, &'a str, String) {
        let named = route.split_once(' ').and_then(|(name, rest)| Some((self.listeners.get(name)?, rest)));
        let (address, route) = named.unwrap_or((&self.address, route));
        let (method, path) = route.split_once(' ').unwrap_or_else(|| panic!("no method in {route:?}"));
        (address, method, format!("{}{path}", self.prefix))
    }

    fn start_json(&self, route: &str, body: &Value) -> io::Result<Stream> {
        if matches!(self.split(route), (_, "GET" | "HEAD", _)) {
            return self.start(route, None, b"");
        }
        let is_event = self.labels_events && body.get("specversion").is_some();
        let media_type = if is_event { EVENT_TYPE } else { "application/json" };
        let text = if body.is_null() { String::new() } else { body.to_string() };
        self.start(route, Some(media_type), text.as_bytes())
    }

    /// Sends a request. The client's own `Content-Type` header takes precedence over `media_type`.
    fn start(&self, route: &str, media_type: Option<&str>, body: &[u8]) -> io::Result<Stream> {
        let (address, method, path) = self.split(route);
        let mut headers = self.header_list();
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("content-type")) {
            headers.extend(media_type.map(|media_type| ("Content-Type", media_type)));
        }
        http::open(address, method, &path, &headers, body)
    }

    #[track_caller]
    fn check(&self, route: &str, body: &Value, response: &Response) {
        let (_, method, path) = self.split(route);
        if path.starts_with(ADMIN_PREFIX) {
            let result = Document::of(&self.binary).check(method, &path, body, response);
            assert_eq!(result, Ok(()), "{route} {body}: {} {}", response.status, response.text());
        }
    }
}

#[track_caller]
fn connected<T>(route: &str, result: io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{route}: {error}"),
    }
}

fn refusal(route: &str, response: &Response) -> String {
    format!("{route}: {} {}", response.status, response.text())
}

/// Returns one field of every row.
#[must_use]
pub fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[field].clone()).collect()
}
