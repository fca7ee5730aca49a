//! Drives one connection: matches replies to requests, routes events, and detects a dead peer.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::framing::{self, PacketReader, PacketWriter};
use super::link::{Caller, Command};
use super::stats::Recorder;
use super::{Incoming, Protocol, Socket};
use crate::{Error, Options, Result};

/// No further requests are buffered while this much output is waiting for the socket.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// A request that awaits its reply.
struct Pending {
    /// `None` for a ping.
    caller: Option<Caller>,
    /// `None` for a long poll, whose duration says nothing about latency.
    sent_at: Option<Instant>,
    deadline: Instant,
}

pub(super) struct Connection<'a> {
    protocol: &'a Protocol,
    options: &'a Options,
    stats: &'a Recorder,
    reader: PacketReader,
    writer: PacketWriter,
    last_id: u64,
    pending: HashMap<u64, Pending>,
    deadlines: BTreeSet<(Instant, u64)>,
    subscribers: HashMap<String, mpsc::Sender<Result<Bytes>>>,
    next_ping: Instant,
    ping_failures: u32,
    timeouts: u32,
}

impl<'a> Connection<'a> {
    /// Runs the protocol's handshake on a new socket.
    pub(super) async fn open(
        socket: Box<dyn Socket>,
        protocol: &'a Protocol,
        options: &'a Options,
        stats: &'a Recorder,
    ) -> Result<Self> {
        let (reader, writer) = framing::split(socket, protocol.packet_bytes_max);
        let mut connection = Self {
            protocol,
            options,
            stats,
            reader,
            writer,
            last_id: 0,
            pending: HashMap::new(),
            deadlines: BTreeSet::new(),
            subscribers: HashMap::new(),
            next_ping: Instant::now() + options.ping_interval,
            ping_failures: 0,
            timeouts: 0,
        };
        for request in &protocol.handshake {
            connection.round_trip(request).await?;
        }
        Ok(connection)
    }

    async fn round_trip(&mut self, request: &[u8]) -> Result<Bytes> {
        let expected = self.write(request);
        self.writer.flush().await?;
        loop {
            if let Incoming::Reply { id, result } = (self.protocol.decode)(self.reader.read().await?)?
                && id == expected
            {
                return result;
            }
        }
    }

    /// Serves commands until the connection fails.
    pub(super) async fn run(
        &mut self,
        commands: &mut mpsc::UnboundedReceiver<Command>,
    ) -> Result<Infallible> {
        let mut timer = std::pin::pin!(sleep_until(self.next_ping));
        loop {
            // The timer may fire early, which is cheaper than moving it for every reply.
            if self.next_deadline() < timer.deadline() {
                timer.as_mut().reset(self.next_deadline());
            }
            tokio::select! {
                command = commands.recv(), if self.has_output_space() => {
                    self.handle_command(command.ok_or(Error::Closed)?)?;
                    if self.pending.len() > 1 {
                        // Lets concurrent callers add their requests to the same write.
                        tokio::task::yield_now().await;
                    }
                    while self.has_output_space() && let Ok(command) = commands.try_recv() {
                        self.handle_command(command)?;
                    }
                }
                result = self.writer.flush(), if !self.writer.is_flushed() => result?,
                packet = self.reader.read() => {
                    self.handle_packet(packet?)?;
                    while let Some(packet) = self.reader.buffered()? {
                        self.handle_packet(packet)?;
                    }
                }
                () = &mut timer => {
                    self.handle_timer()?;
                    timer.as_mut().reset(self.next_deadline());
                }
            }
        }
    }

    /// Fails all outstanding requests with `error` and closes the socket.
    pub(super) async fn close(self, mut commands: mpsc::UnboundedReceiver<Command>, error: &Error) {
        // Closed first, so that a caller who sees the error also sees a closed link.
        commands.close();
        for caller in self.pending.into_values().filter_map(|pending| pending.caller) {
            caller.complete(Err(error.clone()));
        }
        while let Some(command) = commands.recv().await {
            if let Command::Request { caller, .. } = command {
                caller.complete(Err(error.clone()));
            }
        }
    }

