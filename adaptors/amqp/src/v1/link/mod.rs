//! Links. On a *publisher* the client sends messages, and on a *consumer* it receives them.

mod attach;
mod consumer;
mod filters;
mod publisher;

use std::time::Duration;

use framegate_adaptor_api::session::{Held, Outbound};
use framegate_broker::{Define, Name, Request, RequestId};

pub(super) use self::attach::{Attaching, Step};
pub(super) use self::consumer::{Consumer, Settlement, Unsettled};
pub(super) use self::publisher::Publisher;
use super::context::{Context, LinkId};

pub(super) struct Link {
    pub(super) name: Box<str>,
    /// Requests up to this one belong to an earlier link with the same handle.
    pub(super) attached_after: RequestId,
    pub(super) role: Role,
    /// The queue that was generated for this link, and ends with it.
    temporary_queue: Option<Name>,
    /// Counts the link against the memory budget.
    _held: Held,
}

pub(super) enum Role {
    Publisher(Publisher),
    Consumer(Consumer),
    /// The server has sent `detach`, and ignores the link's frames until the client's.
    Detached,
}

impl Link {
    /// Returns a link that the server has refused.
    pub(super) fn refused(context: &Context) -> Self {
        Self {
            name: Box::default(),
            attached_after: context.mark(),
            role: Role::Detached,
            temporary_queue: None,
            _held: Held::default(),
        }
    }

    /// Returns the queue or stream of a link to which the broker does not report a deletion.
    pub(super) fn watched_queue(&self) -> Option<&Name> {
        match &self.role {
            Role::Publisher(publisher) => publisher.queue(),
            Role::Consumer(consumer) if consumer.is_stream() => Some(consumer.queue()),
            _ => None,
        }
    }

    /// Returns zero if the link has no acknowledgement timeout.
    pub(super) fn ack_timeout(&self) -> Duration {
        match &self.role {
            Role::Consumer(consumer) => consumer.ack_timeout(),
            _ => Duration::ZERO,
        }
    }

    /// Requeues the link's deliveries, and frees what else it holds.
    pub(super) fn release(
        &mut self,
        id: LinkId,
        unsettled: Unsettled,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        match std::mem::replace(&mut self.role, Role::Detached) {
            Role::Publisher(mut publisher) => publisher.discard_partial(context),
            Role::Consumer(consumer) => consumer.cancel(unsettled, context, out),
            Role::Detached => {}
        }
        if let Some(name) = self.temporary_queue.take() {
            let delete = Define::DeleteQueue { name, if_unused: false, if_empty: false };
            context.request(id, Request::Define(delete), out);
        }
    }
}
