//! Authorizes a publish and finds its targets, using the last published topology.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use framegate_frame::names::FRAMEGATEUSER;
use framegate_storage::StoredBody;

use super::creation::Creation;
use super::forwarding::Forwarding;
use super::identity::{identify, identify_publish};
use super::timing::restrict_timing;
use crate::AMQ_TOPIC;
use crate::access::{Action, Principal};
use crate::limits::DEATHS_MAX;
use crate::metrics::Metrics;
use crate::shared::Shared;
use crate::state::VOLATILE_BIT;
use crate::topology::{RoutingInput, Targets, Topology};
use crate::trace::Share;
use crate::types::backlog::is_backlog;
use crate::types::callback::contain;
use crate::types::definition::{ExchangeKind, HeaderValue};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::event::AMQ_EVENT;
use crate::types::external::{ExternalMessage, MessageSource, Receipt};
use crate::types::ids::QueueId;
use crate::types::job_message::JOB_REPLY_PREFIX;
use crate::types::message::{Death, Keys};
use crate::types::name::Name;
use crate::types::problem::Refusal;
use crate::types::request::{Publish, PublishKind};
use crate::types::session::Retain;
use crate::types::{internal, reply_address};

/// What a publish addresses, which decides the permission that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Address {
    Exchange,
    Topic { create: bool },
    Queue { create: bool },
    Reply,
    Ephemeral,
}

impl Address {
    fn of(principal: &Principal, publish: &Publish) -> Self {
        let create = publish.kind == PublishKind::Topic;
        // The client of a session knows only topics.
        let is_topic = create || (principal.has_client_id() && publish.exchange == AMQ_TOPIC);
        match publish.keys.first() {
            Some(_) if publish.kind == PublishKind::Ephemeral => Self::Ephemeral,
            Some(key) if is_topic && reply_address::has_reply_prefix(key) => Self::Reply,
            Some(_) if is_topic => Self::Topic { create },
            Some(_) if publish.kind == PublishKind::Queue => Self::Queue { create: !publish.needs_queue },
            _ => Self::Exchange,
        }
    }
}

/// An authorized publish and its destinations.
#[derive(Debug, Clone)]
pub(crate) struct RoutedPublish {
    pub(crate) publish: Publish,
    pub(crate) targets: Targets,
    pub(crate) address: Address,
    pub(crate) creation: Creation,
    /// Set if the body was already stored as a blob.
    pub(crate) blob: Option<StoredBody>,
    /// Receives the engine's answer, if the message was sent to a topic engine.
    pub(crate) receipt: Option<Receipt>,
    /// The dead-letter history of a message that was read from a topic engine.
    pub(crate) deaths: Vec<Death>,
    pub(crate) source: MessageSource,
    pub(crate) retain: Retain,
    pub(crate) relayed: Option<Relayed>,
    /// Set if the message is traced.
    pub(crate) trace: Option<Share>,
}

