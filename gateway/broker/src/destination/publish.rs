//! Authorizes a publish and finds its targets, using the last published topology.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use framegate_frame::names::FRAMEGATEUSER;
use framegate_storage::StoredBody;

use super::creation::Creator;
use super::forwarding::Forwarding;
use super::identity::identify;
use crate::AMQ_TOPIC;
use crate::limits::DEATHS_MAX;
use crate::metrics::Metrics;
use crate::routing::{RoutingInput, Targets, Topology};
use crate::shared::Shared;
use crate::state::VOLATILE_BIT;
use crate::types::callback::contain;
use crate::types::definition::{ExchangeKind, HeaderValue};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::event::AMQ_EVENT;
use crate::types::external::{ExternalMessage, MessageSource, Receipt};
use crate::types::headers::DeathHeaderPlugin;
use crate::types::ids::QueueId;
use crate::types::job_message::JOB_REPLY_PREFIX;
use crate::types::message::{Death, Keys};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::Publish;
use crate::types::session::Retain;
use crate::types::{internal, reply_address};

/// An authorized publish and its destinations.
#[derive(Debug, Clone)]
pub(crate) struct RoutedPublish {
    pub(crate) publish: Publish,
    pub(crate) targets: Targets,
    pub(crate) creator: Creator,
    /// Set if the body was already stored as a blob.
    pub(crate) blob: Option<StoredBody>,
    /// Receives the engine's answer, if the message was sent to a topic engine.
    pub(crate) receipt: Option<Receipt>,
    /// The dead-letter history of a message that was read from a topic engine.
    pub(crate) deaths: Vec<Death>,
    pub(crate) source: MessageSource,
    /// Only a publish of an atomic request changes a retained message.
    pub(crate) retain: Retain,
    pub(crate) relayed: Option<Relayed>,
}

/// How a relay publishes. It retries a refused message, so either all of the queues take that or none.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Relayed {
    /// Whether it addresses a queue, and not an exchange.
    pub(crate) is_to_queue: bool,
    /// Whether a full `drop-head` queue takes the message.
    pub(crate) may_drop_head: bool,
}

/// Authorizes and routes a client's publish.
#[inline]
pub(crate) fn resolve_publish(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    mut publish: Publish,
) -> Result<RoutedPublish, BrokerError> {
    internal::check_publisher(principal, publish.publisher.as_ref())?;
    identify(&shared.headers, &mut publish.frame, principal.publisher_identity().map(Name::as_str))?;
    if publish.delay_by_exchange && publish.delay_ms > 0 {
        let topology = shared.topology.load();
        let exchange = topology.exchange(vhost, &publish.exchange);
        if !exchange.is_some_and(|e| matches!(e.kind, ExchangeKind::Delayed(_))) {
            publish.delay_ms = 0;
        }
    }
    let mut targets = Targets::default();
    let relayed = internal::is_relay(principal).then(|| {
        let is_to_queue = publish.exchange.is_empty();
        let is_as_published = publish.keys.get(1).is_some_and(|name| *name == internal::RELAY_AS_PUBLISHED);
        Relayed { is_to_queue, may_drop_head: !is_to_queue || is_as_published }
    });
    let mut deaths = Vec::new();
    if relayed.is_some_and(|relayed| relayed.is_to_queue) {
        // A history that does not fit stays an ordinary header.
        deaths = DeathHeaderPlugin::read(&publish.frame)
            .filter(|read| read.len() <= DEATHS_MAX)
            .unwrap_or_default();
        find_relay_targets(shared, principal, vhost, &mut publish, &mut targets)?;
    } else {
        find_targets(shared, principal, vhost, &mut publish, &mut targets, false)?;
    }
    Metrics::add(&shared.metrics.binding_comparisons, targets.comparisons);
    let creator = Creator(creates_queue(&publish).then(|| principal.clone()));
    let is_best_effort = !targets.external.is_empty() && !publish.persistent && principal.has_client_id();
    let source = if is_best_effort { MessageSource::BestEffort } else { MessageSource::Publish };
    let retain = Retain::Unchanged;
    Ok(RoutedPublish {
        publish,
        targets,
        creator,
        blob: None,
        receipt: None,
        deaths,
        source,
        retain,
        relayed,
    })
}

