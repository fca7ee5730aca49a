//! Handles the methods of the `queue` class.

use framegate_adaptor_api::Outbound;
use framegate_broker::{
    BindTarget, BindingSpec, BrokerError, Define, Kind, Name, QueueSpec, QueueType, Reply, Request,
};

use super::channel::{Channel, LastQueue};
use super::connection::{ConnectionState, name};
use super::content::resource_name;
use super::exchange::default_exchange;
use super::pending::{Continuation, LocalReply};
use crate::adaptor::{REPLY_TO, X_REFUSE_STREAM};
use crate::arguments::{ArgumentReader, declare_queue, warn_once};
use crate::codec::{Method, MethodId, Short, Table};
use crate::failure::{Code, Failure};
use crate::headers;

/// The prefix of direct reply-to queues.
pub(crate) const REPLY_PREFIX: &str = "amq.rabbitmq.reply-to.";

pub(super) fn is_reply_to(name: &Name) -> bool {
    name.starts_with(REPLY_PREFIX)
}

/// The result of resolving a queue name that may be empty.
pub(super) enum QueueName {
    Known(Name),
    /// The generated name is not known yet, so the method must be retried.
    Unknown,
}

struct Declare<'a> {
    queue: Short<'a>,
    durable: bool,
    exclusive: bool,
    auto_delete: bool,
    nowait: bool,
    arguments: Table<'a>,
}

impl Channel {
    /// Resolves a queue name. An empty name refers to the last declared queue.
    pub(super) fn resolve_queue(&self, short: Short<'_>, method: MethodId) -> Result<QueueName, Failure> {
        if !short.0.is_empty() {
            return resource_name(short, method).map(QueueName::Known);
        }
        match &self.last_queue {
            LastQueue::Named(name) => Ok(QueueName::Known(name.clone())),
            LastQueue::Awaited => Ok(QueueName::Unknown),
            LastQueue::None => Err(Failure::new(Code::NotFound, method, "no previously declared queue")),
        }
    }

    /// Handles a method. Returns `false` if it must be retried once the queue name is known.
    pub(super) fn queue(
        &mut self,
        connection: &mut ConnectionState,
        method: Method<'_>,
        out: &mut Outbound,
    ) -> Result<bool, Failure> {
        let id = method.id();
        let (define, continuation) = match method {
            Method::QueueDeclare {
                queue,
                passive,
                durable,
                exclusive,
                auto_delete,
                nowait,
                arguments,
                ..
            } => {
                if passive {
                    let refuses_stream = arguments.get(X_REFUSE_STREAM).is_some();
                    return self.declare_passive(connection, queue, nowait, refuses_stream, id, out);
                }
                let declare = Declare { queue, durable, exclusive, auto_delete, nowait, arguments };
                return self.declare(connection, &declare, id, out).map(|()| true);
            }
            Method::QueueBind { queue, exchange, routing_key, nowait, arguments, .. } => {
                let QueueName::Known(target) = self.resolve_queue(queue, id)? else { return Ok(false) };
                let mut key = name(routing_key, id)?;
                if queue.0.is_empty() && key.is_empty() {
                    key = target.clone();
                }
                let exchange = resource_name(exchange, id)?;
                let target = BindTarget::Queue(target);
                let binding =
                    BindingSpec { exchange, target, key, arguments: headers::arguments(&arguments) };
                let ok = (!nowait).then_some(Method::QueueBindOk {});
                (Define::Bind(binding), Continuation::Plain { ok, ignore_not_found: false })
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments, .. } => {
                let QueueName::Known(target) = self.resolve_queue(queue, id)? else { return Ok(false) };
                let exchange = resource_name(exchange, id)?;
                if exchange.is_empty() {
                    return Err(default_exchange(id));
                }
                let target = BindTarget::Queue(target);
                let key = name(routing_key, id)?;
                let binding =
                    BindingSpec { exchange, target, key, arguments: headers::arguments(&arguments) };
                let ok = Some(Method::QueueUnbindOk {});
                (Define::Unbind(binding), Continuation::Plain { ok, ignore_not_found: true })
            }
            Method::QueuePurge { queue, nowait, .. } => {
                let QueueName::Known(name) = self.resolve_queue(queue, id)? else { return Ok(false) };
                (Define::Purge(name), Continuation::Purged { nowait })
            }
            Method::QueueDelete { queue, if_unused, if_empty, nowait, .. } => {
                let QueueName::Known(name) = self.resolve_queue(queue, id)? else { return Ok(false) };
                (
                    Define::DeleteQueue { name: name.clone(), if_unused, if_empty },
                    Continuation::Deleted { nowait, name, if_unused, if_empty },
                )
            }
            _ => return Ok(true),
        };
        self.request(connection, id, continuation, Request::Define(define), out);
        Ok(true)
    }

