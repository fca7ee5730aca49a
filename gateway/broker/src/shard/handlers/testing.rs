//! Gives tests access to the shard's components, and checks the invariants between them.

use framegate_storage::{Lsn, Report};

use super::{Shard, browse, group, job, pass, query, request, storage, topic};
use crate::access::Principal;
use crate::clock::Now;
use crate::shard::bodies::BodyCache;
use crate::shard::command::{FetchedBody, ReplyTo, Task};
use crate::shard::consumer::Consumers;
use crate::shard::events::Events;
use crate::shard::ids::{AnswerTo, DETACHED, IdGenerator};
use crate::shard::job::messages;
use crate::shard::log::ShardLog;
use crate::shard::log::segment_usage::LiveBody;
use crate::shard::outbox::Outboxes;
use crate::shard::queue::Queues;
use crate::shard::timers::Timer;
use crate::shard::topic::Topics;
use crate::state::{State, is_group};
use crate::topology::Topology;
use crate::types::error::BrokerError;
use crate::types::group::HistoryQuery;
use crate::types::ids::{ConnectionId, Seq};
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{Browse, JobRequest, Query, Reply};

impl Shard {
    pub(crate) fn logged(&self) -> &State {
        self.log.logged()
    }

    pub(crate) fn log_mut(&mut self) -> &mut ShardLog {
        &mut self.log
    }

    pub(crate) fn topology(&self) -> &Topology {
        self.topology.current()
    }

    pub(crate) fn queues(&self) -> &Queues {
        &self.queues
    }

    pub(crate) fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    pub(crate) fn bodies(&self) -> &BodyCache {
        &self.bodies
    }

    pub(crate) fn bodies_mut(&mut self) -> &mut BodyCache {
        &mut self.bodies
    }

    pub(crate) fn outboxes(&self) -> &Outboxes {
        &self.outboxes
    }

    pub(crate) fn topics(&self) -> &Topics {
        &self.topics
    }

    pub(crate) fn events(&self) -> &Events {
        &self.events
    }

    pub(crate) fn timer_count(&self) -> usize {
        self.ctx.timers.len()
    }

    pub(crate) fn jobs_walked(&self) -> usize {
        self.jobs.pages.walked
    }

    pub(crate) fn patterns_evaluated(&self) -> u64 {
        self.policies.evaluations()
    }

    pub(crate) fn read_filters_evaluated(&self) -> u64 {
        self.sessions.filter_cache.evaluations
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.work.is_empty()
    }

    pub(crate) fn is_measuring_payloads(&self) -> bool {
        self.payload_sizes.is_reading()
    }

    pub(crate) fn limit_volatile_ids(&mut self, count: u32) {
        self.queues.limit_volatile_ids(count);
    }

    pub(crate) fn limit_completed_jobs(&mut self, max: usize) {
        self.jobs.archive.set_completed_max(max);
    }

    /// Makes generated ids and the jitter of retries reproducible.
    pub(crate) fn seed_ids(&mut self, seed: u64) {
        self.ctx.ids = IdGenerator::with_seed(seed);
    }

    pub(crate) fn register_call(&mut self, reply: ReplyTo) -> AnswerTo {
        self.outboxes.register_call(reply)
    }

    pub(crate) fn take_gated_reply(&mut self, to: AnswerTo) -> Option<Result<Reply, BrokerError>> {
        self.outboxes.take_gated_reply(to)
    }

    /// Like `run_timers`. Returns the timers in the order in which they fired, each with the last LSN before it.
    pub(crate) fn run_and_list_timers(&mut self, now: Now) -> Vec<(Lsn, Timer)> {
        let mut fired = Vec::new();
        self.ctx.advance(now);
        pass::run_timers(self, |shard, timer| fired.push((shard.log.last_lsn(), timer)));
        fired
    }

    /// Sends the effects so far, without ending the pass.
    pub(crate) fn flush_effects(&mut self) {
        self.outboxes.flush();
    }

    pub(crate) fn query(&self, vhost: &Name, query: Query) -> Result<Reply, BrokerError> {
        query::handle(self, vhost, query)
    }

    pub(crate) fn task(&mut self, to: AnswerTo, connection: ConnectionId, vhost: &Name, task: Task) {
        request::handle_task(self, to, connection, vhost, task);
    }