/// Authorizes the targets of a publish again, which were found earlier than its current route.
#[cold]
pub(crate) fn check_kept_route(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    RoutedPublish { publish, targets, .. }: &RoutedPublish,
) -> Result<(), BrokerError> {
    let topology = shared.topology.load();
    check_reached_topics(&topology, principal, vhost, publish, targets)?;
    let forwarding = Forwarding { shared, topology: &topology, principal, vhost };
    forwarding.check_targets(&publish.keys, targets)?;
    forwarding.check_delayed(&publish.keys, &targets.delayed_exchanges)
}

/// Routes a relay's publish by its first key, and then restores the exchange and keys that follow that.
/// Dead-lettering depends on them. A stream keeps the first key, because its subscribers are matched by it.
#[cold]
fn find_relay_targets(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    publish: &mut Publish,
    targets: &mut Targets,
) -> Result<(), BrokerError> {
    let exchange = publish.keys.get(1).cloned();
    let keys: Keys = publish.keys.iter().skip(2).cloned().collect();
    publish.keys.truncate(1);
    find_targets(shared, principal, vhost, publish, targets, false)?;
    if let Some(exchange) = exchange
        && !keys.is_empty()
        && targets.only_queue().is_some()
        && targets.external.is_empty()
    {
        publish.keys = keys;
        if exchange != internal::RELAY_AS_PUBLISHED {
            publish.exchange = exchange;
        }
    }
    Ok(())
}

/// Authorizes and routes a message that was read from an engine. The reader vouches for the attribute
/// `framegateuser`, but not for other spellings of it.
pub(crate) fn resolve_external(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    message: ExternalMessage,
) -> Result<RoutedPublish, BrokerError> {
    let ExternalMessage { topic, mut frame, priority, expires_at_ms, dedup, mut deaths, source } = message;
    let user = frame.attr(FRAMEGATEUSER).map(str::to_owned);
    identify(&shared.headers, &mut frame, user.as_deref())?;
    let ttl_ms = expires_at_ms.map(|deadline_ms| deadline_ms.saturating_sub(shared.calendar.now_ms()));
    let mut publish = Publish { priority, ttl_ms, dedup, ..Publish::to_topic(topic, frame) };
    let mut targets = Targets::default();
    deaths.truncate(DEATHS_MAX);
    find_targets(shared, principal, vhost, &mut publish, &mut targets, true)?;
    targets.is_transient_in_sessions = source == MessageSource::BestEffort;
    if source == MessageSource::BrokerEvent {
        // The exchange marks a broker event, whose delivery must not cause another event.
        publish.exchange = Name::from_static(AMQ_EVENT);
    }
    let (creator, retain, relayed) = (Creator(None), Retain::Unchanged, None);
    Ok(RoutedPublish {
        publish,
        targets,
        creator,
        blob: None,
        receipt: None,
        deaths,
        source,
        retain,
        relayed,
    })
}

/// Returns whether the client addresses a topic, rather than the exchange `amq.topic`.
fn names_topic(principal: &Principal, publish: &Publish) -> bool {
    publish.create_topic || (principal.has_client_id() && publish.exchange == AMQ_TOPIC)
}

fn creates_queue(publish: &Publish) -> bool {
    publish.create_queue && !publish.needs_queue
}