impl RoutedPublish {
    #[inline(always)]
    pub(super) fn new(publish: Publish, targets: Targets, address: Address, creation: Creation) -> Self {
        Self {
            publish,
            targets,
            address,
            creation,
            blob: None,
            receipt: None,
            deaths: Vec::new(),
            source: MessageSource::Publish,
            retain: Retain::Unchanged,
            relayed: None,
            trace: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn to_queue(publish: Publish, queue: crate::types::ids::QueueId) -> Self {
        let targets = Targets { queues: smallvec::smallvec![queue], ..Targets::default() };
        Self::new(publish, targets, Address::Exchange, Creation::Nothing)
    }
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
) -> Result<RoutedPublish, Box<Refusal>> {
    if publish.kind == PublishKind::Retained {
        return super::session::resolve_retained(shared, principal, vhost, publish);
    }
    identify_publish(shared, principal, &mut publish)
        .map_err(|error| Refusal::of_publish(error, &publish))?;
    let topology = shared.topology.load();
    let address = Address::of(principal, &publish);
    let mut resolver =
        Resolver { shared, topology: &topology, principal, vhost, address, from_engine: false };
    if publish.delay_by_exchange && publish.delay_ms > 0 {
        let exchange = topology.exchange(vhost, &publish.exchange);
        if !exchange.is_some_and(|e| matches!(e.kind, ExchangeKind::Delayed(_))) {
            publish.delay_ms = 0;
        }
    }
    let mut targets = Targets::default();
    if publish.ttl_ms.is_some() || publish.delay_ms > 0 {
        targets.untrusted_ttl_s = restrict_timing(shared, &topology, principal, vhost, &mut publish);
    }
    let relayed = internal::is_relay(principal).then(|| {
        let is_to_queue = publish.exchange.is_empty();
        let is_as_published = publish.keys.get(1).is_some_and(|name| *name == internal::RELAY_AS_PUBLISHED);
        Relayed { is_to_queue, may_drop_head: !is_to_queue || is_as_published }
    });
    let mut deaths = Vec::new();
    let creation = if relayed.is_some_and(|relayed| relayed.is_to_queue) {
        // A history that does not fit stays an ordinary header.
        deaths = shared
            .headers
            .read_deaths(&publish.frame)
            .filter(|read| read.len() <= DEATHS_MAX)
            .unwrap_or_default();
        resolver.resolve_relayed(&mut publish, &mut targets)
    } else {
        match resolver.resolve(&mut publish, &mut targets) {
            // The queue's permission is enough. A refusal names it, because the default exchange grants every queue.
            Err(BrokerError::Forbidden { kind: Kind::Exchange, .. })
                if address == Address::Exchange && targets.is_empty() && names_a_queue(&publish) =>
            {
                resolver.address = Address::Queue { create: false };
                resolver.resolve(&mut publish, &mut targets)
            }
            result => result,
        }
    };
    let address = resolver.address;
    let creation = creation.map_err(|error| Refusal::of_publish(error, &publish))?;
    Metrics::add(&shared.metrics.binding_comparisons, targets.comparisons.into());
    let is_best_effort = !targets.external.is_empty() && !publish.persistent && principal.has_client_id();
    let source = if is_best_effort { MessageSource::BestEffort } else { MessageSource::Publish };
    Ok(RoutedPublish { deaths, source, relayed, ..RoutedPublish::new(publish, targets, address, creation) })
}

/// Removes the options that do not apply to an ephemeral event.
pub(super) fn clear_storage_options(publish: &mut Publish) {
    publish.persistent = false;
    publish.delay_ms = 0;
    publish.dedup = None;
}

/// Returns whether a publish to the default exchange insists on the queue or stream that its key names. Protocols
/// that imitate RabbitMQ never set both flags.
fn names_a_queue(publish: &Publish) -> bool {
    publish.exchange.is_empty()
        && publish.needs_queue
        && publish.mandatory
        && matches!(&publish.keys[..], [key] if !key.is_empty())
}

/// Authorizes the targets of a publish again, which were found earlier than its current route.
#[cold]
pub(crate) fn check_kept_route(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    RoutedPublish { publish, targets, address, .. }: &RoutedPublish,
) -> Result<(), BrokerError> {
    let topology = shared.topology.load();
    let address = *address;
    let resolver = Resolver { shared, topology: &topology, principal, vhost, address, from_engine: false };
    resolver.check_targets(publish, targets)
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
    let topology = shared.topology.load();
    let address = Address::Topic { create: true };
    let resolver = Resolver { shared, topology: &topology, principal, vhost, address, from_engine: true };
    let creation = resolver.resolve(&mut publish, &mut targets)?;
    targets.is_transient_in_sessions = source == MessageSource::BestEffort;
    if source == MessageSource::BrokerEvent {
        // The exchange marks a broker event, whose delivery must not cause another event.
        publish.exchange = Name::from_static(AMQ_EVENT);
    }
    Ok(RoutedPublish { deaths, source, ..RoutedPublish::new(publish, targets, address, creation) })
}

/// Authorizes and routes one publish. Every address but `Exchange` has a first key.
struct Resolver<'a> {
    shared: &'a Shared,
    topology: &'a Topology,
    principal: &'a Principal,
    vhost: &'a Name,
    address: Address,
    /// Whether the message was read from an engine, and must not return to it.
    from_engine: bool,
}

impl Resolver<'_> {
    /// Fills `targets`, and returns what the shard must create if it is missing.
    fn resolve(&self, publish: &mut Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        let Self { shared, principal, vhost, address, .. } = *self;
        if shared.stopping.load(Ordering::Acquire) && !principal.is_leaving {
            return Err(BrokerError::Stopping);
        }
        let bytes = publish.frame.as_bytes().len() as u64;
        let max = shared.limits.message_bytes_max as u64;
        if bytes > max {
            return Err(BrokerError::TooLarge { bytes, max });
        }
        let creation = match address {
            Address::Exchange | Address::Topic { create: false } => {
                self.resolve_exchange(publish, targets)?
            }
            Address::Topic { create: true } => self.resolve_topic(publish, targets)?,
            Address::Queue { .. } => self.resolve_queue(publish, targets)?,
            Address::Reply => self.resolve_reply(publish, targets)?,
            Address::Ephemeral => self.resolve_ephemeral(publish, targets)?,
        };
        if publish.delay_ms > 0 {
            // The message waits in the engine's outbound queue.
            targets.external.clear();
        }
        let has_no_queue = || targets.queues.is_empty() && targets.sessions.is_empty();
        let is_missing = match address {
            Address::Reply => has_no_queue(),
            _ if publish.mandatory => publish.needs_queue && targets.is_empty(),
            _ => publish.needs_queue && has_no_queue(),
        };
        if let Some(key) = publish.keys.first().filter(|key| is_missing && !key.starts_with(JOB_REPLY_PREFIX))
        {
            return Err(BrokerError::NotFound { kind: Kind::Queue, name: key.clone(), vhost: vhost.clone() });
        }
        Ok(creation)
    }

