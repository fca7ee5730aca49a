//! Handles `CONNECT`: the login, the stored session and its QoS 2 state, and then `CONNACK`.
//!
//! A client that closed its connection while its `CONNECT` waited, for example for a stalled server, may have
//! reconnected since. The old connection therefore takes over no session, receives no message and has no
//! will, but its publishes are stored:
//!
//! - If it asked for a stored session, it gets no reply. Its QoS 1 messages are not retained, and its QoS 2
//!   messages are left for the client to repeat.
//! - It neither replaces nor acknowledges a retained message that a later connection of its client id has
//!   changed, and it acknowledges no later publish.
//! - If it waited for a frozen server, it counts as opened when the freeze began.
//! - If its permissions contain `{client_id}`, it is closed instead, and publishes nothing.

use framegate_adaptor_api::broker::{
    AMQ_TOPIC, KvEntry, Name, Reply, ResumedSession, SessionRequest, SessionSpec, Will,
};
use framegate_adaptor_api::bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::session::{Authenticator, Credentials, Login, Outbound};
use framegate_adaptor_api::uuid::Uuid;

use super::deliveries::OutboundAliases;
use super::inflight::Inflight;
use super::keep_alive::KeepAlive;
use super::publishing::{TOPIC_ALIASES_MAX, retain_of};
use super::{MqttSession, State, request};
use crate::codec::{
    Ack, Connect, Fault, Header, LastWill, Reader, Version, Writer, property, put_text, reason,
};
use crate::{adaptor, topic};

/// The id and the longest stored key that follows it must fit the store's limit of 1 KiB.
const CLIENT_ID_BYTES_MAX: usize = 1000;
/// Mosquitto's default limit, beyond which it acknowledges and discards QoS 2 messages. 3.1.1 cannot announce it.
const BRIDGE_RECEIVE_MAX: u32 = 20;

/// The stored keys of a session, each followed by a packet id or a position in its queue.
#[derive(Clone, Copy)]
pub(super) enum Stored {
    /// The client's QoS 2 message was published, and awaits `PUBREL`. The value is its fingerprint.
    Received = b'i' as isize,
    /// The client has the server's QoS 2 message, which awaits `PUBCOMP`.
    Released = b'o' as isize,
    /// The message at this position was in flight when the subscriptions changed.
    SentWithQos1 = b'1' as isize,
    SentWithQos2 = b'2' as isize,
}

#[derive(Default)]
pub(super) struct Handshake {
    /// The session to open after the login.
    spec: Option<Box<SessionSpec>>,
    /// The properties of `CONNACK`.
    properties: BytesMut,
    resumed: Option<Box<ResumedSession>>,
    /// The packet ids that need another `PUBREL`.
    released: Vec<u16>,
}

pub(super) fn expiry_ms(seconds: u32) -> u64 {
    if seconds == u32::MAX { SessionSpec::NEVER } else { u64::from(seconds) * 1000 }
}

fn generate_client_id() -> String {
    format!("auto-{}", Uuid::new_v4().simple())
}

/// Accepts the same logins as Mosquitto, because a device's credentials are often hard-coded in its firmware.
pub(super) fn adjust_login(login: &mut Login, users: &dyn Authenticator) {
    // If the text before the colon is not a vhost, it is part of the user name, as in a MAC address.
    if let Credentials::Password { user, .. } = &mut login.credentials
        && let Some(prefix) = login.vhost.take_if(|vhost| !users.has_vhost(vhost))
    {
        *user = format!("{prefix}:{user}");
    }
    if users.has_no_use_for(&login.credentials) {
        login.credentials = Credentials::Anonymous;
    }
}

