//! Remembers whether requests may recently have waited so long that their clients gave up.
//!
//! A client that has closed its connection looks the same as one that has only finished sending. The end of its
//! input therefore means that it has left only during or just after a stall.
//!
//! A *stall* is about a second or more in which the server or the client's node is frozen, holds back its clients
//! because it cannot confirm its lease or its users, or has a client waiting for an owner. It stays recent for 5 s, or
//! for up to 10 s behind a node. Open connections may not notice a node's freeze that is shorter than an eighth
//! of `cluster.lease_ms` plus 0.5 s.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::lock::LockExt as _;
use tokio::time::{Instant, sleep};

use super::{LinkStatus, Location, Node};

/// The shortest wait that is a stall.
const STALL_MIN: Duration = Duration::from_secs(1);
/// The time after a stall in which the requests that have waited are served.
const BACKLOG_TIME: Duration = Duration::from_secs(5);
const BEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The stalls of one node: its own, or those of a standby as the owner sees them.
#[derive(Default)]
pub(crate) struct Stalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// When the lack of another beat becomes a stall.
    overdue_at: Option<Instant>,
    ended_at: Option<Instant>,
}

impl Stalls {
    /// Records that the node is serving clients, and that the next beat follows after `interval`.
    pub(crate) fn beat(&self, interval: Duration) {
        let now = Instant::now();
        let mut state = self.0.locked();
        let overdue_at = now + STALL_MIN.max(interval + STALL_MIN / 2);
        if state.overdue_at.replace(overdue_at).is_some_and(|at| at <= now) {
            state.ended_at = Some(now);
        }
    }

    /// Records a stall that has just ended.
    pub(crate) fn record(&self) {
        self.0.locked().ended_at = Some(Instant::now());
    }

    /// Records a client's wait, if it was long enough to be a stall.
    pub(super) fn record_wait(&self, since: Instant) {
        if since.elapsed() >= STALL_MIN {
            self.record();
        }
    }

    /// Includes a stall that no beat has ended yet, because after a freeze the caller may run first.
    pub(crate) fn is_recent(&self) -> bool {
        let now = Instant::now();
        let state = self.0.locked();
        state.overdue_at.is_some_and(|at| at <= now)
            || state.ended_at.is_some_and(|at| now < at + BACKLOG_TIME)
    }
}

/// Returns whether clients wait at the fence of a shard, on this node or another, or at that of a mirror.
fn holds_back_clients(node: &Node) -> bool {
    let is_fenced = |(_, location): (u16, Location)| match location {
        Location::Local(shard) => !shard.broker().fence().is_open(),
        location => matches!(location, Location::Remote(_, LinkStatus::Up { holds_lease: false })),
    };
    node.shards.iter().any(is_fenced) || node.mirrors.iter().any(|mirror| !mirror.broker().fence().is_open())
}

/// Beats while the process runs and holds back no clients, until the node is dropped.
pub(crate) fn watch_stalls(node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    task::spawn(async move {
        while let Some(node) = node.upgrade() {
            if !holds_back_clients(&node) {
                node.stalls.beat(BEAT_INTERVAL);
            }
            drop(node);
            sleep(BEAT_INTERVAL).await;
        }
    });
}