    /// Also serves the topics of sessions, which are keys of `amq.topic`.
    /// The default exchange needs no permission if every key is a topic that the user's scopes cover.
    fn resolve_exchange(&self, publish: &Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        let is_covered = |key: &Name| {
            self.principal.may(Action::UseTopicAsKey(Access::Write, AMQ_TOPIC, key), self.vhost)
                && self.topology.leads_to_topic(self.vhost, key, reply_address::is_reply(&publish.frame, key))
        };
        if !publish.exchange.is_empty() || publish.keys.is_empty() || !publish.keys.iter().all(is_covered) {
            self.check_exchange(publish)?;
        }
        self.route(publish, targets)?;
        Ok(Creation::Nothing)
    }

    fn resolve_topic(&self, publish: &Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        let key = &publish.keys[0];
        Name::topic(key)?;
        // The client of a session needs the same permission whether or not its publish creates the topic.
        let is_session = self.principal.has_client_id() && publish.exchange == AMQ_TOPIC;
        if !is_session || is_backlog(key) || self.check_exchange(publish).is_err() {
            self.check_names(Kind::Topic, AMQ_TOPIC, publish)?;
        }
        self.route(publish, targets)?;
        // A durable queue may share its name with a topic by chance, so the topic still retains the event.
        let is_reply =
            targets.has_reply_candidate && targets.queues.last().is_some_and(|id| id.0 & VOLATILE_BIT != 0);
        // Only reading the engine adds events to the local topic.
        let is_external = targets.external.iter().any(|target| target.topic == *key);
        Ok(if is_reply || is_external { Creation::Nothing } else { Creation::topic(self.principal) })
    }

