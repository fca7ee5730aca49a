//! A mock webhook receiver that records requests and can misbehave on demand.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver as Channel, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::wait::WAIT_MAX;

/// A recorded request.
#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    /// The HTTP method.
    pub method: String,
    /// The path and query.
    pub path: String,
    /// The headers, by lower-case name.
    pub headers: BTreeMap<String, String>,
    /// The complete body.
    pub body: Vec<u8>,
    /// When the headers were received.
    pub at: Instant,
}

impl ReceivedRequest {
    /// Returns a header, or an empty string if it is absent.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Parses the body as JSON.
    ///
    /// # Panics
    /// Panics if it is not valid JSON.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("valid JSON")
    }
}

/// How the receiver handles a request.
#[derive(Debug, Clone)]
pub enum Reaction {
    /// Responds with a status, CRLF-terminated header lines and a body.
    Respond(u16, String, Vec<u8>),
    /// Responds with 204 after this time. Other requests are served meanwhile.
    Delay(Duration),
    /// Keeps the connection open without responding.
    Hang,
    /// Closes the connection without responding.
    Close,
    /// Resets the connection.
    Reset,
    /// Repeats these bytes slowly, one at a time, until the peer disconnects.
    Drip(Vec<u8>),
    /// Responds with this status and an endless body.
    Endless(u16),
    /// Sends these bytes verbatim and closes the connection.
    Raw(Vec<u8>),
}

impl Reaction {
    /// Responds with an empty body.
    #[must_use]
    pub fn status(status: u16) -> Self {
        Self::Respond(status, String::new(), Vec::new())
    }

    /// Responds with one header and an empty body.
    #[must_use]
    pub fn with(status: u16, header: &str) -> Self {
        Self::Respond(status, format!("{header}\r\n"), Vec::new())
    }
}

type Handler = Box<dyn FnMut(&ReceivedRequest) -> Reaction + Send>;

/// A running receiver. By default, it consents to every `OPTIONS` handshake.
pub struct Receiver {
    address: String,
    posts: Mutex<Channel<ReceivedRequest>>,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
    handler: Arc<Mutex<Handler>>,
}

impl Receiver {
    /// Starts a receiver that accepts every request.
    #[must_use]
    pub fn start() -> Self {
        Self::with(|_| Reaction::status(204))
    }

    /// Starts a receiver that passes all requests except `OPTIONS` to `handler`.
    #[must_use]
    pub fn with(mut handler: impl FnMut(&ReceivedRequest) -> Reaction + Send + 'static) -> Self {
        Self::with_all(move |request| match request.method.as_str() {
            "OPTIONS" => {
                let rate = if request.header("webhook-request-rate").is_empty() {
                    ""
                } else {
                    "WebHook-Allowed-Rate: *\r\n"
                };
                Reaction::Respond(200, format!("WebHook-Allowed-Origin: *\r\n{rate}"), Vec::new())
            }
            _ => handler(request),
        })
    }

    /// Starts a receiver that passes every request to `handler`.
    ///
    /// # Panics
    /// Panics if no port is available.
    #[must_use]
    pub fn with_all(handler: impl FnMut(&ReceivedRequest) -> Reaction + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
        let address = listener.local_addr().expect("an address").to_string();
        let (post_sender, posts) = channel();
        let requests: Arc<Mutex<Vec<ReceivedRequest>>> = Arc::default();
        let handler: Arc<Mutex<Handler>> = Arc::new(Mutex::new(Box::new(handler)));
        let log = Arc::clone(&requests);
        let shared_handler = Arc::clone(&handler);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let post_sender = post_sender.clone();
                let log = Arc::clone(&log);
                let shared_handler = Arc::clone(&shared_handler);
                std::thread::spawn(move || serve(socket, &post_sender, &log, &shared_handler));
            }
        });
        Self { address, posts: Mutex::new(posts), requests, handler }
    }

    /// Replaces the handler, and consents to all further handshakes.
    pub fn react(&self, mut handler: impl FnMut(&ReceivedRequest) -> Reaction + Send + 'static) {
        *self.handler.lock().expect("lock poisoned") =
            Box::new(move |request| match request.method.as_str() {
                "OPTIONS" => Reaction::with(200, "WebHook-Allowed-Origin: *"),
                _ => handler(request),
            });
    }

    /// Returns the listening address.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the URL to subscribe.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/in?k=v", self.address)
    }

    /// Waits for the next `POST`.
    ///
    /// # Panics
    /// Panics on timeout.
    #[must_use]
    pub fn post(&self) -> ReceivedRequest {
        self.posts.lock().expect("no panic").recv_timeout(WAIT_MAX).expect("a POST")
    }

    /// Returns the next `POST` if one has already arrived.
    #[must_use]
    pub fn try_post(&self) -> Option<ReceivedRequest> {
        self.posts.lock().expect("no panic").try_recv().ok()
    }

    /// Returns all requests so far.
    #[must_use]
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().expect("lock poisoned").clone()
    }
}

