//! Stores a plugin's records, such as its webhooks, as JSON in the key-value store.

use std::marker::PhantomData;
use std::time::Duration;

use framegate_broker::{Broker, BrokerError, KvStore, Name, Principal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::migrate_queue;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A type that a [`RecordStore`] holds.
pub trait Record: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The plugin's namespace in the key-value store.
    const NAMESPACE: &'static str;
    /// The prefix of all keys of this type.
    const PREFIX: &'static str;
    /// The queue whose messages held these records in an earlier release. See [`migrate_queue`].
    const LEGACY_QUEUE: Option<&'static str> = None;

    /// Returns the key, without the prefix.
    fn key(&self) -> String;
}

/// The records of one type in one vhost. A change is durable when its method returns.
pub struct RecordStore<R> {
    broker: Broker,
    kv: KvStore,
    record: PhantomData<R>,
}

impl<R: Record> RecordStore<R> {
    /// Opens the store of a vhost.
    #[must_use]
    pub fn new(broker: &Broker, vhost: &Name) -> Self {
        Self { broker: broker.clone(), kv: broker.kv_store(vhost, R::NAMESPACE), record: PhantomData }
    }

    /// Returns all valid records. It retries after an error, and fails only if the broker stops.
    pub async fn load(&self) -> Result<Vec<R>, BrokerError> {
        loop {
            match self.try_load().await {
                result @ (Ok(_) | Err(BrokerError::Stopping | BrokerError::StorageFailed)) => return result,
                Err(error) => tracing::warn!(%error, "failed to load {} records; retrying", R::NAMESPACE),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn try_load(&self) -> Result<Vec<R>, BrokerError> {
        if let Some(queue) = R::LEGACY_QUEUE {
            // Versions were appended in order, so the newest overwrites the others.
            migrate_queue(&self.broker, &self.kv, queue, |delivery, batch| {
                if let Some(record) = parse::<R>(queue, delivery.frame.data()) {
                    batch.put(&format!("{}{}", R::PREFIX, record.key()), delivery.frame.data());
                }
            })
            .await?;
        }
        let mut records = Vec::new();
        self.kv.for_each(R::PREFIX, |entry| records.extend(parse::<R>(&entry.key, &entry.value))).await?;
        Ok(records)
    }

    /// Stores a record, replacing one with the same key.
    pub async fn put(&self, record: &R) -> Result<(), BrokerError> {
        self.commit(&[(record.key(), Some(record))]).await
    }

    /// Deletes a record, if it exists.
    pub async fn delete(&self, record: &R) -> Result<(), BrokerError> {
        self.commit(&[(record.key(), None)]).await
    }

    /// Sets each [key](Record::key) to a record or deletes it, in order and atomically.
    pub async fn commit(&self, changes: &[(String, Option<&R>)]) -> Result<(), BrokerError> {
        let mut batch = self.kv.batch();
        for (key, record) in changes {
            let key = format!("{}{key}", R::PREFIX);
            match record.map(serde_json::to_vec) {
                Some(Ok(json)) => batch.put(&key, &json),
                Some(Err(_)) => {
                    return Err(BrokerError::Invalid {
                        what: "record",
                        value: key,
                        reason: "cannot be encoded",
                    });
                }
                None => batch.delete(&key),
            }
        }
        self.kv.commit(&Principal::internal(Name::from_static(R::NAMESPACE)), batch).await.map(drop)
    }
}

fn parse<R: Record>(source: &str, json: &[u8]) -> Option<R> {
    // The parser's message is not logged because it could quote a secret.
    serde_json::from_slice(json)
        .inspect_err(|_| tracing::warn!(source, "skipping invalid {} record", R::NAMESPACE))
        .ok()
}
