//! Handles the commands for queues and their bindings.

use framegate_broker::{
    Arguments, BindTarget, BindingInfo, BindingSpec, Define, Name, Query, QueueInfo, QueueSpec, Reply,
    Request,
};
use serde_json::{Value, json};

use super::arguments::binding_arguments;
use super::queue_arguments::{arguments_json, declare};
use super::{Call, Dialect, Op, has_list_space, sdk};
use crate::codec::{begin_success, put_success};
use crate::errors::{Code, Failure};
use crate::handler::{Handler, UnexpectedReply};
use crate::headers::HeaderJson;
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::{Key, Payload};

/// The prefix of server-named queues.
pub(crate) const GENERATED_PREFIX: &str = "mx.gen-";
/// The name prefix that MessageX reserves. The broker itself checks the prefix `amq.`, because it knows which
/// of those names exist.
const RESERVED_PREFIX: &str = "mx.";

pub(super) fn check_not_reserved(kind: &str, name: &str) -> Result<(), Failure> {
    if name.starts_with(RESERVED_PREFIX) {
        let message = format!("{kind} name '{name}' is reserved");
        return Err(Failure::new(Code::ResourceReserved, message));
    }
    Ok(())
}

/// Returns the request for a declaration. Without `durable`, it matches an existing object of either kind.
pub(super) fn declaration(payload: &Payload<'_>, define: Define) -> Request {
    match (&define, payload.optional_flag(Key::Durable)) {
        (Define::Queue(_) | Define::Exchange(_), None) => Request::DefineAnyDurability(define),
        _ => Request::Define(define),
    }
}

impl Handler {
    pub(super) fn queue_declare(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let name = Name::new(payload.text_or_empty(Key::Name))?;
        let passive = payload.flag(Key::Passive);
        if passive && name.is_empty() {
            return Err(Failure::field("name", "must not be empty when passive"));
        }
        let define = if passive {
            Define::QueuePassive(name)
        } else {
            check_not_reserved("Queue", &name)?;
            let exclusive = payload.flag(Key::Exclusive);
            let spec = QueueSpec {
                name,
                prefix: GENERATED_PREFIX,
                // An exclusive queue ends with its connection.
                durable: payload.optional_flag(Key::Durable).unwrap_or(!exclusive),
                exclusive,
                auto_delete: payload.flag(Key::AutoDelete),
                ..QueueSpec::default()
            };
            match sdk::retry_properties(self.dialect, payload)? {
                Some(properties) => Define::Queue(QueueSpec { properties, ..spec }),
                None => declare(spec, payload.raw(Key::Arguments))?,
            }
        };
        let continuation = match define.declared_topic() {
            Some(stream) if stream.name.is_empty() => {
                return Err(Failure::field("name", "must not be empty for a stream"));
            }
            Some(_) => Continuation::Stream(Box::new(Continuation::QueueDeclared)),
            None => Continuation::QueueDeclared,
        };
        self.request(call, declaration(payload, define), continuation);
        Ok(())
    }

    pub(super) fn queue_delete(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let name = Name::new(call.payload.text_or_empty(Key::Name))?;
        let if_unused = call.payload.flag(Key::IfUnused);
        let if_empty = call.payload.flag(Key::IfEmpty);
        let define = Define::DeleteQueue { name: name.clone(), if_unused, if_empty };
        self.request(call, Request::Define(define), Continuation::Deleted { name, if_unused, if_empty });
        Ok(())
    }

    pub(super) fn queue_purge(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let name = Name::new(call.payload.text_or_empty(Key::Name))?;
        self.request(call, Request::Define(Define::Purge(name.clone())), Continuation::Purged(name));
        Ok(())
    }

    pub(super) fn queue_list(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        self.request(call, Request::Query(Query::Queues), Continuation::Queues);
        Ok(())
    }

    pub(super) fn queue_get(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let name = Name::new(call.payload.text_or_empty(Key::Name))?;
        self.request(call, Request::Query(Query::Queue(name)), Continuation::QueueInfo);
        Ok(())
    }

    /// Adds or removes a binding, depending on `op`.
    pub(super) fn bind(&mut self, call: &mut Call<'_, '_>, op: Op) -> Result<(), Failure> {
        let payload = call.payload;
        let [queue, exchange, key] =
            [Key::QueueName, Key::ExchangeName, Key::Routing].map(|key| payload.text_or_empty(key));
        let spec = BindingSpec {
            target: BindTarget::Queue(Name::new(queue)?),
            exchange: Name::new(exchange)?,
            key: Name::new(key)?,
            arguments: binding_arguments(payload.raw(Key::Arguments))?,
        };
        let response = json!({"queueName": queue, "exchangeName": exchange, "routingKey": key});
        let define = match (self.dialect, op) {
            (Dialect::Sdk, Op::QueueBind) => return self.sdk_bind(call, spec, response),
            (Dialect::Sdk, _) => return self.sdk_unbind(call, spec, response),
            (Dialect::Standard, Op::QueueBind) => Define::Bind(spec),
            (Dialect::Standard, _) => Define::Unbind(spec),
        };
        self.request(call, Request::Define(define), Continuation::Bound(response));
        Ok(())
    }

