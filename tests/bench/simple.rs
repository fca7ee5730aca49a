//! The generic session, through the line protocol of docs/examples, against STOMP's own session.
//!
//! Both publish persistent text with a confirmation, and acknowledge each message of a queue.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::options::Options;
use crate::report::{Measurement, RatioTargets};
use crate::runner::{alternate, each_workload};
use crate::servers::Server;

const BODY_BYTES: usize = 100;
/// The publishes that are sent before their confirmations are read.
const BATCH: u64 = 500;
const TIMEOUT: Duration = Duration::from_secs(30);

struct Workload {
    name: &'static str,
    is_queue: bool,
    consumers: u64,
    count: u64,
}

const WORKLOADS: [Workload; 3] = [
    Workload { name: "simple/queue", is_queue: true, consumers: 1, count: 400_000 },
    Workload { name: "simple/topic", is_queue: false, consumers: 1, count: 400_000 },
    Workload { name: "simple/topic-20-subscribers", is_queue: false, consumers: 20, count: 80_000 },
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Lines,
    Stomp,
}

pub(crate) fn run(options: &Options) -> io::Result<()> {
    run_protocols(options, &[Protocol::Lines, Protocol::Stomp])
}

/// Measures only STOMP, so it needs no server with the example plugin.
pub(crate) fn stomp(options: &Options) -> io::Result<()> {
    run_protocols(options, &[Protocol::Stomp])
}

/// Compares the first protocol with the others.
fn run_protocols(options: &Options, protocols: &[Protocol]) -> io::Result<()> {
    options.has_peer(&[])?;
    each_workload(
        options,
        &WORKLOADS,
        |workload| workload.name,
        |workload| {
            let count = options.count.unwrap_or(workload.count / if options.quick { 4 } else { 1 });
            let measure = |protocol: &Protocol| measure(*protocol, workload, count.next_multiple_of(BATCH));
            let (first, others) = alternate(options, workload.name, protocols, measure)?;
            if others.len() + 1 < protocols.len() {
                return Err(io::Error::other("no run of STOMP completed"));
            }
            others.iter().for_each(|other| first.compare(other, RatioTargets::NONE.cpu(1.3)));
            Ok(())
        },
    )
}

fn measure(protocol: Protocol, workload: &Workload, count: u64) -> io::Result<Measurement> {
    let (name, variable) = match protocol {
        Protocol::Lines => ("lines", "FRAMEGATE_LISTENERS__LINES__ADDR"),
        Protocol::Stomp => ("stomp", "FRAMEGATE_LISTENERS__STOMP__ADDR"),
    };
    let server = Server::framegate_with(&[(variable, "127.0.0.1:0")])?;
    let ports: serde_json::Value = serde_json::from_slice(&std::fs::read(server.home().join("ports"))?)?;
    let connect = || Client::connect(protocol, ports[name].as_str().unwrap_or_default(), workload.is_queue);
    let consumers =
        (0..workload.consumers).map(|_| connect()?.subscribe()).collect::<io::Result<Vec<_>>>()?;
    let publisher = connect()?;
    let cpu_before = server.tree().cpu_seconds();
    let started = Instant::now();
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            consumers.into_iter().map(|client| scope.spawn(move || client.consume(count))).collect();
        publisher.publish(count)?;
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| io::Error::other("a consumer panicked"))?)
    })?;
    let deliveries = count * workload.consumers;
    Ok(Measurement {
        server: name,
        ..server.measurement(deliveries, started.elapsed().as_secs_f64(), cpu_before)
    })
}

struct Client {
    protocol: Protocol,
    is_queue: bool,
    socket: BufReader<TcpStream>,
    packet: Vec<u8>,
}

impl Client {
    fn connect(protocol: Protocol, address: &str, is_queue: bool) -> io::Result<Self> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let socket = BufReader::with_capacity(64 * 1024, socket);
        let mut client = Self { protocol, is_queue, socket, packet: Vec::new() };
        if protocol == Protocol::Stomp {
            client.send("CONNECT\naccept-version:1.2\n\n\0")?;
            client.expect("CONNECTED")?;
        }
        Ok(client)
    }

    fn subscribe(mut self) -> io::Result<Self> {
        self.send(match (self.protocol, self.is_queue) {
            (Protocol::Lines, true) => "CONSUME b\n",
            (Protocol::Lines, false) => "SUB b\n",
            (Protocol::Stomp, true) => {
                "SUBSCRIBE\nid:1\nreceipt:1\ndestination:/queue/b\nack:client-individual\nprefetch-count:1000\n\n\0"
            }
            (Protocol::Stomp, false) => "SUBSCRIBE\nid:1\nreceipt:1\ndestination:/topic/b\n\n\0",
        })?;
        self.confirmation()?;
        Ok(self)
    }

    fn publish(mut self, count: u64) -> io::Result<()> {
        let (verb, kind) = if self.is_queue { ("PUSH", "queue") } else { ("PUB", "topic") };
        let body = "x".repeat(BODY_BYTES);
        let packet = match self.protocol {
            Protocol::Lines => format!("{verb} b {body}\n"),
            Protocol::Stomp => {
                format!(
                    "SEND\ndestination:/{kind}/b\ncontent-type:text/plain\npersistent:true\nreceipt:1\n\n{body}\0"
                )
            }
        };
        let batch = packet.repeat(BATCH as usize);
        for _ in 0..count / BATCH {
            self.send(&batch)?;
            (0..BATCH).try_for_each(|_| self.confirmation())?;
        }
        Ok(())
    }

    fn consume(mut self, count: u64) -> io::Result<()> {
        let mut acks = String::new();
        let mut received = 0;
        while received < count {
            let is_queue = self.is_queue;
            let packet = self.next()?;
            let (start, id) = match packet.split_once(' ') {
                _ if packet == "OK\n" => ("", None),
                Some(("MSG", _)) => ("", Some("")),
                Some(("JOB", rest)) => ("ACK ", rest.split(' ').nth(1)),
                _ if packet.starts_with("MESSAGE") => {
                    ("ACK\nid:", packet.lines().find_map(|line| line.strip_prefix("ack:")).or(Some("")))
                }
                _ => return Err(io::Error::other(format!("unexpected packet {packet:?}"))),
            };
            received += u64::from(id.is_some());
            if let Some(id) = id.filter(|_| is_queue) {
                acks.extend([start, id, if start == "ACK " { "\n" } else { "\n\n\0" }]);
            }
            // The next read may block, and the server may be waiting for these.
            if !acks.is_empty() && (received == count || !self.socket.buffer().contains(&self.delimiter())) {
                self.send(&std::mem::take(&mut acks))?;
            }
        }
        Ok(())
    }

    fn confirmation(&mut self) -> io::Result<()> {
        self.expect(if self.protocol == Protocol::Lines { "OK" } else { "RECEIPT" })
    }

    fn expect(&mut self, start: &str) -> io::Result<()> {
        match self.next()? {
            packet if packet.starts_with(start) => Ok(()),
            packet => Err(io::Error::other(format!("expected {start}, got {packet:?}"))),
        }
    }

    fn delimiter(&self) -> u8 {
        if self.protocol == Protocol::Lines { b'\n' } else { 0 }
    }

    fn next(&mut self) -> io::Result<&str> {
        self.packet.clear();
        self.socket.read_until(self.delimiter(), &mut self.packet)?;
        str::from_utf8(&self.packet).map_err(io::Error::other)
    }

    fn send(&mut self, text: &str) -> io::Result<()> {
        self.socket.get_mut().write_all(text.as_bytes())
    }
}