/// Validates and authorizes a publish, and fills `targets`. A publish to a reply address or an external topic
/// is adjusted in place. `from_engine` marks a message that was read from an engine and must not return to
/// it.
fn find_targets(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    publish: &mut Publish,
    targets: &mut Targets,
    from_engine: bool,
) -> Result<(), BrokerError> {
    if shared.stopping.load(Ordering::Acquire) && !principal.is_leaving {
        return Err(BrokerError::Stopping);
    }
    let (bytes, max) = (publish.frame.as_bytes().len() as u64, shared.limits.message_bytes_max as u64);
    if bytes > max {
        return Err(BrokerError::TooLarge { bytes, max });
    }
    let topology = shared.topology.load();
    check_address(&topology, principal, vhost, publish, from_engine)?;
    let entry_exchange = topology.entry_exchange(vhost, &publish.exchange)?;
    if entry_exchange.is_internal() {
        return Err(BrokerError::Reserved { kind: Kind::Exchange, name: publish.exchange.clone() });
    }
    let is_unreadable = Cell::new(false);
    let headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
        if contain("header reader", || shared.headers.read_for_routing(&publish.frame, visit)).is_none() {
            is_unreadable.set(true);
        }
    };
    let property = |property| crate::types::headers::property(&publish.frame, property);
    let delayed = publish.delay_ms > 0;
    let existing;
    let keys = if publish.exchange.is_empty() && (creates_queue(publish) || internal::is_relay(principal)) {
        // An implicit topic must not take the message. The shard or the relay creates the queue.
        let exists = |key: &&Name| {
            topology.queue(vhost, key).is_some() || shared.policies.declared_topic(vhost, key).is_some()
        };
        existing = publish.keys.iter().filter(exists).cloned().collect::<Keys>();
        &existing
    } else {
        &publish.keys
    };
    let parts = RoutingInput { keys, headers: &headers, property: &property, delayed, from_engine };
    entry_exchange.route(&parts, targets);
    if is_unreadable.get() {
        return Err(crate::types::headers::unreadable(&publish.frame));
    }
    check_reached_topics(&topology, principal, vhost, publish, targets)?;
    let forwarding = Forwarding { shared, topology: &topology, principal, vhost };
    forwarding.check_targets(&publish.keys, targets)?;
    if !targets.delayed_exchanges.is_empty() {
        forwarding.check_delayed(&publish.keys, &targets.delayed_exchanges)?;
    }
    if let Some(queue) = publish.keys.first().filter(|_| creates_queue(publish) && targets.is_empty()) {
        forwarding.check_named(queue, &publish.keys)?;
    }
    if publish.exchange.is_empty() {
        // Routing skips private queues, so a direct publish by the gateway is the only way in.
        for key in publish.keys.iter().filter(|key| internal::is_private(key)) {
            principal.check(Access::Write, Kind::Queue, key, vhost)?;
            targets.queues.extend(topology.queue(vhost, key));
        }
        // The reply address of a session is a key of `amq.topic`, but many responders assume a queue.
        if let Some(key) = publish.keys.first().filter(|_| targets.is_empty() && !creates_queue(publish))
            && reply_address::is_reply(&publish.frame, key)
            && principal.may_send_to_sessions(key, vhost)
        {
            topology.route_reply_to_sessions(vhost, key, targets);
        }
    } else if !from_engine
        && let Some(queue) = reply_queue(&topology, principal, vhost, publish)
        && !targets.queues.contains(&queue)
        && !shared.route_links.lead_to(&topology, vhost, &targets.queues, &publish.keys[0])
        && forwarding.check_queue(&publish.keys, Some(queue)).is_ok()
    {
        targets.queues.push(queue);
        targets.has_reply_candidate = names_topic(principal, publish);
        targets.is_from_session = principal.has_client_id();
        // A durable queue may share its name with a topic by chance, so the topic still retains the event.
        publish.create_topic &= queue.0 & VOLATILE_BIT == 0;
    }
    if !targets.external.is_empty() {
        // Only reading the engine adds events to the local topic.
        publish.create_topic &=
            !targets.external.iter().any(|target| publish.keys.first() == Some(&target.topic));
        publish.create_queue = false;
        if delayed {
            // The message waits in the engine's outbound queue.
            targets.external.clear();
        }
    }
    let is_unrouted = || {
        if publish.mandatory {
            targets.is_empty()
        } else {
            targets.queues.is_empty() && targets.sessions.is_empty()
        }
    };
    match publish
        .keys
        .first()
        .filter(|key| publish.needs_queue && is_unrouted() && !key.starts_with(JOB_REPLY_PREFIX))
    {
        Some(key) => {
            Err(BrokerError::NotFound { kind: Kind::Queue, name: key.clone(), vhost: vhost.clone() })
        }
        None => Ok(()),
    }
}

