//! Runs a shard and the model in lockstep on one log, across restarts.
//!
//! The model *adopts* a choice that the shard is free to make, such as a generated id, by validating it and
//! copying it into its own state.

use std::collections::BTreeMap;

use framegate_storage_memory::MemoryStore;

use super::super::Model;
use super::super::jobs::COMPLETED_MAX;
use super::commands::{ModelCommand, PEERS, Part};
use super::policies::PendingChange;
use super::requests;
use super::routes::ROUTES;
use crate::clock::Now;
use crate::feed::{From, Subscribe, Subscription};
use crate::limits::Limits;
use crate::shard::command::Command;
use crate::tests::scenarios::rig::{Peer, Rig, name};
use crate::tests::scenarios::store::Store;
use crate::types::connection::ConnectionCommand;
use crate::types::definition::QueueSpec;
use crate::types::event::ConnectionEvent;
use crate::types::ids::{ConnectionId, ConsumerId, Offset, PoolId, QueueId};
use crate::types::message::Delivery;
use crate::types::name::Name;
use crate::types::problem::Reason;
use crate::types::request::{Credit, Define, Fetch, Outcome, Publish, PublishKind, Query, Reply, Request};

/// More passes than this for one command indicate a livelock.
const PASSES_MAX: usize = 1000;
/// The prefix of server-generated queue names.
const GENERATED_PREFIX: &str = "amq.gen-";

/// The memory budgets of a run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    pub(super) cache_bytes: usize,
    pub(super) window_bytes: usize,
}

impl Budget {
    /// A cache or window below this size can delay deliveries.
    const SMALL_BYTES: usize = 1 << 20;

    fn has_small_cache(self) -> bool {
        self.cache_bytes < Self::SMALL_BYTES
    }

    pub(super) fn has_small_window(self) -> bool {
        self.window_bytes < Self::SMALL_BYTES
    }
}

/// A shard, its model and the connections that drive both.
pub(super) struct Simulation {
    pub(super) rig: Rig,
    pub(super) model: Model,
    /// The connections of clients, followed by those of routes.
    pub(super) peers: Vec<Peer>,
    /// The messages that each route has pulled and not settled.
    pub(super) route_batches: BTreeMap<ConnectionId, Vec<Delivery>>,
    pub(super) policy_changes: Vec<PendingChange>,
    /// Whether the run has had a job command.
    has_jobs: bool,
    /// The connection that receives job events.
    pub(super) watcher: Option<Peer>,
    pub(super) subscriptions: BTreeMap<u32, Subscription>,
    pub(super) budget: Budget,
    /// The number of log bytes between snapshots.
    snapshot_bytes: u64,
    /// The number of syncs that the store had performed when `synced_lsn` was last updated.
    sync_count: u64,
    /// The last LSN that survives a power failure.
    synced_lsn: u64,
    /// The number of messages generated, which makes each body unique.
    pub(super) messages: u64,
    /// The number of commands run so far. The expensive comparisons run only on some of them.
    steps: u64,
    /// The sequence number of the last broker event passed to the model.
    last_event: u64,
    /// The number of problems with the reason `queue_full` after the last pass.
    queue_full_problems: u64,
}

impl Simulation {
    pub(super) fn new(budget: Budget) -> Result<Self, String> {
        Self::with_store(Store::Memory(MemoryStore::paused()), budget, u64::MAX)
    }

    /// Starts on `store`, with a snapshot every `snapshot_bytes` of log.
    pub(super) fn with_store(store: Store, budget: Budget, snapshot_bytes: u64) -> Result<Self, String> {
        let now = Now { wall_ms: 1_000_000, mono_ms: 10 };
        let limits = limits(budget, snapshot_bytes);
        let rig = start_rig(&store, now, limits.clone(), 0);
        let model = Model::new(limits, now);
        let peers = Vec::new();
        let subscriptions = BTreeMap::new();
        let mut simulation = Self {
            rig,
            model,
            peers,
            route_batches: BTreeMap::new(),
            policy_changes: Vec::new(),
            has_jobs: false,
            watcher: None,
            subscriptions,
            budget,
            snapshot_bytes,
            sync_count: 0,
            synced_lsn: 0,
            messages: 0,
            steps: 0,
            last_event: 0,
            queue_full_problems: 0,
        };
        simulation.model.is_constrained = budget.has_small_cache() || budget.has_small_window();
        simulation.after_start()?;
        Ok(simulation)
    }

