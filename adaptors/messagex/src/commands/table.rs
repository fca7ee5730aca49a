//! The names, aliases and payload schemas of all commands.
//!
//! The module `sdk` replaces some schemas on the connections of MessageX's own SDKs.

use crate::commands::Op;
use crate::errors::Failure;
use crate::limits::{
    CREDENTIAL_BYTES_MAX, DELAY_MS_MAX, NACK_DELAY_MS_MAX, PATTERNS_PER_SUBSCRIPTION_MAX, PAYLOAD_BYTES_MAX,
    REWIND_MAX, SLOW_EVENTS_MAX, TAGS_PER_COMMAND_MAX,
};
use crate::schema::{Field, Key, Kind, Presence};

#[derive(Debug)]
pub(crate) struct Command {
    pub(crate) op: Op,
    pub(crate) name: &'static str,
    pub(crate) aliases: &'static [&'static str],
    pub(crate) fields: &'static [Field],
}

impl Command {
    /// Replaces the failure of an option that only a related command or protocol has with what to do instead.
    pub(crate) fn advise(&self, failure: Failure) -> Failure {
        let advice = match (self.op, failure.field.as_str()) {
            (Op::TopicPublish, "delay") => "use PUBLISH with an x-delayed-message exchange",
            (Op::TopicSubscribe | Op::Consume, "group") => "use GROUP_CONSUME",
            (Op::TopicSubscribe, "presence") => "subscribe over SSE or WebSocket",
            (Op::TopicSubscribe, "since") => "pass the time as 'from'",
            (Op::TopicSubscribe, "cursor") => "pass the cursor as 'from'",
            _ => return failure,
        };
        Failure::field(&failure.field, format_args!("is not supported; {advice}"))
    }
}

/// Finds a command by name or alias.
pub(crate) fn find(name: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name == name || command.aliases.contains(&name))
}

pub(super) const fn field(key: Key, name: &'static str, kind: Kind, presence: Presence) -> Field {
    Field { key, name, aliases: &[], kind, presence, excludes: &[] }
}

const fn command(
    op: Op,
    name: &'static str,
    aliases: &'static [&'static str],
    fields: &'static [Field],
) -> Command {
    Command { op, name, aliases, fields }
}

pub(super) const DEFAULT_FALSE: Presence = Presence::Default(false);
pub(super) const DEFAULT_TRUE: Presence = Presence::Default(true);
pub(super) const REQUIRED: Presence = Presence::Required;
pub(super) const OPTIONAL: Presence = Presence::Optional;

const CREDENTIAL: Kind = Kind::Text(CREDENTIAL_BYTES_MAX);
/// The type of a delivery tag field. A client's tag is never stored, so any length is accepted.
const TAG: Kind = Kind::Text(PAYLOAD_BYTES_MAX);

/// A passive declaration only checks that its name exists.
pub(super) const PASSIVE: Field = field(Key::Passive, "passive", Kind::Flag, DEFAULT_FALSE).excluding(&[
    Key::Arguments,
    Key::AutoDelete,
    Key::DeadLetterQueue,
    Key::Durable,
    Key::Exclusive,
    Key::Internal,
    Key::MaxDeliveryCount,
    Key::Type,
]);

pub(super) const IDEMPOTENCY_KEY: Field = field(Key::Idempotency, "idempotencyKey", Kind::Name, OPTIONAL);

const DELIVERY_TAG: Field =
    field(Key::DeliveryTag, "deliveryTag", TAG, OPTIONAL).excluding(&[Key::DeliveryTags]);

/// The fields of QUEUE_BIND and QUEUE_UNBIND.
const BINDING: &[Field] = &[
    field(Key::QueueName, "queueName", Kind::Name, REQUIRED),
    field(Key::ExchangeName, "exchangeName", Kind::NameOrEmpty, REQUIRED),
    field(Key::Routing, "routingKey", Kind::Text(255), OPTIONAL),
    field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
];

