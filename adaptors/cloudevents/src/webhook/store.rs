//! Persistence of subscriptions in the key-value store, as JSON keyed by subscription id.

use framegate_adaptor_api::store::{KvStore, migrate_queue};
use framegate_broker::{Broker, BrokerError, InternalQueue, Name};

use super::record::Record;

const KEY_PREFIX: &str = "webhook/";
/// The queue in which version 0.1.0 stored subscriptions.
const LEGACY_QUEUE: &str = "framegate.webhooks";

// Hides the secrets in records that have not been migrated yet.
framegate_adaptor_api::inventory::submit! { InternalQueue::private(LEGACY_QUEUE) }

pub(super) struct Store {
    broker: Broker,
    kv: KvStore,
}

impl Store {
    pub(super) fn new(broker: &Broker, vhost: &Name) -> Self {
        Self { broker: broker.clone(), kv: broker.kv_store(vhost, crate::adaptor::NAME) }
    }

    /// Migrates the legacy queue, if there is one, and returns all subscriptions.
    pub(super) async fn load(&self) -> Result<Vec<Record>, BrokerError> {
        // Versions were appended in order, so the newest overwrites the others.
        migrate_queue(&self.broker, &self.kv, LEGACY_QUEUE, |delivery, batch| {
            if let Some(record) = parse(LEGACY_QUEUE, delivery.frame.data()) {
                batch.put(&key(&record.id), delivery.frame.data());
            }
        })
        .await?;
        let mut records = Vec::new();
        self.kv.for_each(KEY_PREFIX, |entry| records.extend(parse(&entry.key, &entry.value))).await?;
        Ok(records)
    }

    pub(super) async fn put(&self, record: &Record) -> Result<(), BrokerError> {
        let json = serde_json::to_vec(record).expect("a record has only string keys");
        self.kv.put(&key(&record.id), &json).await
    }

    pub(super) async fn delete(&self, id: &str) -> Result<(), BrokerError> {
        self.kv.delete(&key(id)).await
    }
}

fn key(id: &str) -> String {
    format!("{KEY_PREFIX}{id}")
}

fn parse(source: &str, json: &[u8]) -> Option<Record> {
    // The parser's message is not logged because it could quote a secret.
    serde_json::from_slice(json)
        .inspect_err(|_| tracing::warn!(source, "skipping invalid webhook record"))
        .ok()
}
