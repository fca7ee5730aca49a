//! Opens, kills and damages JetStream stores on a real NATS server.

use std::sync::Arc;

use framegate_storage::conformance::{Factory, Fault, Injected, Loss, Unsupported};
use framegate_storage::{ShardStore, StoreError};
use framegate_storage_jetstream::{JetStreamStore, Options};
use serde_json::json;

use crate::nats::Nats;

pub(crate) struct JetStream {
    nats: Nats,
    options: Options,
}

impl JetStream {
    pub(crate) fn new() -> Self {
        let nats = Nats::single();
        Self { options: nats.options(), nats }
    }

    /// Uses small extents, and blocks of up to three messages.
    pub(crate) fn small() -> Self {
        let mut factory = Self::new();
        factory.options.extent_bytes = 600 << 10;
        factory.options.block_bytes_max = 1 << 20;
        factory
    }
}

impl Factory for JetStream {
    fn backend(&self) -> String {
        "jetstream".to_owned()
    }

    fn create(&mut self) -> Result<Arc<dyn ShardStore>, StoreError> {
        if let Some(previous) = JetStreamStore::open_existing(self.options.clone())? {
            previous.erase()?;
        }
        self.open()
    }

    fn open(&mut self) -> Result<Arc<dyn ShardStore>, StoreError> {
        Ok(Arc::new(JetStreamStore::open(self.options.clone())?))
    }

    /// Drops the store. A gateway has no local data, so a power failure is the same as a kill.
    fn kill(&mut self, store: Arc<dyn ShardStore>, _loss: Loss) -> Result<(), Unsupported> {
        drop(store);
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Result<Injected, Unsupported> {
        match fault {
            Fault::NoRoom => {
                // A limit below the current size would delete messages, so leave room for a heartbeat.
                let bytes = self.nats.stream_api("INFO", &json!({}))["state"]["bytes"].as_u64();
                self.nats.configure_stream("max_bytes", bytes.expect("stream size") + 1000);
            }
            Fault::Room => self.nats.configure_stream("max_bytes", -1),
            Fault::CorruptSnapshot => {
                let part =
                    self.nats.stream_api("MSG.GET", &json!({ "last_by_subj": "fg.framegate.0.part.*" }));
                self.nats.stream_api("MSG.DELETE", &json!({ "seq": part["message"]["seq"] }));
            }
            Fault::FailNextSync => return Err(Unsupported("NATS syncs its own files")),
            _ => {
                return Err(Unsupported(
                    "stored messages cannot be edited; see tests/cluster/jetstream/format.rs",
                ));
            }
        }
        Ok(Injected::Done)
    }
}