    fn declare_passive(
        &mut self,
        connection: &mut ConnectionState,
        queue: Short<'_>,
        nowait: bool,
        refuses_stream: bool,
        id: MethodId,
        out: &mut Outbound,
    ) -> Result<bool, Failure> {
        let QueueName::Known(name) = self.resolve_queue(queue, id)? else { return Ok(false) };
        if name.as_bytes() == REPLY_TO {
            self.declare_pseudo_queue(&name, nowait, out);
            return Ok(true);
        }
        if connection.decode_context.is_route {
            self.last_queue = LastQueue::Named(name.clone());
        }
        let continuation =
            Continuation::Declared { nowait, refuses_stream, requested_name: name.as_str().into() };
        self.request(connection, id, continuation, Request::Define(Define::QueuePassive(name)), out);
        Ok(true)
    }

    fn declare_pseudo_queue(&mut self, name: &Name, nowait: bool, out: &mut Outbound) {
        if !nowait {
            self.reply(LocalReply::DeclareOk { queue: name.as_str().into(), consumers: 1 }, out);
        }
    }

    fn declare(
        &mut self,
        connection: &mut ConnectionState,
        declare: &Declare<'_>,
        id: MethodId,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let &Declare { queue, durable, exclusive, auto_delete, nowait, ref arguments } = declare;
        let name = resource_name(queue, id)?;
        if name.as_bytes() == REPLY_TO {
            self.declare_pseudo_queue(&name, nowait, out);
            return Ok(());
        }
        if is_reply_to(&name) {
            let continuation = Continuation::Declared {
                nowait,
                refuses_stream: false,
                requested_name: name.as_str().into(),
            };
            self.request(connection, id, continuation, Request::Define(Define::QueuePassive(name)), out);
            return Ok(());
        }
        let reader = ArgumentReader { queue: &name, vhost: &connection.vhost, method: id };
        let spec = QueueSpec { name: name.clone(), durable, exclusive, auto_delete, ..QueueSpec::default() };
        let default_type = match connection.state().default_queue_type(&connection.vhost) {
            // A route cannot consume a stream, and creates none.
            QueueType::Stream if connection.decode_context.is_route => QueueType::Classic,
            default_type => default_type,
        };
        let define =
            declare_queue(reader, spec, default_type, arguments, &mut warn_once(connection.state()))?;
        self.last_queue = if name.is_empty() { LastQueue::Awaited } else { LastQueue::Named(name.clone()) };
        let continuation = match define.declared_topic() {
            Some(_) => Continuation::StreamDeclared { nowait, name },
            None => {
                Continuation::Declared { nowait, refuses_stream: false, requested_name: name.as_str().into() }
            }
        };
        self.request(connection, id, continuation, Request::Define(define), out);
        Ok(())
    }

    /// Completes a `queue.declare`.
    pub(super) fn declared(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        nowait: bool,
        requested_name: &str,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let (queue, ready, consumers) = match result {
            Ok(Reply::Queue(info)) => {
                // A route must not take a queue for empty while it has delayed messages, which only its size shows.
                let has_delayed = connection.decode_context.is_route && info.unacked == 0 && info.bytes > 0;
                (info.name, info.ready.max(has_delayed.into()), info.consumers)
            }
            // Any connection may check whether a direct reply-to queue exists.
            Err(BrokerError::Locked { name, .. }) if is_reply_to(&name) => (name, 0, 1),
            Err(BrokerError::Inequivalent { kind: Kind::Queue, name, argument, .. })
                if argument == "exclusive" =>
            {
                let resource = format!("queue '{name}' in vhost '{}'", connection.vhost);
                return Err(Failure::locked(method, &resource));
            }
            Err(BrokerError::NotFound { kind: Kind::Queue, name, .. }) => {
                self.look_for_stream(connection, method, nowait, name, out);
                return Ok(());
            }
            Err(error) => return Err(connection.failure(error, method)),
            Ok(_) => return Err(Failure::new(Code::InternalError, method, "unexpected broker reply")),
        };
        if requested_name.is_empty() && self.last_queue == LastQueue::Awaited {
            self.last_queue = LastQueue::Named(queue.clone());
        }
        if !nowait {
            let message_count = u32::try_from(ready).unwrap_or(u32::MAX);
            let ok = Method::QueueDeclareOk {
                queue: Short::text(&queue),
                message_count,
                consumer_count: consumers,
            };
            self.put(&ok, out);
        }
        Ok(())
    }
}