    /// Opens the connections after a start and verifies the recovered state.
    fn after_start(&mut self) -> Result<(), String> {
        self.sync_count = 0;
        self.synced_lsn = self.rig.claim.next.0 - 1;
        self.last_event = 0;
        self.queue_full_problems = 0;
        self.subscriptions.clear();
        self.model.hold_deliveries_until(self.rig.claim.next.0);
        self.begin_pass_at(self.synced_lsn);
        self.peers.clear();
        self.route_batches.clear();
        self.policy_changes.clear();
        for _ in 0..PEERS + ROUTES {
            let peer = self.rig.connect_with_window(self.budget.window_bytes);
            self.model.connect(peer.id);
            self.peers.push(peer);
        }
        self.watch_jobs();
        self.rig.wait_for_payload_sizes();
        self.run_passes()?;
        self.compare_content()
    }

    fn begin_pass(&mut self) {
        self.begin_pass_at(self.rig.shard.log().last_lsn().0);
    }

    fn begin_pass_at(&mut self, last_lsn: u64) {
        self.model.begin(last_lsn, self.rig.durable_lsn(), self.synced_lsn, self.rig.now);
    }

    /// Runs the shard until it is idle in the middle of a command, and begins another pass.
    pub(super) fn start_next_step(&mut self) -> Result<(), String> {
        self.run_passes()?;
        self.begin_pass();
        Ok(())
    }

    /// Runs one command to completion.
    pub(super) fn step(&mut self, command: &ModelCommand) -> Result<(), String> {
        self.steps += 1;
        self.model.record_coverage(command.label());
        match command {
            ModelCommand::Stop => return self.stop(),
            ModelCommand::Kill => return self.crash(Store::cut_unwritten, self.rig.durable_lsn()),
            ModelCommand::PowerFailure => return self.crash(Store::cut_unsynced, self.synced_lsn),
            ModelCommand::MakeDurable(blocks) => {
                self.make_durable(usize::try_from(*blocks).unwrap_or(usize::MAX));
            }
            ModelCommand::Wait(ms) => self.wait(*ms)?,
            ModelCommand::WaitDue(stop_early) => {
                let due = self.model.next_due().unwrap_or(0);
                let ms = due.saturating_sub(self.rig.now.mono_ms + u64::from(*stop_early));
                self.wait(ms)?;
            }
            _ => {}
        }
        self.begin_pass();
        self.perform(command)?;
        self.adopt_jobs()?;
        self.run_passes()?;
        self.compare_counts()?;
        self.validate_policy_replies()?;
        self.has_jobs |= matches!(command, ModelCommand::Job(..));
        if !self.has_jobs {
            self.compare_removals()?;
        }
        if self.steps.is_multiple_of(8) || matches!(command, ModelCommand::Job(..)) {
            self.compare_jobs()?;
        }
        self.compare_groups()?;
        if self.steps.is_multiple_of(64) {
            self.compare_content()?;
        }
        Ok(())
    }

    /// Advances time. While job timers or competing leases are pending, it stops at every deadline, because
    /// their order affects the result.
    fn wait(&mut self, ms: u64) -> Result<(), String> {
        let end_ms = self.rig.now.mono_ms + ms;
        while (self.model.next_job_due().is_some_and(|due| due < end_ms) || self.model.has_competing_leases())
            && let Some(due_ms) = self.model.next_due().filter(|due_ms| *due_ms < end_ms)
        {
            self.rig.wait(due_ms - self.rig.now.mono_ms);
            self.begin_pass();
            self.run_passes()?;
        }
        self.rig.wait(end_ms - self.rig.now.mono_ms);
        Ok(())
    }

    /// Runs passes until the shard is idle.
    fn run_passes(&mut self) -> Result<(), String> {
        for _ in 0..PASSES_MAX {
            self.rig.handle_queued_commands();
            let timers = self.rig.shard.run_and_list_timers(self.rig.now);
            self.rig.shard.end_pass();
            self.observe_topic_starts();
            self.model.tick();
            // Validation may handle the results of background reads. Their records belong to the next block.
            let last_lsn = self.rig.shard.log().last_lsn().0;
            self.reconcile_dead_letters(&timers)?;
            self.adopt_events();
            self.model.adopt_delayed(self.delayed_message_count())?;
            self.adopt_jobs()?;
            let needs_pass = self.validate_effects()?;
            // An auto-ack delivery completes a job, which may create its successor.
            self.adopt_jobs()?;
            self.validate_job_events()?;
            self.check_refusals_reported()?;
            self.resolve_gates();
            self.adopt_groups()?;
            self.model.end(last_lsn);
            if !needs_pass && !self.rig.shard.has_more() {
                return self.model.check_idle();
            }
            self.begin_pass();
        }
        Err(format!("the shard is still busy after {PASSES_MAX} passes"))
    }

