//! The status and alarms of the nodes.
//!
//! The owners of shards are asked directly. A node that owns no shard cannot be called, so every node of a
//! cluster also reports its status to shard 0.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::{Alarm, Caller, Error, Management, Node, Role, ShardCall, ShardService, Shards};

/// How long a report is listed. A node that has stopped disappears after this time.
const REPORT_LIFETIME: Duration = Duration::from_secs(20);
/// How long to wait for a shard before it is reported as unavailable.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest report of each node.
#[derive(Default)]
struct Reports(Mutex<BTreeMap<String, (Instant, Node)>>);

impl Reports {
    fn insert(&self, node: Node, now: Instant) {
        let mut reports = self.0.locked();
        reports.retain(|_, (received, _)| now - *received < REPORT_LIFETIME);
        reports.insert(node.name.clone(), (now, node));
    }

    fn current(&self, now: Instant) -> Vec<Node> {
        let reports = self.0.locked();
        let current = reports.values().filter(|(received, _)| now - *received < REPORT_LIFETIME);
        current.map(|(_, node)| node.clone()).collect()
    }
}

#[derive(Serialize, Deserialize)]
struct Report(Node);

impl ShardCall for Report {
    const NAME: &'static str = "nodes.report";
    type Output = ();

    async fn run(self, shard: Management) -> Result<(), Error> {
        shard.state().get::<Reports>().insert(self.0, Instant::now());
        Ok(())
    }
}

/// Returns the status of the shard's owner, and the reports that the shard holds.
#[derive(Serialize, Deserialize)]
struct Status;

impl ShardCall for Status {
    const NAME: &'static str = "nodes.status";
    type Output = (Node, Vec<Node>);

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        Ok((shard.shards().node_status(), shard.state().get::<Reports>().current(Instant::now())))
    }
}

inventory::submit! { ShardService::of::<Report>() }
inventory::submit! { ShardService::of::<Status>() }

impl Shards {
    /// How often each node of a cluster calls [`Self::report_node`].
    pub const REPORT_INTERVAL: Duration = Duration::from_secs(5);

    /// Reports this node's status, so that it is listed even while it owns no shard.
    ///
    /// # Errors
    /// 503 if shard 0 has no reachable owner.
    pub async fn report_node(&self) -> Result<(), Error> {
        // Shards and their alarms come from the current owners, because a report may be out of date.
        let node =
            Node { shards: Vec::new(), alarms: Vec::new(), redundancy: Vec::new(), ..self.node_status() };
        self.call(0, Report(node)).await
    }

    /// Returns the status of the node that owns `shard`.
    ///
    /// # Errors
    /// 503 if the shard has no reachable owner.
    pub async fn owner_status(&self, shard: u16) -> Result<Node, Error> {
        Ok(self.call(shard, Status).await?.0)
    }

    /// Returns all nodes by name. A shard that does not answer becomes an alarm of this node.
    fn nodes(&self) -> BoxFuture<'_, Vec<Node>> {
        Box::pin(async move {
            let calls = (0..self.count()).map(|shard| timeout(STATUS_TIMEOUT, self.call(shard, Status)));
            let answers = join_all(calls.collect::<Vec<_>>()).await;
            let mut local = self.node_status();
            let mut reported = Vec::new();
            let mut owners = Vec::new();
            for (shard, answer) in (0..).zip(answers) {
                let silent = |_| Error::unavailable(format!("shard {shard} does not answer"));
                match answer.map_err(silent).flatten() {
                    Ok((owner, reports)) => {
                        owners.push(owner);
                        reported.extend(reports);
                    }
                    Err(error) => {
                        local.alarms.push(Alarm::new(
                            &local.name,
                            shard,
                            "shard_unavailable",
                            error.to_string(),
                        ));
                    }
                }
            }
            let oldest_first = reported.into_iter().chain(owners).chain([local]);
            let by_name: BTreeMap<_, _> = oldest_first.map(|node| (node.name.clone(), node)).collect();
            by_name.into_values().map(with_current_role).collect()
        })
    }
}

/// Derives the role from the shards, because a report may be out of date.
fn with_current_role(mut node: Node) -> Node {
    if node.role != "edge" {
        node.role = if node.shards.is_empty() { "standby" } else { "owner" }.to_owned();
    }
    node
}

impl Caller {
    /// Returns all nodes by name, including those that own no shard.
    ///
    /// # Errors
    /// 403 without [`Role::Monitor`].
    pub async fn nodes(&self) -> Result<Vec<Node>, Error> {
        self.require(Role::Monitor)?;
        Ok(self.management().shards().nodes().await)
    }

    /// Returns the node that serves this caller, without asking any other.
    ///
    /// # Errors
    /// 403 without [`Role::Monitor`].
    pub fn local_node(&self) -> Result<Node, Error> {
        self.require(Role::Monitor)?;
        Ok(self.management().shards().node_status())
    }

    /// Returns the active alarms of all shards.
    ///
    /// # Errors
    /// 403 without [`Role::Viewer`].
    pub async fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        self.require(Role::Viewer)?;
        Ok(self.management().shards().nodes().await.into_iter().flat_map(|node| node.alarms).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_stops_reporting_is_no_longer_listed() {
        let reports = Reports::default();
        let start = Instant::now();
        reports.insert(Node::new("a"), start);
        reports.insert(Node::new("b"), start + Shards::REPORT_INTERVAL);
        let names = |now| reports.current(now).into_iter().map(|node| node.name).collect::<Vec<_>>();
        assert_eq!(names(start + Shards::REPORT_INTERVAL), ["a", "b"]);
        assert_eq!(names(start + REPORT_LIFETIME), ["b"]);
    }
}
