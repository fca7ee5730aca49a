//! Defines the subject and body of each broker event.

use framegate_frame::{Frame, names};

use super::Events;
use super::body::EventBody;
use crate::access::Principal;
use crate::record::SeqSet;
use crate::shard::bodies::BodyCache;
use crate::shard::context::Context;
use crate::shard::group::Groups;
use crate::shard::ids::{ConsumerKey, DETACHED};
use crate::shard::log::ShardLog;
use crate::shard::outbox::Outboxes;
use crate::state::QueueState;
use crate::topology::{Targets, TopologyEditor};
use crate::types::definition::{BindTarget, BindingSpec, ExchangeSpec};
use crate::types::error::BrokerError;
use crate::types::event::{AMQ_EVENT, EventKind, SettleDetails, SettleVerb};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::message::{Delivery, Envelope, Keys};
use crate::types::name::Name;
use crate::types::request::{Outcome, Publish};

/// Borrows what is needed to describe and route events. Each method is cheap if no binding can match.
pub(crate) struct Emitter<'a> {
    pub(crate) events: &'a mut Events,
    pub(crate) topology: &'a TopologyEditor,
    pub(crate) log: &'a ShardLog,
    pub(crate) bodies: &'a BodyCache,
    pub(crate) outboxes: &'a Outboxes,
    pub(crate) groups: &'a Groups,
    pub(crate) ctx: &'a Context,
}

impl<'a> Emitter<'a> {
    /// Emits an event. `fill` runs only if the event has a receiver.
    fn emit(
        &mut self,
        vhost: &Name,
        kind: EventKind,
        subject: &str,
        fill: impl FnOnce(&mut EventBody) -> &mut EventBody,
    ) {
        if let Some(targets) = self.route(vhost, kind) {
            let mut body = EventBody::new();
            fill(&mut body);
            self.events.push(vhost, kind, subject, body.finish(), targets, self.ctx);
        }
    }

    fn route(&self, vhost: &Name, kind: EventKind) -> Option<Targets> {
        if !self.topology.has_event_binding(kind) {
            return None;
        }
        let keys: Keys = smallvec::smallvec![Name::from_static(kind.name())];
        let mut targets = Targets::default();
        self.topology.current().route(vhost, AMQ_EVENT, &keys, &|_| {}, &mut targets).ok()?;
        // Subscribers receive events live. A topic retains them only for its consumer groups, such as a webhook's.
        targets.topics.retain(|topic| self.groups.has_topic(*topic));
        let has_receiver = !targets.queues.is_empty()
            || !targets.watches.is_empty()
            || !targets.sessions.is_empty()
            || !targets.topics.is_empty();
        has_receiver.then_some(targets)
    }

    fn emit_in_all_vhosts(&mut self, kind: EventKind, fill: impl Fn(&mut EventBody) -> &mut EventBody) {
        for vhost in &self.ctx.shared.served_vhosts.all() {
            self.emit(vhost, kind, "", &fill);
        }
    }

    /// Emits an event whose subject and first field are a message's id.
    fn emit_for_message(
        &mut self,
        vhost: &Name,
        kind: EventKind,
        frame: Option<&Frame>,
        fill: impl FnOnce(&mut EventBody) -> &mut EventBody,
    ) {
        if self.topology.has_event_binding(kind) {
            let id = frame.and_then(|frame| frame.attr(names::ID));
            self.emit(vhost, kind, id.unwrap_or(""), |body| fill(body.field("message", id)));
        }
    }

