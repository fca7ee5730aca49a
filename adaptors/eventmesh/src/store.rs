//! Writes the changes of subscriptions to their [`RecordStore`].
//!
//! One task per record type applies the changes in order. A change therefore completes, in the store and in
//! memory, even if its HTTP request is cancelled.

use std::sync::Arc;

use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::internal::task;
use framegate_adaptor_api::store::{Record, RecordStore};
use framegate_broker::BrokerError;
use tokio::sync::{mpsc, oneshot, watch};

use crate::limits::PENDING_CHANGES_MAX;

pub(crate) const NAMESPACE: &str = "eventmesh";

enum Change<R> {
    Put(R),
    Delete(Vec<Arc<R>>),
}

type Command<R> = (Change<R>, oneshot::Sender<Result<(), BrokerError>>);

pub(crate) struct Writer<R> {
    commands: mpsc::Sender<Command<R>>,
    loaded: watch::Receiver<bool>,
}

impl<R: Record> Writer<R> {
    /// Spawns the store's task. It calls `activate` for every stored record, and for every new one once it is
    /// durable. It calls `deactivate` after a delete, which may have followed a put of the same key.
    pub(crate) fn start(
        context: &HttpContext,
        activate: impl Fn(R) + Send + 'static,
        deactivate: impl Fn(&R) + Send + 'static,
    ) -> Self {
        let (commands, receiver) = mpsc::channel(PENDING_CHANGES_MAX);
        let (set_loaded, loaded) = watch::channel(false);
        let store = RecordStore::<R>::new(&context.broker, &context.vhost);
        task::spawn(async move {
            let Ok(records) = store.load().await else { return };
            for record in records {
                activate(record);
            }
            set_loaded.send_replace(true);
            serve(&store, receiver, activate, deactivate).await;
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

/// Commits all waiting changes as one batch, so that concurrent clients share a sync.
async fn serve<R: Record>(
    store: &RecordStore<R>,
    mut receiver: mpsc::Receiver<Command<R>>,
    activate: impl Fn(R),
    deactivate: impl Fn(&R),
) {
    let mut commands = Vec::new();
    while receiver.recv_many(&mut commands, PENDING_CHANGES_MAX).await > 0 {
        let mut changes = Vec::new();
        for (change, _) in &commands {
            match change {
                Change::Put(record) => changes.push((record.key(), Some(record))),
                Change::Delete(records) => changes.extend(records.iter().map(|record| (record.key(), None))),
            }
        }
        let result = store.commit(&changes).await;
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
