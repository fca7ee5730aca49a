//! Command handlers, which turn payloads into broker requests and broker replies into responses.

mod arguments;
mod consume;
mod exchange;
mod group;
mod publish;
mod queue;
mod queue_arguments;
mod sdk;
mod sdk_bindings;
mod sdk_errors;
mod session;
mod settle;
mod stream;
mod table;
mod topic;
mod topic_options;

pub(crate) use exchange::exchange_json;
pub(crate) use group::Joining;
pub(crate) use publish::Publication;
pub(crate) use queue::{GENERATED_PREFIX, binding_json};
pub(crate) use sdk::{Dialect, PREFETCH as SDK_PREFETCH, greeting_json, parse_greeting};
pub(crate) use sdk_bindings::Unbinding;
pub(crate) use session::{parse_login, pong_json, stats_json, welcome_json};
pub(crate) use settle::{Settlement, Verb};
pub(crate) use stream::{queue_entries, queue_entry_json};
pub(crate) use table::{COMMANDS, Command, find};

use framegate_broker::Define;

use crate::errors::{Code, Failure};
use crate::handler::Handler;
use crate::limits::{LIST_RESERVE_BYTES, PAYLOAD_BYTES_MAX};
use crate::output::Output;
use crate::schema::Payload;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Ack,
    Auth,
    BindingList,
    Cancel,
    Consume,
    Disconnect,
    ExchangeBind,
    ExchangeDeclare,
    ExchangeDelete,
    ExchangeList,
    ExchangeUnbind,
    Get,
    GroupConsume,
    Nack,
    Ping,
    Publish,
    Qos,
    QueueBind,
    QueueDeclare,
    QueueDelete,
    QueueGet,
    QueueList,
    QueuePurge,
    QueueUnbind,
    Recover,
    Reject,
    Stats,
    TopicPublish,
    TopicSubscribe,
    TopicUnsubscribe,
}

impl Op {
    pub(crate) fn is_publish(self) -> bool {
        matches!(self, Self::Publish | Self::TopicPublish)
    }
}

/// The context of one command.
pub(crate) struct Call<'c, 'o> {
    /// The JSON that the response echoes.
    pub(crate) request_id: &'c str,
    /// Already validated against the command's schema.
    pub(crate) payload: &'c Payload<'c>,
    pub(crate) out: &'c mut Output<'o>,
}

impl Handler {
    /// Starts a command after login. The session handles AUTH, PING and DISCONNECT itself.
    ///
    /// # Errors
    /// Returns the failure to send as the response.
    pub(crate) fn start(&mut self, op: Op, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        match op {
            Op::Publish => self.publish(call),
            Op::Ack => self.settle(Verb::Ack, call),
            Op::Nack => self.settle(Verb::Nack, call),
            Op::Reject => self.settle(Verb::Reject, call),
            Op::Recover => self.recover(call),
            Op::Get => self.get(call),
            Op::Consume => self.consume(call),
            Op::GroupConsume => self.group_consume(call),
            Op::Cancel => self.cancel(call),
            Op::Qos => self.qos(call),
            Op::TopicPublish => self.topic_publish(call),
            Op::TopicSubscribe => self.topic_subscribe(call),
            Op::TopicUnsubscribe => self.topic_unsubscribe(call),
            Op::QueueDeclare => self.queue_declare(call),
            Op::QueueDelete => self.queue_delete(call),
            Op::QueuePurge => self.queue_purge(call),
            Op::QueueList => self.queue_list(call),
            Op::QueueGet => self.queue_get(call),
            Op::QueueBind | Op::QueueUnbind => self.bind(call, op),
            Op::BindingList => self.binding_list(call),
            Op::ExchangeDeclare => self.exchange_declare(call),
            Op::ExchangeDelete => self.exchange_delete(call),
            Op::ExchangeList => self.exchange_list(call),
            Op::ExchangeBind => self.exchange_bind(call, Define::Bind),
            Op::ExchangeUnbind => self.exchange_bind(call, Define::Unbind),
            Op::Stats => self.stats(call),
            Op::Auth | Op::Ping | Op::Disconnect => {
                Err(Failure::new(Code::InternalError, "The command belongs to the session"))
            }
        }
    }
}

/// Returns whether a list response has space for another item.
pub(crate) fn has_list_space(written: usize) -> bool {
    written < PAYLOAD_BYTES_MAX - LIST_RESERVE_BYTES
}
