//! Session format 1: how sessions and retained messages are stored in queues and the key-value store.
//!
//! Whatever a restart needs is in a queue's argument or in a key, because those are in memory, and values are
//! not. `|` stands for NUL.
//!
//! | object | where | text |
//! |---|---|---|
//! | session | queue argument | `[1, namespace, id, user, expiry, offline since]`, optionally with the account, the read filter, and that filter without public topics |
//! | session of an untrusted login | second queue argument, which release 0.1.3 ignores | `browser`, `anonymous_user` or `anonymous_reader` |
//! | sent messages that were removed | the queue argument `framegate.removed.1`, which release 0.1.4 ignores | `[position, …]` |
//! | shared subscription | queue argument | `[1, namespace, "group|pattern"]` |
//! | subscription | the protocol's namespace | `id|s1|group|pattern|options` |
//! | unfinished replay | the protocol's namespace | `id|r1|pattern|last retained key or nothing` |
//! | will, with its frame | the protocol's namespace | `id|w1|key|delay|TTL or -|persistent|retain`, optionally with `|login|client id` |
//! | retained message, with its frame | `framegate.retained` | `key|1|persistent|TTL or -|expiry time or 0`, optionally with `|arrival time`, which release 0.1.3 ignores |
//! | the vhost's total of outages | `framegate.outages` | `1|milliseconds` |
//!
//! A connected session has `[window]` in place of its offline time, or 0 for the default window. One that went
//! offline after an outage has `[offline since, total of outages then]`.

use framegate_frame::{Frame, FrameKind, Limits};
use framegate_storage::Lsn;
use serde_json::json;

use super::super::{Shard, kv};
use crate::access::Trust;
use crate::invariant::Invariant as _;
use crate::shard::sessions::{PendingWill, Replay, Session, StoredLogin};
use crate::state::QueueState;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::internal::SESSION_QUEUE;
use crate::types::kv::{KeyRange, KvWrite, ScopedKey};
use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;
use crate::types::session::{Retain, SessionSubscription};

const FORMAT: u32 = 1;
const ARGUMENT: &str = "framegate.session";
/// The suffix is the version of this argument's format.
const TRUST_ARGUMENT: &str = "framegate.trust.1";
const TRUST: [(&str, Trust); 3] = [
    ("browser", Trust::Browser),
    ("anonymous_user", Trust::AnonymousUser),
    ("anonymous_reader", Trust::AnonymousReader),
];
const RETAIN: [(&str, Retain); 3] = [("0", Retain::Unchanged), ("1", Retain::Replace), ("2", Retain::Clear)];

/// The owner of a hidden queue.
pub(super) enum QueueOwner {
    Session(Box<Session>, Option<ReadFilter>),
    Group(ScopedKey),
}

/// The meaning of a key that belongs to a session.
pub(super) enum SessionKey {
    Subscription(SessionSubscription),
    Will(PendingWill),
    Replay(Replay),
}

/// What the key of a retained message holds.
#[derive(Clone, Copy)]
pub(super) struct RetainedKey<'a> {
    pub(super) key: &'a str,
    pub(super) persistent: bool,
    pub(super) ttl_ms: Option<u64>,
    /// In broker time, or zero.
    pub(super) expires_at_ms: u64,
    /// When the message arrived, in broker time. Zero if an earlier release stored it without a TTL.
    pub(super) time_ms: u64,
}

/// Makes a queue's definition share its constant names with those of the other sessions.
pub(super) fn share_names(shard: &mut Shard, spec: &mut QueueSpec) {
    let Some((argument, _)) = spec.properties.arguments.first_mut() else { return };
    let shared = shard.sessions.names.get_or_insert_with(|| (spec.name.clone(), argument.clone()));
    (spec.name, *argument) = shared.clone();
}

fn queue_spec(argument: &serde_json::Value, durable: bool, length_max: Option<u64>) -> QueueSpec {
    let arguments = vec![(Name::from_static(ARGUMENT), argument.to_string().into_boxed_str().into_string())];
    let properties = QueueProperties { length_max, arguments, ..QueueProperties::default() };
    QueueSpec { name: Name::from_static(SESSION_QUEUE), durable, properties, ..QueueSpec::default() }
}