    /// Checks that the shard has counted a problem for each dead letter of a group that a queue refused in this pass.
    /// Refused publishes count under the same reason.
    fn check_refusals_reported(&mut self) -> Result<(), String> {
        let total = self.rig.shared().problems.totals().get(&Reason::QueueFull).copied().unwrap_or(0);
        let reported = total - std::mem::replace(&mut self.queue_full_problems, total);
        match std::mem::take(&mut self.model.refused_dead_letters) {
            refused if refused > reported => {
                Err(format!("{reported} of {refused} refused dead letters were reported"))
            }
            _ => Ok(()),
        }
    }

    /// Lets the store report up to `blocks` pending blocks as durable.
    fn make_durable(&mut self, blocks: usize) {
        self.rig.store.release(blocks);
        (self.sync_count, self.synced_lsn) =
            self.rig.store.synced(self.rig.durable_lsn(), (self.sync_count, self.synced_lsn));
    }

    /// Shuts down cleanly and restarts.
    fn stop(&mut self) -> Result<(), String> {
        self.begin_pass();
        self.model.tick();
        self.rig.shard.finish();
        self.adopt_events();
        self.model.expect_stop_event()?;
        self.model.end(self.rig.shard.log().last_lsn().0);
        self.make_durable(usize::MAX);
        self.begin_pass();
        self.model.close();
        self.rig.pass();
        self.validate_effects()?;
        self.model.end(self.rig.shard.log().last_lsn().0);
        self.model.check_replies_sent()?;
        self.restart(self.synced_lsn, true)
    }

    /// Crashes the store with `crash_store` and restarts. The log must survive up to `last_lsn`.
    fn crash(&mut self, crash_store: fn(&Store), last_lsn: u64) -> Result<(), String> {
        crash_store(&self.rig.store);
        self.restart(last_lsn, false)
    }

    fn restart(&mut self, last_lsn: u64, clean: bool) -> Result<(), String> {
        self.subscriptions.clear();
        self.peers.clear();
        let store = self.rig.store.clone();
        let now = self.rig.now;
        self.rig = start_rig(&store, now, limits(self.budget, self.snapshot_bytes), self.steps);
        let next = self.rig.claim.next.0;
        // Files may retain more than was reported as durable.
        let is_expected = next == last_lsn + 1 || (next > last_lsn && matches!(store, Store::Files(_)));
        if !is_expected {
            return Err(format!("next LSN is {next}, expected the log to end at {last_lsn}"));
        }
        let last_lsn = next - 1;
        self.model.restart(last_lsn, clean, store.caps().shared, now)?;
        self.after_start()
    }

