//! Reads the statistics of the local shards for scrapes.
//!
//! Reading them pauses a shard for a time that grows with its queues, and scrapes need no login. Concurrent
//! scrapes therefore share one reading, and readings are spaced out. No scrape gets values from before it
//! began.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::routes::{RouteInfo, Routes};
use framegate_broker::{Name, Principal, SessionTotals, Statistics};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::node::Node;

/// A shard that takes longer is left out, so that an overloaded server still reports its other metrics.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a reading, for each object in it. It is about ten times what the shard needs per object.
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(5);
/// A session is only counted, so several of them are charged as one object.
const SESSIONS_PER_OBJECT: usize = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The index and the statistics of a shard.
pub(super) type ShardStatistics = (u16, Statistics);

pub(super) struct Reading {
    started_at: Instant,
    next_at: Instant,
    pub(super) shards: Vec<ShardStatistics>,
    /// The vhosts that have sessions or retained messages.
    pub(super) sessions: Vec<SessionTotals>,
    pub(super) routes: Vec<RouteInfo>,
}

#[derive(Default)]
pub(super) struct Sampler {
    /// Locked during a reading.
    last: Mutex<Option<Arc<Reading>>>,
}

impl Sampler {
    /// Returns the statistics of every local shard that answers, unfiltered.
    pub(super) async fn sample(&self, node: &Node) -> Arc<Reading> {
        let requested_at = Instant::now();
        let mut last = self.last.lock().await;
        match &*last {
            Some(reading) if reading.started_at > requested_at => return Arc::clone(reading),
            Some(reading) if reading.next_at > Instant::now() => sleep_until(reading.next_at).await,
            _ => {}
        }
        let started_at = Instant::now();
        let principal = Principal::unrestricted(Name::from_static("metrics"));
        let mut shards = Vec::new();
        let mut sessions = Vec::new();
        let mut objects = 0;
        let brokers: Vec<_> =
            node.shards.local().map(|shard| (shard.index(), shard.broker().clone())).collect();
        for (index, broker) in brokers {
            let admin = broker.admin();
            if let Ok(Ok(stats)) = timeout_at(started_at + TIMEOUT, admin.summary(&principal, None)).await {
                objects += stats.queues.len() + stats.topics.len() + stats.groups.len();
                shards.push((index, stats));
            }
            if let Ok(Ok(vhosts)) = timeout_at(started_at + TIMEOUT, admin.session_totals()).await {
                objects +=
                    vhosts.iter().map(|totals| totals.sessions as usize).sum::<usize>() / SESSIONS_PER_OBJECT;
                sessions.extend(vhosts);
            }
        }
        // Routes come last, because listing them waits while one is being added or deleted.
        let routes = read_routes(node, &principal, started_at + TIMEOUT).await;
        objects += routes.len();
        let pause = PAUSE_PER_OBJECT.saturating_mul(objects.try_into().unwrap_or(u32::MAX)).min(PAUSE_MAX);
        let reading = Reading { started_at, next_at: Instant::now() + pause, shards, sessions, routes };
        Arc::clone(last.insert(Arc::new(reading)))
    }
}

/// Lists the routes of every local vhost that answers before `deadline`.
async fn read_routes(node: &Node, principal: &Principal, deadline: Instant) -> Vec<RouteInfo> {
    let shards: Vec<_> = node
        .shards
        .local()
        .map(|shard| (shard.state().get::<Routes>(), shard.broker().admin().vhosts()))
        .collect();
    let mut all = Vec::new();
    for (routes, vhosts) in shards {
        for vhost in vhosts {
            if let Ok(Ok(listed)) = timeout_at(deadline, routes.list(principal, &vhost)).await {
                all.extend(listed);
            }
        }
    }
    all
}
