//! Persists subscriptions as JSON in the broker's key-value store.
//!
//! One task per record type applies the changes in order. A change therefore completes, in the store and in
//! memory, even if its HTTP request is cancelled.

use std::sync::Arc;

use framegate_adaptor_api::store::{KvStore, migrate_queue};
use framegate_adaptor_api::{HttpContext, task};
use framegate_broker::{Broker, BrokerError, Name, Principal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use crate::limits::{PENDING_CHANGES_MAX, RETRY_DELAY};

const NAMESPACE: &str = "eventmesh";

pub(crate) trait Record: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The prefix of all keys of this type.
    const PREFIX: &'static str;
    /// The queue in which version 0.1.0 stored these records.
    const LEGACY_QUEUE: &'static str;

    /// The key, without the prefix.
    fn key(&self) -> String;
}

fn full_key<R: Record>(record: &R) -> String {
    format!("{}{}", R::PREFIX, record.key())
}

enum Change<R> {
    Put(R),
    Delete(Vec<Arc<R>>),
}

type Command<R> = (Change<R>, oneshot::Sender<Result<(), BrokerError>>);

pub(crate) struct RecordStore<R> {
    commands: mpsc::Sender<Command<R>>,
    loaded: watch::Receiver<bool>,
}

impl<R: Record> RecordStore<R> {
    /// Spawns the store's task. It calls `activate` for every stored record, and for every new one once it is
    /// durable. It calls `deactivate` after a delete, which may have followed a put of the same key.
    pub(crate) fn start(
        context: &HttpContext,
        activate: impl Fn(R) + Send + 'static,
        deactivate: impl Fn(&R) + Send + 'static,
    ) -> Self {
        let (commands, receiver) = mpsc::channel(PENDING_CHANGES_MAX);
        let (set_loaded, loaded) = watch::channel(false);
        let broker = context.broker.clone();
        let kv = broker.kv_store(&context.vhost, NAMESPACE);
        task::spawn(async move {
            let records = loop {
                match load(&broker, &kv).await {
                    Ok(records) => break records,
                    Err(BrokerError::Stopping | BrokerError::StorageFailed) => return,
                    Err(error) => tracing::warn!(%error, "failed to load EventMesh subscriptions; retrying"),
                }
                sleep(RETRY_DELAY).await;
            };
            for record in records {
                activate(record);
            }
            set_loaded.send_replace(true);
            serve(&kv, receiver, activate, deactivate).await;
        });
        Self { commands, loaded }
    }

    /// Waits until all stored records are active, or until the broker has stopped.
    pub(crate) async fn loaded(&self) {
        let _ = self.loaded.clone().wait_for(|loaded| *loaded).await;
    }

    /// Stores a record, replacing one with the same key. Returns once it is durable and active.
    pub(crate) async fn put(&self, record: R) -> Result<(), BrokerError> {
        self.apply(Change::Put(record)).await
    }

    /// Deletes records. The caller must first remove them from memory, so that a concurrent subscribe request
    /// is not mistaken for a duplicate.
    pub(crate) async fn delete(&self, records: &[Arc<R>]) {
        if !records.is_empty()
            && let Err(error) = self.apply(Change::Delete(records.to_vec())).await
        {
            tracing::warn!(%error, "failed to delete EventMesh subscriptions");
        }
    }

    async fn apply(&self, change: Change<R>) -> Result<(), BrokerError> {
        let (sender, result) = oneshot::channel();
        self.commands.send((change, sender)).await.map_err(|_| BrokerError::Stopping)?;
        result.await.unwrap_or(Err(BrokerError::Stopping))
    }
}

async fn load<R: Record>(broker: &Broker, kv: &KvStore) -> Result<Vec<R>, BrokerError> {
    migrate_queue(broker, kv, R::LEGACY_QUEUE, |delivery, batch| {
        if let Some(record) = parse::<R>(delivery.frame.data()) {
            batch.put(&full_key(&record), delivery.frame.data());
        }
    })
    .await?;
    let mut records = Vec::new();
    kv.for_each(R::PREFIX, |entry| records.extend(parse::<R>(&entry.value))).await?;
    Ok(records)
}

fn parse<R: Record>(json: &[u8]) -> Option<R> {
    serde_json::from_slice(json)
        .inspect_err(|error| tracing::warn!(prefix = R::PREFIX, %error, "skipping invalid EventMesh record"))
        .ok()
}

/// Commits all waiting changes as one batch, so that concurrent clients share a sync.
async fn serve<R: Record>(
    kv: &KvStore,
    mut receiver: mpsc::Receiver<Command<R>>,
    activate: impl Fn(R),
    deactivate: impl Fn(&R),
) {
    let mut commands = Vec::new();
    while receiver.recv_many(&mut commands, PENDING_CHANGES_MAX).await > 0 {
        let result = commit(kv, &commands).await;
        for (change, sender) in commands.drain(..) {
            match change {
                _ if result.is_err() => {}
                Change::Put(record) => activate(record),
                Change::Delete(records) => records.iter().for_each(|record| deactivate(record)),
            }
            // The client may have disconnected.
            let _ = sender.send(result.clone());
        }
    }
}

async fn commit<R: Record>(kv: &KvStore, commands: &[Command<R>]) -> Result<(), BrokerError> {
    let invalid = |error: serde_json::Error| BrokerError::Invalid {
        what: "record",
        value: error.to_string(),
        reason: "cannot be encoded",
    };
    let mut batch = kv.batch();
    for (change, _) in commands {
        match change {
            Change::Put(record) => {
                batch.put(&full_key(record), &serde_json::to_vec(record).map_err(invalid)?);
            }
            Change::Delete(records) => records.iter().for_each(|record| batch.delete(&full_key(&**record))),
        }
    }
    kv.commit(&Principal::internal(Name::from_static(NAMESPACE)), batch).await.map(drop)
}
