//! Stores the next offset of each partition in the broker's key-value store.
//!
//! A key is the JSON array `[engine, topic, broker, partition]`, and its value is a decimal offset. The key
//! `[engine]` records that the engine has been reached before. The partition's [`History`] has the same key
//! after `history:`.

use std::collections::BTreeMap;

use framegate_broker::{BrokerError, KvEntry, KvStore, Name, WriteBatch};
use framegate_engine::Partition;
use serde_json::json;

use crate::context::Context;
use crate::history::History;

pub(crate) const NAMESPACE: &str = "engines";
const HISTORY_PREFIX: &str = "history:";

#[derive(Clone)]
pub(crate) struct OffsetStore {
    store: KvStore,
    engine: Name,
}

impl OffsetStore {
    pub(crate) fn new(context: &Context) -> Self {
        let store = context.broker.kv_store(&context.settings.topics.vhost, NAMESPACE);
        Self { store, engine: context.name().clone() }
    }

    /// Returns the stored offsets, or `None` at the first start.
    pub(crate) async fn load(&self) -> Result<Option<BTreeMap<Partition, u64>>, BrokerError> {
        if self.store.get(&self.marker()).await?.is_none() {
            return Ok(None);
        }
        let prefix = format!("[{},", json!(self.engine.as_str()));
        let mut entries = Vec::new();
        self.store.for_each(&prefix, |entry| entries.push(entry)).await?;
        let offsets = entries.into_iter().map(|entry| {
            parse(&entry.key, &entry.value).map_err(|error| BrokerError::UnreadableValue {
                key: format!("{NAMESPACE}:{}", entry.key),
                cause: error.to_string(),
            })
        });
        offsets.collect::<Result<_, _>>().map(Some)
    }

    /// Returns the stored histories. One that cannot be parsed is left out, and is rebuilt by reading.
    pub(crate) async fn load_histories(&self) -> Result<BTreeMap<Partition, History>, BrokerError> {
        let prefix = format!("{HISTORY_PREFIX}[{},", json!(self.engine.as_str()));
        let mut histories = BTreeMap::new();
        let add = |entry: KvEntry| {
            let partition = entry.key.strip_prefix(HISTORY_PREFIX).and_then(|key| parse_key(key).ok());
            histories.extend(partition.zip(History::decode(&entry.value)));
        };
        self.store.for_each(&prefix, add).await?;
        Ok(histories)
    }

    /// Returns a batch that stores the initial offsets and the marker key.
    pub(crate) fn initial_batch(&self, offsets: &BTreeMap<Partition, u64>) -> WriteBatch {
        let mut batch = self.store.batch();
        batch.put(&self.marker(), b"");
        for (partition, next) in offsets {
            batch.put(&self.key(partition), next.to_string().as_bytes());
        }
        batch
    }

    /// Returns a batch that sets the next offset and the history of a partition.
    pub(crate) fn batch(&self, partition: &Partition, history: &History) -> WriteBatch {
        let mut batch = self.store.batch();
        let key = self.key(partition);
        batch.put(&key, history.next().to_string().as_bytes());
        batch.put(&format!("{HISTORY_PREFIX}{key}"), &history.encode());
        batch
    }

    /// Commits a batch, and waits until it is durable.
    pub(crate) async fn commit(&self, context: &Context, batch: WriteBatch) -> Result<(), BrokerError> {
        self.store.commit(&context.principal, batch).await.map(drop)
    }

    fn key(&self, partition: &Partition) -> String {
        json!([self.engine.as_str(), &*partition.topic, partition.broker.as_deref(), partition.index])
            .to_string()
    }

    /// Returns the key whose presence shows that the initial offsets are stored.
    fn marker(&self) -> String {
        json!([self.engine.as_str()]).to_string()
    }
}

fn parse(key: &str, value: &[u8]) -> serde_json::Result<(Partition, u64)> {
    Ok((parse_key(key)?, serde_json::from_slice(value)?))
}

fn parse_key(key: &str) -> serde_json::Result<Partition> {
    let (_, topic, broker, index): (String, String, Option<String>, u32) = serde_json::from_str(key)?;
    Ok(match broker {
        Some(broker) => Partition::on_broker(topic, broker, index),
        None => Partition::new(topic, index),
    })
}
