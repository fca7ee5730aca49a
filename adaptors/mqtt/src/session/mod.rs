//! The state machine of one connection.

mod acks;
mod blocked;
mod connect;
mod deliveries;
mod forbidden;
mod inflight;
mod keep_alive;
mod publishing;
mod sent_qos;
mod subscribing;
mod subscriptions;
mod system_topics;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use framegate_adaptor_api::broker::{
    Arrival, BrokerError, Effect, HeaderTable, Name, Principal, Reply, RequestId, SessionRequest,
};
use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, ConnectionEnd, LogLimit};
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::session::{Login, MessageFormat, SessionContext};
use framegate_adaptor_api::util::SteadyClock;
use framegate_adaptor_api::{
    Authenticator, Credentials, FrameAdaptor, LoginError, Outbound, Progress, Session, SessionError, Welcome,
    close_code,
};

use self::acks::Acks;
use self::blocked::{Blocked, Forecast};
use self::connect::Handshake;
use self::deliveries::OutboundAliases;
pub(crate) use self::inflight::INFLIGHT_MAX;
use self::inflight::Inflight;
use self::keep_alive::KeepAlive;
use self::publishing::Publishing;
pub(crate) use self::publishing::retain_of;
use self::sent_qos::SentQos;
use self::subscribing::Change;
use self::subscriptions::Subscriptions;
use self::system_topics::ClientCounts;
use crate::codec::{Ack, Fault, Header, LENGTH_MAX, Packet, Version, Writer, reason};
use crate::counters::Counters;
use crate::settings::Settings;
use crate::topic;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The frame's header and attributes, by which a packet must be smaller than the broker's limit.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// The ids of requests whose replies need no packet of their own. `Acks` numbers the others.
mod request {
    use framegate_adaptor_api::broker::RequestId;

    /// A settlement or a change of credit, which fails only if its shared subscription has ended.
    pub(super) const IGNORED: RequestId = RequestId(0);
    /// A request whose failure closes the connection.
    pub(super) const ESSENTIAL: RequestId = RequestId(1);
    /// Unlike other publishes with QoS 0, a retained one is answered even if it succeeds.
    pub(super) const RETAINED_QOS_0: RequestId = RequestId(2);
    pub(super) const QOS_0: RequestId = RequestId(3);
    pub(super) const HANDSHAKE: RequestId = RequestId(4);
    pub(super) const CHANGE: RequestId = RequestId(5);
    pub(super) const FIRST_NUMBERED: u64 = 6;
}

enum State {
    New,
    /// `CONNECT` has arrived, and `CONNACK` is not sent yet.
    Connecting(Box<Handshake>),
    Connected,
    /// A `SUBSCRIBE` or an `UNSUBSCRIBE` is in progress. Later publishes must be routed after it.
    Changing(Box<Change>),
    /// The server is stopping, and the connection closes after the last acknowledgement.
    Draining,
    Closed,
}

/// What the sessions of a server share, so that an idle one stays small.
struct Services {
    headers: HeaderTable,
    converter: Converter,
    clock: SteadyClock,
    counters: Arc<Counters>,
    forbidden_log: LogLimit,
    clients: ClientCounts,
}

pub(crate) struct MqttSession {
    services: Arc<Services>,
    adaptor: Arc<dyn FrameAdaptor>,
    settings: Settings,
    packet_bytes_max: usize,
    /// The credentials from TLS or the WebSocket upgrade, for a `CONNECT` without a password.
    transport_credentials: Option<Box<Credentials>>,
    state: State,
    writer: Writer,
    client_id: Box<str>,
    /// The id of the stored session, if an anonymous client has that of `client_id`.
    separate_id: Option<Box<str>>,
    /// Empty until the client has logged in.
    vhost: Name,
    /// The user, unless it may read every topic.
    restricted: Option<Principal>,
    /// The Session Expiry Interval in force.
    expiry_seconds: u32,
    /// Whether the state of QoS 2 is stored.
    is_stored: bool,
    /// Whether the subscriptions have No Local and Retain As Published, which 3.1.1 cannot ask for.
    is_bridge: bool,
    has_skipped_forbidden: bool,
    arrival: Arrival,
    keep_alive: KeepAlive,
    acks: Acks,
    publishing: Publishing,
    blocked: Option<Box<Blocked>>,
    subscriptions: Subscriptions,
    inflight: Inflight,
    sent_qos: Option<Box<SentQos>>,
    aliases: OutboundAliases,
    /// The age of the connection at the next update of the `$SYS` topics, if the client has subscribed to any.
    system_topics_due: Option<Duration>,
}

