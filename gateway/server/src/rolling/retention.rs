//! The settings that limit how long or how much a node stores.
//!
//! The limits of single queues, topics and jobs are not among them, because those are stored in the log.
//!
//! They are the `topic_*` keys of `[limits]`, and those that plugins report. Once a node that keeps more has owned a
//! shard, the others do not claim it. A node that starts while no other runs applies its own retention.

use std::collections::BTreeMap;

use framegate_adaptor_api::internal::retention_readers;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::Config;

/// The values by configuration key. A higher value keeps more data.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Retention(BTreeMap<String, u64>);

impl Retention {
    pub(crate) fn new(config: &Config) -> Self {
        let mut values = BTreeMap::new();
        values.insert("limits.topic_age_ms_max".to_owned(), config.limits.topic_age_ms_max);
        values.insert("limits.topic_bytes_max".to_owned(), config.limits.topic_bytes_max);
        values.insert("limits.topic_idle_ms".to_owned(), config.limits.topic_idle_ms);
        for (protocol, read) in retention_readers() {
            for (key, value) in read(config.protocols.get(protocol).unwrap_or(&Value::Null)) {
                values.insert(format!("protocols.{protocol}.{key}"), value);
            }
        }
        Self(values)
    }

    /// Returns each key whose values differ, with the value here and in `other`. A key that only one of them
    /// has is ignored.
    pub(crate) fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a str, u64, u64)> {
        let pairs = self.0.iter().filter_map(|(key, ours)| Some((key.as_str(), *ours, *other.0.get(key)?)));
        pairs.filter(|(_, ours, theirs)| ours != theirs)
    }

    /// Fails with the settings that would remove data which `owner` keeps.
    pub(crate) fn check_covers(&self, owner: &Self) -> Result<(), String> {
        let lower: Vec<_> = self
            .differences(owner)
            .filter(|(_, ours, theirs)| ours < theirs)
            .map(|(key, ours, theirs)| format!("{key} = {ours} is below the owner's {theirs}"))
            .collect();
        if lower.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{}, so a takeover would remove data; if that is intended, set cluster.allow_lower_retention",
            lower.join(", ")
        ))
    }
}
