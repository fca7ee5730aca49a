//! Persists agents and tasks in the broker's key-value store.
//!
//! A task is committed together with the request that it sends and with the acknowledgements of the replies
//! that it contains. After a crash, each reply is therefore either in the stored task or still in the queue.

pub(crate) mod layout;
mod slot;
mod writer;

use framegate_broker::{BrokerError, Publish};
use tokio::sync::{mpsc, oneshot};

use crate::jsonrpc::Fault;
use crate::limits::PENDING_WRITES_MAX;
pub(crate) use writer::{Tables, Writer};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum ObjectKey {
    Agent(String),
    Task(String),
}

type Waiter = oneshot::Sender<Result<(), BrokerError>>;

/// Asks the writer to store an object's current state, or to delete it if it no longer exists.
pub(crate) struct Save {
    key: ObjectKey,
    publish: Option<Publish>,
    waiter: Waiter,
}

/// A handle to the [`Writer`]. Its methods return once the change is durable.
pub(crate) struct Store(mpsc::Sender<Save>);

impl Store {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Save>) {
        let (sender, receiver) = mpsc::channel(PENDING_WRITES_MAX);
        (Self(sender), receiver)
    }

    pub(crate) async fn save_agent(&self, name: &str) -> Result<(), Fault> {
        self.save(ObjectKey::Agent(name.to_owned()), None).await
    }

    pub(crate) async fn save_task(&self, key: &str) -> Result<(), Fault> {
        self.save(ObjectKey::Task(key.to_owned()), None).await
    }

    /// Stores a task and publishes its request atomically.
    pub(crate) async fn save_and_publish(&self, key: &str, request: Publish) -> Result<(), Fault> {
        self.save(ObjectKey::Task(key.to_owned()), Some(request)).await
    }

    async fn save(&self, key: ObjectKey, publish: Option<Publish>) -> Result<(), Fault> {
        let (waiter, result) = oneshot::channel();
        self.0.send(Save { key, publish, waiter }).await.map_err(|_| BrokerError::Stopping)?;
        Ok(result.await.map_err(|_| BrokerError::Stopping)??)
    }
}
