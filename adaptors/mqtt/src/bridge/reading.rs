//! Reads the remote broker's packets into a bounded buffer, and keeps reading answers when that is full.
//!
//! Answers share the stream with messages. If an alarm blocks storing, only the answers can drain the backlog that has
//! raised it. So a full buffer *overflows*: all further messages are passed over without an acknowledgement, until it
//! is empty again. A stored session repeats them on the next connection. The others are listed as discarded.

use std::sync::{Arc, Mutex};

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use framegate_adaptor_api::tokio::time::timeout;

use super::client::{Client, ENDED};
use super::incoming;
use super::limits::{BRIDGE_READ_PAUSE_MAX, BRIDGE_RECEIVED_BYTES_MAX, BRIDGE_RECEIVED_MAX};
use super::link::Routes;
use super::socket::PacketReader;
use crate::codec::client::{self as packets, RawPacket, ServerPacket};
use crate::codec::{Ack, PublishPacket, Version};
use crate::topic;

/// A `PUBLISH`, with its share of the memory limit.
pub(super) struct Received {
    pub(super) packet: RawPacket,
    /// Whether a retain flag can mean that the message answers a subscription, and is not new.
    pub(super) may_be_replay: bool,
    _memory: OwnedSemaphorePermit,
}

/// Returns the acknowledgement of a message, if it needs one.
pub(super) fn ack(packet: &PublishPacket<'_>) -> Option<Bytes> {
    // QoS 2 can come from a session that another client has left. Like QoS 1, it may be repeated.
    let kind = if packet.qos == 1 { Ack::Acknowledged } else { Ack::Received };
    (packet.qos > 0).then(|| packets::ack(kind, packet.id))
}

/// What is owed for the messages that were passed over.
#[derive(Default)]
struct Overflow {
    needs_repetition: bool,
    /// The acknowledgements of discarded messages, which must follow those of the buffered ones.
    acks: Vec<Bytes>,
}

/// The input of one connection.
pub(super) struct Intake<'a> {
    client: &'a Client,
    routes: watch::Receiver<Routes>,
    is_session_stored: bool,
    messages: mpsc::Sender<Received>,
    memory: Arc<Semaphore>,
    overflow: Mutex<Option<Overflow>>,
}

impl<'a> Intake<'a> {
    /// Returns an intake and its buffer.
    pub(super) fn new(
        client: &'a Client,
        routes: watch::Receiver<Routes>,
        is_session_stored: bool,
    ) -> (Self, mpsc::Receiver<Received>) {
        let (messages, buffer) = mpsc::channel(BRIDGE_RECEIVED_MAX.into());
        let memory = Arc::new(Semaphore::new(BRIDGE_RECEIVED_BYTES_MAX as usize));
        (Self { client, routes, is_session_stored, messages, memory, overflow: Mutex::new(None) }, buffer)
    }

    /// Reads until the connection fails.
    pub(super) async fn read(&self, mut reader: PacketReader) -> Result<(), String> {
        let client = self.client;
        let mut may_be_replay = false;
        loop {
            let packet = reader.next().await?;
            match packet.parse(client.version).map_err(|fault| fault.message)? {
                ServerPacket::Publish => self.buffer(packet, may_be_replay).await?,
                ServerPacket::Answer(id, verdict) => client.answer(id, verdict),
                ServerPacket::Subscribed(id, verdict) => {
                    if !verdict.is_refusal() {
                        // With 5.0, only a new subscription gets the retained messages.
                        may_be_replay = client.version != Version::V5 || !client.terms.has_session;
                        client.replay.restart();
                    }
                    client.answer(id, verdict);
                }
                ServerPacket::Pong => client.pongs.notify_waiters(),
                ServerPacket::Release(id) => {
                    client.send(packets::ack(Ack::Completed, id)).await.map_err(|_| ENDED)?;
                }
                ServerPacket::Disconnect(verdict) => {
                    let verdict = client.disconnect.get_or_init(|| verdict);
                    return Err(format!("the broker has closed the connection: {verdict}"));
                }
                ServerPacket::Other => {}
            }
        }
    }

    /// Waits for room in the buffer, unless that would hold up an answer for long.
    async fn buffer(&self, packet: RawPacket, may_be_replay: bool) -> Result<(), String> {
        let bytes = BRIDGE_RECEIVED_BYTES_MAX.min(packet.body.len() as u32);
        let pause_max = BRIDGE_READ_PAUSE_MAX.min(self.client.ping_interval);
        let mut overflows = self.overflow.locked().is_some();
        while !overflows {
            let room = async {
                let memory = Arc::clone(&self.memory).acquire_many_owned(bytes).await.ok()?;
                Some((memory, self.messages.reserve().await.ok()?))
            };
            if let Ok(room) = timeout(pause_max, room).await {
                let (memory, slot) = room.ok_or(ENDED)?;
                slot.send(Received { packet, may_be_replay, _memory: memory });
                return Ok(());
            }
            overflows = self.client.awaits_answer();
        }
        self.pass_over(&packet.publish(Version::V3_1_1).map_err(|fault| fault.message)?);
        Ok(())
    }

    fn pass_over(&self, packet: &PublishPacket<'_>) {
        let mut overflow = self.overflow.locked();
        let overflow = overflow.get_or_insert_default();
        if packet.qos > 0 && self.is_session_stored {
            overflow.needs_repetition = true;
            return;
        }
        // A broker has no more packet ids than this.
        if overflow.acks.len() < usize::from(u16::MAX) {
            overflow.acks.extend(ack(packet));
        }
        let targets = incoming::targets(&self.routes.borrow(), &topic::swapped(packet.topic));
        for (route, key) in targets {
            let detail = "this server could not store it in time, and the remote broker does not repeat a message \
                          with QoS 0 or of a clean session";
            route.bridge.discard(&key, None, detail);
        }
    }

    /// Ends an overflow once the buffer is empty. Returns `false` if that takes a new connection.
    pub(super) async fn resume(&self) -> Result<bool, String> {
        let overflow = self.overflow.locked().take().unwrap_or_default();
        for ack in overflow.acks {
            self.client.send(ack).await.map_err(|_| ENDED)?;
        }
        Ok(!overflow.needs_repetition)
    }
}