    fn has_output_space(&self) -> bool {
        self.writer.buffered_bytes() < OUTPUT_BYTES_MAX
    }

    fn next_deadline(&self) -> Instant {
        self.deadlines.first().map_or(self.next_ping, |(deadline, _)| self.next_ping.min(*deadline))
    }

    fn handle_command(&mut self, command: Command) -> Result<()> {
        match command {
            Command::Request { request, wait, caller } => {
                if caller.is_waiting() {
                    self.start_request(&request, wait, Some(caller));
                }
            }
            Command::Subscribe { key, events } => drop(self.subscribers.insert(key, events)),
            Command::Unsubscribe { key } => drop(self.subscribers.remove(&key)),
            Command::Reset(reason) => return Err(reason),
        }
        Ok(())
    }

    fn write(&mut self, request: &[u8]) -> u64 {
        self.last_id += 1;
        self.writer.push(|buffer| {
            buffer.extend_from_slice(request);
            (self.protocol.append_id)(self.last_id, buffer);
        });
        self.last_id
    }

    fn start_request(&mut self, request: &[u8], wait: Duration, caller: Option<Caller>) {
        let id = self.write(request);
        let now = Instant::now();
        let deadline = now + self.options.command_timeout + wait;
        self.deadlines.insert((deadline, id));
        self.pending.insert(id, Pending { caller, sent_at: wait.is_zero().then_some(now), deadline });
    }

    fn handle_packet(&mut self, packet: Bytes) -> Result<()> {
        match (self.protocol.decode)(packet)? {
            Incoming::Reply { id, result } => self.handle_reply(id, result),
            Incoming::Event { key, event } => match self.subscribers.get(&key).map(|s| s.try_send(event)) {
                Some(Err(mpsc::error::TrySendError::Full(_))) => {
                    Err(Error::Protocol(format!("too many deliveries for subscription {key:?}")))
                }
                _ => Ok(()),
            },
            Incoming::Ignored => Ok(()),
        }
    }

    fn handle_reply(&mut self, id: u64, result: Result<Bytes>) -> Result<()> {
        if id > self.last_id {
            return Err(Error::Protocol(format!("reply to request {id}, which was not sent")));
        }
        // The request may have timed out already.
        let Some(pending) = self.pending.remove(&id) else { return Ok(()) };
        self.deadlines.remove(&(pending.deadline, id));
        self.timeouts = 0;
        if let Some(sent_at) = pending.sent_at {
            self.stats.record_latency(sent_at.elapsed());
        }
        match pending.caller {
            Some(caller) => caller.complete(result),
            None if result.is_ok() => self.ping_failures = 0,
            None => self.ping_failures += 1,
        }
        self.check_health()
    }

    fn handle_timer(&mut self) -> Result<()> {
        let now = Instant::now();
        while let Some(&(deadline, id)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();
            match self.pending.remove(&id).and_then(|pending| pending.caller) {
                Some(caller) => {
                    self.timeouts += 1;
                    caller.complete(Err(Error::Timeout));
                }
                None => self.ping_failures += 1,
            }
        }
        self.check_health()?;
        if self.next_ping <= now {
            self.next_ping = now + self.options.ping_interval;
            self.start_request(&self.protocol.ping, Duration::ZERO, None);
        }
        Ok(())
    }

    fn check_health(&self) -> Result<()> {
        if self.ping_failures >= self.options.max_ping_failures {
            return Err(Error::lost(format_args!("{} consecutive pings failed", self.ping_failures)));
        }
        if self.timeouts >= self.options.max_timeouts {
            return Err(Error::lost(format_args!("{} consecutive requests timed out", self.timeouts)));
        }
        Ok(())
    }
}