    pub(super) fn binding_list(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let name = |key| call.payload.text(key).map(Name::new).transpose();
        let query = Query::Bindings { exchange: name(Key::ExchangeName)?, queue: name(Key::QueueName)? };
        self.request(call, Request::Query(query), Continuation::Bindings);
        Ok(())
    }

    /// Sends the broker request whose reply completes the command.
    pub(super) fn request(&mut self, call: &mut Call<'_, '_>, request: Request, continuation: Continuation) {
        let id = self.in_progress.add(call.request_id, continuation);
        call.out.request(id, request);
    }

    pub(crate) fn queue_reply(
        &self,
        request_id: &str,
        continuation: &Continuation,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let removed = |name: &Name, messages: u64| json!({"name": name.as_str(), "messageCount": messages});
        let response = match (continuation, reply) {
            (Continuation::QueueDeclared, Reply::Queue(queue)) => {
                self.dialect.extend(declared_json(queue), || sdk::queue_json(queue))
            }
            (Continuation::QueueInfo, Reply::Queue(queue)) => queue_json(queue),
            (Continuation::Purged(name), Reply::Removed { messages }) => removed(name, *messages),
            (Continuation::Deleted { name, .. }, Reply::Removed { messages })
            | (Continuation::StreamDeleted { name, messages }, Reply::Done) => {
                let sdk_members = || json!({"queueName": name.as_str(), "deleted": true});
                self.dialect.extend(removed(name, *messages), sdk_members)
            }
            _ => return Err(UnexpectedReply),
        };
        put_success(request_id, out, &response);
        Ok(())
    }

    pub(crate) fn bindings_reply(
        request_id: &str,
        reply: &Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Bindings(bindings) = reply else { return Err(UnexpectedReply) };
        put_list(request_id, "bindings", bindings, binding_json, out);
        Ok(())
    }
}

/// Writes a list response. If items do not fit the packet, it omits them and sets `truncated`.
pub(super) fn put_list<T>(
    request_id: &str,
    name: &str,
    items: &[T],
    to_json: impl Fn(&T) -> Value,
    out: &mut Output<'_>,
) {
    let packet = begin_success(request_id, out);
    out.put(b"{\"");
    out.put(name.as_bytes());
    out.put(b"\":[");
    let mut written = 0;
    for item in items {
        if !has_list_space(packet.payload_bytes(out)) {
            break;
        }
        if written > 0 {
            out.put(b",");
        }
        crate::json::put(out.buffer(), &to_json(item));
        written += 1;
    }
    out.put(if written < items.len() { b"],\"truncated\":true}}" } else { b"]}}" });
    // `LIST_RESERVE_BYTES` leaves space for the last item.
    let _ = packet.end(out);
}

fn declared_json(queue: &QueueInfo) -> Value {
    json!({
        "name": queue.name.as_str(),
        "durable": queue.durable,
        "exclusive": queue.exclusive,
        "autoDelete": queue.auto_delete,
        "messageCount": queue.ready,
        "consumerCount": queue.consumers,
    })
}

pub(crate) fn queue_json(queue: &QueueInfo) -> Value {
    json!({
        "name": queue.name.as_str(),
        "durable": queue.durable,
        "exclusive": queue.exclusive,
        "autoDelete": queue.auto_delete,
        "messageCount": queue.ready,
        "unackedCount": queue.unacked,
        "consumerCount": queue.consumers,
        "arguments": arguments_json(&queue.properties),
    })
}

pub(crate) fn binding_json(binding: &BindingInfo) -> Value {
    let (target_field, target) = match &binding.target {
        BindTarget::Queue(queue) | BindTarget::Topic(queue) => ("queueName", queue),
        BindTarget::Exchange(exchange) => ("destinationExchange", exchange),
    };
    json!({
        target_field: target.as_str(),
        "exchangeName": binding.exchange.as_str(),
        "routingKey": binding.key.as_str(),
        "arguments": arguments_object(&binding.arguments),
    })
}

fn arguments_object(arguments: &Arguments) -> Value {
    arguments.iter().map(|(name, value)| (name.as_str(), json!(HeaderJson(value)))).collect()
}
