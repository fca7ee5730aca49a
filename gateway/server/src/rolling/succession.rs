//! Keeps a node from claiming a shard whose data it would remove, even if it cannot link to the owner.
//!
//! Every claim stores the owner's retention and engines. A node that keeps less, or has other engines, may
//! replace that claim only after a *cold start*: if no owner has run since the node started. That is the case
//! when an operator stops the whole cluster and starts it with new settings.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use data_encoding::HEXLOWER;
use framegate_storage::Owner;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::Retention;
use crate::config::{Config, EngineSection};
use crate::node::{LinkStatus, Node};

/// How long a node that would remove data leaves a vacant shard to the others. After a crash of the owner, a
/// node that has just started cannot tell whether standbys are running.
const COLD_START_DELAY: Duration = Duration::from_secs(2);
/// Added for each shard, because a standby delays its claim for each shard that it owns.
const COLD_START_DELAY_PER_SHARD: Duration = Duration::from_millis(100);

/// The settings that a claim stores.
#[derive(Serialize, Deserialize)]
pub(crate) struct ClaimSettings {
    retention: Retention,
    /// A digest of the shard's engines. An owner without one of them would confirm messages that never reach it.
    engines: String,
}

impl ClaimSettings {
    pub(crate) fn new(config: &Config, shard: u16) -> Self {
        let placed = config.engines.iter().filter(|(_, engine)| config.shard_of(&engine.vhost) == shard);
        let engines: Value = placed.map(|(name, engine)| describe_engine(config, name, engine)).collect();
        let engines = HEXLOWER.encode(&Sha256::digest(engines.to_string()));
        Self { retention: Retention::new(config), engines }
    }

    #[cfg_attr(not(feature = "jetstream"), expect(dead_code))]
    pub(crate) fn encode(&self) -> String {
        json!(self).to_string()
    }
}

/// Describes what all nodes must agree on. The servers and client options may differ.
pub(crate) fn describe_engine(config: &Config, name: &str, engine: &EngineSection) -> Value {
    let mut topics = BTreeSet::<&String>::new();
    topics.extend(engine.topics.iter());
    let reading = json!([engine.reader_group(), engine.from, engine.poison_topic]);
    json!([name, engine.kind, engine.vhost, topics, engine.codec(config), reading])
}

/// Fails with the reason if a node with `config` would lose data that `previous` has kept.
pub(crate) fn check_takeover(config: &Config, shard: u16, previous: &Owner) -> Result<(), String> {
    // The claims of release 0.1.1 have no settings.
    let Ok(theirs) = serde_json::from_str::<ClaimSettings>(&previous.settings) else { return Ok(()) };
    let ours = ClaimSettings::new(config, shard);
    if ours.engines != theirs.engines {
        return Err("the engines differ from the owner's".to_owned());
    }
    if config.cluster.allow_lower_retention { Ok(()) } else { ours.retention.check_covers(&theirs.retention) }
}

/// What a node has seen of the other owners of one shard.
#[derive(Default)]
pub(crate) struct Succession {
    /// The position of the shard's last write when this node first read it.
    initial_tail: OnceLock<u64>,
    has_seen_live_owner: AtomicBool,
    /// The epoch of the last claim about which a warning was logged.
    reported_epoch: AtomicU64,
}

impl Succession {
    /// Records one poll of the shard's owner, and the status of the link to it.
    pub(crate) fn observe(&self, node: &Node, owner: &Owner, link: Option<&LinkStatus>) {
        let has_answered = match link {
            Some(LinkStatus::Up { .. }) => true,
            // Without a cluster listener on both nodes, a link is refused before it is tried.
            Some(LinkStatus::Refused(_)) => node.links.is_some() && owner.address.is_some(),
            _ => false,
        };
        let has_written = *self.initial_tail.get_or_init(|| owner.tail) != owner.tail;
        self.has_seen_live_owner.fetch_or(has_answered || has_written, Ordering::Relaxed);
    }

    pub(super) fn is_cold_start(&self) -> bool {
        !self.has_seen_live_owner.load(Ordering::Relaxed)
    }

    /// Returns whether this node may replace `previous`, which left the shard `vacant_for` ago.
    pub(crate) fn allows_claim(
        &self,
        node: &Node,
        shard: u16,
        previous: &Owner,
        vacant_for: Duration,
    ) -> bool {
        let Err(reason) = check_takeover(&node.config, shard, previous) else { return true };
        let is_cold_start = self.is_cold_start();
        if self.reported_epoch.swap(previous.epoch.0, Ordering::Relaxed) != previous.epoch.0 {
            let owner = &previous.node;
            if is_cold_start {
                tracing::warn!(
                    shard,
                    owner,
                    "the cluster was stopped, so this node's settings apply: {reason}"
                );
            } else {
                tracing::error!(shard, owner, "this node does not claim the vacant shard: {reason}");
            }
        }
        is_cold_start
            && vacant_for >= COLD_START_DELAY + COLD_START_DELAY_PER_SHARD * u32::from(node.config.shards)
    }
}

/// Fails if a linked standby would not claim a shard that this node hands over to it.
pub(crate) fn check_successor(node: &Node, successor: &str) -> Result<(), String> {
    let checked = node.links.as_ref().map_or(Ok(()), |links| links.peers().check_retention(successor));
    checked.map_err(|reason| format!("node {successor:?} cannot take the shard: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takeover_needs_the_engines_of_that_shard_unless_the_claim_has_no_settings() {
        let without = Config::default();
        let mut with = Config::default();
        with.engines.insert("main".to_owned(), EngineSection::default());
        let claim = |config, shard| {
            let mut owner = Owner::default();
            owner.settings = json!(ClaimSettings::new(config, shard)).to_string();
            owner
        };
        let refused = Err("the engines differ from the owner's".to_owned());
        assert_eq!(check_takeover(&without, 0, &claim(&with, 0)), refused);
        assert_eq!(check_takeover(&with, 0, &claim(&without, 0)), refused);
        assert_eq!(check_takeover(&with, 0, &claim(&with, 0)), Ok(()));
        assert_eq!(check_takeover(&without, 1, &claim(&with, 1)), Ok(()));
        assert_eq!(check_takeover(&with, 0, &Owner::default()), Ok(()));
    }
}