pub(super) fn session_spec(
    session: &Session,
    filter: Option<&ReadFilter>,
    durable: bool,
    length_max: Option<u64>,
) -> QueueSpec {
    let Session { key, user, expiry_ms, .. } = session;
    let is_connected = session.connection.is_some() || session.offline_since_ms == 0;
    let presence = match session.earlier_outages_ms {
        _ if is_connected => json!([session.window]),
        0 => json!(session.offline_since_ms),
        outages_ms => json!([session.offline_since_ms, outages_ms]),
    };
    let mut argument = json!([FORMAT, &*key.namespace, &*key.key, &**user, expiry_ms, presence]);
    if let Some(parts) = argument.as_array_mut().filter(|_| session.account != 0 || filter.is_some()) {
        parts.push(session.account.into());
        parts.extend(filter.map(ReadFilter::to_json));
        parts.extend(filter.and_then(ReadFilter::own).map(ReadFilter::to_json));
    }
    let mut spec = queue_spec(&argument, durable, length_max);
    if let Some((text, _)) = TRUST.iter().find(|(_, trust)| durable && *trust == session.trust) {
        spec.properties.arguments.reserve_exact(1);
        spec.properties.arguments.push((Name::from_static(TRUST_ARGUMENT), (*text).to_owned()));
    }
    spec
}

pub(super) fn group_spec(key: &ScopedKey, length_max: Option<u64>) -> QueueSpec {
    queue_spec(&json!([FORMAT, &*key.namespace, &*key.key]), true, length_max)
}

/// Returns `None` for an unknown format.
pub(super) fn parse_queue(state: &QueueState) -> Option<QueueOwner> {
    let parts: Vec<serde_json::Value> =
        serde_json::from_str(state.spec.properties.argument(ARGUMENT)?).ok()?;
    let ([format, namespace, key], rest) = parts.split_first_chunk()?;
    let name = |value: &serde_json::Value| Name::new(value.as_str()?).ok();
    let key =
        ScopedKey { vhost: state.vhost.clone(), namespace: name(namespace)?, key: key.as_str()?.into() };
    match rest {
        _ if *format != FORMAT => None,
        [] => Some(QueueOwner::Group(key)),
        [user, expiry, presence, login @ ..] => {
            let mut session = Session::new(key, name(user)?, expiry.as_u64()?, 0);
            match (presence.get(0), presence.get(1)) {
                (Some(since), Some(outages)) => {
                    (session.offline_since_ms, session.earlier_outages_ms) =
                        (since.as_u64()?, outages.as_u64()?);
                }
                (Some(window), None) => session.window = window.as_u64()?.try_into().ok()?,
                (None, _) => session.offline_since_ms = presence.as_u64()?,
            }
            session.may_have_leftovers = true;
            session.account = login.first().map_or(Some(0), serde_json::Value::as_u64)?;
            let stored_trust = state.spec.properties.argument(TRUST_ARGUMENT);
            let known_trust = TRUST.iter().find(|(text, _)| Some(*text) == stored_trust);
            session.trust = known_trust.map_or(Trust::Service, |(_, trust)| *trust);
            let own = login.get(2).map(ReadFilter::from_json);
            let filter = login.get(1).map(|lists| ReadFilter::from_json(lists).with_own(own));
            Some(QueueOwner::Session(Box::new(session), filter))
        }
        _ => None,
    }
}

pub(super) fn group_key(session: &ScopedKey, group: &str, pattern: &str) -> ScopedKey {
    session.sibling(format!("{group}\0{pattern}"))
}

/// Returns the pattern in a [`group_key`].
pub(super) fn group_pattern(key: &ScopedKey) -> &str {
    key.key.split_once('\0').map_or("", |(_, pattern)| pattern)
}

pub(super) fn subscription_key(session: &ScopedKey, group: &str, pattern: &str, options: u64) -> ScopedKey {
    session.sibling(format!("{}\0s1\0{group}\0{pattern}\0{options}", session.key))
}

/// Returns the start of the key of a replay.
pub(super) fn replay_owner(session: &ScopedKey, pattern: &str) -> ScopedKey {
    session.sibling(format!("{}\0r1\0{pattern}", session.key))
}

