//! Starts and ends subscriptions.
//!
//! One change is in progress at a time, and the session reads no further command until it has finished.

use std::collections::BTreeMap;

use framegate_adaptor_api::broker::feed::From as Start;
use framegate_adaptor_api::broker::{
    AMQ_TOPIC, BindTarget, BindingSpec, Consume, ConsumerId, Define, Effect, Name, QueueSpec, Reply, Request,
    RequestId, Subscribe,
};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{ConsumeOrDeclare, Outbound, ServerState};

use super::arguments::{has_queue_arguments, with_arguments};
use super::topic_access::TopicAccess;
use crate::REPLY_PREFIX;
use crate::codec::{Headers, Version, invalid};
use crate::destination::Destination;

const SUBSCRIPTIONS_MAX: usize = 1024;
const ID_BYTES_MAX: usize = 512;
const PREFETCH_MAX: u32 = 65_535;
/// RabbitMQ's prefix, which existing permission patterns expect.
pub(super) const QUEUE_PREFIX: &str = "stomp-subscription-";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AckMode {
    Auto,
    /// An acknowledgement covers the earlier messages of the subscription.
    Client,
    ClientIndividual,
}

pub(super) enum Source {
    /// A topic feed, which needs no queue.
    Feed,
    /// A queue that exists independently of the subscription.
    Queue,
    /// A queue that was declared and bound for the subscription.
    BoundQueue { name: Name, is_private: bool, auto_delete: bool },
    /// A private reply queue.
    TempQueue(Name),
}

pub(super) struct Subscription {
    pub(super) id: String,
    pub(super) ack: AckMode,
    pub(super) accept: Accept,
    pub(super) source: Source,
}

/// The broker reply that a change is waiting for.
enum Step {
    Declare { exchange: Name, key: Name, consume: Consume },
    Bind(Consume),
    OpenTempQueue(ConsumerId),
    Cancel { consumer: ConsumerId, delete: Option<Name> },
    Last,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    active: BTreeMap<ConsumerId, Subscription>,
    last_consumer: u32,
    change: Option<(RequestId, Step)>,
    declarations: ConsumeOrDeclare,
}

impl Subscriptions {
    pub(super) fn get(&self, consumer: ConsumerId) -> Option<&Subscription> {
        self.active.get(&consumer)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ConsumerId, &Subscription)> {
        self.active.iter().map(|(consumer, subscription)| (*consumer, subscription))
    }

    pub(super) fn find(&self, id: &str) -> Option<(ConsumerId, &Subscription)> {
        self.iter().find(|(_, subscription)| subscription.id == id)
    }

    /// Returns the request id of the change in progress.
    pub(super) fn changing(&self) -> Option<RequestId> {
        self.change.as_ref().map(|(id, _)| *id)
    }

