//! Models the start and end of a pass, and restarts from the checkpoints that passes save.

use std::rc::Rc;

use super::{Model, ModelState, PassLsns, jobs};
use crate::clock::Now;

/// The state that a restart recovers if the log ends at `last_lsn`.
pub(super) struct Checkpoint {
    last_lsn: u64,
    wall_ms: u64,
    state: ModelState,
    /// The length of `Model::events` at this point.
    events: usize,
    /// The length of `Model::dedups` at this point.
    dedups: usize,
}

impl Model {
    /// Begins a pass.
    pub(crate) fn begin(&mut self, last_lsn: u64, durable: u64, synced: u64, now: Now) {
        self.passes.push(PassLsns { before: last_lsn, after: u64::MAX });
        self.durable = durable;
        self.synced = synced;
        self.now = now;
        self.woken.clear();
    }

    /// Ends a pass and saves a checkpoint, dropping those that no crash can return to.
    pub(crate) fn end(&mut self, last_lsn: u64) {
        let pass = self.pass();
        self.passes[pass].after = last_lsn;
        self.end_group_pass();
        self.advance_visible();
        let keep = self.checkpoints.iter().rposition(|c| c.last_lsn <= self.synced).unwrap_or(0);
        self.checkpoints.drain(..keep);
        self.save_checkpoint(last_lsn);
    }

    /// Restarts from a log that ends at `last_lsn`.
    pub(crate) fn restart(
        &mut self,
        last_lsn: u64,
        clean: bool,
        is_takeover: bool,
        now: Now,
    ) -> Result<(), String> {
        let index = self
            .checkpoints
            .iter()
            .rposition(|c| c.last_lsn <= last_lsn)
            .ok_or("no checkpoint is old enough")?;
        if self.checkpoints[index].last_lsn != last_lsn {
            return Err(format!("the log ends at {last_lsn}, inside a pass"));
        }
        let Checkpoint { wall_ms, state, events, dedups, .. } = self.checkpoints.swap_remove(index);
        self.checkpoints.clear();
        self.state = state;
        self.state.removed.clear();
        self.events.truncate(events);
        self.dedups.truncate(dedups);
        self.connections.clear();
        self.waiters.clear();
        self.subscribers.clear();
        self.gaps.iter_mut().for_each(|gap| gap.before = None);
        self.now = now;
        self.durable = last_lsn;
        self.synced = last_lsn;
        self.next_retention_ms = 1000;
        self.state.queues.retain(|_, q| q.is_stored());
        for queue in self.state.queues.values_mut() {
            Rc::make_mut(queue).restart(clean, wall_ms, now.wall_ms, now.mono_ms);
        }
        for name in self.queue_names() {
            self.record_policy_effect(&name, "policy recovered", |p| (p.length_max, p.message_ttl_ms));
        }
        for topic in self.state.topics.values_mut() {
            Rc::make_mut(topic).idle_ms = None;
        }
        for group in self.state.groups.values_mut() {
            Rc::make_mut(group).restart(clean);
        }
        if let Some(delayed) = &mut self.state.delayed {
            Rc::make_mut(delayed).restart();
        }
        self.last_detached_consumer = 0;
        self.shard_reply = None;
        self.job_waits.clear();
        self.completed.clear();
        self.expected_events.clear();
        self.emitted_events.clear();
        self.routed_events.clear();
        self.job_events.clear();
        self.recent = jobs::RecentJobs::default();
        self.workers.clear();
        self.restart_jobs(clean, is_takeover);
        self.run_due_schedules(true);
        self.realign_schedules();
        let queues = &self.state.queues;
        Rc::make_mut(&mut self.state.routing).restart(|name| queues.contains_key(name));
        self.passes.push(PassLsns { before: last_lsn, after: last_lsn });
        self.visible = self.events.len();
        self.save_checkpoint(last_lsn);
        Ok(())
    }

    pub(super) fn save_checkpoint(&mut self, last_lsn: u64) {
        self.checkpoints.push(Checkpoint {
            last_lsn,
            wall_ms: self.now.wall_ms,
            state: self.state.clone(),
            events: self.events.len(),
            dedups: self.dedups.len(),
        });
    }
}
