//! The removal of events from a topic's history at a client's request.

use std::sync::Arc;

use tokio::sync::broadcast::{self, error::TryRecvError};

use crate::types::ids::{Offset, TopicId};
use crate::types::message::Delivery;
use crate::types::name::Name;

/// A request to remove events from a topic.
#[derive(Debug, Clone)]
pub struct EventRemoval {
    pub(crate) topic: Name,
    /// `None` for all events.
    pub(crate) offsets: Option<Vec<Offset>>,
    pub(crate) notifies: bool,
}

impl EventRemoval {
    /// Selects the events at `offsets`, or with `None`, all events. With `notifies`, the topic then gets an event that
    /// announces the removal.
    #[must_use]
    pub fn new(topic: Name, offsets: Option<Vec<Offset>>, notifies: bool) -> Self {
        Self { topic, offsets, notifies }
    }
}

/// The events that a request has removed from one topic.
#[derive(Debug)]
pub(crate) struct RemovedEvents {
    pub(crate) vhost: Name,
    pub(crate) topic: Name,
    pub(crate) id: TopicId,
    /// Ascending ranges of offsets, each as its first offset and its length.
    pub(crate) runs: Vec<(u64, u64)>,
}

impl RemovedEvents {
    pub(crate) fn contains(&self, event: Option<(TopicId, Offset)>) -> bool {
        let Some((_, Offset(offset))) = event.filter(|(id, _)| *id == self.id) else { return false };
        let earlier = &self.runs[..self.runs.partition_point(|(first, _)| *first <= offset)];
        earlier.last().is_some_and(|(first, len)| offset - first < *len)
    }
}

/// Tells the member of a consumer group which of its deliveries have been removed from their topic.
#[derive(Debug)]
pub struct RemovalWatcher(pub(crate) broadcast::Receiver<Arc<RemovedEvents>>);

impl RemovalWatcher {
    /// Returns a test for the events of the next removal, if there has been one.
    pub fn next_removal(&mut self) -> Option<impl Fn(&Delivery) -> bool + use<>> {
        let removed = loop {
            match self.0.try_recv() {
                Ok(removed) => break removed,
                Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return None,
            }
        };
        Some(move |delivery: &Delivery| {
            removed.contains(Some((TopicId(delivery.origin.id), Offset(delivery.origin.seq))))
        })
    }
}
