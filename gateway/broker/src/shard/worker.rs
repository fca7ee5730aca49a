//! Background threads that do blocking I/O on behalf of the shard.

use std::io;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use framegate_storage::{BodyRef, ShardId, ShardStore, StoreError};

use crate::lock::LockExt as _;
use crate::shard::command::FetchedBody;
use crate::types::callback::contain;

/// Turns a panic in `call` into an error, because the shard would wait forever for a dead worker's result.
pub(crate) fn call_store<T>(call: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    contain("storage backend", call)
        .unwrap_or_else(|| Err(StoreError::Unavailable { detail: "the backend panicked".to_owned() }))
}

/// Reads bodies. If the store panics, every read fails.
pub(crate) fn fetch_bodies(store: &dyn ShardStore, shard: ShardId, at: &[BodyRef]) -> Vec<FetchedBody> {
    call_store(|| Ok(store.fetch(shard, at))).unwrap_or_else(|error| vec![Err(error); at.len()])
}

/// Threads that process tasks from one channel. Dropping the pool finishes the tasks and joins the threads.
pub(crate) struct WorkerPool<T> {
    tasks: Option<Sender<T>>,
    threads: Vec<JoinHandle<()>>,
}

impl<T: Send + 'static> WorkerPool<T> {
    /// Spawns one thread per name, each with its own clone of `handler`.
    pub(crate) fn spawn(names: &[&str], handler: impl FnMut(T) + Clone + Send + 'static) -> io::Result<Self> {
        let (tasks, receiver) = channel();
        let receiver = Arc::new(Mutex::new(receiver));
        let mut threads = Vec::new();
        for &name in names {
            let receiver = Arc::clone(&receiver);
            let mut handler = handler.clone();
            threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                // The closure releases the lock before the task runs.
                let next = || receiver.locked().recv();
                while let Ok(task) = next() {
                    handler(task);
                }
            })?);
        }
        Ok(Self { tasks: Some(tasks), threads })
    }

    /// Queues a task. Returns `false` if every thread has panicked.
    pub(crate) fn send(&self, task: T) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.send(task).is_ok())
    }

    /// Lets the threads outlive the pool.
    pub(crate) fn detach(&mut self) {
        self.threads.clear();
    }
}

impl<T> Drop for WorkerPool<T> {
    fn drop(&mut self) {
        self.tasks = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