    /// Needs the permissions of a stored event, and keeps only the targets that store nothing.
    fn resolve_ephemeral(
        &self,
        publish: &mut Publish,
        targets: &mut Targets,
    ) -> Result<Creation, BrokerError> {
        publish.keys.truncate(1);
        clear_storage_options(publish);
        Name::topic(&publish.keys[0])?;
        self.check_names(Kind::Topic, AMQ_TOPIC, publish)?;
        // Like a message from an engine, the event goes straight to the local subscribers.
        Self { from_engine: true, ..*self }.route(publish, targets)?;
        targets.queues.retain(|queue| queue.0 & VOLATILE_BIT != 0);
        targets.topics.clear();
        targets.external.clear();
        Ok(Creation::Nothing)
    }

    fn resolve_queue(&self, publish: &Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        let Self { topology, principal, vhost, .. } = *self;
        let key = &publish.keys[0];
        Name::declared(key)?;
        // Only the gateway creates an internal queue, with the properties that it needs.
        let is_missing = || topology.queue(vhost, key).is_none();
        if key == internal::DELAYED_QUEUE
            || (internal::is_internal(key) && !principal.is_internal() && is_missing())
        {
            return Err(BrokerError::Reserved { kind: Kind::Queue, name: key.clone() });
        }
        self.check_names(Kind::Queue, "", publish)?;
        self.route(publish, targets)?;
        let creates = self.address == Address::Queue { create: true } && targets.external.is_empty();
        Ok(if creates { Creation::Queue(principal.clone()) } else { Creation::Nothing })
    }

    /// A topic with a reply prefix stands for the caller's queue, so the message takes the default exchange.
    fn resolve_reply(&self, publish: &mut Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        self.principal.authorize(Action::Reply(&publish.keys[0]), self.vhost)?;
        publish.keys.truncate(1);
        publish.exchange = Name::default();
        self.route(publish, targets)?;
        Ok(Creation::Nothing)
    }

    /// Routes a relay's publish by its first key, and then restores the exchange and keys that follow that.
    /// Dead-lettering depends on them. A stream keeps the first key, because its subscribers are matched by it.
    #[cold]
    fn resolve_relayed(&self, publish: &mut Publish, targets: &mut Targets) -> Result<Creation, BrokerError> {
        let exchange = publish.keys.get(1).cloned();
        let keys: Keys = publish.keys.iter().skip(2).cloned().collect();
        publish.keys.truncate(1);
        let creation = self.resolve(publish, targets)?;
        let is_to_stream =
            targets.topics.len() == 1 && targets.queues.is_empty() && targets.sessions.is_empty();
        if let Some(exchange) = exchange
            && !keys.is_empty()
            && (is_to_stream || targets.only_queue().is_some())
            && targets.external.is_empty()
        {
            // A stream feeds its own subscribers. Those of the kept key must not receive the message.
            targets.watches.clear();
            publish.keys = keys;
            if exchange != internal::RELAY_AS_PUBLISHED {
                publish.exchange = exchange;
            }
        }
        Ok(creation)
    }