fn serve(
    socket: TcpStream,
    post_sender: &Sender<ReceivedRequest>,
    log: &Mutex<Vec<ReceivedRequest>>,
    handler: &Mutex<Handler>,
) {
    let mut reader = BufReader::new(socket.try_clone().expect("clone socket"));
    while let Some(request) = read_request(&mut reader) {
        let reaction = (handler.lock().expect("lock poisoned"))(&request);
        log.lock().expect("lock poisoned").push(request.clone());
        if request.method == "POST" {
            let _ = post_sender.send(request);
        }
        if !react(&socket, &mut reader, reaction) {
            return;
        }
    }
}

fn read_request(reader: &mut BufReader<TcpStream>) -> Option<ReceivedRequest> {
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|bytes| *bytes > 0)?;
    let mut parts = line.split(' ');
    let method = parts.next()?.to_owned();
    let path = parts.next()?.to_owned();
    let mut headers = BTreeMap::new();
    loop {
        let mut raw = Vec::new();
        reader.read_until(b'\n', &mut raw).ok().filter(|bytes| *bytes > 0)?;
        let line = String::from_utf8_lossy(&raw).trim_end().to_owned();
        let Some((name, value)) = line.split_once(':') else { break };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let at = Instant::now();
    let length = headers.get("content-length").and_then(|text| text.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some(ReceivedRequest { method, path, headers, body, at })
}

/// Performs the reaction and returns whether the connection stays open.
fn react(mut socket: &TcpStream, reader: &mut BufReader<TcpStream>, reaction: Reaction) -> bool {
    match reaction {
        Reaction::Respond(status, headers, body) => {
            let length =
                if status == 204 { String::new() } else { format!("Content-Length: {}\r\n", body.len()) };
            let head = format!("HTTP/1.1 {status} X\r\n{headers}{length}\r\n");
            socket.write_all(&[head.as_bytes(), &body].concat()).is_ok()
        }
        Reaction::Delay(time) => {
            // The peer sends nothing before the response, so only the timeout or a disconnect ends the read.
            socket.set_read_timeout(Some(time)).expect("set timeout");
            let _ = reader.read(&mut [0]);
            socket.set_read_timeout(None).is_ok() && react(socket, reader, Reaction::status(204))
        }
        Reaction::Hang => {
            // Blocks until the peer disconnects.
            let _ = reader.read(&mut [0]);
            false
        }
        Reaction::Close => {
            let _ = socket.shutdown(std::net::Shutdown::Both);
            false
        }
        Reaction::Reset => {
            // A linger time of zero makes closing the socket send a reset.
            let _ = nix::sys::socket::setsockopt(
                &socket,
                nix::sys::socket::sockopt::Linger,
                &nix::libc::linger { l_onoff: 1, l_linger: 0 },
            );
            false
        }
        Reaction::Drip(bytes) => {
            socket.set_read_timeout(Some(Duration::from_millis(20))).expect("set timeout");
            for byte in bytes.iter().cycle() {
                // The read timeout paces the bytes, and the read detects a disconnect.
                let ended = matches!(reader.read(&mut [0]), Ok(0));
                if ended || socket.write_all(&[*byte]).is_err() {
                    break;
                }
            }
            false
        }
        Reaction::Endless(status) => {
            let head = format!("HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\n\r\n");
            let chunk = format!("1000\r\n{}\r\n", "x".repeat(0x1000));
            let mut sent = socket.write_all(head.as_bytes());
            while sent.is_ok() {
                sent = socket.write_all(chunk.as_bytes());
            }
            false
        }
        Reaction::Raw(bytes) => {
            let _ = socket.write_all(&bytes);
            let _ = socket.shutdown(std::net::Shutdown::Both);
            false
        }
    }
}