/// Checks the topic, queue or exchange that a publish names, with all of its keys. A topic publish to a reply
/// address becomes a publish to that queue.
fn check_address(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    publish: &mut Publish,
    from_engine: bool,
) -> Result<(), BrokerError> {
    // A permission on a topic also covers `amq.topic`, and one on a queue the default exchange, but no other.
    let (kind, covered_exchange) = match publish.keys.first() {
        Some(key)
            if names_topic(principal, publish) && !from_engine && reply_address::has_reply_prefix(key) =>
        {
            principal.check_reply(key, vhost)?;
            publish.keys.truncate(1);
            publish.exchange = Name::default();
            (publish.create_topic, publish.mandatory, publish.needs_queue) = (false, false, true);
            return Ok(());
        }
        Some(key) if publish.create_topic => {
            Name::topic(key)?;
            (Kind::Topic, AMQ_TOPIC)
        }
        Some(key) if publish.create_queue => {
            Name::declared(key)?;
            // Only the gateway creates an internal queue, with the properties that it needs.
            let is_missing = || topology.queue(vhost, key).is_none();
            if key == internal::DELAYED_QUEUE
                || (internal::is_internal(key) && !principal.is_internal() && is_missing())
            {
                return Err(BrokerError::Reserved { kind: Kind::Queue, name: key.clone() });
            }
            (Kind::Queue, "")
        }
        Some(_)
            if publish.exchange.is_empty() && names_covered_topics(topology, principal, vhost, publish) =>
        {
            return Ok(());
        }
        _ => return check_exchange(principal, vhost, publish),
    };
    publish.keys.iter().try_for_each(|key| principal.check(Access::Write, kind, key, vhost))?;
    if publish.exchange == covered_exchange { Ok(()) } else { check_exchange(principal, vhost, publish) }
}

/// Returns whether every key of a publish to the default exchange is a topic that the user's scopes cover.
fn names_covered_topics(topology: &Topology, principal: &Principal, vhost: &Name, publish: &Publish) -> bool {
    publish.keys.iter().all(|key| {
        principal.covers_key(Access::Write, AMQ_TOPIC, key, vhost)
            && topology.leads_to_topic(vhost, key, reply_address::is_reply(&publish.frame, key))
    })
}

fn check_exchange(principal: &Principal, vhost: &Name, publish: &Publish) -> Result<(), BrokerError> {
    let is_covered = |key: &Name| principal.covers_key(Access::Write, &publish.exchange, key, vhost);
    if publish.keys.is_empty() || !publish.keys.iter().all(is_covered) {
        principal.check(Access::Write, Kind::Exchange, &publish.exchange, vhost).map_err(|error| {
            // The client of a session knows only topics.
            let topic =
                publish.keys.first().filter(|_| principal.has_client_id() && publish.exchange == AMQ_TOPIC);
            topic.map_or(error, |topic| principal.forbidden(Access::Write, Kind::Topic, topic, vhost))
        })?;
    }
    publish
        .keys
        .iter()
        .try_for_each(|key| principal.check_key(Access::Write, &publish.exchange, Some(key), vhost))
}

/// Checks a publish that reaches topics without naming `amq.topic`: by the default exchange's fallback from
/// a queue to a topic, or through a binding or an alternate exchange.
fn check_reached_topics(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    publish: &Publish,
    targets: &Targets,
) -> Result<(), BrokerError> {
    let check_key = |key: &Name| principal.check_key(Access::Write, AMQ_TOPIC, Some(key), vhost);
    let is_external = !targets.external.is_empty();
    if publish.exchange.is_empty() && (is_external || !targets.topics.is_empty()) {
        let is_topic =
            |key: &&Name| topology.queue(vhost, key).is_none() && topology.topic(vhost, key).is_some();
        publish.keys.iter().filter(is_topic).try_for_each(|key| match publish.create_queue {
            // A permission on a queue's name does not always cover the topic of that name.
            true => principal.check(Access::Write, Kind::Topic, key, vhost),
            false => check_key(key),
        })
    } else if (is_external || targets.via_amq_topic) && publish.exchange != AMQ_TOPIC {
        publish.keys.iter().try_for_each(check_key)
    } else {
        Ok(())
    }
}

/// Returns the caller's queue if a publish to `amq.topic` is a reply whose key names that queue.
fn reply_queue(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    publish: &Publish,
) -> Option<QueueId> {
    let key = publish.keys.first().filter(|_| publish.exchange == AMQ_TOPIC)?;
    // A client that publishes to `amq.topic` explicitly expects bindings to apply, so only a key with a reply
    // prefix bypasses them.
    let is_reply = reply_address::is_reply(&publish.frame, key)
        && (names_topic(principal, publish) || reply_address::has_reply_prefix(key));
    if !is_reply {
        return None;
    }
    topology.queue(vhost, key).filter(|_| principal.check_reply(key, vhost).is_ok())
}