impl MqttSession {
    pub(crate) fn new(context: &SessionContext, transport_credentials: Option<Credentials>) -> Self {
        let state = context.state();
        let services = state.get_or_init(|| Services {
            headers: context.headers.clone(),
            converter: context.adaptors.converter().clone(),
            clock: state.broker_clock(),
            counters: state.get(),
            forbidden_log: LogLimit::default(),
            clients: ClientCounts::default(),
        });
        Self {
            services,
            adaptor: context.adaptors.resolve(crate::NAME),
            settings: Settings::read(&context.settings).unwrap_or_default(),
            packet_bytes_max: context
                .message_bytes_max
                .saturating_sub(FRAME_OVERHEAD_BYTES)
                .clamp(1, LENGTH_MAX),
            transport_credentials: transport_credentials.map(Box::new),
            state: State::New,
            writer: Writer::new(Version::V3_1_1),
            client_id: Box::default(),
            separate_id: None,
            vhost: Name::default(),
            restricted: None,
            expiry_seconds: 0,
            is_stored: false,
            is_bridge: false,
            has_skipped_forbidden: false,
            arrival: Arrival::new(Instant::now(), None),
            keep_alive: KeepAlive::default(),
            acks: Acks::default(),
            publishing: Publishing::default(),
            blocked: None,
            subscriptions: Subscriptions::default(),
            inflight: Inflight::default(),
            sent_qos: None,
            aliases: OutboundAliases::default(),
            system_topics_due: None,
        }
    }

    fn is_paused(&self) -> bool {
        !matches!(self.state, State::New | State::Connected)
            || self.acks.is_full()
            || self.acks.is_closing
            || self.blocked.as_ref().is_some_and(|blocked| blocked.is_paused)
    }

    fn awaits_replies(&self) -> bool {
        !self.acks.is_empty() || self.publishing.unanswered_retained > 0
    }

