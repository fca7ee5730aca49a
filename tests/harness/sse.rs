//! A Server-Sent Events client that is independent of the server's parser.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use crate::http::{self, Stream};

/// The longest wait for an event. Heartbeats keep the socket's own timeout from ever ending it.
const EVENT_WAIT_MAX: Duration = Duration::from_secs(60);

/// A dispatched event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The event name, which defaults to `message`.
    pub name: String,
    /// Data lines joined by LF.
    pub data: String,
    /// The last event id when the event was dispatched.
    pub id: String,
}

impl Event {
    /// Parses the data as JSON.
    ///
    /// # Panics
    /// Panics if it is not valid JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.data).unwrap_or_else(|e| panic!("{e} in {self:?}"))
    }
}

/// An open stream.
pub struct Sse {
    /// The response headers.
    pub headers: Vec<(String, String)>,
    /// The response status.
    pub status: u16,
    stream: Stream,
    line: Vec<u8>,
    /// Whether the previous byte was CR, in which case an LF does not end another line.
    after_cr: bool,
    pending: VecDeque<Event>,
    data: String,
    name: String,
    id: String,
    /// The number of comment lines received.
    pub comments: usize,
    /// Value of the last `retry:` field.
    pub retry: Option<u64>,
}

impl Sse {
    /// Opens `/v1/sse?{query}` and waits for the response headers.
    ///
    /// # Panics
    /// Panics if the connection fails.
    #[must_use]
    pub fn open(address: &str, query: &str, headers: &[(&str, &str)]) -> Self {
        Self::request(address, "GET", &format!("/v1/sse?{query}"), headers, b"")
    }

    /// Sends a request whose response is an event stream.
    ///
    /// # Panics
    /// Panics if the connection fails.
    #[must_use]
    pub fn request(address: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Self {
        let mut all = vec![("Accept", "text/event-stream")];
        all.extend_from_slice(headers);
        Self::of(http::open(address, method, path, &all, body).expect("stream opens"))
    }

    /// Reads events from an open response.
    #[must_use]
    pub fn of(stream: Stream) -> Self {
        Self {
            headers: stream.headers.clone(),
            status: stream.status,
            stream,
            line: Vec::new(),
            after_cr: false,
            pending: VecDeque::new(),
            data: String::new(),
            name: String::new(),
            id: String::new(),
            comments: 0,
            retry: None,
        }
    }

    /// Returns the first header with the lower-case `name`.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// Returns the next event, skipping `framegate` control events.
    ///
    /// # Panics
    /// Panics if the stream ends or no event arrives in time.
    pub fn next_event(&mut self) -> Event {
        let deadline = Instant::now() + EVENT_WAIT_MAX;
        loop {
            let event = self.next_before(deadline).expect("read succeeds").expect("stream is open");
            if event.name != "framegate" {
                return event;
            }
        }
    }

    /// Returns the next event of any kind, or `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection breaks or no event arrives in time.
    pub fn try_next(&mut self) -> io::Result<Option<Event>> {
        self.next_before(Instant::now() + EVENT_WAIT_MAX)
    }

    fn next_before(&mut self, deadline: Instant) -> io::Result<Option<Event>> {
        loop {
            if let Some(event) = self.pending.pop_front() {
                return Ok(Some(event));
            }
            if Instant::now() >= deadline {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no event for {EVENT_WAIT_MAX:?}"),
                ));
            }
            let chunk = self.stream.next_piece()?;
            if chunk.is_empty() {
                return Ok(None);
            }
            self.feed(&chunk);
        }
    }

    fn feed(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            match byte {
                b'\n' if self.after_cr => self.after_cr = false,
                b'\n' | b'\r' => {
                    self.after_cr = byte == b'\r';
                    let line = std::mem::take(&mut self.line);
                    self.parse_line(&String::from_utf8(line).expect("UTF-8"));
                }
                _ => {
                    self.after_cr = false;
                    self.line.push(byte);
                }
            }
        }
    }

    fn parse_line(&mut self, line: &str) {
        if line.is_empty() {
            if !self.data.is_empty() {
                let name = if self.name.is_empty() { "message".to_owned() } else { self.name.clone() };
                let data = self.data.strip_suffix('\n').unwrap_or(&self.data).to_owned();
                self.pending.push_back(Event { name, data, id: self.id.clone() });
            }
            self.data.clear();
            self.name.clear();
            return;
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "" => self.comments += 1,
            "data" => {
                self.data.push_str(value);
                self.data.push('\n');
            }
            "event" => value.clone_into(&mut self.name),
            "id" if !value.contains('\0') => value.clone_into(&mut self.id),
            "retry" => self.retry = value.parse().ok(),
            _ => {}
        }
    }
}
