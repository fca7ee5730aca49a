//! The extension point through which a protocol runs *bridges*: the relays between the topics of this server and those
//! of a broker that has no queues.
//!
//! A bridge keeps the name of each topic, apart from a prefix. An outgoing one reads the route's backlog. The
//! messages of an incoming one wait in the bridge's session at the remote broker.

use std::sync::Arc;

use framegate_frame::Frame;
use tokio::sync::watch;

use super::refused_queue::RefusedQueue;
pub use super::refused_queue::SetAsideError;
use super::relay::Task;
use super::status::{ForwardError, Progress};
use super::url::RemoteUrl;
use crate::handle::Broker;
use crate::topology::pattern_matches;
use crate::types::name::Name;
use crate::types::problem::{Incident, Place, Reason};

/// Runs one route, retrying after every failure. The task ends once a deleted route has nothing left to forward.
/// It is dropped when the route stops.
pub type Runner = Arc<dyn Fn(Bridge) -> Task<()> + Send + Sync>;

/// Recognizes and checks the definitions of bridges. Each shard has a [`Runner`] for them.
#[derive(Debug)]
pub struct BridgePlugin {
    /// The protocol whose settings the bridges use.
    pub protocol: &'static str,
    /// The URL schemes, without and with TLS.
    pub schemes: [&'static str; 2],
    /// Validates a URL. The error must not quote its credentials.
    pub check_url: fn(&RemoteUrl) -> Result<(), String>,
    /// Validates the topic or pattern of either end.
    pub check_topic: fn(&str) -> Result<(), String>,
}

/// Which way a route's messages go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Direction {
    /// From the remote broker to this server.
    In,
    /// From this queue to the remote broker.
    Out { backlog: Name },
}

/// Whether a route has been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Running,
    /// The route collects nothing new, and forwards what has waited for it.
    Draining,
    /// Like `Draining`, but the waiting messages are discarded.
    Discarding,
}

/// What a plugin needs to run one route.
#[derive(Clone)]
pub struct Bridge {
    /// Unique in the vhost.
    pub id: u64,
    pub name: String,
    pub vhost: Name,
    pub url: RemoteUrl,
    /// A stored random text that all bridges of the vhost share. It identifies them to the remote brokers.
    pub site: String,
    pub direction: Direction,
    pub topics: TopicMap,
    /// The most messages that may be sent but not acknowledged.
    pub prefetch: Option<u16>,
    pub phase: Phase,
    /// Whether the route was added since the broker started, so that no earlier run can have subscribed for it.
    pub is_new: bool,
    pub(super) broker: Broker,
    pub(super) refused_queue: RefusedQueue,
    pub(super) progress: watch::Sender<Progress>,
}

impl Bridge {
    /// Counts the messages that have reached the target, and those that it has refused for good.
    pub fn count(&self, forwarded: u64, skipped: u64) {
        self.progress.send_modify(|progress| {
            progress.forwarded += forwarded;
            progress.skipped += skipped;
        });
    }

    /// Stores a message that cannot cross the bridge in the queue `ROUTE.refused`, counts it, and lists it as a
    /// problem. `detail` must not quote a payload.
    ///
    /// # Errors
    /// Fails if the message was not stored, so that it must not be acknowledged.
    pub async fn set_aside(&self, key: &str, frame: &Frame, detail: &str) -> Result<(), SetAsideError> {
        self.refused_queue.add(key, frame, detail).await
    }

    /// Counts a message that cannot cross the bridge, and lists it as a problem. `detail` must not quote a payload.
    pub fn discard(&self, key: &str, frame: Option<&Frame>, detail: &str) {
        let incident = Incident::new(&self.vhost, Reason::BridgeRefused, Place::Route, &self.name);
        self.broker.shared().report(&Incident { detail, ..incident.of_message(key, frame) });
        self.count(0, 1);
    }

    /// Returns the number of messages that were forwarded or skipped.
    #[must_use]
    pub fn handled(&self) -> u64 {
        let progress = self.progress.borrow();
        progress.forwarded + progress.skipped
    }

