//! The state that the links of a connection share.
//!
//! A request id is a 48-bit counter followed by the link's channel and handle. Ids therefore increase, and a reply
//! finds its link without a table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{FrameAdaptor, Outbound, ServerState};
use framegate_broker::{BrokerError, ConsumerId, HeaderTable, Name, Request, RequestId};
use framegate_frame::Limits;

use super::error::Error;
use super::link::Attaching;
use super::management::Call;
use super::{handshake, message};
use crate::adaptor::DecodeContext;
use crate::settings::Settings;

/// The server uses the client's channel and handle numbers for its own ends too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LinkId {
    pub(super) channel: u8,
    pub(super) handle: u8,
}

impl LinkId {
    pub(super) fn of(request: RequestId) -> Self {
        let [.., channel, handle] = request.0.to_be_bytes();
        Self { channel, handle }
    }
}

/// What reading waits for.
pub(super) struct Operation {
    pub(super) link: LinkId,
    pub(super) task: Task,
    pub(super) progress: Awaited,
}

pub(super) enum Task {
    Attach(Attaching),
    Manage(Call),
}

/// What an operation needs next.
pub(super) enum Awaited {
    /// It is submitted after the settlements that preceded it in the input.
    Unsent(Box<Request>),
    Reply(RequestId),
    Subscription,
    Login,
}

impl From<Request> for Awaited {
    fn from(request: Request) -> Self {
        Self::Unsent(Box::new(request))
    }
}

/// A publish whose outcome the client waits for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unconfirmed {
    pub(super) request: RequestId,
    pub(super) delivery_id: u32,
}

pub(super) struct Context {
    pub(super) adaptor: Arc<dyn FrameAdaptor>,
    pub(super) converter: Converter,
    pub(super) headers: HeaderTable,
    pub(super) decode: DecodeContext,
    pub(super) vhost: Name,
    /// The size of the frames that the server sends.
    pub(super) frame_max: usize,
    pub(super) sessions_max: u16,
    pub(super) ack_timeout: Duration,
    pub(super) consumers: BTreeMap<ConsumerId, LinkId>,
    /// The consumers that may have something to send, or to tell the broker, at the end of this call.
    pub(super) changed: Vec<LinkId>,
    pub(super) operation: Option<Box<Operation>>,
    /// In the order of their requests.
    pub(super) unconfirmed: VecDeque<Unconfirmed>,
    /// The bytes of incomplete messages.
    pub(super) unfinished: usize,
    /// Whether the client has been sent a message that it will not acknowledge.
    pub(super) has_settled_deliveries: bool,
    /// How soon the links that were attached since the last tick need a check for acknowledgement timeouts.
    pub(super) new_ack_interval: Duration,
    /// Whether a link needs checks for the deletion of its queue.
    pub(super) watches_queues: bool,
    requests: u64,
    last_consumer: u32,
}

impl Context {
    pub(super) fn new(context: &SessionContext, settings: &Settings) -> Self {
        let limits = Limits::gateway(context.message_bytes_max.min(Limits::GATEWAY.data_bytes_max));
        Self {
            adaptor: context.adaptors.resolve(message::ADAPTOR),
            converter: context.adaptors.converter().clone(),
            headers: context.headers.clone(),
            decode: DecodeContext {
                user: Name::default(),
                is_route: false,
                limits,
                state: context.state().clone(),
            },
            vhost: context.vhost.clone(),
            frame_max: 0,
            sessions_max: handshake::sessions_max(settings),
            ack_timeout: settings.ack_timeout,
            consumers: BTreeMap::new(),
            changed: Vec::new(),
            operation: None,
            unconfirmed: VecDeque::new(),
            unfinished: 0,
            has_settled_deliveries: false,
            new_ack_interval: Duration::MAX,
            watches_queues: false,
            requests: 0,
            last_consumer: 0,
        }
    }

    pub(super) fn request(&mut self, link: LinkId, request: Request, out: &mut Outbound) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests << 16 | u64::from(u16::from_be_bytes([link.channel, link.handle])));
        out.request(id, request);
        id
    }

    /// Returns an id that is above those of all earlier requests, and below those of all later ones.
    pub(super) fn mark(&self) -> RequestId {
        RequestId(self.requests << 16 | 0xffff)
    }

    /// Pauses reading until the operation has what it awaits.
    pub(super) fn pause_for(&mut self, link: LinkId, task: Task, progress: Awaited) {
        self.operation = Some(Box::new(Operation { link, task, progress }));
    }

    /// Submits the request that the operation has left unsent.
    pub(super) fn submit_operation(&mut self, out: &mut Outbound) {
        let Some(mut operation) = self.operation.take() else { return };
        if let Awaited::Unsent(request) = operation.progress {
            operation.progress = Awaited::Reply(self.request(operation.link, *request, out));
        }
        self.operation = Some(operation);
    }

    pub(super) fn mark_changed(&mut self, link: LinkId) {
        if self.changed.last() != Some(&link) {
            self.changed.push(link);
        }
    }

    pub(super) fn next_consumer(&mut self) -> ConsumerId {
        self.last_consumer = self.last_consumer.wrapping_add(1);
        ConsumerId(self.last_consumer)
    }

    pub(super) fn message_bytes_max(&self) -> usize {
        self.decode.limits.data_bytes_max
    }

    pub(super) fn state(&self) -> &ServerState {
        &self.decode.state
    }

    pub(super) fn error(&self, error: BrokerError) -> Error {
        Error::from_broker(error, &self.vhost)
    }
}