    pub(crate) fn browse(&mut self, to: AnswerTo, connection: ConnectionId, vhost: &Name, request: &Browse) {
        browse::handle(self, to, connection, vhost, request);
    }

    pub(crate) fn history(&mut self, to: AnswerTo, vhost: &Name, query: HistoryQuery) {
        topic::read_history(self, to, vhost, query);
    }

    pub(crate) fn job(&mut self, to: AnswerTo, vhost: &Name, request: JobRequest, principal: &Principal) {
        job::handle_request(self, to, DETACHED, vhost, request, principal, &[]);
    }

    pub(crate) fn report(&mut self, report: Report) {
        storage::on_report(self, report);
    }

    /// Returns the job ids of the delayed plain messages in a queue of the default vhost.
    pub(crate) fn delayed_message_ids(&self, queue: &Name) -> Option<Vec<JobId>> {
        let state = self.log.logged();
        let id = self.topology.current().queue("/", queue).filter(|id| messages::exist_in(state, *id))?;
        let ready = self.queues.get(id)?.ready();
        let delayed = state
            .queue(id)?
            .slots
            .iter()
            .filter(|(seq, _)| ready.is_delayed(*seq) && !state.jobs.is_job(id, *seq));
        delayed.map(|(seq, _)| Some(messages::entry(state, (id, Seq(seq)))?.job.id)).collect()
    }

    pub(crate) fn close_block(&mut self) {
        self.close_block_within(self.log.store().caps().block_bytes_max);
    }

    pub(crate) fn close_block_within(&mut self, bytes_max: usize) {
        storage::close_block(self, bytes_max);
    }

    /// Starts a snapshot without running a pass. The open block must be empty.
    pub(crate) fn start_snapshot(&mut self) {
        self.compactor.schedule_within(1, &mut self.ctx);
        self.ctx.now.mono_ms += 1;
        self.compactor.on_snapshot_timer(&mut self.log, &self.ctx);
        self.compactor.snapshot_if_due(&self.log, &self.ctx);
    }

    pub(crate) fn schedule_follow_up_snapshot(&mut self) {
        self.compactor.schedule_follow_up(&mut self.ctx);
    }

    pub(crate) fn start_relocation(&mut self, bodies: Vec<LiveBody>) {
        self.compactor.relocate(bodies, &mut self.ctx);
    }

    /// Returns whether a read waits for the open block to close.
    pub(crate) fn has_deferred_reads(&self) -> bool {
        !self.deferred_reads.is_empty()
    }

    pub(crate) fn is_relocating(&self) -> bool {
        self.compactor.is_relocating()
    }

    pub(crate) fn relocate_now(&mut self, batch: Vec<(LiveBody, FetchedBody)>) {
        self.compactor.on_batch_read(batch, &mut self.log, &mut self.ctx);
    }

    /// Panics if the components disagree about any message or counter.
    pub(crate) fn check_invariants(&self) {
        let messages = &self.ctx.shared.messages;
        let removed: u64 = messages.removed().map(|(_, count)| count).sum();
        assert_eq!(messages.added(), self.log.stored_messages() + removed, "{messages:?}");
        self.bodies.check_invariants();
        let mut leased = self.consumers.check_invariants();
        for id in self.queues.ids() {
            let queue = self.queues.get(id).expect("the id was just listed");
            let leases = leased.remove(&id).unwrap_or_default();
            assert_eq!(queue.leased(), leases.len() as u64, "leases in {id}");
            if is_group(id) {
                assert_eq!(queue.withheld(), group::check_invariants(self, id, &leases), "withheld in {id}");
            } else if !self.queues.is_delayed_exchange(id) {
                let state = self.log.queue(id).expect("every queue has stored state");
                queue.check_invariants(state, &leases);
                let mut count = 0;
                let mut bytes = 0;
                for (seq, slot) in state.slots.iter() {
                    count += 1;
                    bytes += u64::from(slot.len);
                    assert!(slot.body().is_some() || self.bodies.contains(id, seq), "{seq} has no body");
                }
                assert_eq!((state.count, state.bytes), (count, bytes), "messages in {id}");
            }
        }
        assert!(leased.is_empty(), "deleted queues still have leases");
    }
}
