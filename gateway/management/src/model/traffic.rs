//! Message counts, their rates, and the totals of the overview.

use std::ops::AddAssign;
use std::time::Duration;

use framegate_broker::{Stats, Traffic};
use serde::{Deserialize, Serialize};

use crate::rates::per_second;

/// Message counts since the object was declared, or since its shard started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Counts {
    /// Messages that were added.
    pub published: u64,
    /// Messages that were pushed to consumers.
    pub delivered: u64,
    /// Messages that were pulled.
    pub fetched: u64,
    /// Messages that were acknowledged.
    pub acked: u64,
    /// Deliveries that were not the first of their message.
    pub redelivered: u64,
}

impl Counts {
    pub(crate) fn published(published: u64) -> Self {
        Self { published, ..Self::default() }
    }
}

impl From<Traffic> for Counts {
    fn from(traffic: Traffic) -> Self {
        let Traffic { published, delivered, fetched, acked, redelivered, .. } = traffic;
        Self { published, delivered, fetched, acked, redelivered }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.published += other.published;
        self.delivered += other.delivered;
        self.fetched += other.fetched;
        self.acked += other.acked;
        self.redelivered += other.redelivered;
    }
}

/// The increase of [`Counts`] per second, during the last sampling interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Rates {
    /// The rate of published messages.
    pub published: f64,
    /// The rate of [`Counts::delivered`].
    pub delivered: f64,
    /// The rate of [`Counts::fetched`].
    pub fetched: f64,
    /// The rate of [`Counts::acked`].
    pub acked: f64,
    /// The rate of [`Counts::redelivered`].
    pub redelivered: f64,
}

impl Rates {
    pub(crate) fn between(before: Counts, after: Counts, elapsed: Duration) -> Self {
        let rate = |before: u64, after: u64| {
            // A count restarts from zero when its object is deleted and declared again.
            per_second(after.checked_sub(before).unwrap_or(after), elapsed)
        };
        Self {
            published: rate(before.published, after.published),
            delivered: rate(before.delivered, after.delivered),
            fetched: rate(before.fetched, after.fetched),
            acked: rate(before.acked, after.acked),
            redelivered: rate(before.redelivered, after.redelivered),
        }
    }
}

impl AddAssign for Rates {
    fn add_assign(&mut self, other: Self) {
        self.published += other.published;
        self.delivered += other.delivered;
        self.fetched += other.fetched;
        self.acked += other.acked;
        self.redelivered += other.redelivered;
    }
}

/// The numbers of objects and messages in whole shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Totals {
    /// Connections to the broker.
    pub connections: u64,
    /// Consumers of queues.
    pub consumers: u64,
    /// Queues.
    pub queues: u64,
    /// Exchanges.
    pub exchanges: u64,
    /// Topics.
    pub topics: u64,
    /// Ready messages in queues.
    pub ready: u64,
    /// Messages that were delivered and are not settled yet.
    pub unacked: u64,
    /// Live topic subscriptions.
    pub subscriptions: u64,
}

impl From<Stats> for Totals {
    fn from(stats: Stats) -> Self {
        let Stats { connections, consumers, queues, exchanges, topics, ready, unacked, subscriptions } =
            stats;
        Self { connections, consumers, queues, exchanges, topics, ready, unacked, subscriptions }
    }
}

/// A summary of one vhost or of all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The totals of the shards that hold the vhosts.
    pub totals: Totals,
    /// The sum over the queues, topics and groups that the user may see.
    pub messages: Counts,
    /// The rates of `messages`.
    pub rates: Rates,
}

impl AddAssign for Overview {
    fn add_assign(&mut self, other: Self) {
        let sum = &mut self.totals;
        let totals = other.totals;
        sum.connections += totals.connections;
        sum.consumers += totals.consumers;
        sum.queues += totals.queues;
        sum.exchanges += totals.exchanges;
        sum.topics += totals.topics;
        sum.ready += totals.ready;
        sum.unacked += totals.unacked;
        sum.subscriptions += totals.subscriptions;
        self.messages += other.messages;
        self.rates += other.rates;
    }
}
