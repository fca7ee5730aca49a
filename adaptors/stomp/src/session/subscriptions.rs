//! Starts and ends subscriptions.
//!
//! One change is in progress at a time, and the session reads no further command until it has finished.

use std::collections::{BTreeMap, VecDeque};

use framegate_adaptor_api::broker::{
    AMQ_TOPIC, BrokerError, Consume, ConsumerId, Define, Effect, Name, Query, QueueSpec, Reply, Request,
    RequestId, Subscribe,
};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::{ConsumeOrDeclare, Outbound, ServerState};

use super::arguments::{Declarations, durable, has_queue_arguments, queue_spec};
use super::bound_queue::BoundQueue;
use super::receipts::Status;
use super::streams::StreamOptions;
use super::topic_access::TopicAccess;
use crate::REPLY_PREFIX;
use crate::codec::{Headers, Version, invalid};
use crate::destination::Destination;

const SUBSCRIPTIONS_MAX: usize = 1024;
const ID_BYTES_MAX: usize = 512;
const PREFETCH_MAX: u32 = 65_535;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AckMode {
    Auto,
    /// An acknowledgement covers the earlier messages of the subscription.
    Client,
    ClientIndividual,
}

#[derive(Clone)]
pub(super) enum Source {
    /// A topic feed, which needs no queue.
    Feed,
    /// A feed of a stream, which acknowledgements pace. `bound` names one that was bound for the subscription.
    Stream { bound: Option<Name> },
    /// A queue that exists independently of the subscription.
    Queue,
    /// A queue that was bound for the subscription.
    BoundQueue { name: Name, is_private: bool, auto_delete: bool },
    /// A private reply queue.
    TempQueue(Name),
}

pub(super) struct Subscription {
    pub(super) id: String,
    pub(super) ack: AckMode,
    pub(super) accept: Accept,
    pub(super) prefetch: u32,
    priority: i32,
    pub(super) source: Source,
    pub(super) stream: StreamOptions,
    /// Whether the source is a quorum queue, whose redeliveries carry their count.
    pub(super) is_quorum: bool,
    /// The other consumer of a durable subscription that has a queue under each of its two names.
    pub(super) sibling: Option<ConsumerId>,
}

/// The broker reply that a change is waiting for.
enum Step {
    /// The lookup of a durable subscription's earlier queue.
    FindEarlier(ConsumerId, Box<BoundQueue>),
    /// The lookup of the current queue, after the earlier one was found.
    FindCurrent(ConsumerId, Box<BoundQueue>, Source),
    Declare(ConsumerId, Box<BoundQueue>),
    /// A request for a queue. If there is none, the subscription reads the stream of that name.
    FindQueue(ConsumerId, Name, Option<Box<Define>>),
    /// The lookup of a queue's type. It precedes the consumer, whose first delivery depends on it.
    FindType(ConsumerId),
    OpenTempQueue(ConsumerId),
    Cancel {
        consumer: ConsumerId,
        loses_queue: bool,
    },
    Other,
}

enum Action {
    Request(Box<Request>, Step),
    ConsumeOrDeclare(Box<(Consume, QueueSpec)>),
    Feed(ConsumerId, Subscribe),
}

