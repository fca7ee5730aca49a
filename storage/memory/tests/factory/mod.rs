//! The conformance factory for the memory store. Also used by `tests/conformance`.

#![allow(dead_code, unreachable_pub, missing_docs)]

use std::sync::Arc;

use framegate_storage::conformance::{Factory, Fault, Injected, Loss, Unsupported};
use framegate_storage::{ShardStore, StoreError};
use framegate_storage_memory::{MemoryOptions, MemoryStore};

/// Holds a handle, so that the log survives simulated crashes.
pub struct Memory {
    store: MemoryStore,
    options: MemoryOptions,
}

impl Memory {
    pub fn new(options: MemoryOptions) -> Self {
        Self { store: MemoryStore::with_options(options.clone()), options }
    }

    /// Limits blocks to 1 MiB.
    pub fn small() -> Self {
        Self::new(MemoryOptions { block_bytes_max: 1 << 20, ..MemoryOptions::default() })
    }
}

impl Factory for Memory {
    fn backend(&self) -> String {
        "memory".to_owned()
    }

    fn create(&mut self) -> Result<Arc<dyn ShardStore>, StoreError> {
        self.store = MemoryStore::with_options(self.options.clone());
        self.open()
    }

    fn open(&mut self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(self.store.clone()))
    }

    fn kill(&mut self, store: Arc<dyn ShardStore>, loss: Loss) -> Result<(), Unsupported> {
        drop(store);
        match loss {
            Loss::Process => self.store.cut_unwritten(),
            Loss::Power { .. } => self.store.cut_unsynced(),
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Result<Injected, Unsupported> {
        match fault {
            Fault::FailNextSync => self.store.fail_next_sync(),
            Fault::NoRoom => self.store.set_full(true),
            Fault::Room => self.store.set_full(false),
            Fault::CorruptSnapshot => assert!(self.store.corrupt_snapshot(), "snapshot should exist"),
            Fault::TearBlock { .. } => {
                return Err(Unsupported("blocks in memory cannot be torn"));
            }
            Fault::FlipBit { .. } => return Err(Unsupported("blocks in memory have no checksum")),
            Fault::NewerFormat | Fault::UnknownFlag { .. } => {
                return Err(Unsupported("the memory store has no file format"));
            }
        }
        Ok(Injected::Done)
    }
}