pub(super) fn will_key(session: &ScopedKey, will: &PendingWill) -> ScopedKey {
    let PendingWill { key, delay_ms, .. } = will;
    let ttl = format_ttl(will.ttl_ms);
    let persistent = u8::from(will.persistent);
    let retain = RETAIN.iter().find(|(_, retain)| *retain == will.retain).map_or("0", |(text, _)| text);
    let login = will.login.as_ref().map(|login| format!("\0{}\0{}", login.reference, login.client_id));
    let id = &session.key;
    let login = login.unwrap_or_default();
    session.sibling(format!("{id}\0w1\0{key}\0{delay_ms}\0{ttl}\0{persistent}\0{retain}{login}"))
}

/// Returns the session's id and the meaning of a key, unless the protocol wrote the key itself.
pub(super) fn parse_session_key(text: &str) -> Option<(&str, SessionKey)> {
    match text.split('\0').collect::<Vec<_>>()[..] {
        [id, "s1", group, pattern, options] => {
            let pattern = Name::new(pattern).ok()?;
            let group = Name::new(group).ok()?;
            Some((
                id,
                SessionKey::Subscription(SessionSubscription::new(pattern, group, options.parse().ok()?)),
            ))
        }
        [id, "r1", pattern, ref after @ ..] => {
            let pattern = Name::new(pattern).ok()?;
            let after = after.join("\0");
            let after = (!after.is_empty()).then(|| after.into());
            Some((id, SessionKey::Replay(Replay { pattern, after, started_at: Lsn(0) })))
        }
        [id, "w1", key, delay_ms, ttl_ms, persistent, retain, ref login @ ..] => {
            let login = match *login {
                [] => None,
                [reference, client_id] => {
                    Some(StoredLogin { reference: reference.to_owned(), client_id: client_id.to_owned() })
                }
                _ => return None,
            };
            let will = PendingWill {
                key: Name::new(key).ok()?,
                delay_ms: delay_ms.parse().ok()?,
                ttl_ms: ttl_ms.parse().ok(),
                persistent: persistent == "1",
                retain: RETAIN.iter().find(|(text, _)| *text == retain)?.1,
                source: None,
                login,
            };
            Some((id, SessionKey::Will(will)))
        }
        _ => None,
    }
}

impl<'a> RetainedKey<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.split('\0');
        let key = parts.next()?;
        let format = parts.next()?;
        let persistent = parts.next()? == "1";
        let ttl_ms: Option<u64> = parts.next()?.parse().ok();
        let expires_at_ms: u64 = parts.next()?.parse().ok()?;
        let stored_ms = parts.next().and_then(|text| text.parse().ok());
        let time_ms = stored_ms.or(ttl_ms.map(|ttl_ms| expires_at_ms.saturating_sub(ttl_ms))).unwrap_or(0);
        (format == "1").then_some(Self { key, persistent, ttl_ms, expires_at_ms, time_ms })
    }

    pub(super) fn to_text(self) -> String {
        let Self { key, expires_at_ms, time_ms, .. } = self;
        format!(
            "{key}\0{FORMAT}\0{}\0{}\0{expires_at_ms}\0{time_ms}",
            u8::from(self.persistent),
            format_ttl(self.ttl_ms)
        )
    }

    pub(super) fn has_expired(self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.expires_at_ms)
    }
}

fn format_ttl(ttl_ms: Option<u64>) -> String {
    ttl_ms.map_or_else(|| "-".to_owned(), |ttl_ms| ttl_ms.to_string())
}

/// Returns the write of a key that needs no value.
pub(super) fn marker(key: ScopedKey) -> KvWrite {
    let frame = Frame::build(FrameKind::Event, [] as [(&str, &str); 0], b"", &Limits::GATEWAY);
    KvWrite { key, value: frame.ok().invariant("an empty frame is valid") }
}

/// Returns the stored keys that consist of `owner`, a NUL and any text.
pub(super) fn keys_of(shard: &Shard, owner: &ScopedKey) -> Vec<ScopedKey> {
    let range = KeyRange::Prefix { prefix: owner.sibling(format!("{}\0", owner.key)), after: None };
    shard.log.logged().kv.range(&range).map(|value| value.key.clone()).collect()
}

pub(super) fn delete_keys(shard: &mut Shard, owner: &ScopedKey) {
    for key in keys_of(shard, owner) {
        delete(shard, key);
    }
}

pub(super) fn delete(shard: &mut Shard, key: ScopedKey) {
    kv::write(shard, KvWrite { key, value: None }, None);
}