    /// Looks up a queue only if events of this kind are enabled.
    fn queue_for(&self, kind: EventKind, queue: QueueId) -> Option<&'a QueueState> {
        if self.topology.has_event_binding(kind) { self.log.queue(queue) } else { None }
    }

    pub(crate) fn broker_started(&mut self, listeners: &[(String, String)]) {
        self.emit_in_all_vhosts(EventKind::BrokerStarted, |body| body.object("listeners", listeners));
    }

    pub(crate) fn broker_stopped(&mut self) {
        self.emit_in_all_vhosts(EventKind::BrokerStopped, |body| body);
    }

    pub(crate) fn broker_error(&mut self, error: &BrokerError) {
        self.emit_in_all_vhosts(EventKind::BrokerError, |body| body.field("error", error.to_string()));
    }

    fn emit_for_connection(
        &mut self,
        id: ConnectionId,
        kind: EventKind,
        fill: impl FnOnce(&mut EventBody) -> &mut EventBody,
    ) {
        if self.topology.has_event_binding(kind)
            && id != DETACHED
            && let Some(peer) = self.outboxes.peer(id)
        {
            let login = self.outboxes.connection_reader(id);
            self.emit(&peer.vhost, kind, &id.to_string(), |body| {
                body.field("connection", id.0).field("label", &peer.label).field("user", &*peer.user);
                if let Some(client_id) = login.as_deref().and_then(Principal::client_id) {
                    body.field("client_id", client_id);
                }
                fill(body)
            });
        }
    }

    pub(crate) fn connection_opened(&mut self, id: ConnectionId) {
        self.emit_for_connection(id, EventKind::ConnectionOpen, |body| body);
    }

    pub(crate) fn connection_failed(&mut self, id: ConnectionId, error: &str) {
        self.emit_for_connection(id, EventKind::ConnectionError, |body| body.field("error", error));
    }

    pub(crate) fn connection_closed(&mut self, id: ConnectionId) {
        let reason = self.outboxes.close_reason(id).unwrap_or("the connection ended");
        self.emit_for_connection(id, EventKind::ConnectionClose, |body| body.field("reason", reason));
    }

    /// Emits `ConnectionClose` for a client that never got a connection id.
    pub(crate) fn login_failed(&mut self, vhost: &Name, label: &str, user: &str, reason: &str) {
        self.emit(vhost, EventKind::ConnectionClose, "", |body| {
            body.field("connection", None::<u64>)
                .field("label", label)
                .field("user", user)
                .field("reason", reason)
        });
    }

    /// Emits `ChannelOpen` or `ChannelClose`.
    pub(crate) fn channel(&mut self, kind: EventKind, id: ConnectionId, channel: u64) {
        self.emit_for_connection(id, kind, |body| body.field("channel", channel));
    }

    pub(crate) fn channel_flow(&mut self, id: ConnectionId, channel: u64, active: bool) {
        self.emit_for_connection(id, EventKind::ChannelFlow, |body| {
            body.field("channel", channel).field("active", active)
        });
    }

    pub(crate) fn exchange_created(&mut self, vhost: &Name, spec: &ExchangeSpec) {
        self.emit(vhost, EventKind::ExchangeCreated, &spec.name, |body| {
            body.field("exchange", &*spec.name)
                .field("type", spec.kind.as_str())
                .field("durable", spec.durable)
                .field("auto_delete", spec.auto_delete)
                .field("internal", spec.internal)
        });
    }

    pub(crate) fn exchange_deleted(&mut self, vhost: &Name, name: &str) {
        self.emit(vhost, EventKind::ExchangeDeleted, name, |body| body.field("exchange", name));
    }

    pub(crate) fn queue_created(&mut self, queue: QueueId) {
        let Some(QueueState { vhost, spec, .. }) = self.log.queue(queue) else { return };
        self.emit(vhost, EventKind::QueueCreated, &spec.name, |body| {
            body.field("queue", &*spec.name)
                .field("durable", spec.durable)
                .field("exclusive", spec.exclusive)
                .field("auto_delete", spec.auto_delete)
        });
    }

    pub(crate) fn queue_deleted(&mut self, vhost: &Name, name: &str, messages: u64) {
        self.emit(vhost, EventKind::QueueDeleted, name, |body| {
            body.field("queue", name).field("messages", messages)
        });
    }

    pub(crate) fn queue_purged(&mut self, vhost: &Name, name: &str, count: u64) {
        self.emit(vhost, EventKind::QueuePurged, name, |body| {
            body.field("queue", name).field("count", count)
        });
    }

    pub(crate) fn binding_created(&mut self, vhost: &Name, binding: &BindingSpec) {
        self.emit_for_binding(vhost, EventKind::BindingCreated, binding);
    }

    pub(crate) fn bindings_deleted(&mut self, vhost: &Name, bindings: &[BindingSpec]) {
        for binding in bindings {
            self.emit_for_binding(vhost, EventKind::BindingDeleted, binding);
        }
    }

    fn emit_for_binding(&mut self, vhost: &Name, kind: EventKind, binding: &BindingSpec) {
        let (field, target) = match &binding.target {
            BindTarget::Queue(name) => ("queue", name),
            BindTarget::Exchange(name) => ("to_exchange", name),
            BindTarget::Topic(name) => ("topic", name),
        };
        self.emit(vhost, kind, &binding.exchange, |body| {
            body.field("exchange", &*binding.exchange)
                .field(field, target.as_str())
                .field("routing_key", &*binding.key)
        });
    }

    /// Emits `ConsumerCreated` or `ConsumerCancelled`.
    pub(crate) fn consumer(&mut self, kind: EventKind, (connection, consumer): ConsumerKey, queue: QueueId) {
        let Some(QueueState { vhost, spec, .. }) = self.queue_for(kind, queue) else { return };
        self.emit(vhost, kind, &spec.name, |body| {
            body.field("queue", &*spec.name).field("connection", connection.0).field("consumer", consumer.0)
        });
    }

    pub(crate) fn message_published(&mut self, vhost: &Name, publish: &Publish) {
        self.emit_for_message(vhost, EventKind::MessagePublished, Some(&publish.frame), |body| {
            body.field("exchange", &*publish.exchange)
                .field("routing_key", publish.keys.first().map_or("", Name::as_str))
                .field("bytes", publish.frame.data().len())
        });
    }

    pub(crate) fn message_routed(&mut self, vhost: &Name, publish: &Publish, targets: &Targets) {
        let log = self.log;
        self.emit_for_message(vhost, EventKind::MessageRouted, Some(&publish.frame), |body| {
            let queues: Vec<&str> =
                targets.queues.iter().filter_map(|id| Some(&*log.queue(*id)?.spec.name)).collect();
            let topic = targets.topics.first().and_then(|id| log.logged().topic(*id));
            body.field("exchange", &*publish.exchange)
                .field("routing_key", publish.keys.first().map_or("", Name::as_str))
                .field("queues", queues)
                .field("topic", topic.map(|topic| &*topic.spec.name))
        });
    }

    pub(crate) fn message_returned(&mut self, vhost: &Name, publish: &Publish) {
        self.emit_for_message(vhost, EventKind::MessageReturned, Some(&publish.frame), |body| {
            body.field("exchange", &*publish.exchange)
                .field("routing_key", publish.keys.first().map_or("", Name::as_str))
                // The AMQP reply code for an unroutable message.
                .field("code", 312)
                .field("text", "NO_ROUTE")
        });
    }

    pub(crate) fn message_delivered(&mut self, connection: ConnectionId, delivery: &Delivery) {
        let kind = EventKind::MessageDelivered;
        let origin = &delivery.origin;
        if self.topology.has_event_binding(kind) && !is_event(&delivery.envelope) {
            self.emit_for_message(&origin.vhost, kind, Some(&delivery.frame), |body| {
                body.field("queue", &*origin.name)
                    .field("tag", origin.seq)
                    .field("connection", connection.0)
                    .field("consumer", delivery.consumer.0)
                    .field("redelivered", delivery.redelivered)
            });
        }
    }

    /// Emits one event for a settlement. The messages must still be in the queue.
    pub(crate) fn messages_settled(
        &mut self,
        (connection, consumer): ConsumerKey,
        queue: QueueId,
        seqs: &SeqSet,
        outcome: Outcome,
        details: Option<SettleDetails>,
    ) {
        let kind = match (details.map(|details| details.word), outcome) {
            (Some(SettleVerb::Ack), _) | (None, Outcome::Ack) => EventKind::MessageAcked,
            (Some(SettleVerb::Nack), _)
            | (None, Outcome::Requeue { .. } | Outcome::Release | Outcome::Undeliverable) => {
                EventKind::MessageNacked
            }
            (Some(SettleVerb::Reject), _) | (None, Outcome::Reject | Outcome::GiveUp(_)) => {
                EventKind::MessageRejected
            }
            (None, Outcome::Extend { .. }) => return,
        };
        let Some(state) = self.queue_for(kind, queue) else { return };
        let messages = seqs.iter().filter(|seq| !is_stored_event(state, *seq));
        let Some((last, count)) = messages.zip(1_u64..).last() else { return };
        self.emit(&state.vhost, kind, &state.spec.name, |body| {
            body.field("queue", &*state.spec.name)
                .field("tag", details.and_then(|details| details.tag).unwrap_or(last.0))
                .field("count", count)
                .field("connection", connection.0)
                .field("consumer", consumer.0);
            if let Some(channel) = details.and_then(|details| details.channel) {
                body.field("channel", channel);
            }
            body.field("multiple", details.map_or(count > 1, |details| details.multiple));
            if kind != EventKind::MessageAcked {
                body.field(
                    "requeue",
                    matches!(outcome, Outcome::Requeue { .. } | Outcome::Release | Outcome::Undeliverable),
                );
            }
            body
        });
    }

    /// Emits one event per expired message. The messages must still be in the queue.
    pub(crate) fn messages_expired(&mut self, queue: QueueId, seqs: &[Seq]) {
        let kind = EventKind::MessageExpired;
        let Some(state) = self.queue_for(kind, queue) else { return };
        for seq in seqs.iter().filter(|seq| !is_stored_event(state, **seq)) {
            self.emit_for_message(&state.vhost, kind, self.bodies.frame(queue, seq.0), |body| {
                body.field("queue", &*state.spec.name).field("tag", seq.0)
            });
        }
    }
}

/// Returns whether a message is a broker event, including one that was dead-lettered.
fn is_event(envelope: &Envelope) -> bool {
    envelope.exchange == AMQ_EVENT || envelope.deaths.iter().any(|death| death.exchange == AMQ_EVENT)
}

fn is_stored_event(state: &QueueState, seq: Seq) -> bool {
    state.envelope(seq).is_some_and(|envelope| is_event(&envelope))
}
