//! Behaviour of the JetStream backend that the conformance suite does not cover.

mod connecting;
mod format;
mod outages;
mod ownership;
pub(crate) mod proxy;
mod purges;
mod replicas;
mod space;

use bytes::Bytes;
use framegate_storage::conformance::{Reports, Sample};
use framegate_storage::{BodyRef, Claim, Owner, Ownership, Pos, Report, ShardId, ShardStore, StoreError};
use framegate_storage_jetstream::{JetStreamStore, Options};
use serde_json::json;

use crate::nats::Nats;

const SHARD: ShardId = ShardId(0);

fn open(options: Options) -> JetStreamStore {
    JetStreamStore::open(options).expect("the store opens")
}

/// Returns options whose lease is too long for a heartbeat to be written during a test.
fn without_heartbeats(nats: &Nats) -> Options {
    let mut options = nats.options();
    options.lease = std::time::Duration::from_secs(3600);
    options
}

/// Returns the shard's owner. Retries, because a single request can time out on a loaded machine.
fn owner(store: &JetStreamStore) -> Owner {
    harness::wait_until("the owner", || store.owner(SHARD).ok())
}

fn last_sequence(nats: &Nats) -> u64 {
    nats.stream_api("INFO", &json!({}))["state"]["last_seq"].as_u64().expect("last sequence")
}

/// A claimed store and the blocks that were appended to it.
struct Log {
    store: JetStreamStore,
    claim: Claim,
    reports: Reports,
    /// Generates blocks and remembers those that were appended.
    sample: Sample,
}

impl Log {
    fn open(options: Options) -> Self {
        Self::claim(open(options))
    }

    fn claim(store: JetStreamStore) -> Self {
        let reports = Reports::new();
        let claim = store.claim(SHARD, reports.sink()).expect("claimed");
        Self { store, claim, reports, sample: Sample::new(claim.epoch.0, claim.next) }
    }

    fn append(&mut self, len: usize) -> Pos {
        let records = vec![self.sample.rng.bytes(len)];
        let block = self.sample.block_of(records, true);
        self.sample.append(&self.store, &self.claim, block).expect("appended")
    }

    fn flush(&self) {
        self.reports.wait_durable(self.sample.last()).expect("durable");
    }

    fn write(&mut self, len: usize) -> Pos {
        let pos = self.append(len);
        self.flush();
        pos
    }

    /// Writes a snapshot of everything before the block with this index.
    fn snapshot(&self, index: usize, parts: &[Bytes]) {
        let (pos, block) = &self.sample.blocks[index];
        self.store
            .put_snapshot(&self.claim, block.first, *pos, &mut parts.iter().cloned())
            .expect("snapshot");
    }

    /// Fetches the block with this index and compares it with what was appended.
    fn fetch(&self, index: usize) -> Result<(), StoreError> {
        let (pos, block) = &self.sample.blocks[index];
        let body = self
            .store
            .fetch(SHARD, &[BodyRef { block: *pos, offset: 0, len: block.len() as u32 }])
            .remove(0)?;
        assert!(body == block.records.concat(), "block {index} differs");
        Ok(())
    }

    /// Checks that a new reader finds exactly the appended blocks.
    fn verify(&self, nats: &Nats) {
        self.reports.check_order().expect("ordered reports");
        self.sample.check(&open(nats.options()), Pos(0), 0, 1).expect("equal log");
    }

    fn wait_for_failure(&self) -> StoreError {
        harness::wait_until("the claim to fail", || match self.reports.all().pop() {
            Some(Report::Failed(error)) => Some(error),
            _ => None,
        })
    }
}
