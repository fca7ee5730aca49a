//! The responses to management requests.

use framegate_broker::{BindingInfo, BrokerError, Name, Reply};
use serde_json::{Map, Value as Json};

use super::bindings::{destination, location};
use crate::arguments::QUEUE_TYPE;
use crate::codec::MethodId;
use crate::failure::{Code, Failure};
use crate::management::tables::arguments_to_json;
use crate::v1::codec::Writer;
use crate::v1::handshake::NODE;
use crate::v1::message::put_json;

pub(in crate::v1) enum Response {
    Empty,
    Text { status: u16, text: String },
    Queue { status: u16, queue: Box<Queue> },
    Removed { messages: u64 },
    Bindings(Vec<BindingInfo>),
}

#[derive(Default)]
pub(in crate::v1) struct Queue {
    name: Name,
    vhost: Name,
    kind: &'static str,
    durable: bool,
    exclusive: bool,
    auto_delete: bool,
    arguments: Map<String, Json>,
    messages: u64,
    consumers: u32,
}

impl Response {
    pub(super) fn text(status: u16, text: impl Into<String>) -> Self {
        Self::Text { status, text: text.into() }
    }

    pub(super) fn failure(error: BrokerError, vhost: &Name) -> Self {
        let is_conflict = matches!(error, BrokerError::Inequivalent { .. });
        let is_limit = matches!(error, BrokerError::Limit { .. });
        let failure = Failure::from_broker(error, MethodId::NONE, vhost);
        let status = match failure.code {
            _ if is_conflict => 409,
            _ if is_limit => 403,
            Code::NotFound => 404,
            Code::AccessRefused => 403,
            Code::InternalError | Code::ConnectionForced => 503,
            _ => 400,
        };
        Self::text(status, failure.reason())
    }

    /// Describes a queue or a stream.
    pub(super) fn queue(status: u16, reply: &Reply, vhost: &Name) -> Self {
        let queue = match reply {
            Reply::Queue(queue) => Queue {
                name: queue.name.clone(),
                vhost: vhost.clone(),
                kind: if queue.properties.is_quorum() { "quorum" } else { "classic" },
                durable: queue.durable,
                exclusive: queue.exclusive,
                auto_delete: queue.auto_delete,
                arguments: queue.properties.declared_arguments(),
                messages: queue.ready,
                consumers: queue.consumers,
            },
            Reply::Topic(topic) => Queue {
                name: topic.name.clone(),
                vhost: vhost.clone(),
                kind: "stream",
                durable: true,
                messages: topic.next.0.saturating_sub(topic.first.0),
                consumers: topic.subscribers,
                arguments: topic.arguments.clone(),
                ..Queue::default()
            },
            _ => return Self::text(500, "unexpected broker reply"),
        };
        Self::Queue { status, queue: Box::new(queue) }
    }

    /// Describes another connection's queue for direct reply-to.
    pub(super) fn reply_queue(name: &Name, vhost: &Name) -> Self {
        let queue = Queue {
            name: name.clone(),
            vhost: vhost.clone(),
            kind: "classic",
            exclusive: true,
            auto_delete: true,
            consumers: 1,
            ..Queue::default()
        };
        Self::Queue { status: 200, queue: Box::new(queue) }
    }

    pub(super) fn removed(reply: &Reply) -> Self {
        Self::Removed { messages: if let Reply::Removed { messages } = reply { *messages } else { 0 } }
    }

    pub(super) fn status(&self) -> u16 {
        match self {
            Self::Empty => 204,
            Self::Text { status, .. } | Self::Queue { status, .. } => *status,
            Self::Removed { .. } | Self::Bindings(_) => 200,
        }
    }

    pub(super) fn put_body(&self, body: &mut Writer<'_>) {
        match self {
            Self::Empty => body.null(),
            Self::Text { text, .. } => body.string(text),
            Self::Queue { queue, .. } => body.map(|map| queue.put(map)),
            Self::Removed { messages } => body.map(|map| _ = map.string("message_count").ulong(*messages)),
            Self::Bindings(bindings) => body.list(|list| {
                for binding in bindings {
                    list.map(|map| put_binding(binding, map));
                }
            }),
        };
    }
}

impl Queue {
    fn put(&self, map: &mut Writer<'_>) {
        map.string("name").string(&self.name);
        map.string("vhost").string(&self.vhost);
        map.string("type").string(self.kind);
        map.string("durable").bool(self.durable);
        map.string("exclusive").bool(self.exclusive);
        map.string("auto_delete").bool(self.auto_delete);
        map.string("leader").string(NODE);
        map.string("replicas").strings([NODE]);
        map.string("message_count").ulong(self.messages);
        map.string("consumer_count").uint(self.consumers);
        let mut arguments = self.arguments.clone();
        arguments.insert(QUEUE_TYPE.to_owned(), self.kind.into());
        put_json(map.string("arguments"), &Json::Object(arguments));
    }
}

fn put_binding(binding: &BindingInfo, map: &mut Writer<'_>) {
    let (is_exchange, name) = destination(&binding.target);
    map.string("source").string(&binding.exchange);
    map.string(if is_exchange { "destination_exchange" } else { "destination_queue" }).string(name);
    map.string("binding_key").string(&binding.key);
    put_json(map.string("arguments"), &Json::Object(arguments_to_json(&binding.arguments)));
    map.string("location").string(&location(binding));
}
