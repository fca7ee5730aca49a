//! A TCP proxy between a store and NATS that can lose replies, delay requests and set NATS's clock.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use framegate_storage_jetstream::Options;

use crate::nats::Nats;

#[derive(Clone, Copy, PartialEq, Default)]
pub(crate) enum Mode {
    #[default]
    Forward,
    LoseReplies,
    DelayRequests,
    /// Delays requests but not pings, so that the client never notices the fault by itself.
    Stall,
    /// Moves the timestamps in the replies of the JetStream API to this year.
    SetYear([u8; 4]),
}

#[derive(Default)]
struct State {
    mode: Mode,
    sockets: Vec<TcpStream>,
    delayed: Vec<(TcpStream, Vec<u8>)>,
}

pub(crate) struct Proxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Proxy {
    pub(crate) fn start(nats: &Nats) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("free port");
        let proxy = Self { address: listener.local_addr().expect("address"), state: Arc::default() };
        let target = nats.address(0).to_owned();
        let state = Arc::downgrade(&proxy.state);
        thread::spawn(move || {
            while let (Ok((client, _)), Some(state)) = (listener.accept(), state.upgrade()) {
                let Ok(server) = TcpStream::connect(&target) else { return };
                state.lock().expect("lock").sockets.extend([clone(&client), clone(&server)]);
                relay(clone(&client), clone(&server), Mode::DelayRequests, Arc::clone(&state));
                relay(server, client, Mode::LoseReplies, state);
            }
        });
        proxy
    }

    /// Returns `options` changed to connect through this proxy.
    pub(crate) fn route(&self, mut options: Options) -> Options {
        options.servers = vec![self.address.to_string()];
        options
    }

    /// Switches the mode and forwards the delayed requests.
    pub(crate) fn set(&self, mode: Mode) {
        let mut state = self.state.lock().expect("lock");
        // A connection cannot continue after it has lost bytes.
        if std::mem::replace(&mut state.mode, mode) == Mode::LoseReplies {
            state.sockets.drain(..).for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        }
        state.delayed.drain(..).for_each(|(mut socket, bytes)| drop(socket.write_all(&bytes)));
    }

    /// Returns how often `text` occurs in the delayed requests.
    pub(super) fn count_requests(&self, text: &str) -> usize {
        let state = self.state.lock().expect("lock");
        state.delayed.iter().map(|(_, bytes)| String::from_utf8_lossy(bytes).matches(text).count()).sum()
    }

    /// Waits until a delayed request contains `text`.
    pub(super) fn wait_for_request(&self, text: &str) {
        harness::wait_until(text, || (self.count_requests(text) > 0).then_some(()));
    }
}

fn set_year(bytes: &mut [u8], year: [u8; 4]) {
    for field in [&br#""ts":""#[..], br#""time":""#] {
        for start in 0..bytes.len().saturating_sub(field.len() + 3) {
            if bytes[start..].starts_with(field) {
                bytes[start + field.len()..][..4].copy_from_slice(&year);
            }
        }
    }
}

fn clone(socket: &TcpStream) -> TcpStream {
    socket.try_clone().expect("socket")
}

/// Copies one direction of a connection, except while the proxy is in the mode `fault`.
fn relay(mut from: TcpStream, mut to: TcpStream, fault: Mode, state: Arc<Mutex<State>>) {
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let mut state = state.lock().expect("lock");
            let mode = match state.mode {
                Mode::Stall if &buffer[..len] != b"PING\r\n" => Mode::DelayRequests,
                mode => mode,
            };
            if let Mode::SetYear(year) = mode {
                set_year(&mut buffer[..len], year);
            }
            if mode != fault {
                drop(state);
                drop(to.write_all(&buffer[..len]));
            } else if fault == Mode::DelayRequests {
                state.delayed.push((clone(&to), buffer[..len].to_vec()));
            }
        }
    });
}