/// The fields of EXCHANGE_BIND and EXCHANGE_UNBIND.
const EXCHANGE_BINDING: &[Field] = &[
    field(Key::DestinationExchange, "destinationExchange", Kind::Name, REQUIRED),
    field(Key::ExchangeName, "exchangeName", Kind::NameOrEmpty, REQUIRED),
    field(Key::Routing, "routingKey", Kind::Text(255), OPTIONAL),
    field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
];

/// All commands. The table is searched linearly, so the frequent commands come first.
pub(crate) const COMMANDS: &[Command] = &[
    command(
        Op::Publish,
        "PUBLISH",
        &["MESSAGE_PUBLISH"],
        &[
            field(Key::ExchangeName, "exchangeName", Kind::NameOrEmpty, OPTIONAL),
            field(Key::Routing, "routingKey", Kind::Text(255), OPTIONAL),
            field(Key::QueueName, "queueName", Kind::Name, OPTIONAL),
            field(Key::Body, "body", Kind::Any, REQUIRED),
            field(Key::Encoding, "encoding", Kind::Text(255), OPTIONAL),
            field(Key::Properties, "properties", Kind::Object, OPTIONAL),
            field(Key::Headers, "headers", Kind::Object, OPTIONAL),
            field(Key::Mandatory, "mandatory", Kind::Flag, DEFAULT_FALSE),
            field(Key::Persistent, "persistent", Kind::Flag, OPTIONAL),
            field(Key::Delay, "delay", Kind::Integer(0, DELAY_MS_MAX), OPTIONAL),
            IDEMPOTENCY_KEY,
        ],
    ),
    command(
        Op::Ack,
        "ACK",
        &["MESSAGE_ACK"],
        &[
            DELIVERY_TAG,
            field(Key::DeliveryTags, "deliveryTags", Kind::Texts(TAGS_PER_COMMAND_MAX), OPTIONAL),
            field(Key::Multiple, "multiple", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(
        Op::TopicPublish,
        "TOPIC_PUBLISH",
        &[],
        &[
            field(Key::Topic, "topic", Kind::Name, REQUIRED),
            field(Key::Body, "body", Kind::Any, REQUIRED),
            field(Key::Encoding, "encoding", Kind::Text(255), OPTIONAL),
            field(Key::Properties, "properties", Kind::Object, OPTIONAL),
            field(Key::Headers, "headers", Kind::Object, OPTIONAL),
            field(Key::Persistent, "persistent", Kind::Flag, DEFAULT_TRUE),
            field(Key::Ephemeral, "ephemeral", Kind::Flag, OPTIONAL)
                .excluding(&[Key::Persistent, Key::Idempotency]),
            IDEMPOTENCY_KEY,
        ],
    ),
    command(
        Op::Nack,
        "NACK",
        &["MESSAGE_NACK"],
        &[
            DELIVERY_TAG,
            field(Key::DeliveryTags, "deliveryTags", Kind::Texts(TAGS_PER_COMMAND_MAX), OPTIONAL),
            field(Key::Requeue, "requeue", Kind::Flag, DEFAULT_TRUE),
            field(Key::Multiple, "multiple", Kind::Flag, DEFAULT_FALSE),
            field(Key::Delay, "delay", Kind::Integer(0, NACK_DELAY_MS_MAX), OPTIONAL),
        ],
    ),
    command(
        Op::Reject,
        "REJECT",
        &["MESSAGE_REJECT"],
        &[
            field(Key::DeliveryTag, "deliveryTag", TAG, REQUIRED),
            field(Key::Requeue, "requeue", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(
        Op::Get,
        "GET",
        &["MESSAGE_GET"],
        &[
            field(Key::QueueName, "queueName", Kind::Name, REQUIRED),
            field(Key::AutoAck, "autoAck", Kind::Flag, DEFAULT_FALSE),
            field(Key::Accept, "accept", Kind::Name, OPTIONAL),
        ],
    ),
    command(Op::Ping, "PING", &["HEARTBEAT"], &[]),
    command(
        Op::Auth,
        "AUTH",
        &["AUTHENTICATE", "CONNECT"],
        &[
            field(Key::Username, "username", CREDENTIAL, OPTIONAL),
            field(Key::Password, "password", CREDENTIAL, OPTIONAL),
            field(Key::Token, "token", CREDENTIAL, OPTIONAL).excluding(&[Key::Username, Key::Password]),
            Field {
                aliases: &["clientName"],
                ..field(Key::ClientId, "clientId", Kind::NameOrEmpty, OPTIONAL)
            },
            field(Key::Vhost, "vhost", Kind::Name, OPTIONAL),
            field(Key::ReturnEvents, "returnEvents", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(
        Op::QueueDeclare,
        "QUEUE_DECLARE",
        &[],
        &[
            field(Key::Name, "name", Kind::NameOrEmpty, REQUIRED),
            field(Key::Durable, "durable", Kind::Flag, OPTIONAL),
            field(Key::Exclusive, "exclusive", Kind::Flag, DEFAULT_FALSE),
            field(Key::AutoDelete, "autoDelete", Kind::Flag, DEFAULT_FALSE),
            PASSIVE,
            field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
        ],
    ),
    command(
        Op::QueueDelete,
        "QUEUE_DELETE",
        &[],
        &[
            field(Key::Name, "name", Kind::Name, REQUIRED),
            field(Key::IfUnused, "ifUnused", Kind::Flag, DEFAULT_FALSE),
            field(Key::IfEmpty, "ifEmpty", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(Op::QueuePurge, "QUEUE_PURGE", &[], &[field(Key::Name, "name", Kind::Name, REQUIRED)]),
    command(Op::QueueList, "QUEUE_LIST", &[], &[]),
    command(Op::QueueGet, "QUEUE_GET", &["QUEUE_INFO"], &[field(Key::Name, "name", Kind::Name, REQUIRED)]),
    command(Op::QueueBind, "QUEUE_BIND", &["BIND"], BINDING),
    command(Op::QueueUnbind, "QUEUE_UNBIND", &["UNBIND"], BINDING),
    command(
        Op::BindingList,
        "BINDING_LIST",
        &[],
        &[
            field(Key::QueueName, "queueName", Kind::Name, OPTIONAL),
            field(Key::ExchangeName, "exchangeName", Kind::NameOrEmpty, OPTIONAL),
        ],
    ),
    command(
        Op::ExchangeDeclare,
        "EXCHANGE_DECLARE",
        &[],
        &[
            field(Key::Name, "name", Kind::Name, REQUIRED),
            // `type` is required unless the declaration is passive.
            field(Key::Type, "type", Kind::Text(255), OPTIONAL),
            field(Key::Durable, "durable", Kind::Flag, OPTIONAL),
            field(Key::AutoDelete, "autoDelete", Kind::Flag, DEFAULT_FALSE),
            field(Key::Internal, "internal", Kind::Flag, DEFAULT_FALSE),
            PASSIVE,
            field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
        ],
    ),
    command(
        Op::ExchangeDelete,
        "EXCHANGE_DELETE",
        &[],
        &[
            field(Key::Name, "name", Kind::Name, REQUIRED),
            field(Key::IfUnused, "ifUnused", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(Op::ExchangeList, "EXCHANGE_LIST", &[], &[]),
    command(Op::ExchangeBind, "EXCHANGE_BIND", &[], EXCHANGE_BINDING),
    command(Op::ExchangeUnbind, "EXCHANGE_UNBIND", &[], EXCHANGE_BINDING),
    command(
        Op::Consume,
        "CONSUME",
        &["SUBSCRIBE", "QUEUE_CONSUME"],
        &[
            field(Key::QueueName, "queueName", Kind::Name, REQUIRED),
            field(Key::ConsumerTag, "consumerTag", Kind::Name, OPTIONAL),
            field(Key::AutoAck, "autoAck", Kind::Flag, DEFAULT_FALSE).excluding(&[Key::Prefetch]),
            field(Key::Exclusive, "exclusive", Kind::Flag, DEFAULT_FALSE),
            field(Key::Prefetch, "prefetch", Kind::Integer(0, 65_535), OPTIONAL),
            field(Key::Priority, "priority", Kind::Integer(i32::MIN as i64, i32::MAX as i64), OPTIONAL),
            field(Key::Accept, "accept", Kind::Name, OPTIONAL),
            field(Key::Arguments, "arguments", Kind::Object, OPTIONAL),
        ],
    ),
    command(
        Op::GroupConsume,
        "GROUP_CONSUME",
        &[],
        &[
            field(Key::Topic, "topic", Kind::Name, REQUIRED),
            field(Key::Group, "group", Kind::Name, REQUIRED),
            field(Key::From, "from", Kind::Name, OPTIONAL),
            field(Key::Filter, "filter", Kind::Any, OPTIONAL),
            field(Key::Distribution, "distribution", Kind::Name, OPTIONAL),
            field(Key::Member, "member", Kind::Name, OPTIONAL),
            field(
                Key::MaxAttempts,
                "maxAttempts",
                Kind::Integer(1, framegate_broker::limits::RETRY_ATTEMPTS_MAX as i64),
                OPTIONAL,
            ),
            field(Key::ScheduleMs, "scheduleMs", Kind::Any, OPTIONAL),
            field(Key::ConsumerTag, "consumerTag", Kind::Name, OPTIONAL),
            field(Key::AutoAck, "autoAck", Kind::Flag, DEFAULT_FALSE).excluding(&[Key::Prefetch]),
            field(Key::Prefetch, "prefetch", Kind::Integer(0, 65_535), OPTIONAL),
            field(Key::Accept, "accept", Kind::Name, OPTIONAL),
        ],
    ),
    command(
        Op::Cancel,
        "CANCEL",
        &["UNSUBSCRIBE"],
        &[field(Key::ConsumerTag, "consumerTag", Kind::Name, REQUIRED)],
    ),
    command(
        Op::TopicSubscribe,
        "TOPIC_SUBSCRIBE",
        &[],
        &[
            field(Key::Topic, "topic", Kind::Name, OPTIONAL),
            field(Key::Topics, "topics", Kind::Texts(PATTERNS_PER_SUBSCRIPTION_MAX), OPTIONAL)
                .excluding(&[Key::Topic]),
            field(Key::SubscriptionId, "subscriptionId", Kind::Name, OPTIONAL),
            field(Key::From, "from", Kind::Name, OPTIONAL),
            field(Key::Rewind, "rewind", Kind::Integer(0, REWIND_MAX), OPTIONAL),
            field(Key::Accept, "accept", Kind::Name, OPTIONAL),
            field(Key::Slow, "slow", Kind::Name, OPTIONAL),
            field(Key::Buffer, "buffer", Kind::Integer(1, SLOW_EVENTS_MAX), OPTIONAL),
            field(Key::Filter, "filter", Kind::Any, OPTIONAL),
        ],
    ),
    command(
        Op::TopicUnsubscribe,
        "TOPIC_UNSUBSCRIBE",
        &[],
        &[field(Key::SubscriptionId, "subscriptionId", Kind::Name, REQUIRED)],
    ),
    command(
        Op::Qos,
        "QOS",
        &["SET_PREFETCH"],
        &[
            field(Key::Prefetch, "prefetch", Kind::Integer(0, 65_535), REQUIRED),
            field(Key::Global, "global", Kind::Flag, DEFAULT_FALSE),
        ],
    ),
    command(Op::Recover, "RECOVER", &[], &[]),
    command(Op::Stats, "STATS", &["STATUS"], &[]),
    command(Op::Disconnect, "DISCONNECT", &["CLOSE"], &[]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::FIELDS_MAX;
    use std::collections::HashSet;

    #[test]
    fn command_and_field_names_are_unique() {
        let mut command_names = HashSet::new();
        for command in COMMANDS {
            for name in command.aliases.iter().chain([&command.name]) {
                assert!(command_names.insert(*name), "{name}");
                assert_eq!(find(name).map(|entry| entry.op), Some(command.op));
            }
            assert!(command.fields.len() <= FIELDS_MAX, "{}", command.name);
            let mut names = HashSet::new();
            for field in command.fields {
                let all = field.aliases.iter().chain([&field.name]);
                assert!(all.copied().all(|name| names.insert(name)), "{} {}", command.name, field.name);
            }
        }
        assert!(find("queue_declare").is_none());
    }
}
