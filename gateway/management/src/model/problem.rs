//! Recent problems: why messages were refused or discarded, or do not reach their consumers.

use framegate_broker::internal::{Place, Problem, Reason};
use serde::{Deserialize, Serialize};

/// The refusals or losses with one reason, destination, key and user, or a route, webhook or consumer that is stuck.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RecentProblem {
    /// The vhost.
    pub vhost: String,
    /// The reason, such as `unroutable`, `expired` or `write_forbidden`. Later versions may add more.
    pub reason: String,
    /// The kind of destination: `exchange`, `queue`, `topic`, `group`, `session`, `route`, `webhook`, `listener`, `vhost` or `node`.
    pub kind: String,
    /// The name of the destination, which is empty for the default exchange.
    pub destination: String,
    /// The routing key or topic.
    pub key: Option<String>,
    /// The id of the latest message, if it has one and that was in memory.
    pub message_id: Option<String>,
    /// The user of the client concerned.
    pub user: Option<String>,
    /// The protocol of the latest client and, if it has a connection, its address.
    pub client: Option<String>,
    /// The MQTT client id of the latest client.
    pub client_id: Option<String>,
    /// What the reason does not say, such as the error that the client got.
    pub detail: Option<String>,
    /// What to do about it.
    pub remedy: String,
    /// The number of messages or requests. The counts of a reason's problems add up to its total.
    pub count: u64,
    /// When the problem first occurred, in Unix milliseconds.
    pub first_ms: u64,
    /// When it last occurred. For something that is still stuck, this is the current time.
    pub last_ms: u64,
}

impl RecentProblem {
    /// Describes a problem that exists at `now_ms`.
    pub(crate) fn current(vhost: &str, reason: Reason, place: Place, destination: &str, now_ms: u64) -> Self {
        Self {
            vhost: vhost.to_owned(),
            reason: reason.as_str().to_owned(),
            kind: place.as_str().to_owned(),
            destination: destination.to_owned(),
            remedy: reason.remedy().to_owned(),
            count: 1,
            first_ms: now_ms,
            last_ms: now_ms,
            ..Self::default()
        }
    }

    pub(crate) fn new(problem: Problem) -> Self {
        let known = |text: String| Some(text).filter(|text| !text.is_empty());
        let Problem { vhost, reason, place, destination, last_ms, .. } = &problem;
        let current = Self::current(vhost, *reason, *place, destination, *last_ms);
        Self {
            key: known(problem.key),
            message_id: known(problem.message_id),
            user: known(problem.user),
            client: known(problem.label),
            client_id: known(problem.client_id),
            detail: known(problem.detail),
            count: problem.count,
            first_ms: problem.first_ms,
            ..current
        }
    }
}