    /// Translates a command into requests, and submits them to the shard and the model.
    fn perform(&mut self, command: &ModelCommand) -> Result<(), String> {
        let (peer, requests) = match command {
            ModelCommand::Publish(peer, messages) => {
                let publishes = messages.iter().map(|m| {
                    self.messages += 1;
                    Request::Publish(requests::publish(&self.model, m, self.messages))
                });
                (*peer, predictable_batch(&self.model, publishes.collect()))
            }
            ModelCommand::Atomic(peer, parts) => {
                let id = self.peers[*peer as usize].id;
                let part = |part: &Part| match part {
                    Part::Publish(message) => {
                        self.messages += 1;
                        Some(Request::Publish(requests::publish(&self.model, message, self.messages)))
                    }
                    Part::Settle(settlement) => requests::settle(&self.model, id, settlement),
                };
                (
                    *peer,
                    vec![Request::Atomic(predictable_batch(
                        &self.model,
                        parts.iter().filter_map(part).collect(),
                    ))],
                )
            }
            ModelCommand::Consume { peer, consumer, queue, prefetch, pool, options, priority } => (
                *peer,
                vec![Request::Consume(requests::consume(
                    *consumer, *queue, *prefetch, *pool, options, *priority,
                ))],
            ),
            ModelCommand::Fetch { peer, holder, queue, max, wait_ms, options } => {
                (*peer, vec![Request::Fetch(requests::fetch(*holder, *queue, *max, *wait_ms, options))])
            }
            ModelCommand::Cancel { peer, consumer } => {
                (*peer, vec![Request::Cancel(ConsumerId(*consumer as u32))])
            }
            ModelCommand::Credit { peer, consumer, limit } => {
                let credit = Credit::Consumer(ConsumerId(*consumer as u32), limit.map(|l| l as u32));
                (*peer, vec![Request::Credit(credit)])
            }
            ModelCommand::PoolCredit { peer, pool, limit } => {
                let credit = Credit::Pool(PoolId(*pool as u32), limit.map(|l| l as u32));
                (*peer, vec![Request::Credit(credit)])
            }
            ModelCommand::Settle(peer, settlement) => {
                let id = self.peers[*peer as usize].id;
                (*peer, requests::settle(&self.model, id, settlement).into_iter().collect())
            }
            ModelCommand::SettleBatch(peer, settlements) => {
                let id = self.peers[*peer as usize].id;
                let all = settlements.iter().filter_map(|s| requests::settle(&self.model, id, s));
                let settlements = requests::drop_ambiguous_settlements(&self.model, id, all.collect());
                return self.settle_in_one_pass(*peer, settlements);
            }
            ModelCommand::Recover { peer, consumer } => {
                (*peer, vec![Request::Recover(consumer.map(|c| ConsumerId(c as u32)))])
            }
            ModelCommand::Group(peer, command) => {
                let id = self.peers[*peer as usize].id;
                (*peer, command.requests(&self.model, id))
            }
            ModelCommand::Browse { peer, queue, max, after } => {
                return self.browse(self.peers[*peer as usize].id, *queue, *max, *after);
            }
            ModelCommand::Job(peer, command) => return self.perform_job(*peer, command),
            ModelCommand::DeclareServerNamed(peer, messages) => {
                return self.declare_server_named(*peer, messages);
            }
            ModelCommand::History { topic, max, from, at } => return self.history(*topic, *max, *from, *at),
            ModelCommand::RemoveEvents { topic, picks } => return self.remove_events(*topic, picks),
            ModelCommand::Subscribe { .. } | ModelCommand::Unsubscribe { .. } => {
                return self.perform_feed(command);
            }
            ModelCommand::Disconnect(peer) => {
                self.reconnect(*peer as usize);
                return Ok(());
            }
            ModelCommand::LoseConnection(peer) => {
                let id = self.peers[*peer as usize].id;
                let lost = ConnectionCommand::Report(ConnectionEvent::Lost);
                self.rig.shard.handle(Command::Connection(id, lost), self.rig.now);
                self.model.lose_worker(id);
                self.reconnect(*peer as usize);
                return Ok(());
            }
            ModelCommand::Route(command) => return self.perform_route(command),
            ModelCommand::Policy(command) => {
                self.change_policy(command);
                return Ok(());
            }
            command => match definition(command, self.budget.has_small_cache()) {
                Some((peer, define)) => (peer, vec![Request::Define(define)]),
                None => return Ok(()),
            },
        };
        self.submit(peer, requests);
        Ok(())
    }

    /// Drops a connection and opens a new one in its place.
    pub(super) fn reconnect(&mut self, peer: usize) {
        let new_peer = self.rig.connect_with_window(self.budget.window_bytes);
        self.model.connect(new_peer.id);
        let old_peer = std::mem::replace(&mut self.peers[peer], new_peer);
        self.rig.drop_connection(old_peer.id);
        self.model.disconnect(old_peer.id);
    }

    /// Submits a batch to the shard and the model.
    fn submit(&mut self, peer: u64, requests: Vec<Request>) {
        let peer = &mut self.peers[peer as usize];
        let ids = self.rig.send(peer, requests.clone());
        for (id, request) in ids.iter().zip(&requests) {
            self.model.request(peer.id, *id, request);
        }
    }

    /// Submits settlements without ending the pass. After a requeue that overfills a queue, the shard delivers what it
    /// can and drops the rest at once, so the model must see those deliveries before the next settlement.
    fn settle_in_one_pass(&mut self, peer: u64, settlements: Vec<Request>) -> Result<(), String> {
        let mut follows_overflow = false;
        for request in settlements {
            if self.model.has_overfull_queue() {
                self.rig.shard.flush_effects();
                self.validate_connections(Model::trim_requeued)?;
                follows_overflow = true;
            }
            if follows_overflow && matches!(&request, Request::Settle(s) if s.outcome == Outcome::Reject) {
                self.model.record_coverage("rejected after a requeue overflowed");
            }
            self.submit(peer, vec![request]);
        }
        Ok(())
    }