#[derive(Default)]
pub(super) struct Subscriptions {
    active: BTreeMap<ConsumerId, Subscription>,
    last_consumer: u32,
    change: Option<(RequestId, Step)>,
    /// What the change in progress does next.
    actions: VecDeque<Action>,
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
    ) -> Result<Status, String> {
        let id = subscription_id(headers, version)?;
        let text = headers.require("destination")?;
        // Ignoring it would deliver other messages than the client asks for.
        if headers.get("selector").is_some() {
            return Err(invalid("header", "selector", "selectors are not supported"));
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
        let subscription = Subscription {
            id: id.to_owned(),
            ack,
            accept,
            prefetch: prefetch.unwrap_or(PREFETCH_MAX),
            priority: headers.number("x-priority", i32::MIN..=i32::MAX)?.unwrap_or(0),
            source: Source::Queue,
            stream: StreamOptions::parse(headers)?,
            is_quorum: false,
            sibling: None,
        };
        let needs_stream = subscription.stream.needs_stream.clone();
        let refuse_stream_headers = || needs_stream.clone().map_or(Ok(()), Err);
        let consumer = self.allocate(id)?;
        let declarations = Declarations { state, vhost: &access.vhost };
        self.active.insert(consumer, subscription);
        let (exchange, key, is_topic) = match Destination::parse(text)? {
            Destination::Queue(queue) => {
                let define =
                    declarations.declare(queue_spec(queue.clone(), durable(headers)?, headers)?, headers)?;
                match (define.declared_topic(), define) {
                    (None, Define::Queue(spec)) => {
                        refuse_stream_headers()?;
                        self.set_quorum(consumer, spec.properties.is_quorum());
                        let consume = self.prepare_consumer(consumer, queue);
                        self.actions.push_back(Action::ConsumeOrDeclare(Box::new((consume, spec))));
                    }
                    (_, stream) => self.find_queue(consumer, queue, Some(Box::new(stream))),
                }
                return Ok(self.proceed(request, out));
            }
            Destination::ExistingQueue(queue) => {
                self.find_queue(consumer, queue, None);
                return Ok(self.proceed(request, out));
            }
            Destination::Topic(pattern) => (Name::from_static(AMQ_TOPIC), pattern, true),
            Destination::Exchange { exchange, key } => (exchange, key, false),
            Destination::ReplyQueue(_) => {
                return Err(invalid("destination", text, "it is only valid in SEND"));
            }
        };
        if let Err(error) = access.check_key(&exchange, &key) {
            out.report_refusal(&error);
            return Err(error.to_string());
        }
        let queue = Box::new(BoundQueue::new(exchange, key.clone(), id, headers, declarations)?);
        if queue.declarations.last().and_then(Define::declared_topic).is_none() {
            refuse_stream_headers()?;
        }
        let is_plain =
            is_topic && ack == AckMode::Auto && queue.name.is_empty() && !has_queue_arguments(headers);
        match queue.earlier_name.clone() {
            None if is_plain && !access.needs_binding(&key) => self.read_feed(consumer, key, Source::Feed),
            None => self.declare(consumer, queue),
            Some(name) => self.define(Define::QueuePassive(name), Step::FindEarlier(consumer, queue)),
        }
        Ok(self.proceed(request, out))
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
        let subscription = Subscription {
            id: id.to_owned(),
            ack: AckMode::Auto,
            accept: Accept::Default,
            prefetch: PREFETCH_MAX,
            priority: 0,
            source: Source::TempQueue(Name::default()),
            stream: StreamOptions::default(),
            is_quorum: false,
            sibling: None,
        };
        self.active.insert(consumer, subscription);
        self.change = Some((request, Step::OpenTempQueue(consumer)));
        Ok(())
    }

    /// Ends a subscription. It keeps receiving a queue's messages until the broker has replied.
    pub(super) fn unsubscribe(
        &mut self,
        request: RequestId,
        headers: &Headers,
        version: Version,
        out: &mut Outbound,
    ) -> Result<Status, String> {
        let id = subscription_id(headers, version)?;
        let deletes = durable(headers)? == Some(true);
        let consumers = self.iter().filter(|(_, subscription)| subscription.id == id);
        let consumers: Vec<_> = consumers.map(|(consumer, found)| (consumer, found.source.clone())).collect();
        if consumers.is_empty() {
            return Err(invalid("id", id, "unknown subscription"));
        }
        for (consumer, source) in consumers {
            let (deletion, is_private) = match source.clone() {
                Source::Stream { bound } => (bound.map(Define::DeleteTopic), false),
                Source::BoundQueue { name, auto_delete: false, .. } => {
                    (Some(Define::DeleteQueue { name, if_unused: false, if_empty: false }), false)
                }
                Source::BoundQueue { is_private, .. } => (None, is_private),
                _ => (None, false),
            };
            let deletion = deletion.filter(|_| deletes);
            if matches!(source, Source::Feed | Source::Stream { .. }) {
                out.unsubscribe.push(consumer);
                self.active.remove(&consumer);
            } else {
                let loses_queue = is_private || deletion.is_some();
                self.request(Request::Cancel(consumer), Step::Cancel { consumer, loses_queue });
            }
            if let Some(deletion) = deletion {
                self.define(deletion, Step::Other);
            }
        }
        Ok(self.proceed(request, out))
    }

    /// Returns the consumer that is being cancelled if its queue, and so its leases, end with it.
    pub(super) fn losing_queue(&self) -> Option<ConsumerId> {
        let Some((_, Step::Cancel { consumer, loses_queue: true })) = &self.change else { return None };
        Some(*consumer)
    }

    /// Removes the replies to the declarations of `/queue/` destinations.
    pub(super) fn filter(&mut self, effect: Effect) -> Option<Effect> {
        self.declarations.filter(effect)
    }

    /// Continues the change in progress after a reply, and returns its state.
    pub(super) fn advance(
        &mut self,
        result: Result<Reply, BrokerError>,
        declarations: Declarations<'_>,
        out: &mut Outbound,
    ) -> Status {
        let Some((request, step)) = self.change.take() else { return Status::Done };
        match (step, result) {
            (Step::FindEarlier(consumer, queue), Ok(Reply::Queue(found))) => {
                let earlier = Source::BoundQueue {
                    name: found.name,
                    is_private: false,
                    auto_delete: found.auto_delete,
                };
                self.define(
                    Define::QueuePassive(queue.name.clone()),
                    Step::FindCurrent(consumer, queue, earlier),
                );
            }
            (Step::FindEarlier(consumer, queue), _) => self.declare(consumer, queue),
            (Step::FindCurrent(consumer, queue, earlier), Ok(Reply::Queue(found))) => {
                let current = Source::BoundQueue {
                    name: found.name,
                    is_private: false,
                    auto_delete: found.auto_delete,
                };
                self.bind(consumer, &queue, current);
                self.drain(consumer, &queue, earlier);
            }
            (Step::FindCurrent(consumer, queue, earlier), _) => self.bind(consumer, &queue, earlier),
            (Step::Declare(consumer, queue), Ok(Reply::Queue(found))) => {
                let is_private = queue.name.is_empty();
                let auto_delete = found.auto_delete;
                self.bind(consumer, &queue, Source::BoundQueue { name: found.name, is_private, auto_delete });
            }
            (Step::Declare(consumer, queue), Ok(_)) => {
                self.define(Define::Bind(queue.binding(&queue.name)), Step::Other);
                self.read_feed(consumer, queue.name.clone(), Source::Stream { bound: Some(queue.name) });
            }
            (Step::Declare(consumer, queue), Err(BrokerError::Inequivalent { .. }))
                if !queue.declarations.is_empty() =>
            {
                self.declare(consumer, queue);
            }
            (Step::FindQueue(consumer, name, stream), Err(BrokerError::NotFound { .. }))
                if stream.is_some() || declarations.is_stream(&name) =>
            {
                if let Some(stream) = stream.filter(|_| !declarations.is_stream(&name)) {
                    self.define(*stream, Step::Other);
                }
                self.read_feed(consumer, name, Source::Stream { bound: None });
            }
            (Step::FindQueue(consumer, ..), Ok(_)) => {
                if let Some(error) = self.get(consumer).and_then(|found| found.stream.needs_stream.clone()) {
                    return Status::Failed(error);
                }
            }
            (Step::FindType(consumer), Ok(Reply::Queue(found))) => {
                self.set_quorum(consumer, found.properties.is_quorum());
            }
            (Step::OpenTempQueue(consumer), Ok(Reply::Queue(queue))) => {
                self.set_source(consumer, Source::TempQueue(queue.name));
            }
            (Step::Cancel { consumer, .. }, Ok(_)) => drop(self.active.remove(&consumer)),
            // If the lookup has failed, the consumer creates the queue or reports the error.
            (Step::FindType(_), _) | (_, Ok(_)) => {}
            (_, Err(error)) => return Status::Failed(error.to_string()),
        }
        self.proceed(request, out)
    }

    /// Starts the next action of a change, if there is one.
    fn proceed(&mut self, id: RequestId, out: &mut Outbound) -> Status {
        let step = match self.actions.pop_front() {
            None => return Status::Done,
            Some(Action::Request(request, step)) => {
                out.request(id, *request);
                step
            }
            Some(Action::ConsumeOrDeclare(parts)) => {
                let (consume, spec) = *parts;
                self.declarations.start(id, consume, spec, out);
                Step::Other
            }
            Some(Action::Feed(consumer, subscribe)) => {
                out.subscribe.push((consumer, subscribe));
                Step::Other
            }
        };
        self.change = Some((id, step));
        Status::Pending
    }

    fn request(&mut self, request: Request, step: Step) {
        self.actions.push_back(Action::Request(Box::new(request), step));
    }

    fn define(&mut self, define: Define, step: Step) {
        self.request(Request::Define(define), step);
    }

    /// Schedules the lookup of the queue's type, and returns the consumer to start after it.
    fn prepare_consumer(&mut self, consumer: ConsumerId, queue: Name) -> Consume {
        self.request(Request::Query(Query::Queue(queue.clone())), Step::FindType(consumer));
        let consume = Consume::new(consumer, queue);
        let Some(Subscription { ack, prefetch, priority, .. }) = self.get(consumer) else { return consume };
        Consume { auto_ack: *ack == AckMode::Auto, prefetch: Some(*prefetch), priority: *priority, ..consume }
    }

    /// Consumes a queue. With stream headers it only looks for one, which would be an error.
    fn find_queue(&mut self, consumer: ConsumerId, queue: Name, stream: Option<Box<Define>>) {
        let request = if self.get(consumer).is_some_and(|found| found.stream.needs_stream.is_some()) {
            Request::Define(Define::QueuePassive(queue.clone()))
        } else {
            Request::Consume(self.prepare_consumer(consumer, queue.clone()))
        };
        self.request(request, Step::FindQueue(consumer, queue, stream));
    }

    fn declare(&mut self, consumer: ConsumerId, mut queue: Box<BoundQueue>) {
        if let Some(define) = queue.declarations.pop() {
            self.define(define, Step::Declare(consumer, queue));
        }
    }

    fn bind(&mut self, consumer: ConsumerId, queue: &BoundQueue, source: Source) {
        let Source::BoundQueue { name, .. } = &source else { return };
        self.define(Define::Bind(queue.binding(name)), Step::Other);
        let consume = self.prepare_consumer(consumer, name.clone());
        self.request(Request::Consume(consume), Step::Other);
        self.set_source(consumer, source);
    }

    /// Gives a subscription a second consumer for the backlog of a queue, which then receives no new messages.
    fn drain(&mut self, consumer: ConsumerId, queue: &BoundQueue, source: Source) {
        let (Source::BoundQueue { name, .. }, Some(first)) = (source.clone(), self.active.get_mut(&consumer))
        else {
            return;
        };
        // `allocate` has left room for it.
        self.last_consumer += 1;
        let sibling = ConsumerId(self.last_consumer);
        first.sibling = Some(sibling);
        let id = first.id.clone();
        let stream = StreamOptions::default();
        let second = Subscription { id, source, stream, sibling: Some(consumer), ..*first };
        self.active.insert(sibling, second);
        self.define(Define::Unbind(queue.binding(&name)), Step::Other);
        let consume = self.prepare_consumer(sibling, name);
        self.request(Request::Consume(consume), Step::Other);
    }

    fn read_feed(&mut self, consumer: ConsumerId, pattern: Name, source: Source) {
        let Some(subscription) = self.active.get_mut(&consumer) else { return };
        subscription.source = source;
        let subscribe = Subscribe::new([pattern], subscription.stream.take_start());
        self.actions.push_back(Action::Feed(consumer, subscribe));
    }

    fn set_quorum(&mut self, consumer: ConsumerId, is_quorum: bool) {
        if let Some(subscription) = self.active.get_mut(&consumer) {
            subscription.is_quorum = is_quorum;
        }
    }

    fn set_source(&mut self, consumer: ConsumerId, source: Source) {
        if let Some(subscription) = self.active.get_mut(&consumer) {
            subscription.source = source;
        }
    }

    fn allocate(&mut self, id: &str) -> Result<ConsumerId, String> {
        if id.len() > ID_BYTES_MAX || id.contains(char::is_control) {
            return Err(invalid("id", id, format_args!("expected at most {ID_BYTES_MAX} printable bytes")));
        }
        if self.find(id).is_some() {
            return Err(invalid("id", id, "another subscription has this id"));
        }
        if self.active.len() >= SUBSCRIPTIONS_MAX || self.last_consumer >= u32::MAX - 1 {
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
