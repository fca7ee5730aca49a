//! Resolves the address of a new link, and answers its `attach`.
//!
//! A name may be that of a queue or of a stream, so the link looks for one and then for the other.

use framegate_adaptor_api::session::{Held, Outbound};
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Define, Kind, Name, Publish, Query, QueueInfo, QueueSpec, Reply,
    Request, Subscribe, feed,
};
use framegate_frame::{Frame, FrameKind, Limits};

use super::consumer::{Consumer, Source};
use super::filters::Filters;
use super::publisher::{Publisher, Target};
use super::{Link, Role};
use crate::arguments::{ArgumentReader, GENERATED_PREFIX, consumer_timeout, declare_queue, warn_once};
use crate::codec::{MethodId, Table};
use crate::limits::AMQP10_LINK_NAME_BYTES_MAX;
use crate::session::REPLY_PREFIX;
use crate::v1::address::{self, Address};
use crate::v1::codec::{Attach, Terminus, Writer, descriptor, put_frame};
use crate::v1::context::{Awaited, Context, LinkId};
use crate::v1::error::{self, Error};
use crate::v1::transfers::Transfers;

/// The capability of a source for direct reply-to.
const VOLATILE_QUEUE: &str = "rabbitmq:volatile-queue";
/// The capabilities with which JMS names the type of a destination.
const JMS_QUEUE: &str = "queue";
const JMS_TOPIC: &str = "topic";
const JMS_TEMPORARY_TOPIC: &str = "temporary-topic";
/// The value of `snd-settle-mode` for a sender that settles every delivery itself.
const SETTLED: u8 = 1;
/// The value of `rcv-settle-mode` for a receiver that settles after the sender.
const SECOND: u8 = 1;

/// What a link does next.
pub(in crate::v1) enum Step {
    Await(Awaited),
    Attached(Box<Link>),
}

impl From<Request> for Step {
    fn from(request: Request) -> Self {
        Self::Await(request.into())
    }
}

/// The request whose reply a link waits for.
enum Stage {
    Start,
    FindExchange { key: Name },
    FindQueue { may_declare: bool },
    FindStream { may_declare: bool },
    Declare,
    Mailbox(ConsumerId),
    Consume(ConsumerId, Source),
}

/// A link that is not attached yet.
pub(in crate::v1) struct Attaching {
    id: LinkId,
    /// The client's `attach`.
    encoded: Box<[u8]>,
    stage: Stage,
    /// The name of the queue or exchange.
    name: Name,
    is_generated: bool,
    held: Held,
}

impl Attaching {
    pub(in crate::v1) fn new(id: LinkId, encoded: &[u8]) -> Self {
        Self {
            id,
            encoded: encoded.into(),
            stage: Stage::Start,
            name: Name::default(),
            is_generated: false,
            held: Held::default(),
        }
    }

