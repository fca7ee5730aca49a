//! A helper for wrapping a store, used by tests to intercept selected calls.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Block, BodyRef, BodyStatus, Caps, Claim, Extent, Generation, LogStatus, Lsn, Ownership, Pos, ReportFn,
    ShardId, ShardStore, Snapshot, StoreError, StoredBlock, StoredBody, Usage,
};

/// A [`ShardStore`] that forwards to another store. Override the methods to intercept; each corresponds to
/// the `ShardStore` method of the same name.
#[expect(missing_docs, reason = "each is documented in `ShardStore`")]
#[expect(clippy::missing_errors_doc, reason = "each is documented in `ShardStore`")]
pub trait StoreProxy: Send + Sync + 'static {
    /// Returns the wrapped store, or an error if it is no longer available.
    fn behind(&self) -> Result<Arc<dyn ShardStore>, StoreError>;

    /// Returns the capabilities of the wrapped store.
    fn caps(&self) -> Caps;

    fn name(&self) -> &'static str {
        "front"
    }

    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        self.behind()?.claim(shard, report)
    }

    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        self.behind()?.append(claim, block)
    }

    fn read(&self, shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        self.behind()?.read(shard, from, bytes_max)
    }

    fn next_pos(&self, shard: ShardId, pos: Pos) -> Result<Pos, StoreError> {
        self.behind()?.next_pos(shard, pos)
    }

    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        match self.behind() {
            Ok(store) => store.fetch(shard, at),
            Err(error) => at.iter().map(|_| Err(error.clone())).collect(),
        }
    }

    fn put_body(&self, claim: &Claim, body: &Bytes) -> Result<StoredBody, StoreError> {
        self.behind()?.put_body(claim, body)
    }

    fn bodies(&self, shard: ShardId) -> Vec<Extent> {
        self.behind().map(|store| store.bodies(shard)).unwrap_or_default()
    }

    fn release(&self, claim: &Claim, dead: &[Pos]) -> Result<(), StoreError> {
        self.behind()?.release(claim, dead)
    }

    fn extents(&self, shard: ShardId) -> Vec<Extent> {
        self.behind().map(|store| store.extents(shard)).unwrap_or_default()
    }

    fn release_extent(&self, claim: &Claim, extent: &Extent) -> Result<(), StoreError> {
        self.behind()?.release_extent(claim, extent)
    }

    fn trim(&self, claim: &Claim, before: Pos) -> Result<(), StoreError> {
        self.behind()?.trim(claim, before)
    }

    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError> {
        self.behind()?.put_snapshot(claim, upto, replay_from, parts)
    }

    fn scrub(&self, claim: &Claim) -> Result<(), StoreError> {
        self.behind()?.scrub(claim)
    }

    fn can_erase(&self) -> bool {
        self.behind().is_ok_and(|store| store.can_erase())
    }

    fn release_fallback(&self, claim: &Claim) -> Result<(), StoreError> {
        self.behind()?.release_fallback(claim)
    }

    fn snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StoreError> {
        self.behind()?.snapshot(shard)
    }

    fn usage(&self, shard: ShardId) -> Usage {
        self.behind().map(|store| store.usage(shard)).unwrap_or_default()
    }

    fn capacity_bytes(&self, shard: ShardId) -> Option<u64> {
        self.behind().ok()?.capacity_bytes(shard)
    }

    /// Returns `None`. This call is not forwarded, because the result would borrow from the wrapped store.
    fn ownership(&self) -> Option<&dyn Ownership> {
        None
    }

    fn status(&self, shard: ShardId) -> Result<LogStatus, StoreError> {
        self.behind()?.status(shard)
    }

    fn adopt(&self, shard: ShardId, generation: Generation, next: Lsn) -> Result<(), StoreError> {
        self.behind()?.adopt(shard, generation, next)
    }

    fn finish_adoption(&self, claim: &Claim) -> Result<(), StoreError> {
        self.behind()?.finish_adoption(claim)
    }

    fn shutdown(&self) -> Result<(), StoreError> {
        self.behind()?.shutdown()
    }

    fn close(&self) {
        if let Ok(store) = self.behind() {
            store.close();
        }
    }
}