    pub(super) fn subscribe(
        &mut self,
        request: RequestId,
        headers: &Headers,
        version: Version,
        access: &TopicAccess,
        state: &ServerState,
        out: &mut Outbound,
    ) -> Result<(), String> {
        let (id, text) = (subscription_id(headers, version)?, headers.require("destination")?);
        // Ignoring these would deliver other messages than the client asks for.
        let is_unsupported = |name: &str| {
            matches!(name, "selector" | "x-stream-offset" | "x-stream-filter" | "x-stream-match-unfiltered")
        };
        if let Some((name, _)) = headers.iter().find(|(name, _)| is_unsupported(name)) {
            return Err(invalid("header", name, "selectors and streams are not supported"));
        }
        let ack = match headers.get("ack") {
            None | Some("auto") => AckMode::Auto,
            Some("client") => AckMode::Client,
            Some("client-individual") => AckMode::ClientIndividual,
            Some(other) => return Err(invalid("ack", other, "expected auto, client or client-individual")),
        };
        let accept = match headers.get("accept") {
            Some(text) => text.parse::<Accept>().map_err(|error| error.to_string())?,
            None => Accept::Default,
        };
        let prefetch = headers.number("prefetch-count", 0..=PREFETCH_MAX)?.filter(|count| *count > 0);
        let consumer = self.allocate(id)?;
        let consume = |queue| Consume {
            auto_ack: ack == AckMode::Auto,
            prefetch: Some(prefetch.unwrap_or(PREFETCH_MAX)),
            ..Consume::new(consumer, queue)
        };
        let mut bind = |exchange, key, spec: QueueSpec| {
            let source = Source::BoundQueue {
                name: spec.name.clone(),
                is_private: spec.name.is_empty(),
                auto_delete: spec.auto_delete,
            };
            out.request(request, Request::Define(Define::Queue(spec)));
            (source, Step::Declare { exchange, key, consume: consume(Name::default()) })
        };
        let bound_spec = || with_arguments(bound_queue_spec(headers, id, text)?, headers, state);
        let (source, step) = match Destination::parse(text)? {
            Destination::Queue(queue) => {
                let spec = QueueSpec { name: queue.clone(), ..queue_spec(headers, true)? };
                let spec = with_arguments(spec, headers, state)?;
                self.declarations.start(request, consume(queue), spec, out);
                (Source::Queue, Step::Last)
            }
            Destination::ExistingQueue(queue) => {
                out.request(request, Request::Consume(consume(queue)));
                (Source::Queue, Step::Last)
            }
            Destination::Topic(pattern) => match bound_spec()? {
                spec if ack == AckMode::Auto
                    && spec.name.is_empty()
                    && !has_queue_arguments(headers)
                    && !access.needs_binding(&pattern) =>
                {
                    out.subscribe.push((consumer, Subscribe::new([pattern], Start::Latest)));
                    (Source::Feed, Step::Last)
                }
                spec => bind(Name::from_static(AMQ_TOPIC), pattern, spec),
            },
            Destination::Exchange { exchange, key } => bind(exchange, key, bound_spec()?),
            Destination::ReplyQueue(_) => {
                return Err(invalid("destination", text, "it is only valid in SEND"));
            }
        };
        self.active.insert(consumer, Subscription { id: id.to_owned(), ack, accept, source });
        self.change = Some((request, step));
        Ok(())
    }

    /// Creates the queue behind a `/temp-queue/` name, which is also the id of its subscription.
    pub(super) fn open_temp_queue(
        &mut self,
        request: RequestId,
        id: &str,
        out: &mut Outbound,
    ) -> Result<(), String> {
        let consumer = self.allocate(id)?;
        out.request(request, Request::Mailbox { consumer, prefix: REPLY_PREFIX });
        let (id, source) = (id.to_owned(), Source::TempQueue(Name::default()));
        self.active
            .insert(consumer, Subscription { id, ack: AckMode::Auto, accept: Accept::Default, source });
        self.change = Some((request, Step::OpenTempQueue(consumer)));
        Ok(())
    }

    /// Ends a subscription. It keeps receiving messages until the broker has replied.
    pub(super) fn unsubscribe(
        &mut self,
        request: RequestId,
        headers: &Headers,
        version: Version,
        out: &mut Outbound,
    ) -> Result<(), String> {
        let id = subscription_id(headers, version)?;
        let (consumer, subscription) =
            self.find(id).ok_or_else(|| invalid("id", id, "unknown subscription"))?;
        let delete = match &subscription.source {
            Source::Feed => {
                out.unsubscribe.push(consumer);
                self.active.remove(&consumer);
                return Ok(());
            }
            Source::BoundQueue { name, auto_delete: false, .. } if durable(headers)? == Some(true) => {
                Some(name.clone())
            }
            _ => None,
        };
        out.request(request, Request::Cancel(consumer));
        self.change = Some((request, Step::Cancel { consumer, delete }));
        Ok(())
    }

    /// Returns the consumer that is being cancelled if its queue, and so its leases, end with it.
    pub(super) fn losing_queue(&self) -> Option<ConsumerId> {
        let Some((_, Step::Cancel { consumer, delete })) = &self.change else { return None };
        let is_private = matches!(self.get(*consumer)?.source, Source::BoundQueue { is_private: true, .. });
        (is_private || delete.is_some()).then_some(*consumer)
    }

