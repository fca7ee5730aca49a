//! A remote broker with one session, whose reaction to each message a test decides.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, Read, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use harness::peers::mqtt::{DISCONNECT, PUBACK, PUBLISH, Packet, framed, message};

const SUBSCRIBE: u8 = 8;
const PINGREQ: u8 = 12;

/// What the broker does with a message of the bridge.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reaction {
    Accept,
    /// Accepts it, and holds up this and all later packets.
    Delay(Duration),
    /// Neither accepts it nor answers.
    Drop,
    /// Answers with this reason code.
    Refuse(u8),
    /// Sends a `DISCONNECT` with this reason code.
    Disconnect(u8),
    /// Closes the connection without a word.
    Close,
}

enum Output {
    Bytes(Vec<u8>),
    Pause(Duration),
}

pub(super) struct State {
    pub(super) react: Box<dyn FnMut(&Packet) -> Reaction + Send>,
    pub(super) accepted: Vec<Packet>,
    pub(super) retained: BTreeMap<String, Packet>,
    /// The messages that the bridge has not acknowledged.
    pub(super) queue: VecDeque<Packet>,
    pub(super) has_session: bool,
    pub(super) connack_code: u8,
    is_open: bool,
    is_v5: bool,
    last_id: u16,
    connections: usize,
    output: Option<Sender<Output>>,
}

impl State {
    fn write(&self, bytes: Vec<u8>) {
        if let Some(output) = &self.output {
            let _ = output.send(Output::Bytes(bytes));
        }
    }

    /// Queues a message for the bridge.
    pub(super) fn deliver(&mut self, packet: Packet) {
        self.last_id += 1;
        let packet = packet.with_id(self.last_id);
        self.write(packet.encode(self.is_v5));
        self.queue.push_back(packet);
    }

    /// Returns the bodies of a topic's accepted messages.
    pub(super) fn bodies(&self, topic: &str) -> Vec<String> {
        self.accepted.iter().filter(|packet| packet.topic == topic).map(Packet::body).collect()
    }

    /// The properties of a packet that has none.
    fn no_properties(&self) -> &'static [u8] {
        if self.is_v5 { &[0] } else { &[] }
    }

    fn on_publish(&mut self, first: u8, body: &[u8]) {
        let (topic, rest) = body[2..].split_at(u16::from_be_bytes([body[0], body[1]]).into());
        let (id, mut payload) = rest.split_at(2);
        if self.is_v5 {
            read_sized(&mut payload).expect("the properties");
        }
        let packet = Packet { retain: first & 1 != 0, ..message(&String::from_utf8_lossy(topic), payload) };
        match (self.react)(&packet) {
            Reaction::Accept => self.accept(packet, id),
            Reaction::Delay(time) => {
                if let Some(output) = &self.output {
                    let _ = output.send(Output::Pause(time));
                }
                self.accept(packet, id);
            }
            Reaction::Drop => {}
            Reaction::Refuse(code) => self.write(framed(PUBACK << 4, &[id, &[code]])),
            Reaction::Disconnect(code) => {
                self.write(framed(DISCONNECT << 4, &[&[code]]));
                self.output = None;
            }
            Reaction::Close => self.output = None,
        }
    }

    fn accept(&mut self, packet: Packet, id: &[u8]) {
        if packet.retain && packet.payload.is_empty() {
            self.retained.remove(&packet.topic);
        } else if packet.retain {
            self.retained.insert(packet.topic.clone(), packet.clone());
        }
        self.accepted.push(packet);
        self.write(framed(PUBACK << 4, &[id]));
    }
}

/// Accepts connections, but answers none until it is [opened](Self::open). Every filter matches every topic, and
/// every message has QoS 1.
#[derive(Clone)]
pub(super) struct Mock {
    address: SocketAddr,
    shared: Arc<(Mutex<State>, Condvar)>,
}

impl Mock {
    pub(super) fn new(react: impl FnMut(&Packet) -> Reaction + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let state = State {
            react: Box::new(react),
            accepted: Vec::new(),
            retained: BTreeMap::new(),
            queue: VecDeque::new(),
            has_session: false,
            connack_code: 0,
            is_open: false,
            is_v5: false,
            last_id: 0,
            connections: 0,
            output: None,
        };
        let address = listener.local_addr().expect("an address");
        let mock = Self { address, shared: Arc::new((Mutex::new(state), Condvar::new())) };
        let server = mock.clone();
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(socket));
            }
        });
        mock
    }

    pub(super) fn url(&self, query: &str) -> String {
        format!("mqtt://{}?{query}", self.address)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.0.lock().expect("the mock has not panicked")
    }

    pub(super) fn open(&self) {
        self.state().is_open = true;
        self.shared.1.notify_all();
    }

    /// Closes the connection, and lets the next one wait.
    pub(super) fn cut(&self) {
        let mut state = self.state();
        state.is_open = false;
        state.output = None;
    }

    fn serve(&self, socket: TcpStream) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let mut input = BufReader::new(socket.try_clone()?);
        let (_, connect) = read_packet(&mut input)?;
        let (output, packets) = channel();
        thread::spawn(move || write_all(socket, packets));

        let mut state = self.state();
        state.connections += 1;
        let connection = state.connections;
        state = self.shared.1.wait_while(state, |state| !state.is_open).expect("the mock has not panicked");
        if state.connections != connection {
            return Ok(());
        }
        let had_session = state.has_session && connect[7] & 2 == 0;
        state.has_session = true;
        state.is_v5 = connect[6] == 5;
        state.output = Some(output);
        state.write(framed(0x20, &[&[had_session.into(), state.connack_code], state.no_properties()]));
        state.queue.iter().for_each(|packet| state.write(packet.encode(state.is_v5)));
        drop(state);

        loop {
            let (first, body) = read_packet(&mut input)?;
            let mut state = self.state();
            match first >> 4 {
                // Reading on prevents a reset, which could overtake the last packets.
                _ if state.connections != connection || state.output.is_none() => {}
                PUBLISH => state.on_publish(first, &body),
                PUBACK => state.queue.retain(|packet| packet.id.to_be_bytes() != body[..2]),
                SUBSCRIBE => {
                    state.write(framed(0x90, &[&body[..2], state.no_properties(), &[1]]));
                    if !state.is_v5 || !had_session {
                        state.retained.clone().into_values().for_each(|packet| state.deliver(packet));
                    }
                }
                PINGREQ => state.write(vec![0xd0, 0]),
                _ => state.output = None,
            }
        }
    }
}

fn write_all(mut socket: TcpStream, packets: Receiver<Output>) -> io::Result<()> {
    for output in packets {
        match output {
            Output::Bytes(bytes) => socket.write_all(&bytes)?,
            Output::Pause(time) => thread::park_timeout(time),
        }
    }
    socket.shutdown(Shutdown::Write)
}

fn read_byte(input: &mut impl Read) -> io::Result<u8> {
    let mut byte = [0];
    input.read_exact(&mut byte).map(|()| byte[0])
}

/// Reads a variable byte integer, and that many bytes.
fn read_sized(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut len = 0;
    for shift in [0, 7, 14, 21] {
        let byte = read_byte(input)?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    let mut bytes = vec![0; len];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn read_packet(input: &mut impl Read) -> io::Result<(u8, Vec<u8>)> {
    Ok((read_byte(input)?, read_sized(input)?))
}
