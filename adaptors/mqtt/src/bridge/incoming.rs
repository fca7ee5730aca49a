//! Reads the remote broker's packets, stores its messages, and acknowledges them once they are durable.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker::routes::bridge::{Direction, Phase};
use framegate_adaptor_api::broker::{AMQ_TOPIC, BrokerError, Kind, Name, Publish, Retain, StoreBatch};
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use framegate_adaptor_api::tokio::time::{Instant, sleep, timeout_at};
use framegate_adaptor_api::{tokio, tracing};

use super::client::{Client, ENDED};
use super::limits::{BRIDGE_RECEIVED_BYTES_MAX, BRIDGE_RECEIVED_MAX};
use super::link::Routes;
use super::local::Local;
use super::socket::PacketReader;
use super::{Host, Route};
use crate::codec::client::{self as packets, RawPacket, ServerPacket};
use crate::codec::{Ack, Fault, Properties, PublishPacket, Version, reason};
use crate::session::retain_of;
use crate::{adaptor, topic};

/// A stored session sends its messages at once, so one that no route takes waits this long for routes that are
/// starting or being replaced.
const ROUTE_WAIT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A `PUBLISH`, with its share of the memory limit.
type Received = (RawPacket, OwnedSemaphorePermit);

/// Serves the input of a connection, and returns why it has ended.
pub(super) async fn receive(
    host: &Host,
    leader: &Route,
    routes: watch::Receiver<Routes>,
    client: &Client,
    reader: PacketReader,
) -> String {
    let (sender, messages) = mpsc::channel(BRIDGE_RECEIVED_MAX.into());
    let mut inbox = Inbox {
        host,
        leader,
        routes,
        settled_at: Instant::now() + ROUTE_WAIT,
        local: None,
        unrouted_log: LogLimit::default(),
    };
    // Reading goes on while messages are stored, because the outgoing routes need their answers.
    let result = tokio::select! {
        result = read(client, reader, sender) => result,
        result = inbox.store_all(client, messages) => result,
    };
    result.err().unwrap_or_else(|| ENDED.to_owned())
}

async fn read(
    client: &Client,
    mut reader: PacketReader,
    messages: mpsc::Sender<Received>,
) -> Result<(), String> {
    let memory = Arc::new(Semaphore::new(BRIDGE_RECEIVED_BYTES_MAX as usize));
    loop {
        let packet = reader.next().await?;
        let is_open = match packet.parse(client.version).map_err(|fault| fault.message)? {
            ServerPacket::Publish => {
                let bytes = BRIDGE_RECEIVED_BYTES_MAX.min(packet.body.len() as u32);
                let Ok(permit) = Arc::clone(&memory).acquire_many_owned(bytes).await else { return Ok(()) };
                messages.send((packet, permit)).await.is_ok()
            }
            ServerPacket::Answer(id, verdict) => {
                client.answer(id, verdict);
                true
            }
            ServerPacket::Release(id) => client.send(packets::ack(Ack::Completed, id)).await.is_ok(),
            ServerPacket::Disconnect(verdict) => {
                return Err(format!("the broker has closed the connection: {verdict}"));
            }
            ServerPacket::Other => true,
        };
        if !is_open {
            return Ok(());
        }
    }
}

/// A message for one local topic.
struct Transfer {
    route: Arc<Route>,
    batch: StoreBatch,
    qos: u8,
}

struct Inbox<'a> {
    host: &'a Host,
    leader: &'a Route,
    routes: watch::Receiver<Routes>,
    /// The time from which the routes count as complete.
    settled_at: Instant,
    /// Opened for the first message, so that a link with only outgoing routes has none.
    local: Option<Local>,
    unrouted_log: LogLimit,
}

