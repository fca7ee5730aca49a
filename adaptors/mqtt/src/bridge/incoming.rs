//! Stores the remote broker's messages, and acknowledges them once they are durable.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::broker::routes::bridge::{Direction, Phase};
use framegate_adaptor_api::broker::{
    AMQ_TOPIC, BrokerError, Kind, Name, Publish, PublishKind, Retain, StoreBatch,
};
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::frame::Frame;
use framegate_adaptor_api::tokio::sync::{mpsc, watch};
use framegate_adaptor_api::tokio::time::{Instant, sleep, timeout_at};
use framegate_adaptor_api::{Inbound, tokio, tracing};

use super::client::{Client, ENDED};
use super::limits::BRIDGE_RECEIVED_MAX;
use super::link::Routes;
use super::local::Local;
use super::reading::{self, Intake, Received};
use super::socket::PacketReader;
use super::{Host, Route, replay};
use crate::codec::client::RawPacket;
use crate::codec::{Fault, Properties, PublishPacket, Version, reason};
use crate::session::retain_of;
use crate::{adaptor, topic};

/// A stored session sends its messages at once, so one that no route takes waits this long for routes that are
/// starting or being replaced.
const ROUTE_WAIT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Serves the input of a connection until it fails. `Ok` asks for a new connection, on which the remote broker repeats
/// the messages that found no room.
pub(super) async fn receive(
    host: &Host,
    leader: &Route,
    routes: watch::Receiver<Routes>,
    client: &Client,
    reader: PacketReader,
) -> Result<(), String> {
    let (intake, messages) = Intake::new(client, routes.clone(), !leader.remote.is_clean);
    let mut inbox = Inbox {
        host,
        leader,
        client,
        routes,
        settled_at: Instant::now() + ROUTE_WAIT,
        local: None,
        unrouted_log: LogLimit::default(),
    };
    // Reading goes on while messages are stored, because the outgoing routes need their answers.
    tokio::select! {
        result = intake.read(reader) => result,
        result = inbox.store_all(&intake, messages) => result,
    }
}

/// Returns the local topics of the remote topic `key`, each with the first route that leads to it.
pub(super) fn targets(routes: &Routes, key: &str) -> Vec<(Arc<Route>, String)> {
    let mut targets: Vec<(Arc<Route>, String)> = Vec::new();
    for route in routes.values().filter(|route| route.bridge.direction == Direction::In) {
        let topics = &route.bridge.topics;
        if let Some(target) = topics.convert(key).filter(|_| !topic::hides(topics.source(), key))
            && targets.iter().all(|(_, known)| *known != target)
        {
            targets.push((Arc::clone(route), target));
        }
    }
    targets
}

/// A message for one local topic.
struct Transfer {
    route: Arc<Route>,
    key: String,
    frame: Frame,
    batch: StoreBatch,
    qos: u8,
}

