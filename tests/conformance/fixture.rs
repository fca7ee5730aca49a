//! Starts, stops and kills a broker on one storage backend.

use std::sync::Arc;

use framegate_broker::{Broker, Config, Limits};
use framegate_storage::ShardStore;
use framegate_storage::conformance::{Factory, Loss};

use crate::detachable::DetachableStore;
use crate::journal::Simulated;

/// A backend under test.
pub(crate) enum Backend {
    /// A backend that can only be killed between two store calls.
    Any(Box<dyn Factory>),
    /// Simulated files, which can crash at any file operation.
    Simulated(Box<Simulated>),
}

impl Backend {
    fn factory(&mut self) -> &mut dyn Factory {
        match self {
            Self::Any(factory) => &mut **factory,
            Self::Simulated(factory) => &mut **factory,
        }
    }
}

/// A storage backend and the broker that currently runs on it.
pub(crate) struct Fixture {
    backend: &'static str,
    factory: Backend,
    running: Option<(Broker, Arc<DetachableStore>)>,
    kills: u64,
    /// The limits for the next start.
    pub(crate) limits: Limits,
}

impl Fixture {
    pub(crate) fn new(backend: &'static str, factory: Backend) -> Self {
        Self { backend, factory, running: None, kills: 0, limits: Limits::default() }
    }

    /// Returns the backend name shown in the report.
    pub(crate) fn backend(&self) -> &'static str {
        self.backend
    }

    /// Starts a broker with default limits on an empty store.
    pub(crate) async fn fresh(&mut self) -> Broker {
        self.limits = Limits::default();
        self.fresh_with_limits().await
    }

    /// Starts a broker with `self.limits` on an empty store.
    pub(crate) async fn fresh_with_limits(&mut self) -> Broker {
        self.stop().await;
        let store = self.factory.factory().create().expect("a new store opens");
        self.start(store)
    }

    /// Restarts the broker gracefully.
    pub(crate) async fn restart(&mut self) -> Broker {
        let (broker, detachable) = self.running.take().expect("no broker is running");
        broker.stop().await.expect("stop failed");
        drop(detachable.detach());
        self.reopen()
    }

    /// Kills and restarts the broker. The number of earlier kills seeds the choice of unsynced data to lose.
    pub(crate) async fn crash(&mut self) -> Broker {
        self.kill().await;
        self.reopen()
    }

    /// Detaches and kills the store. On return, the broker has stopped and all its output is in the outboxes.
    pub(crate) async fn kill(&mut self) {
        let (broker, detachable) = self.running.take().expect("no broker is running");
        self.kills += 1;
        let power = Loss::Power { seed: self.kills };
        let process = self.kills.is_multiple_of(2) && self.backend != "journal";
        let loss = if process { Loss::Process } else { power };
        if let Some(store) = detachable.detach() {
            self.factory.factory().kill(store, loss).expect("backend supports this loss mode");
        }
        let _ = broker.stop().await;
    }

    /// Crashes simulated files after `changes` operations while the broker keeps running. Has no effect on
    /// other backends.
    pub(crate) fn crash_after(&mut self, changes: u64) {
        if let Backend::Simulated(factory) = &self.factory {
            factory.crash_after(changes);
        }
    }

    /// Starts a broker on the existing data.
    pub(crate) fn reopen(&mut self) -> Broker {
        let store = self.factory.factory().open().expect("reopen store");
        self.start(store)
    }

    /// Returns the store of the running broker.
    pub(crate) fn store(&self) -> &dyn ShardStore {
        let (_, store) = self.running.as_ref().expect("no broker is running");
        &**store
    }

    /// Stops the broker if it is running.
    pub(crate) async fn stop(&mut self) {
        if let Some((broker, detachable)) = self.running.take() {
            let _ = broker.stop().await;
            drop(detachable.detach());
        }
    }

    fn start(&mut self, store: Arc<dyn ShardStore>) -> Broker {
        let detachable = DetachableStore::new(store);
        let broker = start(Arc::clone(&detachable) as _, self.limits.clone());
        self.running = Some((broker.clone(), detachable));
        broker
    }
}

/// Starts a broker on any store.
pub(crate) fn start(store: Arc<dyn ShardStore>, limits: Limits) -> Broker {
    Broker::start(store, Config { limits, ..Config::default() }).expect("the broker starts")
}
