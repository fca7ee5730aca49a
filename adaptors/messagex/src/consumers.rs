//! The consumers of a connection, indexed by tag and by id.

use std::collections::HashMap;
use std::sync::Arc;

use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::Held;
use framegate_broker::{ConsumerId, Delivery, Name};

use crate::streams::StreamOptions;
use crate::unsettled::CONSUMER_MAX;

/// The number of queues on which one connection can use GET.
const HOLDERS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) enum Phase {
    /// Deliveries are buffered until the CONSUME response is sent. The connection's window bounds them.
    Starting(Vec<Delivery>),
    Running,
    /// A CANCEL is in progress.
    Cancelling,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) tag: Arc<str>,
    pub(crate) queue: Name,
    pub(crate) auto_ack: bool,
    pub(crate) prefetch: u32,
    pub(crate) accept: Accept,
    pub(crate) phase: Phase,
    /// Stream options, kept until the type of the queue is known.
    pub(crate) start: Option<Box<StreamOptions>>,
    /// The charge for the filter of a group's member.
    pub(crate) memory: Held,
    /// Whether the member has created its group, which lacks events from the requested start on.
    pub(crate) is_start_lost: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Consumers {
    by_id: HashMap<ConsumerId, Consumer>,
    by_tag: HashMap<Arc<str>, ConsumerId>,
    /// The consumer ids that hold the leases of GET. Message positions are unique only within a queue, so
    /// each queue has its own.
    holders: HashMap<Name, ConsumerId>,
    last: u32,
}

impl Consumers {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = (ConsumerId, &str)> {
        self.by_id.iter().map(|(id, consumer)| (*id, &*consumer.tag))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn find(&self, tag: &str) -> Option<ConsumerId> {
        self.by_tag.get(tag).copied()
    }

    /// Returns the earliest consumer of a queue.
    pub(crate) fn of_queue(&self, queue: &Name) -> Option<&Consumer> {
        let of_queue = self.by_id.iter().filter(|(_, consumer)| consumer.queue == *queue);
        of_queue.min_by_key(|(id, _)| **id).map(|(_, consumer)| consumer)
    }

    /// Returns whether a CONSUME or CANCEL is in progress.
    pub(crate) fn is_changing(&self) -> bool {
        self.by_id.values().any(|consumer| !matches!(consumer.phase, Phase::Running))
    }

    pub(crate) fn get(&self, consumer: ConsumerId) -> Option<&Consumer> {
        self.by_id.get(&consumer)
    }

    pub(crate) fn get_mut(&mut self, consumer: ConsumerId) -> Option<&mut Consumer> {
        self.by_id.get_mut(&consumer)
    }

    /// Generates an unused consumer tag.
    pub(crate) fn generate_tag(&self) -> String {
        let mut number = self.last.saturating_add(1);
        loop {
            let tag = format!("mx.ctag-{number}");
            if !self.by_tag.contains_key(tag.as_str()) {
                return tag;
            }
            number = number.saturating_add(1);
        }
    }

    /// Adds a consumer with an unused tag. Returns `None` if the ids are exhausted.
    pub(crate) fn add(
        &mut self,
        tag: &str,
        queue: Name,
        auto_ack: bool,
        accept: Accept,
        start: StreamOptions,
    ) -> Option<ConsumerId> {
        if self.last == CONSUMER_MAX {
            return None;
        }
        self.last += 1;
        let id = ConsumerId(self.last);
        let tag: Arc<str> = Arc::from(tag);
        self.by_tag.insert(Arc::clone(&tag), id);
        let prefetch = start.prefetch;
        let phase = Phase::Starting(Vec::new());
        let start = Some(Box::new(start));
        let memory = Held::default();
        self.by_id.insert(
            id,
            Consumer { tag, queue, auto_ack, prefetch, accept, phase, start, memory, is_start_lost: false },
        );
        Some(id)
    }

    /// Returns the lease holder for GET on `queue`, or `None` if there are too many queues.
    pub(crate) fn holder(&mut self, queue: &Name) -> Option<ConsumerId> {
        if let Some(holder) = self.holders.get(queue) {
            return Some(*holder);
        }
        if self.holders.len() == HOLDERS_MAX || self.last == CONSUMER_MAX {
            return None;
        }
        self.last += 1;
        self.holders.insert(queue.clone(), ConsumerId(self.last));
        Some(ConsumerId(self.last))
    }

    pub(crate) fn remove(&mut self, consumer: ConsumerId) -> Option<Consumer> {
        let removed = self.by_id.remove(&consumer)?;
        self.by_tag.remove(&removed.tag);
        Some(removed)
    }
}