impl MqttSession {
    pub(super) fn connect(
        &mut self,
        header: Header,
        mut body: Reader<'_>,
        out: &mut Outbound,
    ) -> Result<(), Fault> {
        self.state = State::Connecting(Box::default());
        self.is_bridge = Version::is_bridge(body);
        let version = Version::parse(&mut body);
        self.writer = Writer::new(*version.as_ref().unwrap_or_else(|(version, _)| version));
        let connect = Connect::parse(body, version.map_err(|(_, fault)| fault)?)?;
        header.check(self.writer.version)?;
        let number = |id| connect.properties.number(id);
        if let Some(max) = number(property::PACKET_SIZE_MAX) {
            self.writer.packet_bytes_max = self.writer.packet_bytes_max.min(max as usize);
        }
        self.writer.explains_problems = number(property::REQUEST_PROBLEM) != Some(0);
        if let Some(method) = connect.properties.text(property::AUTHENTICATION_METHOD) {
            let code = reason::BAD_AUTHENTICATION_METHOD;
            return Err(Fault::invalid(code, "authentication method", method, "is not supported"));
        }
        if connect.properties.get(property::AUTHENTICATION_DATA).is_some() {
            return Err(Fault::protocol("authentication data needs an authentication method"));
        }
        let implied = if self.is_bridge { BRIDGE_RECEIVE_MAX } else { u32::MAX };
        let window = number(property::RECEIVE_MAX).unwrap_or(implied).min(self.settings.inflight_max.into());
        self.inflight = Inflight::new(window as u16);
        self.aliases = OutboundAliases::new(number(property::TOPIC_ALIAS_MAX).unwrap_or(0));

        let properties = self.negotiate(&connect)?;
        let messages_max = self.settings.queued_messages_max;
        let sessions_max = self.settings.sessions_max;
        let mut spec = SessionSpec::new(&*self.client_id, messages_max.into(), sessions_max.into());
        spec.is_fresh = connect.clean_start;
        spec.expiry_ms = expiry_ms(self.expiry_seconds);
        spec.window = window as u16;
        spec.arrival = Some(self.arrival);
        // `deliver` counts forbidden messages, and must release the packet id of one that was sent with QoS 2.
        spec.checks_read_permission = true;
        spec.may_be_separate = true;
        spec.will = connect.will.as_ref().map(|will| self.convert_will(will)).transpose()?;
        out.login = Some(self.login(&connect)?);
        self.state = State::Connecting(Box::new(Handshake {
            spec: Some(Box::new(spec)),
            properties,
            ..Handshake::default()
        }));
        Ok(())
    }

    /// Settles the client id, the expiry and the Keep Alive, and returns the properties of `CONNACK`.
    fn negotiate(&mut self, connect: &Connect<'_>) -> Result<BytesMut, Fault> {
        let is_v5 = self.writer.is_v5();
        let mut properties = BytesMut::new();
        let invalid_id =
            |problem| Fault::invalid(reason::CLIENT_ID_INVALID, "client id", connect.client_id, problem);
        self.client_id = match connect.client_id {
            "" if !is_v5 && !connect.clean_start => return Err(invalid_id("needs a clean session")),
            "" => {
                let id = generate_client_id();
                properties.put_u8(property::ASSIGNED_CLIENT_ID);
                put_text(&mut properties, &id);
                id.into()
            }
            id if id.len() > CLIENT_ID_BYTES_MAX => return Err(invalid_id("is longer than 1000 bytes")),
            id => id.into(),
        };

        let default_expiry = if is_v5 || connect.clean_start { 0 } else { u32::MAX };
        let expiry = connect.properties.number(property::SESSION_EXPIRY).unwrap_or(default_expiry);
        self.expiry_seconds = expiry.min(self.settings.session_expiry_seconds_max);
        if self.expiry_seconds != expiry {
            properties.put_u8(property::SESSION_EXPIRY);
            properties.put_u32(self.expiry_seconds);
        }

        // A client of 3.1.1 cannot be told to use another Keep Alive.
        let max = self.settings.keep_alive_seconds_max;
        let is_lowered = is_v5 && max > 0 && !(1..=max).contains(&connect.keep_alive);
        self.keep_alive = KeepAlive::new(if is_lowered { max } else { connect.keep_alive });
        let limits = [
            (property::RECEIVE_MAX, self.settings.receive_max),
            (property::TOPIC_ALIAS_MAX, TOPIC_ALIASES_MAX),
        ];
        for (id, value) in limits.into_iter().chain(is_lowered.then_some((property::SERVER_KEEP_ALIVE, max)))
        {
            properties.put_u8(id);
            properties.put_u16(value);
        }
        properties.put_u8(property::PACKET_SIZE_MAX);
        properties.put_u32(self.packet_bytes_max as u32);
        Ok(properties)
    }

    fn convert_will(&self, will: &LastWill<'_>) -> Result<Will, Fault> {
        topic::check_name(will.topic)?;
        let message = adaptor::decode_packet(&*self.adaptor, will, &self.client_id);
        let message = message.map_err(|error| Fault::new(reason::UNSPECIFIED, error))?;
        let publish = message.into_publish(Name::from_static(AMQ_TOPIC), topic::to_key(will.topic)?);
        let delay_ms = u64::from(will.properties.number(property::WILL_DELAY).unwrap_or(0)) * 1000;
        let mut will = Will::new(publish, delay_ms, retain_of(will));
        will.client_id = Some(topic::swapped(&self.client_id));
        Ok(will)
    }