    /// Handles the complete packets at the start of the input.
    fn read_packets(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, Fault> {
        let mut consumed = 0;
        while !self.is_paused() {
            let rest = &input[consumed..];
            let Some(header) = Header::parse(rest, self.packet_bytes_max)? else {
                return Ok(Progress { consumed, need: rest.len() + 1 });
            };
            if matches!(self.state, State::New) && !header.is_connect() {
                return Err(Fault::protocol("expected CONNECT as the first packet"));
            }
            let Some(body) = header.body(rest) else {
                return Ok(Progress { consumed, need: header.packet_len });
            };
            // A reply that waits for the log would hold back that of the change, but not its messages.
            if header.changes_subscriptions() && self.awaits_replies() {
                break;
            }
            if header.is_disconnect() && self.awaits_refusal(&input[..consumed], out) {
                break;
            }
            if header.is_publish() {
                self.blocked = self.blocked.take().or_else(|| Blocked::start(out));
                let is_fatal = self.blocked.is_some() && self.forecast(header, rest, out) == Forecast::Closes;
                if let Some(blocked) = &mut self.blocked {
                    if is_fatal {
                        // Later packets must not take effect, so this one waits in the input.
                        blocked.is_paused = true;
                    } else if blocked.push(&rest[..header.packet_len], out) {
                        consumed += header.packet_len;
                    }
                    continue;
                }
            }
            consumed += header.packet_len;
            match self.state {
                State::New => self.connect(header, body, out)?,
                _ => self.execute(Packet::parse(header, body, self.writer.version)?, out)?,
            }
        }
        Ok(Progress {
            consumed: if matches!(self.state, State::Closed) { input.len() } else { consumed },
            need: 0,
        })
    }

    /// Returns whether a `DISCONNECT` must wait for the refusal of a publish in `earlier`, the packets that were read
    /// with it. Closing first would discard that refusal and the acknowledgements before it.
    fn awaits_refusal(&mut self, mut earlier: &[u8], out: &mut Outbound) -> bool {
        if self.blocked.is_some() || self.writer.is_muted {
            return false;
        }
        // mosquitto_pub writes its two packets separately, so the publish may have been read just before.
        let mut is_refused = !self.acks.delays_disconnect && self.is_last_topic_forbidden(out);
        while !is_refused
            && let Ok(Some(header)) = Header::parse(earlier, self.packet_bytes_max)
            && let Some((packet, rest)) = earlier.split_at_checked(header.packet_len)
        {
            is_refused = header.is_publish() && self.forecast(header, packet, out) != Forecast::Proceeds;
            earlier = rest;
        }
        if is_refused {
            // This request changes nothing. Its reply ends the wait if the refusal does not close the connection.
            out.session(self.acks.push(None), SessionRequest::Unsubscribe(Vec::new()));
            self.acks.delays_disconnect = true;
        }
        self.acks.delays_disconnect && !self.acks.is_empty()
    }

    fn execute(&mut self, packet: Packet<'_>, out: &mut Outbound) -> Result<(), Fault> {
        match packet {
            Packet::Publish(publish) => self.publish(&publish, out)?,
            Packet::Ack { .. } | Packet::Subscribe { .. } | Packet::Unsubscribe { .. } | Packet::Ping
                if self.writer.is_muted => {}
            Packet::Ack { kind: Ack::Released, id, .. } => self.release(id, out),
            Packet::Ack { kind, id, code } => self.settle(kind, id, code, out)?,
            Packet::Subscribe { id, subscription_id, filters } => {
                self.subscribe(id, subscription_id, filters, out)?;
            }
            Packet::Unsubscribe { id, filters } => self.unsubscribe(id, filters, out)?,
            Packet::Ping => self.writer.pong(out),
            Packet::Disconnect { code, session_expiry } => {
                match session_expiry {
                    Some(seconds @ 1..)
                        if self.expiry_seconds == 0 && self.settings.session_expiry_seconds_max > 0 =>
                    {
                        let message = format_args!(
                            "a session without an expiry interval cannot get one of {seconds} s"
                        );
                        return Err(Fault::protocol(message));
                    }
                    Some(seconds) => {
                        let expiry_ms =
                            connect::expiry_ms(seconds.min(self.settings.session_expiry_seconds_max));
                        out.session(request::IGNORED, SessionRequest::SetExpiry(expiry_ms));
                    }
                    None => {}
                }
                if code == reason::SUCCESS {
                    out.session(request::IGNORED, SessionRequest::CancelWill);
                }
                // The driver submits them if the alarm ends while the connection closes.
                self.publish_blocked(out)?;
                self.state = State::Closed;
                out.close(close_code::NORMAL, "");
            }
        }
        Ok(())
    }

    fn handle_reply(
        &mut self,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        match (id, result) {
            (request::IGNORED, _) => Ok(()),
            (request::RETAINED_QOS_0, result) => {
                self.publishing.unanswered_retained = self.publishing.unanswered_retained.saturating_sub(1);
                self.handle_reply(request::QOS_0, result, out)
            }
            // The client that asked for this reply has gone.
            (request::QOS_0, Err(BrokerError::NotFound { .. })) => Ok(()),
            (request::QOS_0, Err(error)) => self.refuse_qos_0(error.into()),
            (request::ESSENTIAL | request::QOS_0, result) => Ok(result.map(drop)?),
            (request::HANDSHAKE, result) => self.continue_handshake(result?, out),
            (request::CHANGE, result) => self.continue_change(result, out),
            // As after a takeover, there is no acknowledgement. It would claim that the message is retained.
            (_, Ok(Reply::Superseded)) => {
                self.acks.withhold_from(id);
                self.acknowledge(id, None, out)
            }
            (_, result) => self.acknowledge(id, result.err(), out),
        }
    }

    /// Tells the client why the connection closes, as far as its protocol version can.
    fn announce(&mut self, fault: &Fault, out: &mut Outbound) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::New | State::Closed => {}
            State::Connecting(_) => self.writer.refuse(out, fault),
            State::Connected | State::Changing(_) | State::Draining => self.writer.disconnect(out, fault),
        }
    }

    fn fail(&mut self, fault: Fault, out: &mut Outbound) -> SessionError {
        self.announce(&fault, out);
        SessionError::new(fault.message)
    }

    fn close_if_drained(&mut self, out: &mut Outbound) {
        if matches!(self.state, State::Draining) && self.acks.is_empty() {
            self.close_for_shutdown(out);
        }
    }

    fn close_for_shutdown(&mut self, out: &mut Outbound) {
        let fault = Fault::new(reason::SHUTTING_DOWN, "the server is shutting down");
        self.announce(&fault, out);
        out.close(close_code::AWAY, fault.message);
    }
}

impl Session for MqttSession {
    fn certified(&mut self, name: &str) {
        self.transport_credentials.get_or_insert_with(|| Box::new(Credentials::Certificate(name.to_owned())));
    }