    /// Returns whether an error keeps the route from forwarding.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.progress.borrow().error.is_some()
    }

    /// Reports that the remote broker has failed.
    pub fn block_at_remote(&self, reason: String) {
        self.block(self.direction == Direction::In, reason);
    }

    /// Reports that this server has failed.
    pub fn block_locally(&self, reason: String) {
        self.block(self.direction != Direction::In, reason);
    }

    fn block(&self, is_source: bool, reason: String) {
        let error = if is_source { ForwardError::Source(reason) } else { ForwardError::Target(reason) };
        let previous = self.progress.borrow().error.as_ref().map(ToString::to_string);
        if previous != Some(error.to_string()) {
            tracing::warn!(vhost = %self.vhost, route = self.name, reason = %error, "a bridge is blocked");
        }
        self.progress.send_modify(|progress| progress.error = Some(error));
    }

    /// Reports that the route works. An incoming one must have subscribed.
    pub fn unblock(&self) {
        if self.is_blocked() {
            tracing::info!(vhost = %self.vhost, route = self.name, "a bridge works again");
        }
        self.progress.send_modify(|progress| {
            progress.error = None;
            progress.is_unbound = false;
        });
    }
}

/// Converts the topics of a bridge's source to those of its target, by replacing the words before the first wildcard.
/// A target without wildcards receives every message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicMap {
    from: Name,
    to: Name,
}

impl TopicMap {
    /// Returns `None` if the target has wildcards, and differs from the source after its prefix.
    pub(super) fn new(from: &Name, to: &Name) -> Option<Self> {
        let wildcards = &to[prefix_len(to)..];
        (wildcards.is_empty() || *wildcards == from[prefix_len(from)..])
            .then(|| Self { from: from.clone(), to: to.clone() })
    }

    /// Returns the pattern of the source.
    #[must_use]
    pub fn source(&self) -> &Name {
        &self.from
    }

    /// Returns the target's name for a topic of the source, or `None` if the source does not match the topic.
    #[must_use]
    pub fn convert(&self, key: &str) -> Option<String> {
        if !pattern_matches(&self.from, key) {
            return None;
        }
        let prefix = &self.to[..prefix_len(&self.to)];
        Some(match key.get(prefix_len(&self.from)..) {
            _ if prefix.len() == self.to.len() => prefix.to_owned(),
            Some(rest) => format!("{prefix}{rest}"),
            // `a.#` also matches `a`.
            None => prefix.strip_suffix('.').unwrap_or(prefix).to_owned(),
        })
    }
}

/// Returns the length of what precedes the first wildcard, which is always a whole word.
fn prefix_len(pattern: &str) -> usize {
    pattern.find(['*', '#']).unwrap_or(pattern.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_prefix_of_a_topic_is_replaced() {
        let map = |from, to| TopicMap::new(&Name::from_static(from), &Name::from_static(to));
        for (from, to, key, expected) in [
            ("tele.#", "site1.tele.#", "tele.plug.state", Some("site1.tele.plug.state")),
            ("tele.#", "site1.tele.#", "tele", Some("site1.tele")),
            ("tele.#", "site1.tele.#", "tele.", Some("site1.tele.")),
            ("tele.#", "site1.tele.#", "telex.a", None),
            ("site1.#", "#", "site1.a", Some("a")),
            ("#", "site1.#", ".a", Some("site1..a")),
            ("a.*.state", "b.c.*.state", "a.plug.state", Some("b.c.plug.state")),
            ("a.#", "all", "a.b.c", Some("all")),
            ("a", "b", "a", Some("b")),
        ] {
            assert_eq!(map(from, to).unwrap().convert(key).as_deref(), expected, "{from} to {to}");
        }
        for (from, to) in [("a.#", "b.*"), ("a", "b.#"), ("a.*.x", "b.*.y")] {
            assert!(map(from, to).is_none(), "{from} to {to}");
        }
    }
}