    /// Passes the shard's new broker events to the model.
    fn adopt_events(&mut self) {
        loop {
            let events = self.rig.shard.events().recent(&name("/"), self.last_event, 1000);
            let Some(last) = events.last() else { return };
            self.last_event = last.seq;
            self.model.adopt_events(events);
        }
    }

    /// Counts the messages held by delayed exchanges.
    fn delayed_message_count(&self) -> usize {
        let shard = &self.rig.shard;
        let message_count = |id: &QueueId| shard.logged().queue(*id).map_or(0, |queue| queue.count as usize);
        shard.queues().delayed_exchange_queue(&name("/"), shard.log()).iter().map(message_count).sum()
    }

    /// Declares an exclusive server-named queue, publishes to it and pulls one message.
    fn declare_server_named(
        &mut self,
        peer_index: u64,
        messages: &[super::commands::Message],
    ) -> Result<(), String> {
        let peer = &mut self.peers[peer_index as usize];
        let mut spec = QueueSpec { prefix: GENERATED_PREFIX, exclusive: true, ..QueueSpec::default() };
        let ids = self.rig.send(peer, vec![Request::Define(Define::Queue(spec.clone()))]);
        let Ok(Reply::Queues(queues)) = self.rig.shard.query(&name("/"), Query::Queues) else {
            return Err("expected a list of queues".to_owned());
        };
        let is_new = |queue: &&Name| {
            queue.starts_with(GENERATED_PREFIX) && !self.model.state.queues.contains_key(*queue)
        };
        let mut generated = queues.iter().map(|q| &q.name).filter(is_new);
        let (Some(generated), None) = (generated.next(), generated.next()) else {
            return Err("expected exactly one generated queue".to_owned());
        };
        let generated = generated.clone();
        spec.name = generated.clone();
        self.model.request(peer.id, ids[0], &Request::Define(Define::Queue(spec)));
        // A client learns the name from the reply, so finish the declaration first.
        self.start_next_step()?;
        let mut requests = Vec::new();
        for message in messages {
            self.messages += 1;
            let publish = requests::publish(&self.model, message, self.messages);
            let exchange = Name::default();
            let keys = smallvec::smallvec![generated.clone()];
            requests.push(Request::Publish(Publish { exchange, keys, kind: PublishKind::Routed, ..publish }));
        }
        let consumer = ConsumerId(90);
        let queue = generated;
        let max = 1;
        let wait_ms = 0;
        let auto_ack = false;
        let lease_ms = None;
        let tokens = false;
        requests.push(Request::Fetch(Fetch { consumer, queue, max, wait_ms, auto_ack, lease_ms, tokens }));
        self.submit(peer_index, requests);
        self.model.record_coverage("queue name generated");
        Ok(())
    }

    /// Starts or ends a topic subscription in the shard and the model.
    fn perform_feed(&mut self, command: &ModelCommand) -> Result<(), String> {
        match command {
            ModelCommand::Subscribe { slot, patterns, from, at } => {
                let slot = *slot as u32;
                // Replace any subscription in this slot.
                if self.subscriptions.remove(&slot).is_some() {
                    self.model.unsubscribe(slot);
                    self.rig.handle_queued_commands();
                }
                let patterns = requests::patterns(*patterns);
                let from = self.start_position(*from, *at, &patterns);
                let request = Subscribe { patterns: patterns.clone(), from: from.clone() };
                let subscription = self.rig.subscribe(request).map_err(|e| format!("subscribe: {e}"))?;
                self.model.subscribe(slot, &patterns, &from);
                self.subscriptions.insert(slot, subscription);
            }
            ModelCommand::Unsubscribe { slot } => {
                let slot = *slot as u32;
                self.subscriptions.remove(&slot);
                self.model.unsubscribe(slot);
                self.rig.handle_queued_commands();
            }
            _ => {}
        }
        Ok(())
    }