    fn arrived(&mut self, arrival: Arrival) {
        self.arrival = arrival;
    }

    fn open(&mut self, _: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        matches!(self.state, State::New)
    }

    fn accepts_text_messages(&self) -> bool {
        false
    }

    fn client_id(&self) -> Option<String> {
        Some(topic::swapped(&self.client_id))
    }

    fn logged_client_id(&self) -> Option<&str> {
        Some(&*self.client_id)
    }

    fn adjust_login(&self, login: &mut Login, users: &dyn Authenticator) {
        connect::adjust_login(login, users);
    }

    fn abandoned(&mut self) {
        self.detach_from_client_id();
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        out.tick |= self.keep_alive.record_activity();
        self.read_packets(input, out).map_err(|fault| self.fail(fault, out))
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.restricted = Some(principal.clone());
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.vhost = result.map_err(|error| self.fail(error.into(), out))?.vhost;
        self.restricted.take_if(|principal| principal.own_rights().may_receive_all(&self.vhost));
        self.services.clients.add(&self.vhost);
        self.open_session(out);
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        let result = match effect {
            _ if matches!(self.state, State::Closed) => Ok(()),
            Effect::Delivery(delivery) => {
                self.deliver(&delivery, out);
                Ok(())
            }
            Effect::Reply(id, result) => self.handle_reply(id, result, out),
            Effect::Confirmed { upto } => self.acknowledge(upto, None, out),
            Effect::Refused { id, error } => self.acknowledge(id, Some(error), out),
            Effect::Cancelled { .. } => {
                Err(Fault::new(reason::ADMINISTRATIVE_ACTION, "the session was deleted"))
            }
            Effect::Returned { .. } | Effect::Blocked(_) => Ok(()),
        };
        result.map_err(|fault| self.fail(fault, out))?;
        self.close_if_drained(out);
        Ok(())
    }

    fn has_pending_work(&self) -> bool {
        // The driver counts the refusal of a QoS 0 publish as the reply that DISCONNECT waits for. It would then
        // close a half-closed connection too early, which publishes the will.
        self.blocked.is_some() || (self.acks.delays_disconnect && !self.acks.is_empty())
    }

    fn poll_work(&mut self, cx: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        self.poll_blocked(cx, out)
    }

    fn unread(&mut self) {
        self.keep_alive.postpone();
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        let result = match self.state {
            State::New if now >= CONNECT_TIMEOUT => Err(Fault::protocol("no CONNECT within 10 s")),
            State::New => Ok(CONNECT_TIMEOUT - now),
            State::Connecting(_) | State::Closed => Ok(Duration::MAX),
            State::Connected | State::Changing(_) | State::Draining => {
                if self.is_paused() || self.awaits_replies() {
                    self.keep_alive.record_activity();
                }
                self.keep_alive.tick(now).map(|wait| wait.min(self.update_system_topics(now, out)))
            }
        };
        result.map_err(|fault| self.fail(fault, out))
    }

    fn drain(&mut self, out: &mut Outbound) {
        match self.state {
            State::Connected | State::Draining if !self.acks.is_empty() => self.state = State::Draining,
            State::Closed => {}
            _ => self.close_for_shutdown(out),
        }
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name = Some(self.client_id.to_string());
        details.protocol.insert("version".to_owned(), self.writer.version.as_str().into());
        details.protocol.insert("keep_alive_seconds".to_owned(), self.keep_alive.seconds().into());
        details.protocol.insert("session_expiry_seconds".to_owned(), self.expiry_seconds.into());
        details.subscriptions.extend(self.subscriptions.filters().map(|filter| filter.to_text()));
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.announce(&Fault::new(reason::of_notice(notice.code), &notice.detail), out);
    }

    fn closed(&mut self, _: &ConnectionEnd, _: &mut Outbound) {
        self.services.clients.remove(&self.vhost);
    }

    fn is_byte_stream(&self) -> bool {
        true
    }

    fn message_format(&self) -> MessageFormat {
        MessageFormat::Binary
    }

    /// Effectively never. Keep Alive or TCP keep-alive detects dead peers, and Paho for Python answers a ping with
    /// an unmasked frame, which would close its connection.
    fn ping_interval(&self) -> Option<Duration> {
        Some(Duration::from_hours(365 * 24))
    }

    fn message_bytes_max(&self) -> usize {
        self.packet_bytes_max.max(framegate_adaptor_api::session::MESSAGE_BYTES_MAX)
    }
}