    /// Routes a publish whose address is authorized, and checks what it reaches from there.
    fn route(&self, publish: &Publish, targets: &mut Targets) -> Result<(), BrokerError> {
        let Self { shared, topology, principal, vhost, address, from_engine } = *self;
        let creates_queue = address == Address::Queue { create: true };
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
        let keys = if publish.exchange.is_empty() && (creates_queue || internal::is_relay(principal)) {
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
        self.check_targets(publish, targets)?;
        let forwarding = Forwarding { shared, topology, principal, vhost };
        if creates_queue && targets.is_empty() {
            forwarding.check_named(&publish.keys[0], &publish.keys)?;
        }
        if publish.exchange.is_empty() {
            // Routing skips private queues, so a direct publish by the gateway is the only way in.
            for key in publish.keys.iter().filter(|key| internal::is_private(key)) {
                principal.check(Access::Write, Kind::Queue, key, vhost)?;
                targets.queues.extend(topology.queue(vhost, key));
            }
            // The reply address of a session is a key of `amq.topic`, but many responders assume a queue.
            if let Some(key) = publish.keys.first().filter(|_| targets.is_empty() && !creates_queue)
                && reply_address::is_reply(&publish.frame, key)
                && principal.may(Action::SendToSessions(key), vhost)
            {
                topology.route_reply_to_sessions(vhost, key, targets);
            }
        } else if !from_engine
            && let Some(queue) = self.reply_queue(publish)
            && !targets.queues.contains(&queue)
            && !shared.route_links.lead_to(topology, vhost, &targets.queues, &publish.keys[0])
            && forwarding.check_queue(&publish.keys, Some(queue)).is_ok()
        {
            targets.queues.push(queue);
            targets.has_reply_candidate = matches!(address, Address::Topic { .. });
        }
        Ok(())
    }

    /// Checks every key as the name of a topic or queue. That permission also covers `exchange`, but no other.
    fn check_names(&self, kind: Kind, exchange: &str, publish: &Publish) -> Result<(), BrokerError> {
        publish.keys.iter().try_for_each(|key| self.principal.check(Access::Write, kind, key, self.vhost))?;
        if publish.exchange == exchange { Ok(()) } else { self.check_exchange(publish) }
    }

    fn check_exchange(&self, publish: &Publish) -> Result<(), BrokerError> {
        let Self { principal, vhost, address, .. } = *self;
        if publish.keys.is_empty() {
            return principal.check(Access::Write, Kind::Exchange, &publish.exchange, vhost);
        }
        let check = |key: &Name| {
            principal.authorize(Action::UseExchange(Access::Write, &publish.exchange, Some(key)), vhost)
        };
        publish.keys.iter().try_for_each(check).map_err(|error| match error {
            // The client of a session knows only topics.
            BrokerError::Forbidden { kind: Kind::Exchange, .. }
                if address == Address::Topic { create: false } =>
            {
                principal.forbidden(Access::Write, Kind::Topic, &publish.keys[0], vhost)
            }
            error => error,
        })
    }

    /// Checks the topics that a publish reaches, and the exchanges to which its targets forward it. It can reach
    /// topics without naming `amq.topic`: through the default exchange, a binding or an alternate exchange.
    fn check_targets(&self, publish: &Publish, targets: &Targets) -> Result<(), BrokerError> {
        let Self { shared, topology, principal, vhost, address, .. } = *self;
        let check_key = |key: &Name| principal.check_key(Access::Write, AMQ_TOPIC, Some(key), vhost);
        let is_external = !targets.external.is_empty();
        if publish.exchange.is_empty() && (is_external || !targets.topics.is_empty()) {
            let is_topic =
                |key: &&Name| topology.queue(vhost, key).is_none() && topology.topic(vhost, key).is_some();
            publish.keys.iter().filter(is_topic).try_for_each(|key| match address {
                // A permission on a queue's name does not always cover the topic of that name.
                Address::Queue { .. } => principal.check(Access::Write, Kind::Topic, key, vhost),
                _ => check_key(key),
            })?;
        } else if (is_external || targets.via_amq_topic) && publish.exchange != AMQ_TOPIC {
            publish.keys.iter().try_for_each(check_key)?;
        }
        let forwarding = Forwarding { shared, topology, principal, vhost };
        forwarding.check_targets(&publish.keys, targets)?;
        if !targets.delayed_exchanges.is_empty() {
            forwarding.check_delayed(&publish.keys, &targets.delayed_exchanges)?;
        }
        Ok(())
    }

    /// Returns the caller's queue if a publish to `amq.topic` is a reply whose key names that queue.
    fn reply_queue(&self, publish: &Publish) -> Option<QueueId> {
        let Self { topology, principal, vhost, address, .. } = *self;
        let key = publish.keys.first().filter(|_| publish.exchange == AMQ_TOPIC)?;
        // A client that publishes to `amq.topic` explicitly expects bindings to apply, so only a key with a reply
        // prefix bypasses them.
        let is_reply = reply_address::is_reply(&publish.frame, key)
            && (matches!(address, Address::Topic { .. }) || reply_address::has_reply_prefix(key));
        is_reply.then(|| topology.queue(vhost, key))?.filter(|_| principal.may(Action::Reply(key), vhost))
    }
}