    /// Takes the next step with the result of the last one. An error refuses the link.
    pub(in crate::v1) fn advance(
        &mut self,
        result: Result<Reply, BrokerError>,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<Step, Error> {
        let encoded = self.encoded.clone();
        let attach = Attach::read(&encoded)?;
        let terminus = attach.terminus()?;
        let end = match (std::mem::replace(&mut self.stage, Stage::Start), result) {
            (Stage::Start, _) => match self.start(&attach, &terminus, context, out)? {
                Begun::Resolved(end) => end,
                Begun::Needs(request) => return Ok((*request).into()),
            },
            (Stage::FindExchange { .. }, Ok(Reply::Exchange(exchange))) if exchange.internal => {
                let text = format!(
                    "cannot publish to internal exchange '{}' in vhost '{}'",
                    self.name, context.vhost
                );
                return Err(Error::new(error::UNAUTHORIZED_ACCESS, text));
            }
            (Stage::FindExchange { key }, Ok(_)) => {
                End::Target(Target::Exchange { name: self.name.clone(), key })
            }
            (Stage::FindQueue { may_declare }, Err(BrokerError::NotFound { .. })) => {
                self.stage = Stage::FindStream { may_declare };
                return Ok(Request::Query(Query::Topic(self.name.clone())).into());
            }
            (
                Stage::FindStream { may_declare: true },
                Err(BrokerError::NotFound { .. } | BrokerError::Forbidden { .. }),
            ) => {
                return Ok(self.declare(&terminus, context)?.into());
            }
            // A publisher may use another connection's exclusive queue, such as for a reply.
            (Stage::FindQueue { .. }, Ok(_) | Err(BrokerError::Locked { .. }))
            | (Stage::FindStream { .. }, Ok(_))
                if !attach.is_receiver =>
            {
                End::Target(Target::Queue(self.name.clone()))
            }
            (Stage::FindQueue { .. } | Stage::FindStream { .. } | Stage::Declare, Ok(reply)) => {
                if let Reply::Queue(queue) = &reply {
                    self.name = queue.name.clone();
                    self.is_generated = terminus.is_dynamic;
                }
                match reply {
                    _ if !attach.is_receiver => End::Target(Target::Queue(self.name.clone())),
                    Reply::Queue(queue) => return Ok(self.consume(&attach, &queue, context).into()),
                    _ => return self.subscribe(&terminus, context, out),
                }
            }
            (Stage::Mailbox(consumer), Ok(Reply::Queue(queue))) => {
                self.name = queue.name;
                End::Source(consumer, Source::Mailbox)
            }
            (Stage::Consume(consumer, source), Ok(_)) => End::Source(consumer, source),
            // A user who may not see a topic of this name learns only that no queue has it.
            (Stage::FindStream { .. }, Err(BrokerError::Forbidden { .. })) if !attach.is_receiver => {
                return Err(self.missing(Kind::Queue, context, out));
            }
            (Stage::FindStream { .. }, Err(BrokerError::NotFound { .. })) => {
                let kind =
                    if terminus.capabilities.value.includes(JMS_TOPIC) { Kind::Topic } else { Kind::Queue };
                return Err(self.missing(kind, context, out));
            }
            (Stage::FindExchange { .. }, Err(BrokerError::NotFound { .. })) => {
                return Err(self.missing(Kind::Exchange, context, out));
            }
            (_, Err(error)) => return Err(context.error(error)),
            (_, Ok(_)) => return Err(Error::new(error::INTERNAL_ERROR, "unexpected broker reply")),
        };
        Ok(Step::Attached(Box::new(self.accept(&attach, &terminus, end, transfers, context, out))))
    }

    /// Returns the error for an address that names nothing, and lists it as a problem.
    fn missing(&self, kind: Kind, context: &Context, out: &Outbound) -> Error {
        let error = BrokerError::NotFound { kind, name: self.name.clone(), vhost: context.vhost.clone() };
        let none = Name::default();
        match kind {
            Kind::Exchange => out.report_refusal_at(&error, &self.name, &none),
            _ => out.report_refusal_at(&error, &none, &self.name),
        }
        context.error(error)
    }

    /// Validates the link. Returns its end if that needs no broker, and otherwise the first request.
    fn start(
        &mut self,
        attach: &Attach<'_>,
        terminus: &Terminus<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<Begun, Error> {
        // The mode has no effect on a settled link, where RabbitMQ's Go client asks for it.
        if attach.receiver_settle_mode == Some(SECOND) && attach.sender_settle_mode != Some(SETTLED) {
            return Err(Error::not_implemented("the receiver settle mode second"));
        }
        // A browser must not take the messages that it only wants to see.
        if terminus.distribution_mode == Some("copy") {
            return Err(Error::not_implemented("the distribution mode copy, which queue browsers use"));
        }
        let is_topic = terminus.capabilities.value.includes(JMS_TOPIC);
        if (is_topic && terminus.durability > 0) || terminus.capabilities.value.includes(JMS_TEMPORARY_TOPIC)
        {
            return Err(Error::not_implemented(
                "durable subscriptions and temporary topics; bind a queue instead",
            ));
        }
        Filters::read(terminus.filters.value)?;
        out.hold(&mut self.held, size_of::<Link>() + attach.name.len())
            .map_err(|error| context.error(error))?;
        if terminus.is_dynamic {
            return self.generate(attach, terminus, context).map(|request| Begun::Needs(request.into()));
        }
        let address = match terminus.address {
            Some(address) => Address::parse(address)?,
            None if attach.is_receiver => {
                return Err(Error::new(error::INVALID_FIELD, "the source has no address"));
            }
            None => return Ok(Begun::Resolved(End::Target(Target::Anonymous))),
        };
        let may_declare = matches!(address, Address::PlainName(_));
        Ok(match address {
            Address::Management if attach.is_receiver => {
                Begun::Resolved(End::Source(context.next_consumer(), Source::Management))
            }
            Address::Management => Begun::Resolved(End::Target(Target::Management)),
            Address::Exchange { .. } if attach.is_receiver => {
                return Err(Error::new(
                    error::INVALID_FIELD,
                    "a source must be a queue; bind one to the exchange",
                ));
            }
            Address::Exchange { name, key } => {
                check_permission(&name, &key, context, out)?;
                self.name = name.clone();
                self.stage = Stage::FindExchange { key };
                Begun::Needs(Request::Define(Define::ExchangePassive(name)).into())
            }
            Address::Queue(name) | Address::PlainName(name) => {
                if !attach.is_receiver {
                    check_permission(&Name::default(), &name, context, out)?;
                }
                self.name = name.clone();
                // A queue in place of a topic would give each message to only one of the subscribers.
                if is_topic {
                    self.stage = Stage::FindStream { may_declare: false };
                    return Ok(Begun::Needs(Request::Query(Query::Topic(name)).into()));
                }
                self.stage = Stage::FindQueue { may_declare };
                Begun::Needs(Request::Define(Define::QueuePassive(name)).into())
            }
        })
    }

    /// Creates the queue of a dynamic link.
    fn generate(
        &mut self,
        attach: &Attach<'_>,
        terminus: &Terminus<'_>,
        context: &mut Context,
    ) -> Result<Request, Error> {
        if !terminus.capabilities.value.includes(VOLATILE_QUEUE) {
            self.stage = Stage::Declare;
            let spec = QueueSpec { prefix: GENERATED_PREFIX, exclusive: true, ..QueueSpec::default() };
            return Ok(Request::Define(Define::Queue(spec)));
        }
        if !attach.is_receiver || attach.sender_settle_mode != Some(SETTLED) {
            let text = format!("{VOLATILE_QUEUE} needs a receiver with the sender settle mode settled");
            return Err(Error::new(error::INVALID_FIELD, text));
        }
        let consumer = context.next_consumer();
        self.stage = Stage::Mailbox(consumer);
        Ok(Request::Mailbox { consumer, prefix: REPLY_PREFIX })
    }

    /// Declares the missing queue of a plain name.
    fn declare(&mut self, terminus: &Terminus<'_>, context: &Context) -> Result<Request, Error> {
        let reader = ArgumentReader { queue: &self.name, vhost: &context.vhost, method: MethodId::NONE };
        // JMS messages are persistent by default, but its links never ask for durability.
        let durable = terminus.durability > 0 || terminus.capabilities.value.includes(JMS_QUEUE);
        let spec = QueueSpec { name: self.name.clone(), durable, ..QueueSpec::default() };
        let default_type = context.state().default_queue_type(&context.vhost);
        let define =
            declare_queue(reader, spec, default_type, &Table::default(), &mut warn_once(context.state()))?;
        self.stage = Stage::Declare;
        Ok(Request::Define(define))
    }

    fn consume(&mut self, attach: &Attach<'_>, queue: &QueueInfo, context: &mut Context) -> Request {
        let consumer = context.next_consumer();
        let source = Source::Queue {
            is_quorum: queue.properties.is_quorum(),
            is_single_active: queue.properties.single_active,
            ack_timeout: consumer_timeout(&queue.properties).unwrap_or(context.ack_timeout),
        };
        self.stage = Stage::Consume(consumer, source);
        let priority = attach.properties.get("rabbitmq:priority").integer().unwrap_or(0);
        Request::Consume(Consume {
            prefetch: Some(0),
            priority: priority.clamp(i32::MIN.into(), i32::MAX.into()) as i32,
            ..Consume::new(consumer, queue.name.clone())
        })
    }

    fn subscribe(
        &mut self,
        terminus: &Terminus<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<Step, Error> {
        let Filters { from, values } = Filters::read(terminus.filters.value)?;
        let consumer = context.next_consumer();
        let subscribe =
            Subscribe { patterns: vec![self.name.clone()], from: from.unwrap_or(feed::From::Latest) };
        out.subscribe.push((consumer, subscribe));
        self.stage = Stage::Consume(consumer, Source::Stream { filter: values, is_paused: false });
        Ok(Step::Await(Awaited::Subscription))
    }

    /// Writes the server's `attach`, and returns the link.
    fn accept(
        &mut self,
        attach: &Attach<'_>,
        terminus: &Terminus<'_>,
        end: End,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Link {
        let generated = terminus.is_dynamic.then(|| address::of_queue(&self.name));
        let is_stream = matches!(end, End::Source(_, Source::Stream { .. }));
        let is_paired = matches!(end, End::Target(Target::Management) | End::Source(_, Source::Management));
        let put_terminus = |fields: &mut Writer<'_>| {
            let code = if attach.is_receiver { descriptor::SOURCE } else { descriptor::TARGET };
            fields.described(code).list(|fields| {
                fields
                    .optional(generated.as_deref().or(terminus.address), Writer::string)
                    .uint(terminus.durability);
                fields.null().null().bool(terminus.is_dynamic).null();
                if attach.is_receiver {
                    // The reply lists only the filters that apply.
                    fields.null().optional(Some(terminus.filters).filter(|_| is_stream), Writer::copy);
                    fields.described(descriptor::RELEASED).list(|_| {});
                    fields.symbols([
                        "amqp:accepted:list",
                        "amqp:rejected:list",
                        "amqp:released:list",
                        "amqp:modified:list",
                    ]);
                }
                fields.copy(terminus.capabilities);
            });
        };
        put_attach(self.id, attach, out, put_terminus, |fields| {
            fields
                .optional((!attach.is_receiver).then_some(context.message_bytes_max() as u64), Writer::ulong);
            if is_paired {
                fields.null().null().map(|properties| {
                    properties.symbol("paired").bool(true);
                });
            }
        });
        let attached_after = context.mark();
        let role = match end {
            End::Target(target) => {
                Role::Publisher(Publisher::start(self.id, target, attach.delivery_count, transfers, out))
            }
            End::Source(consumer, source) => {
                let is_settled = attach.sender_settle_mode == Some(SETTLED);
                let queue = self.name.clone();
                let consumer =
                    Consumer::new(self.id, consumer, queue, source, is_settled, attach.message_bytes_max);
                consumer.register(context);
                Role::Consumer(consumer)
            }
        };
        Link {
            name: attach.name.into(),
            attached_after,
            role,
            temporary_queue: self.is_generated.then(|| self.name.clone()),
            _held: std::mem::take(&mut self.held),
        }
    }

    /// Writes an `attach` without the server's terminus, which tells the client to expect an error.
    pub(in crate::v1) fn refuse(&self, context: &mut Context, out: &mut Outbound) {
        if self.is_generated {
            let delete = Define::DeleteQueue { name: self.name.clone(), if_unused: false, if_empty: false };
            context.request(self.id, Request::Define(delete), out);
        }
        if let Ok(attach) = Attach::read(&self.encoded) {
            put_attach(self.id, &attach, out, |fields| _ = fields.null(), |_| {});
        }
    }

    /// Checks what must hold before the server can answer an `attach` at all.
    pub(in crate::v1) fn check(attach: &Attach<'_>) -> Result<(), Error> {
        if attach.name.len() > AMQP10_LINK_NAME_BYTES_MAX {
            let text = format!("a link's name is longer than {AMQP10_LINK_NAME_BYTES_MAX} bytes");
            return Err(Error::new(error::INVALID_FIELD, text));
        }
        Ok(())
    }
}

enum Begun {
    Resolved(End),
    Needs(Box<Request>),
}

/// The server's end of a link.
enum End {
    Target(Target),
    Source(ConsumerId, Source),
}

/// Writes an `attach`. `put_rest` continues at `max-message-size`.
fn put_attach(
    id: LinkId,
    attach: &Attach<'_>,
    out: &mut Outbound,
    put_terminus: impl FnOnce(&mut Writer<'_>),
    put_rest: impl FnOnce(&mut Writer<'_>),
) {
    put_frame(out.buffer(), id.channel.into(), descriptor::ATTACH, |fields| {
        fields.string(attach.name).uint(id.handle.into()).bool(!attach.is_receiver);
        fields
            .optional(attach.sender_settle_mode, Writer::ubyte)
            .optional(attach.receiver_settle_mode, Writer::ubyte);
        if attach.is_receiver {
            put_terminus(fields);
            fields.copy(attach.target);
        } else {
            put_terminus(fields.copy(attach.source));
        }
        fields.null().null().optional(attach.is_receiver.then_some(0), Writer::uint);
        put_rest(fields);
    });
}

/// Refuses a publisher at once if every message would be forbidden. Each publish is authorized again.
fn check_permission(exchange: &Name, key: &Name, context: &Context, out: &Outbound) -> Result<(), Error> {
    let Ok(empty) = Frame::build(FrameKind::Event, [], &[], &Limits::GATEWAY) else { return Ok(()) };
    let publish = Publish::new(exchange.clone(), key.clone(), empty);
    out.hold_publish(&mut Held::default(), &publish).map_err(|error| context.error(error))
}