struct Inbox<'a> {
    host: &'a Host,
    leader: &'a Route,
    client: &'a Client,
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
        intake: &Intake<'_>,
        mut messages: mpsc::Receiver<Received>,
    ) -> Result<(), String> {
        let mut received = Vec::new();
        while messages.recv_many(&mut received, BRIDGE_RECEIVED_MAX.into()).await > 0 {
            self.client.replay.begin_storing();
            let mut transfers = Vec::new();
            let mut acks = Vec::new();
            for message in &received {
                let start = message.packet.publish(Version::V3_1_1).map_err(|fault| fault.message)?;
                for (route, key) in self.find_targets(start.topic).await {
                    let is_outdated = start.retain
                        && self.is_outdated(&route, &key, start.topic, message.may_be_replay).await?;
                    let decoded = self.parse(&message.packet, self.client.version).and_then(|packet| {
                        let packet = PublishPacket { retain: packet.retain && !is_outdated, ..packet };
                        decode(self.host, &route, &key, &packet)
                    });
                    let (inbound, retain) = match decoded {
                        Ok(decoded) => decoded,
                        Err(fault) => {
                            route.bridge.discard(&key, None, &fault.message);
                            continue;
                        }
                    };
                    let frame = inbound.frame.clone();
                    let batch = if is_outdated && message.may_be_replay {
                        Err("the topic has a newer retained message on this server".to_owned())
                    } else {
                        to_batch(self.host, &key, inbound, retain).map_err(|fault| fault.message)
                    };
                    match batch {
                        Ok(batch) => transfers.push(Transfer { route, key, frame, batch, qos: start.qos }),
                        Err(detail) if start.qos == 0 => route.bridge.discard(&key, Some(&frame), &detail),
                        Err(detail) => set_aside(self.host, &route, &key, &frame, &detail).await,
                    }
                }
                acks.extend(reading::ack(&start));
            }
            self.store(transfers).await;
            received.clear();
            for ack in acks {
                self.client.send(ack).await.map_err(|_| ENDED)?;
            }
            if messages.is_empty() {
                if !intake.resume().await? {
                    return Ok(());
                }
                self.client.replay.end_storing();
            }
        }
        Err(ENDED.to_owned())
    }

    /// Returns whether a retained message of the remote `topic` is older than a change of the local topic `key`.
    async fn is_outdated(
        &self,
        route: &Route,
        key: &str,
        topic: &str,
        may_be_replay: bool,
    ) -> Result<bool, String> {
        let replay = &self.client.replay;
        if replay.is_over() {
            return Ok(false);
        }
        let routes = self.routes.borrow().clone();
        let remote_key = topic::swapped(topic);
        let mut is_two_way = false;
        for outgoing in routes.values().filter(|other| replay::is_round_trip(other, route, key, &remote_key))
        {
            let scanned = Box::pin(replay.scan(self.host, outgoing)).await;
            scanned
                .map_err(|error| format!("cannot read the backlog of {:?}: {error}", outgoing.bridge.name))?;
            is_two_way = true;
        }
        Ok(is_two_way && replay.has_newer(key, may_be_replay))
    }

    fn parse<'a>(&self, raw: &'a RawPacket, version: Version) -> Result<PublishPacket<'a>, Fault> {
        let max = self.host.message_bytes_max;
        if raw.len > max {
            let message = format_args!("the message of {} bytes is larger than {max}", raw.len);
            return Err(Fault::new(reason::PACKET_TOO_LARGE, message));
        }
        raw.publish(version)
    }

    /// Like [`targets`], but waits for routes that are starting.
    async fn find_targets(&mut self, topic: &str) -> Vec<(Arc<Route>, String)> {
        let key = topic::swapped(topic);
        loop {
            let mut targets = {
                let routes = self.routes.borrow_and_update();
                if routes.has_changed() {
                    self.settled_at = Instant::now() + ROUTE_WAIT;
                }
                targets(&routes, &key)
            };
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
        let mut is_blocked = false;
        while !transfers.is_empty() {
            // A refused message is tried alone, so that no later one overtakes it at every attempt.
            let rest = transfers.split_off(if is_blocked { 1 } else { transfers.len() });
            let results =
                self.commit(&transfers).await.unwrap_or_else(|error| vec![Err(error); transfers.len()]);
            let mut results = results.into_iter();
            let mut again: Vec<Transfer> = Vec::new();
            for transfer in transfers {
                let bridge = &transfer.route.bridge;
                let follows_refusal = again.iter().any(|refused| refused.key == transfer.key);
                match results.next().unwrap_or(Err(BrokerError::Stopping)) {
                    Err(error) if transfer.qos > 0 && !is_final(&error) => {
                        // Only the first is tried alone, which unblocks its route.
                        if again.is_empty() {
                            bridge.block_locally(error.to_string());
                        }
                        again.push(transfer);
                        continue;
                    }
                    Ok(()) if transfer.qos > 0 && follows_refusal => {
                        again.push(transfer);
                        continue;
                    }
                    Err(error) if transfer.qos > 0 => {
                        let Transfer { route, key, frame, .. } = &transfer;
                        set_aside(self.host, route, key, frame, &error.to_string()).await;
                    }
                    // The broker lists its refusal as a problem.
                    Err(_) => bridge.count(0, 1),
                    Ok(()) => bridge.count(1, 0),
                }
                if is_blocked {
                    bridge.unblock();
                }
            }
            is_blocked = !again.is_empty();
            if is_blocked {
                sleep(RETRY_DELAY).await;
            }
            transfers = again;
            transfers.extend(rest);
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

/// Returns once a message that its topic will never take is kept in the route's queue for those, or is too large for
/// that too.
async fn set_aside(host: &Host, route: &Route, key: &str, frame: &Frame, detail: &str) {
    let bridge = &route.bridge;
    let mut is_blocked = false;
    loop {
        let alarms = host.broker.admin().alarms();
        // That queue ignores these alarms, but the remote broker must not fill the disk through it.
        let reason = if alarms.disk_low || alarms.memory {
            "an alarm keeps a refused message from being stored".to_owned()
        } else {
            match Box::pin(bridge.set_aside(key, frame, detail)).await {
                Ok(()) => break,
                Err(error) if error.is_too_large() => {
                    bridge.discard(key, Some(frame), detail);
                    break;
                }
                Err(error) => error.to_string(),
            }
        };
        bridge.block_locally(reason);
        is_blocked = true;
        sleep(RETRY_DELAY).await;
    }
    if is_blocked {
        bridge.unblock();
    }
}

/// Converts a message for the local topic `key`.
fn decode(
    host: &Host,
    route: &Route,
    key: &str,
    packet: &PublishPacket<'_>,
) -> Result<(Inbound, Retain), Fault> {
    let packet = PublishPacket { retain: packet.retain && route.options.keeps_retain, ..*packet };
    let message = adaptor::decode_from(&*host.adaptor, &packet, &route.mark(key));
    Ok((message.map_err(|error| Fault::new(reason::UNSPECIFIED, error))?, retain_of(&packet)))
}

fn to_batch(host: &Host, key: &str, message: Inbound, retain: Retain) -> Result<StoreBatch, Fault> {
    let name = topic::swapped(key);
    topic::check_name(&name)?;
    let key = topic::to_key(&name)?;
    if topic::is_reserved(&key) {
        return Err(Fault::invalid(reason::NOT_AUTHORIZED, "topic", &name, "is reserved for the server"));
    }
    let is_stored = host.settings.keeps_history(&key) && retain != Retain::Clear;
    let kind = if is_stored { PublishKind::Topic } else { PublishKind::Routed };
    let publish = message.into_publish(Name::from_static(AMQ_TOPIC), key);
    let mut batch = StoreBatch::default();
    // During an alarm, a refusal lets the route show why it waits.
    batch.push_retained(Publish { kind, refuse_held: true, ..publish }, retain);
    Ok(batch)
}

/// Sets the local retained message of the route's `state_topic`, if it has one. A failure leaves the old state.
pub(super) async fn store_state(host: &Host, route: &Route, state: &str) {
    let Some(topic) = &route.remote.state_topic else { return };
    let properties = Properties::default();
    let packet = PublishPacket { qos: 1, retain: true, topic, id: 0, properties, payload: state.as_bytes() };
    let key = topic::swapped(topic);
    if let Ok((message, retain)) = decode(host, route, &key, &packet)
        && let Ok(batch) = to_batch(host, &key, message, retain)
        && let Ok(mut local) = Local::publisher(&host.broker, &route.bridge)
    {
        let _ = local.commit(vec![batch]).await;
    }
}
