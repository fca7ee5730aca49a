//! Withholds the dead letters that wait for their bodies or their targets.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Queue;
use crate::shard::bodies::BodyCache;
use crate::shard::context::Context;
use crate::shard::ids::IdMap;
use crate::shard::queue::SavedRoute;
use crate::shard::queue::dead_letter_retry::{AcceptedTargets, DeadLetterRetries};
use crate::state::QueueState;
use crate::types::ids::Seq;
use crate::types::message::DeathReason;

impl Queue {
    /// Withholds a message that can be dead-lettered only after its body has been read.
    pub(crate) fn await_body(&mut self, seq: Seq, reason: DeathReason) {
        self.withheld += u64::from(self.awaiting_body.insert(seq.0, reason).is_none());
    }

    pub(crate) fn save_route(&mut self, seq: Seq, route: Arc<SavedRoute>) {
        self.saved_routes.insert(seq.0, route);
    }

    pub(crate) fn saved_route(&self, seq: Seq) -> Option<Arc<SavedRoute>> {
        self.saved_routes.get(&seq.0).cloned()
    }

    pub(crate) fn take_route(&mut self, seq: Seq) -> Option<Arc<SavedRoute>> {
        let route = self.saved_routes.remove(&seq.0);
        if self.saved_routes.is_empty() {
            self.saved_routes = IdMap::default();
        }
        route
    }

    /// Returns the number of dead letters that are waiting for their bodies.
    pub(crate) fn pending_dead_letters(&self) -> usize {
        self.awaiting_body.len()
    }

    /// Takes the pending dead letters whose bodies are now cached.
    pub(crate) fn take_loaded_dead_letters(&mut self, bodies: &BodyCache) -> Vec<(u64, DeathReason)> {
        let loaded: Vec<_> =
            self.awaiting_body.extract_if(.., |seq, _| bodies.contains(self.id, *seq)).collect();
        self.withheld -= loaded.len() as u64;
        loaded
    }

    /// Takes all dead letters that are waiting for their bodies.
    pub(crate) fn take_pending_dead_letters(&mut self) -> BTreeMap<u64, DeathReason> {
        self.withheld -= self.awaiting_body.len() as u64;
        std::mem::take(&mut self.awaiting_body)
    }

    /// Returns the targets that accepted a dead letter in earlier attempts.
    pub(crate) fn accepted_targets(&self, seq: Seq) -> AcceptedTargets {
        self.retries.as_ref().and_then(|retries| retries.accepted(seq)).unwrap_or_default()
    }

    /// Withholds a dead letter for a later attempt.
    pub(crate) fn defer_dead_letter(
        &mut self,
        state: &QueueState,
        seq: Seq,
        reason: DeathReason,
        accepted: AcceptedTargets,
        ctx: &mut Context,
    ) {
        let retries = self.retries.get_or_insert_with(|| Box::new(DeadLetterRetries::start(state, ctx)));
        retries.defer(seq, reason, accepted, state.delivery_attrs(seq).bytes);
        self.withheld += 1;
    }

    /// Takes the dead letters to retry, if a retry is due. They remain withheld.
    pub(crate) fn take_retry_round(&mut self, ctx: &mut Context) -> Option<Vec<(u64, DeathReason)>> {
        self.retries.take_if(|retries| retries.count() == 0);
        self.retries.as_mut()?.take_round(self.id, ctx)
    }

    /// Returns the dead letters from `first` onwards that await a retry because no target has accepted them.
    pub(crate) fn parked(&self, first: Seq) -> impl Iterator<Item = Seq> {
        self.retries.iter().flat_map(move |retries| retries.waiting(first)).map(|(seq, _)| Seq(seq))
    }

    /// Returns all parked dead letters that await a retry, with their reasons.
    pub(crate) fn parked_reasons(&self) -> impl Iterator<Item = (u64, DeathReason)> {
        self.retries.iter().flat_map(|retries| retries.waiting(Seq(0)))
    }

    pub(crate) fn parked_count(&self) -> u64 {
        self.retries.as_ref().map_or(0, |retries| retries.count())
    }

    /// Withholds the dead letters that were parked before the start. Locked jobs must have their leases by now.
    pub(crate) fn restore_parked(&mut self, state: &QueueState, ctx: &mut Context) {
        for (seq, reason) in state.parked() {
            let attrs = state.delivery_attrs(seq);
            if self.ready.is_ready(seq.0, attrs) {
                self.ready.remove(seq.0, attrs);
                self.ready.exclude(state, seq.0);
                self.defer_dead_letter(state, seq, reason, AcceptedTargets::default(), ctx);
            }
        }
    }
}