impl Inbox<'_> {
    async fn store_all(
        &mut self,
        client: &Client,
        mut messages: mpsc::Receiver<Received>,
    ) -> Result<(), String> {
        let mut received = Vec::new();
        while messages.recv_many(&mut received, BRIDGE_RECEIVED_MAX.into()).await > 0 {
            let mut transfers = Vec::new();
            let mut acks = Vec::new();
            for (raw, _) in &received {
                let start = raw.publish(Version::V3_1_1).map_err(|fault| fault.message)?;
                for (route, key) in self.find_targets(start.topic).await {
                    match self
                        .parse(raw, client.version)
                        .and_then(|packet| convert(self.host, &route, &key, &packet))
                    {
                        Ok(batch) => transfers.push(Transfer { route, batch, qos: start.qos }),
                        Err(fault) => route.bridge.discard(&key, None, &fault.message),
                    }
                }
                // QoS 2 can come from a session that another client has left. Like QoS 1, it may be repeated.
                let kind = if start.qos == 1 { Ack::Acknowledged } else { Ack::Received };
                acks.extend((start.qos > 0).then(|| packets::ack(kind, start.id)));
            }
            self.store(transfers).await;
            received.clear();
            for ack in acks {
                if client.send(ack).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn parse<'a>(&self, raw: &'a RawPacket, version: Version) -> Result<PublishPacket<'a>, Fault> {
        let max = self.host.message_bytes_max;
        if raw.len > max {
            let message = format_args!("the message of {} bytes is larger than {max}", raw.len);
            return Err(Fault::new(reason::PACKET_TOO_LARGE, message));
        }
        raw.publish(version)
    }

    /// Returns the local topics of a remote one, each with the first route that leads to it.
    async fn find_targets(&mut self, topic: &str) -> Vec<(Arc<Route>, String)> {
        let key = topic::swapped(topic);
        loop {
            let mut targets: Vec<(Arc<Route>, String)> = Vec::new();
            {
                let routes = self.routes.borrow_and_update();
                if routes.has_changed() {
                    self.settled_at = Instant::now() + ROUTE_WAIT;
                }
                for route in routes.values().filter(|route| route.bridge.direction == Direction::In) {
                    let topics = &route.bridge.topics;
                    if let Some(target) =
                        topics.convert(&key).filter(|_| !topic::hides(topics.source(), &key))
                        && targets.iter().all(|(_, known)| *known != target)
                    {
                        targets.push((Arc::clone(route), target));
                    }
                }
            }
            if !targets.is_empty() {
                targets.retain(|(route, _)| route.bridge.phase != Phase::Discarding);
                return targets;
            }
            match timeout_at(self.settled_at, self.routes.changed()).await {
                Ok(Ok(())) => self.routes.mark_changed(),
                // The link is closing, and must not acknowledge the message.
                Ok(Err(_)) => return std::future::pending().await,
                Err(_) => break,
            }
        }
        if let Some(suppressed) = self.unrouted_log.acquire() {
            let url = &self.leader.bridge.url;
            let topic = format!("{topic:.255}");
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(%url, ?topic, suppressed, "dropping a bridged message that no route takes");
        }
        Vec::new()
    }

    /// Returns once each message is durable, or is refused for good.
    async fn store(&mut self, mut transfers: Vec<Transfer>) {
        let mut is_retry = false;
        while !transfers.is_empty() {
            let results =
                self.commit(&transfers).await.unwrap_or_else(|error| vec![Err(error); transfers.len()]);
            let mut results = results.into_iter();
            transfers.retain(|Transfer { route, qos, .. }| {
                let bridge = &route.bridge;
                match results.next().unwrap_or(Err(BrokerError::Stopping)) {
                    Err(error) if *qos > 0 && !is_final(&error) => {
                        bridge.block_locally(error.to_string());
                        return true;
                    }
                    // The broker lists its refusal as a problem.
                    Err(_) => bridge.count(0, 1),
                    Ok(()) => bridge.count(1, 0),
                }
                if is_retry {
                    bridge.unblock();
                }
                false
            });
            if !transfers.is_empty() {
                is_retry = true;
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn commit(&mut self, transfers: &[Transfer]) -> Result<Vec<Result<(), BrokerError>>, BrokerError> {
        let mut local = match self.local.take() {
            Some(local) => local,
            None => Local::publisher(&self.host.broker, &self.leader.bridge)?,
        };
        let replies = local.commit(transfers.iter().map(|transfer| transfer.batch.clone()).collect()).await?;
        self.local = Some(local);
        Ok(replies.into_iter().map(|reply| reply.map(drop)).collect())
    }
}

/// Returns whether the broker would refuse the same message again.
fn is_final(error: &BrokerError) -> bool {
    use BrokerError::{Forbidden, Invalid, NotFound, Reserved, SchemaViolation, TooLarge};
    match error {
        NotFound { kind, .. } => *kind != Kind::Vhost,
        _ => matches!(
            error,
            Forbidden { .. } | Invalid { .. } | Reserved { .. } | SchemaViolation { .. } | TooLarge { .. }
        ),
    }
}

/// Converts a message for the local topic `key`.
fn convert(host: &Host, route: &Route, key: &str, packet: &PublishPacket<'_>) -> Result<StoreBatch, Fault> {
    let name = topic::swapped(key);
    topic::check_name(&name)?;
    let key = topic::to_key(&name)?;
    if topic::is_reserved(&key) {
        return Err(Fault::invalid(reason::NOT_AUTHORIZED, "topic", &name, "is reserved for the server"));
    }
    let packet = PublishPacket { retain: packet.retain && route.options.keeps_retain, ..*packet };
    let message = adaptor::decode_from(&*host.adaptor, &packet, &route.mark(&key));
    let message = message.map_err(|error| Fault::new(reason::UNSPECIFIED, error))?;
    let retain = retain_of(&packet);
    let create_topic = host.settings.keeps_history(&key) && retain != Retain::Clear;
    let publish = message.into_publish(Name::from_static(AMQ_TOPIC), key);
    let mut batch = StoreBatch::default();
    // During an alarm, a refusal lets the route show why it waits.
    batch.push_retained(Publish { create_topic, refuse_held: true, ..publish }, retain);
    Ok(batch)
}

/// Sets the local retained message of the route's `state_topic`, if it has one. A failure leaves the old state.
pub(super) async fn store_state(host: &Host, route: &Route, state: &str) {
    let Some(topic) = &route.remote.state_topic else { return };
    let properties = Properties::default();
    let packet = PublishPacket { qos: 1, retain: true, topic, id: 0, properties, payload: state.as_bytes() };
    if let Ok(batch) = convert(host, route, &topic::swapped(topic), &packet)
        && let Ok(mut local) = Local::publisher(&host.broker, &route.bridge)
    {
        let _ = local.commit(vec![batch]).await;
    }
}