impl<T: StoreProxy> ShardStore for T {
    fn name(&self) -> &'static str {
        StoreProxy::name(self)
    }

    fn caps(&self) -> Caps {
        StoreProxy::caps(self)
    }

    fn claim(&self, shard: ShardId, report: ReportFn) -> Result<Claim, StoreError> {
        StoreProxy::claim(self, shard, report)
    }

    fn append(&self, claim: &Claim, block: Block) -> Result<Pos, StoreError> {
        StoreProxy::append(self, claim, block)
    }

    fn read(&self, shard: ShardId, from: Pos, bytes_max: usize) -> Result<Vec<StoredBlock>, StoreError> {
        StoreProxy::read(self, shard, from, bytes_max)
    }

    fn next_pos(&self, shard: ShardId, pos: Pos) -> Result<Pos, StoreError> {
        StoreProxy::next_pos(self, shard, pos)
    }

    fn fetch(&self, shard: ShardId, at: &[BodyRef]) -> Vec<Result<Bytes, StoreError>> {
        StoreProxy::fetch(self, shard, at)
    }

    fn body_status(&self, shard: ShardId, at: BodyRef) -> BodyStatus {
        self.behind().map_or_else(BodyStatus::Missing, |store| store.body_status(shard, at))
    }

    fn put_body(&self, claim: &Claim, body: &Bytes) -> Result<StoredBody, StoreError> {
        StoreProxy::put_body(self, claim, body)
    }

    fn bodies(&self, shard: ShardId) -> Vec<Extent> {
        StoreProxy::bodies(self, shard)
    }

    fn release(&self, claim: &Claim, dead: &[Pos]) -> Result<(), StoreError> {
        StoreProxy::release(self, claim, dead)
    }

    fn extents(&self, shard: ShardId) -> Vec<Extent> {
        StoreProxy::extents(self, shard)
    }

    fn release_extent(&self, claim: &Claim, extent: &Extent) -> Result<(), StoreError> {
        StoreProxy::release_extent(self, claim, extent)
    }

    fn trim(&self, claim: &Claim, before: Pos) -> Result<(), StoreError> {
        StoreProxy::trim(self, claim, before)
    }

    fn put_snapshot(
        &self,
        claim: &Claim,
        upto: Lsn,
        replay_from: Pos,
        parts: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), StoreError> {
        StoreProxy::put_snapshot(self, claim, upto, replay_from, parts)
    }

    fn scrub(&self, claim: &Claim) -> Result<(), StoreError> {
        StoreProxy::scrub(self, claim)
    }

    fn can_erase(&self) -> bool {
        StoreProxy::can_erase(self)
    }

    fn release_fallback(&self, claim: &Claim) -> Result<(), StoreError> {
        StoreProxy::release_fallback(self, claim)
    }

    fn snapshot(&self, shard: ShardId) -> Result<Option<Snapshot>, StoreError> {
        StoreProxy::snapshot(self, shard)
    }

    fn usage(&self, shard: ShardId) -> Usage {
        StoreProxy::usage(self, shard)
    }

    fn capacity_bytes(&self, shard: ShardId) -> Option<u64> {
        StoreProxy::capacity_bytes(self, shard)
    }

    fn ownership(&self) -> Option<&dyn Ownership> {
        StoreProxy::ownership(self)
    }

    fn status(&self, shard: ShardId) -> Result<LogStatus, StoreError> {
        StoreProxy::status(self, shard)
    }

    fn adopt(&self, shard: ShardId, generation: Generation, next: Lsn) -> Result<(), StoreError> {
        StoreProxy::adopt(self, shard, generation, next)
    }

    fn finish_adoption(&self, claim: &Claim) -> Result<(), StoreError> {
        StoreProxy::finish_adoption(self, claim)
    }

    fn shutdown(&self) -> Result<(), StoreError> {
        StoreProxy::shutdown(self)
    }

    fn close(&self) {
        StoreProxy::close(self);
    }
}