    /// As in RabbitMQ, the user name `VHOST:USER` selects a vhost.
    fn login(&mut self, connect: &Connect<'_>) -> Result<Login, Fault> {
        if self.settings.prefer_certificate
            && let Some(certificate) =
                self.transport_credentials.take_if(|given| matches!(**given, Credentials::Certificate(_)))
        {
            return Ok(Login::new(*certificate));
        }
        let user = connect.user.unwrap_or_default();
        let (vhost, user) = user.split_once(':').unwrap_or(("", user));
        let password = str::from_utf8(connect.password.unwrap_or_default())
            .map_err(|_| Fault::new(reason::BAD_CREDENTIALS, "the password is not UTF-8"))?;
        let credentials = match (user, password, self.transport_credentials.take()) {
            (_, "", Some(credentials)) => *credentials,
            ("", "", None) => Credentials::Anonymous,
            ("", token, _) => Credentials::token(token),
            _ => Credentials::password(user, password),
        };
        let login = Login::new(credentials);
        Ok(if vhost.is_empty() { login } else { login.with_vhost(vhost) })
    }

    /// Gives a client that has given up before `CONNACK` a temporary session, which still stores its publishes.
    /// It may have reconnected, so its own session and its will are not touched.
    pub(super) fn detach_from_client_id(&mut self) {
        let State::Connecting(handshake) = &mut self.state else { return };
        let Some(spec) = &mut handshake.spec else { return };
        // A client that is still reading would take the replies for those of its stored session.
        self.writer.is_muted = !spec.is_fresh || spec.expiry_ms > 0;
        spec.abandoned_id = Some(std::mem::replace(&mut spec.id, generate_client_id()));
        spec.is_fresh = true;
        spec.expiry_ms = 0;
        spec.will = None;
        self.client_id = spec.id.as_str().into();
        self.expiry_seconds = 0;
    }

    pub(super) fn open_session(&mut self, out: &mut Outbound) {
        if let State::Connecting(handshake) = &mut self.state
            && let Some(mut spec) = handshake.spec.take()
        {
            if let Some(Err(fault)) = spec.will.as_ref().map(|will| self.check_will(will, out))
                && fault.code == reason::NOT_AUTHORIZED
            {
                self.record_dropped("will", &fault);
                spec.will = None;
            }
            out.session(request::HANDSHAKE, SessionRequest::Open(spec));
        }
    }

    /// Handles the opened session, or a page of its stored keys.
    pub(super) fn continue_handshake(&mut self, reply: Reply, out: &mut Outbound) -> Result<(), Fault> {
        if let Reply::SeparateSession { id, .. } = &reply {
            self.separate_id = Some(id.as_str().into());
        }
        let prefix = self.key_prefix();
        let State::Connecting(handshake) = &mut self.state else { return Ok(()) };
        let page: Vec<KvEntry> = match reply {
            Reply::Session(resumed @ Some(_)) | Reply::SeparateSession { resumed: resumed @ Some(_), .. } => {
                handshake.resumed = resumed;
                Vec::new()
            }
            Reply::Entries(page) if !page.is_empty() => page,
            _ => {
                let handshake = std::mem::take(&mut **handshake);
                self.accept(handshake, out);
                return Ok(());
            }
        };
        for entry in &page {
            let (kind, id) =
                entry.key.get(prefix.len()..).and_then(|key| key.split_at_checked(1)).unwrap_or_default();
            match (kind.as_bytes(), id.parse::<u16>(), id.parse::<u64>()) {
                (&[kind], Ok(id), _) if kind == Stored::Received as u8 => {
                    self.publishing.restore(id, &entry.value);
                }
                (&[kind], Ok(id), _) if kind == Stored::Released as u8 => handshake.released.push(id),
                (&[kind], _, Ok(seq))
                    if kind == Stored::SentWithQos1 as u8 || kind == Stored::SentWithQos2 as u8 =>
                {
                    self.sent_qos.get_or_insert_default().stored.insert(seq, kind - b'0');
                }
                _ => return Err(Fault::invalid(reason::UNSPECIFIED, "stored key", &entry.key, "is unknown")),
            }
        }
        out.scan(request::HANDSHAKE, &prefix, page.last().map(|entry| &*entry.key), 1024);
        Ok(())
    }

    fn accept(&mut self, Handshake { properties, resumed, mut released, .. }: Handshake, out: &mut Outbound) {
        self.writer.accept(out, resumed.is_some(), &properties);
        self.is_stored = resumed.is_some() || self.expiry_seconds > 0;
        self.state = State::Connected;
        out.tick = true;
        if let Some(resumed) = &resumed {
            self.release_removed(resumed, &mut released, out);
        }
        Inflight::sort_by_age(&mut released);
        for id in released {
            self.inflight.restore(id);
            self.writer.ack(out, Ack::Released, id, None);
        }
        if let Some(resumed) = resumed {
            self.resume(resumed.subscriptions, out);
            self.note_unrepeated(&resumed.sent);
        }
    }

    pub(super) fn stored_key(&self, kind: Stored, id: impl std::fmt::Display) -> String {
        format!("{}{}{id}", self.key_prefix(), char::from(kind as u8))
    }

    fn key_prefix(&self) -> String {
        SessionSpec::key_prefix(self.separate_id.as_ref().unwrap_or(&self.client_id))
    }
}