    /// Removes the replies to the declarations of `/queue/` destinations.
    pub(super) fn filter(&mut self, effect: Effect) -> Option<Effect> {
        self.declarations.filter(effect)
    }

    /// Continues the change in progress after a successful reply. Returns whether it has finished.
    pub(super) fn advance(&mut self, reply: Reply, out: &mut Outbound) -> bool {
        let Some((request, step)) = self.change.take() else { return true };
        let (next, step) = match (step, reply) {
            (Step::Declare { exchange, key, consume }, Reply::Queue(queue)) => {
                self.set_queue_name(consume.consumer, &queue.name);
                let target = BindTarget::Queue(queue.name.clone());
                let binding = BindingSpec { exchange, target, key, arguments: Vec::new() };
                (Request::Define(Define::Bind(binding)), Step::Bind(Consume { queue: queue.name, ..consume }))
            }
            (Step::Bind(consume), _) => (Request::Consume(consume), Step::Last),
            (Step::OpenTempQueue(consumer), Reply::Queue(queue)) => {
                self.set_queue_name(consumer, &queue.name);
                return true;
            }
            (Step::Cancel { consumer, delete }, _) => {
                self.active.remove(&consumer);
                let Some(name) = delete else { return true };
                (Request::Define(Define::DeleteQueue { name, if_unused: false, if_empty: false }), Step::Last)
            }
            _ => return true,
        };
        out.request(request, next);
        self.change = Some((request, step));
        false
    }

    fn set_queue_name(&mut self, consumer: ConsumerId, queue: &Name) {
        if let Some(Source::BoundQueue { name, .. } | Source::TempQueue(name)) =
            self.active.get_mut(&consumer).map(|subscription| &mut subscription.source)
        {
            name.clone_from(queue);
        }
    }

    fn allocate(&mut self, id: &str) -> Result<ConsumerId, String> {
        if id.len() > ID_BYTES_MAX || id.contains(char::is_control) {
            return Err(invalid("id", id, format_args!("expected at most {ID_BYTES_MAX} printable bytes")));
        }
        if self.find(id).is_some() {
            return Err(invalid("id", id, "another subscription has this id"));
        }
        if self.active.len() == SUBSCRIPTIONS_MAX || self.last_consumer == u32::MAX {
            return Err(format!("too many subscriptions: maximum is {SUBSCRIPTIONS_MAX}"));
        }
        self.last_consumer += 1;
        Ok(ConsumerId(self.last_consumer))
    }
}

/// In STOMP 1.0, the destination identifies a subscription that has no id.
fn subscription_id(headers: &Headers, version: Version) -> Result<&str, String> {
    headers.require(if version == Version::V1_0 && headers.get("id").is_none() {
        "destination"
    } else {
        "id"
    })
}

fn durable(headers: &Headers) -> Result<Option<bool>, String> {
    Ok(headers.flag("durable")?.or(headers.flag("persistent")?))
}

fn queue_spec(headers: &Headers, is_durable_by_default: bool) -> Result<QueueSpec, String> {
    let durable = durable(headers)?.unwrap_or(is_durable_by_default);
    Ok(QueueSpec {
        durable,
        auto_delete: headers.flag("auto-delete")?.unwrap_or(!durable && !is_durable_by_default),
        exclusive: headers.flag("exclusive")?.unwrap_or(false),
        ..QueueSpec::default()
    })
}

/// Describes the queue of a `/topic/` or `/exchange/` subscription. An unnamed one is private.
fn bound_queue_spec(headers: &Headers, id: &str, destination: &str) -> Result<QueueSpec, String> {
    let spec = queue_spec(headers, false)?;
    let name = match headers.get("x-queue-name") {
        Some(name) => name.to_owned(),
        None if spec.durable || !spec.auto_delete => format!("{QUEUE_PREFIX}{id}{destination}"),
        None => return Ok(QueueSpec { prefix: QUEUE_PREFIX, exclusive: true, ..spec }),
    };
    Ok(QueueSpec { name: Name::declared(&name).map_err(|error| error.to_string())?, ..spec })
}
