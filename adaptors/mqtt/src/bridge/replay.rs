//! Keeps old retained messages from replacing newer ones on the topics that cross a bridge in both directions.
//!
//! A new connection starts with the *replay*: the messages of the stored session, and the retained messages that
//! answer the subscriptions. They predate the backlog's arrival, so a retained message in the backlog, or the removal of
//! one, outranks them. It waits for the end of the replay, after which the remote broker's messages are newer again.
//! MQTT does not mark that end, so a pause stands for it.
//!
//! A change that is still in the backlog when such a newer message arrives is sent without its retain flag, so that both
//! brokers keep the newer one. Changes that cross each other in transit cannot be ordered.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::broker::routes::bridge::Direction;
use framegate_adaptor_api::broker::{BrokerError, Seq};
use framegate_adaptor_api::tokio::time::{Instant, sleep};

use super::link::Routes;
use super::local::Local;
use super::retained::RetainFlags;
use super::{Host, Route};

const PAUSE: Duration = Duration::from_millis(500);
/// How long a backlog waits for the replay. After this time, any moment without a waiting message ends the replay.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns whether `outgoing` carries the retained messages of the local topic `key` to `remote_key`, and `incoming`
/// carries them back.
pub(super) fn is_round_trip(outgoing: &Route, incoming: &Route, key: &str, remote_key: &str) -> bool {
    let carries = |route: &Route, from: &str, to: &str| {
        route.options.keeps_retain && route.bridge.topics.convert(from).is_some_and(|target| target == to)
    };
    outgoing.bridge.direction != Direction::In
        && incoming.bridge.direction == Direction::In
        && carries(outgoing, key, remote_key)
        && carries(incoming, remote_key, key)
}

/// Returns whether any route carries back the retained messages that `outgoing` sends for `key`.
pub(super) fn is_two_way(routes: &Routes, outgoing: &Route, key: &str) -> bool {
    let Some(remote_key) = outgoing.bridge.topics.convert(key) else { return false };
    routes.values().any(|incoming| is_round_trip(outgoing, incoming, key, &remote_key))
}

/// The replay of one connection.
pub(super) struct Replay(Mutex<State>);

struct State {
    began_at: Instant,
    /// Since when messages have been stored without a delay.
    flows_since: Instant,
    is_storing: bool,
    /// When the last batch was begun or finished.
    active_at: Instant,
    is_over: bool,
    /// The local topics whose retained message has changed, each with whether the change has left the backlog.
    changes: HashMap<String, bool>,
    /// How far `changes` covers the backlog of each route.
    scanned: HashMap<u64, Seq>,
}

impl Replay {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self(Mutex::new(State {
            began_at: now,
            flows_since: now,
            is_storing: false,
            active_at: now,
            is_over: false,
            changes: HashMap::new(),
            scanned: HashMap::new(),
        }))
    }

    /// Starts the replay again, for a new subscription.
    pub(super) fn restart(&self) {
        let mut state = self.0.locked();
        let now = Instant::now();
        state.began_at = now;
        state.flows_since = now;
        state.active_at = now;
        state.is_over = false;
    }

    pub(super) fn begin_storing(&self) {
        // The pause before this batch may have ended the replay.
        if !self.is_over() {
            self.0.locked().active_at = Instant::now();
        }
        self.0.locked().is_storing = true;
    }

    /// Records that no message waits to be stored.
    pub(super) fn end_storing(&self) {
        let mut state = self.0.locked();
        let now = Instant::now();
        // The remote broker has held back the rest of the replay for as long as it got no acknowledgement.
        if state.active_at.elapsed() >= PAUSE {
            state.flows_since = now;
        }
        state.active_at = now;
        state.is_storing = false;
    }

    pub(super) fn is_over(&self) -> bool {
        let mut state = self.0.locked();
        if !state.is_over
            && !state.is_storing
            && (state.active_at.elapsed() >= PAUSE || state.flows_since.elapsed() >= WAIT_MAX)
        {
            state.is_over = true;
            state.changes = HashMap::new();
            state.scanned.clear();
        }
        state.is_over
    }

    /// Waits for the end of the replay, and returns `false` if that takes too long. Only sending the backlog may clear
    /// the alarm that delays the replay.
    pub(super) async fn wait(&self) -> bool {
        while !self.is_over() {
            if self.0.locked().began_at.elapsed() >= WAIT_MAX {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Records a change that leaves the backlog during the replay.
    pub(super) fn record_sent(&self, key: &str) {
        self.0.locked().changes.insert(key.to_owned(), true);
    }

    /// Records the changes in the part of a route's backlog that has not been read yet.
    pub(super) async fn scan(&self, host: &Host, route: &Route) -> Result<(), BrokerError> {
        let Direction::Out { backlog } = &route.bridge.direction else { return Ok(()) };
        let mut local = Local::reader(&host.broker, &route.bridge)?;
        loop {
            let after = self.0.locked().scanned.get(&route.bridge.id).copied();
            let (page, has_more) = local.browse(backlog, after).await?;
            let mut flags = RetainFlags::new(host, route);
            for message in &page {
                if let Some(key) = route.key_of(&message.envelope)
                    && flags.is_retained(key, &message.frame).await
                {
                    let changes = &mut self.0.locked().changes;
                    if !route.is_echo(key, &message.frame) {
                        changes.entry(key.to_string()).or_insert(false);
                    } else if changes.get(key.as_str()) == Some(&false) {
                        // The remote broker's message has replaced the change.
                        changes.remove(key.as_str());
                    }
                }
            }
            let Some(last) = page.last() else { return Ok(()) };
            self.0.locked().scanned.insert(route.bridge.id, last.seq);
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Returns whether a recorded change of `key` is newer than a retained message that has just been received. Once
    /// the change has been sent, that holds only for the one message that answers the subscription.
    pub(super) fn has_newer(&self, key: &str, may_be_replay: bool) -> bool {
        let mut state = self.0.locked();
        match state.changes.get(key).copied() {
            Some(true) => may_be_replay && state.changes.remove(key).is_some(),
            Some(false) => true,
            None => false,
        }
    }
}