    /// Builds a subscription's start position. `from` selects its kind, and `at` its time, count or offset.
    fn start_position(&self, from: u64, at: u64, patterns: &[crate::types::name::Name]) -> From {
        let is_single_topic = patterns.len() == 1 && !patterns[0].contains(['*', '#']);
        match from % 7 {
            0 => From::Latest,
            1 => From::Earliest,
            2 if is_single_topic => From::Ago(at % 10_000),
            2 => From::Time(self.rig.now.wall_ms.saturating_sub(at % 10_000)),
            3 => From::Last((at % 6) as u32),
            4 if is_single_topic => From::Offset(Offset(at % 20)),
            5 if at.is_multiple_of(2) => From::LastPerTopic,
            5 => From::After("nonsense".to_owned()),
            _ => {
                let cursors: Vec<_> = self.model.events.iter().filter_map(|e| e.cursor).collect();
                let index = cursors.len().saturating_sub(1 + (at % 40) as usize);
                cursors.get(index).map_or(From::Latest, |c| From::After(c.to_string()))
            }
        }
    }
}

/// Reduces a batch to one that the model can predict. A batch is routed before it is applied, so publishes
/// that create their target are not mixed with others.
fn predictable_batch(model: &Model, mut requests: Vec<Request>) -> Vec<Request> {
    let creates_target = |r: &Request| matches!(r, Request::Publish(p) if p.kind != PublishKind::Routed);
    if requests.iter().any(creates_target) {
        requests.retain(|r| creates_target(r) || !matches!(r, Request::Publish(_)));
    }
    // Whether a queue is full depends on the deliveries between publishes.
    if requests.iter().any(|r| model.is_limited(r)) {
        requests.truncate(1);
    }
    requests
}

/// Builds a topology change. `is_uncached` means that bodies may have to be read from the store.
fn definition(command: &ModelCommand, is_uncached: bool) -> Option<(u64, Define)> {
    Some(match command {
        ModelCommand::DeclareQueue { peer, queue, mismatch } => {
            (*peer, Define::Queue(requests::queue_spec(*queue, *mismatch)))
        }
        ModelCommand::PassiveQueue { peer, queue } => {
            (*peer, Define::QueuePassive(requests::queue_name(*queue)))
        }
        ModelCommand::DeleteQueue { peer, queue, if_unused, if_empty } => {
            let name = requests::queue_name(*queue);
            let if_unused = *if_unused;
            let if_empty = *if_empty;
            (*peer, Define::DeleteQueue { name, if_unused, if_empty })
        }
        ModelCommand::Purge { peer, queue } => (*peer, Define::Purge(requests::queue_name(*queue))),
        ModelCommand::DeclareExchange { peer, exchange, mismatch } => {
            (*peer, Define::Exchange(requests::exchange_spec(*exchange, *mismatch)))
        }
        ModelCommand::DeleteExchange { peer, exchange, if_unused } => {
            let name = requests::exchange_spec(*exchange, false).name;
            (*peer, Define::DeleteExchange { name, if_unused: *if_unused })
        }
        ModelCommand::Bind { peer, binding, unbind } => {
            let binding = requests::binding(binding);
            // A dead letter that needs its body moves only after the read, so its order in the target is
            // unspecified.
            if is_uncached && requests::needs_frame(&binding.target) {
                return None;
            }
            (*peer, if *unbind { Define::Unbind(binding) } else { Define::Bind(binding) })
        }
        ModelCommand::DeclareTopic { peer, topic, mismatch } => {
            (*peer, Define::Topic(requests::topic_spec(*topic, *mismatch)))
        }
        ModelCommand::DeleteTopic { peer, topic } => {
            (*peer, Define::DeleteTopic(name(&requests::topic_spec(*topic, false).name)))
        }
        _ => return None,
    })
}

/// Starts a shard after `steps` commands, which gives each start its own ids.
fn start_rig(store: &Store, now: Now, limits: Limits, steps: u64) -> Rig {
    let mut rig = Rig::start(store, now, limits);
    rig.shard.seed_ids(super::env_number("MODEL_ID_SEED", 0) << 32 | steps);
    rig.shard.limit_completed_jobs(COMPLETED_MAX);
    rig
}

fn limits(budget: Budget, snapshot_log_bytes: u64) -> Limits {
    Limits {
        snapshot_log_bytes,
        cache_bytes_max: budget.cache_bytes,
        topic_idle_ms: 60_000,
        // Only the topic `short` reaches its age limit.
        topic_age_ms_max: 100 * 365 * 86_400_000,
        ..Limits::default()
    }
}
