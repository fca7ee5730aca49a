//! Matches broker replies to the commands in progress.

use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{BindingSpec, ConsumerId, Name, QueueInfo, RequestId};
use serde_json::Value;

use crate::commands::{Joining, Op, Publication, Settlement, Unbinding};

/// The command that a broker reply completes.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// QUEUE_DECLARE.
    QueueDeclared,
    /// QUEUE_GET.
    QueueInfo,
    /// QUEUE_DELETE.
    Deleted { name: Name, if_unused: bool, if_empty: bool },
    /// QUEUE_PURGE.
    Purged(Name),
    /// QUEUE_DELETE of a stream.
    StreamDeleted { name: Name, messages: u64 },
    /// The topic lookup of a command that found no queue.
    Stream(Box<Continuation>),
    /// The first step of QUEUE_LIST.
    Queues,
    /// The second step of QUEUE_LIST, which appends the streams.
    Streams(Vec<QueueInfo>),
    /// QUEUE_BIND or QUEUE_UNBIND, with its response.
    Bound(Value),
    /// An SDK's BIND, with the binding that it replaces and its response.
    Rebound(Box<BindingSpec>, Value),
    /// An SDK's UNBIND.
    Unbound(Box<Unbinding>),
    /// EXCHANGE_BIND or EXCHANGE_UNBIND.
    ExchangeBound { destination: Name, exchange: Name, key: Name },
    /// BINDING_LIST.
    Bindings,
    /// EXCHANGE_DECLARE.
    ExchangeDeclared,
    /// EXCHANGE_DELETE.
    ExchangeDeleted(Name),
    /// EXCHANGE_LIST.
    Exchanges,
    /// PUBLISH.
    Published(Publication),
    /// TOPIC_PUBLISH, with the message's id.
    TopicPublished(String),
    /// TOPIC_SUBSCRIBE, which the start of its subscription completes.
    Subscribing,
    /// GROUP_CONSUME, until its group exists.
    Joining(Box<Joining>),
    /// CONSUME, or the last step of GROUP_CONSUME.
    Consuming(ConsumerId),
    /// CANCEL.
    Cancelling(ConsumerId),
    /// GET.
    Get { queue: Name, holder: ConsumerId, auto_ack: bool, accept: Accept },
    /// ACK, NACK or REJECT.
    Settled(Settlement),
    /// RECOVER.
    Recovered,
    /// STATS.
    Stats,
}

impl Continuation {
    /// Returns the command, if MessageX has its own error codes for it.
    pub(crate) fn op(&self) -> Option<Op> {
        Some(match self {
            Self::Stream(command) => return command.op(),
            Self::QueueDeclared => Op::QueueDeclare,
            Self::Deleted { .. } | Self::StreamDeleted { .. } => Op::QueueDelete,
            Self::Bound(_) | Self::Rebound(..) => Op::QueueBind,
            Self::Unbound(_) => Op::QueueUnbind,
            Self::ExchangeDeclared => Op::ExchangeDeclare,
            Self::ExchangeDeleted(_) => Op::ExchangeDelete,
            Self::Published(_) => Op::Publish,
            Self::Consuming(_) => Op::Consume,
            Self::Cancelling(_) => Op::Cancel,
            Self::Settled(settlement) => settlement.op(),
            _ => return None,
        })
    }
}

/// A command that awaits the broker's reply.
#[derive(Debug)]
pub(crate) struct Pending {
    /// The JSON that the response echoes.
    pub(crate) request_id: Arc<str>,
    pub(crate) continuation: Continuation,
}

/// The commands in progress on a connection.
#[derive(Debug, Default)]
pub(crate) struct InProgress {
    by_request: HashMap<RequestId, Pending>,
    /// Maps the earlier requests of a command to its final request.
    parts: HashMap<RequestId, RequestId>,
    /// The client's request ids that are in use.
    ids: HashSet<Arc<str>>,
    /// The most recently allocated broker request id.
    last: u64,
}

impl InProgress {
    pub(crate) fn contains(&self, request_id: &str) -> bool {
        self.ids.contains(request_id)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_request.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_request.is_empty()
    }

    /// Allocates the id of a request whose reply is ignored.
    pub(crate) fn untracked(&mut self) -> RequestId {
        self.last += 1;
        RequestId(self.last)
    }

    /// Registers a command and allocates the id of its broker request.
    pub(crate) fn add(&mut self, request_id: &str, continuation: Continuation) -> RequestId {
        let request = self.untracked();
        let request_id: Arc<str> = Arc::from(request_id);
        self.ids.insert(Arc::clone(&request_id));
        self.by_request.insert(request, Pending { request_id, continuation });
        request
    }

    /// Registers `part` as an earlier broker request of the command that `final_request` completes.
    pub(crate) fn add_part(&mut self, part: RequestId, final_request: RequestId) {
        self.parts.insert(part, final_request);
    }

    /// Removes a part and returns its command.
    pub(crate) fn take_part(&mut self, part: RequestId) -> Option<&mut Pending> {
        let final_request = self.parts.remove(&part)?;
        self.by_request.get_mut(&final_request)
    }

    pub(crate) fn get_mut(&mut self, request: RequestId) -> Option<&mut Pending> {
        self.by_request.get_mut(&request)
    }

    /// Frees the tables if no command is in progress.
    pub(crate) fn shrink(&mut self) {
        if self.is_empty() {
            self.by_request = HashMap::default();
            self.ids = HashSet::default();
        }
    }

    /// Removes a command, after which the client may reuse its request id.
    pub(crate) fn take(&mut self, request: RequestId) -> Option<Pending> {
        let pending = self.by_request.remove(&request)?;
        self.ids.remove(&pending.request_id);
        Some(pending)
    }
}
