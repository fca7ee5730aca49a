//! The handle through which a plugin uses the key-value store.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::route;
use crate::access::Principal;
use crate::destination;
use crate::runtime::Executor;
use crate::shard::command::{Command, KvRead, Records};
use crate::types::error::BrokerError;
use crate::types::kv::{KeyRange, KvEntry, ScopedKey, WriteBatch};
use crate::types::name::Name;
use crate::types::request::Reply;

/// Durable key-value storage for one plugin in one vhost. Clients cannot reach it. Cheap to clone.
///
/// Writes share the log with messages, so a [`WriteBatch`] is atomic with its publishes and
/// acknowledgements. A write returns once it is durable, and so does a read that sees it. Keys count
/// against the index memory limit, and the plugin must bound what clients make it store.
///
/// # Examples
///
/// ```
/// # use framegate_broker::{Broker, BrokerError, Name};
/// # async fn example(broker: &Broker) -> Result<(), BrokerError> {
/// let store = broker.kv_store(&Name::from_static("/"), "my-plugin");
/// store.put("session/42", b"subscribed").await?;
/// assert_eq!(store.scan("session/", None).await?.len(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct KvStore {
    executor: Arc<Executor>,
    vhost: Name,
    namespace: Name,
}

impl KvStore {
    pub(super) fn new(executor: Arc<Executor>, vhost: Name, namespace: Name) -> Self {
        Self { executor, vhost, namespace }
    }

    /// Returns the vhost that the store belongs to.
    #[must_use]
    pub fn vhost(&self) -> &Name {
        &self.vhost
    }

    /// Returns the value of a key.
    ///
    /// # Errors
    /// `UnreadableValue` if storage cannot read the value; `Stopping` or `StorageFailed` if the broker has
    /// stopped.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, BrokerError> {
        Ok(self.read(KeyRange::Exact(self.scoped(key))).await?.pop().map(|entry| entry.value))
    }

    /// Returns the next page of entries whose keys start with `prefix` and sort after `after`, in key order.
    /// A page ends after 1,024 entries or 4 MiB of values. An empty page marks the end.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub async fn scan(&self, prefix: &str, after: Option<&str>) -> Result<Vec<KvEntry>, BrokerError> {
        self.read(KeyRange::Prefix { prefix: self.scoped(prefix), after: after.map(Arc::from) }).await
    }

    /// Calls `visit` for every entry whose key starts with `prefix`, in key order, reading page by page.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub async fn for_each(&self, prefix: &str, mut visit: impl FnMut(KvEntry)) -> Result<(), BrokerError> {
        let mut after: Option<Arc<str>> = None;
        loop {
            let page = self.scan(prefix, after.as_deref()).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some(Arc::clone(&last.key));
            page.into_iter().for_each(&mut visit);
        }
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn put(&self, key: &str, value: &[u8]) -> Result<(), BrokerError> {
        let mut batch = self.batch();
        batch.put(key, value);
        self.commit(&Principal::internal(self.namespace.clone()), batch).await.map(drop)
    }

    /// Deletes a key. Deleting a missing key is not an error.
    ///
    /// # Errors
    /// As for [`commit`](Self::commit).
    pub async fn delete(&self, key: &str) -> Result<(), BrokerError> {
        let mut batch = self.batch();
        batch.delete(key);
        self.commit(&Principal::internal(self.namespace.clone()), batch).await.map(drop)
    }

    /// Creates an empty batch for [`commit`](Self::commit) or [`Connection::commit`](crate::Connection::commit).
    pub fn batch(&self) -> WriteBatch {
        WriteBatch::new(self.vhost.clone(), self.namespace.clone())
    }

    /// Commits a batch and returns a [`Reply::Atomic`]. Its publishes need the permissions of `principal`.
    ///
    /// # Errors
    /// The first refusal of any part, in which case nothing is written; `Blocked` if the batch publishes while
    /// publishers are blocked; `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn commit(&self, principal: &Principal, batch: WriteBatch) -> Result<Reply, BrokerError> {
        self.executor.shared().pass_fence().await?;
        let task = Box::new(route::route_batch(&self.executor, principal, &self.vhost, batch).await?);
        let bytes = route::admission_bytes(&task) + route::fanout_bytes(&task);
        let permit = self.executor.shared().admit(bytes, false).await?;
        let (reply, result) = oneshot::channel();
        let call = Command::Call { vhost: self.vhost.clone(), task, caller: None, permit, reply };
        self.executor.submit(call, 1, bytes)?;
        self.receive(result).await.map_err(|mut error| {
            destination::filter_error(principal, &self.vhost, &mut error);
            error
        })
    }

    async fn read(&self, range: KeyRange) -> Result<Vec<KvEntry>, BrokerError> {
        let (reply, result) = oneshot::channel();
        self.executor.send(Command::KvRead(Box::new(KvRead { range, reply })));
        let entries = self.receive(result).await?;
        let (reply, durable) = oneshot::channel();
        self.executor.send(Command::AwaitDurable(Records::Definitions, reply));
        self.receive(durable).await.map(|_| entries)
    }

    async fn receive<T>(&self, reply: oneshot::Receiver<Result<T, BrokerError>>) -> Result<T, BrokerError> {
        let shared = self.executor.shared();
        let result = reply.await.map_err(|_| shared.closed_error())?;
        shared.pass_fence().await?;
        result
    }

    fn scoped(&self, key: &str) -> ScopedKey {
        ScopedKey { vhost: self.vhost.clone(), namespace: self.namespace.clone(), key: key.into() }
    }
}
