//! A reference model of the broker, built from plain lists and maps with no log, cache or timer wheel.
//!
//! The model receives the same requests as the shard and validates every effect. Where the contract allows a
//! choice, such as which consumer receives a message, it accepts any legal outcome and *adopts* it, that is,
//! copies it into its own state. Only the driver inspects the shard.
//!
//! Each shard pass corresponds to `begin`, any number of `request` calls, `tick`, any number of `accept_*`
//! calls, and `end`, which saves a checkpoint for restarts. Reply queues, the backlogs of routes from topics,
//! jobs that a route takes, and policies for topics and exchanges are not modelled and have their own tests.

mod broker_events;
mod consistent_hash;
mod consumer;
mod define;
mod delayed_exchange;
mod delivery;
mod driver;
mod eligibility;
mod expect;
mod group;
mod jobs;
mod overflow;
mod passes;
mod policy;
mod publish;
mod queue;
mod route;
mod routing;
mod settle;
mod skipped;
mod timers;
mod topic;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

pub(crate) use consumer::{Connection, Waiter};
pub(crate) use delayed_exchange::DelayedMessages;
pub(crate) use expect::{ExpectedEffect, ExpectedReply};
use group::start_offset;
pub(crate) use group::{Group, GroupKey, StoredGroup};
pub(crate) use jobs::{JobWait, Jobs, job_queue};
pub(crate) use overflow::QueueTimer;
pub(crate) use queue::{Lease, Message, MessageStatus, PriorDelivery, Queue};
pub(crate) use routing::Routing;
pub(crate) use topic::{Event, Subscriber, Topic};

use framegate_frame::Frame;

use self::broker_events::field;
use self::passes::Checkpoint;
use crate::clock::Now;
use crate::limits::Limits;
use crate::types::definition::{BindTarget, QueueSpec, TopicSpec};
use crate::types::event::{EventInfo, EventKind};
use crate::types::ids::ConnectionId;
use crate::types::job::JobId;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobReply, JobWorker};

/// The durability condition under which an effect becomes visible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gate {
    /// Visible immediately.
    Immediate,
    /// Visible once the records of this pass are durable.
    Logged(usize),
    /// Waits for the records before this pass, and may also wait for those of the pass.
    AfterEarlier(usize),
    /// Visible once this LSN is durable.
    At(u64),
    /// Requires no durability, but may wait for the records of this pass.
    Unlogged(usize),
    /// Reports state: waits until the records before this pass are written, and may also wait for those of the pass.
    /// It requests no sync, so a power failure can still undo acks.
    Read(usize),
}

/// The state that is checkpointed for restarts. Cloning is cheap.
#[derive(Debug, Clone)]
pub(crate) struct ModelState {
    pub(crate) queues: BTreeMap<Name, Rc<Queue>>,
    pub(crate) topics: BTreeMap<Name, Rc<Topic>>,
    pub(crate) groups: BTreeMap<GroupKey, Rc<Group>>,
    /// The messages that delayed exchanges hold, or `None` until the first one arrives.
    delayed: Option<Rc<DelayedMessages>>,
    pub(crate) jobs: Rc<Jobs>,
    pub(crate) routing: Rc<Routing>,
    policies: Rc<BTreeMap<policy::PolicyId, policy::Policy>>,
    /// The messages that have left queues since the last restart, by reason. Jobs are not accounted for.
    pub(crate) removed: BTreeMap<&'static str, u64>,
}

/// A deduplication entry.
#[derive(Debug, Clone)]
struct DedupEntry {
    key: [u8; 16],
    content: u64,
    time_ms: u64,
    event: Option<expect::AppendedEvent>,
    gate: Gate,
    /// The instance id of the topic with which the key ends.
    topic: Option<u64>,
    /// The instance id of the queue with which the key ends, if no topic stored the message.
    queue: Option<u64>,
}

/// The last LSN before and after a pass.
struct PassLsns {
    before: u64,
    after: u64,
}

/// The reference model.
pub(crate) struct Model {
    pub(crate) now: Now,
    pub(crate) state: ModelState,
    pub(crate) connections: BTreeMap<ConnectionId, Connection>,
    /// The pulls that have not been answered yet.
    pub(crate) waiters: Vec<Waiter>,
    pub(crate) subscribers: BTreeMap<u32, Subscriber>,
    /// The topic events that a resuming subscriber cannot replay.
    gaps: Vec<topic::Gap>,
    /// All topic events, in order.
    pub(crate) events: Vec<Event>,
    /// The number of leading `events` that subscribers can see.
    visible: usize,
    /// The number of events visible before the last pass.
    visible_before: usize,
    dedups: Vec<DedupEntry>,
    limits: Limits,
    /// The LSN range of every pass so far. A `Gate` refers to a pass by its index here.
    passes: Vec<PassLsns>,
    /// The last LSN that the store has reported to the shard as durable. It survives a kill, but may be ahead
    /// of `synced`, because a block that requests no sync is reported once it is written.
    pub(crate) durable: u64,
    /// The last LSN that survives a power failure.
    pub(crate) synced: u64,
    /// The LSN that must be durable before deliveries start.
    startup_lsn: u64,
    checkpoints: Vec<Checkpoint>,
    /// The last value returned by `allocate_uid`.
    next_uid: u64,
    /// The monotonic time of the next retention sweep, which runs once per second.
    next_retention_ms: u64,
    /// The first offset of each topic in the shard, after the current pass.
    pub(crate) observed_topic_starts: BTreeMap<Name, u64>,
    /// The messages whose lease or delay has ended in this pass.
    woken: Vec<overflow::Woken>,
    /// Dead letters of groups whose target is full, and may make room by delivering.
    waiting_dead_letters: VecDeque<overflow::GroupDeadLetter>,
    /// The dead letters of groups that queues have refused in this pass. The shard must report each one.
    pub(crate) refused_dead_letters: u64,
    /// The events that the sweep of the current pass has taken from groups with a dead-letter topic.
    aged_out: Vec<group::AgedOut>,
    /// The message behind each observed queue id and sequence number. Kept across restarts to detect reuse.
    uids_by_seq: HashMap<(u32, u64), u64>,
    /// The topic instance and offset behind each observed topic id and offset. Kept across restarts to detect
    /// reuse.
    offsets: HashMap<(u32, u64), (u64, u64)>,
    /// Coverage counters by outcome.
    pub(crate) coverage: BTreeMap<&'static str, u64>,
    /// Whether a small cache or window may delay deliveries.
    pub(crate) is_constrained: bool,
    /// Monotonic time in ms at which bodies were last read.
    pub(crate) read_ms: u64,
    /// Overflow-rejected messages waiting to be dead-lettered.
    overflow_dead_letters: Vec<(Envelope, Frame)>,
    dropped_jobs: Vec<jobs::DroppedJob>,
    /// The last pass in which a dropped job changed other jobs.
    drop_pass: Option<usize>,
    /// The number of delayed messages that the shard released in this pass and the model has yet to route.
    released_count: usize,
    /// Whether the message being routed comes from the broker rather than from a client.
    from_broker: bool,
    /// Broker events that the model expects. `check_events_emitted` matches them against `routed_events`.
    expected_events: Vec<broker_events::ExpectedEvent>,
    /// Broker events that the shard has emitted and the model has yet to route.
    emitted_events: VecDeque<EventInfo>,
    /// Broker events that the shard has emitted and the model has routed.
    routed_events: Vec<EventInfo>,

    /// The shard's reply to the current job request, from which the model adopts generated values.
    pub(crate) shard_reply: Option<JobReply>,
    /// The job ids that the shard gives the delayed plain messages of the current request's queue.
    pub(crate) delayed_message_ids: Vec<JobId>,
    /// The number of job changes that wrote to the log. Comparing it shows whether a reply must wait for
    /// durability.
    writes: u64,
    job_waits: Vec<JobWait>,
    /// Completed jobs whose waiters have not been notified.
    completed: Vec<jobs::CompletedJob>,
    /// Job events that the watcher has yet to receive.
    job_events: Vec<jobs::ExpectedJobEvent>,
    /// The expired lock tokens and removed jobs that late requests may refer to.
    recent: jobs::RecentJobs,
    /// The last consumer id assigned to leases that outlived their connection.
    last_detached_consumer: u32,
    /// The registered job workers and their connections, by worker id.
    workers: BTreeMap<Arc<str>, (ConnectionId, JobWorker)>,
    /// The number of jobs created with a placeholder id.
    placeholder_count: u64,
    /// The names of queues that were deleted during a lease. Their successors may skip sequence numbers.
    orphaned_names: Vec<Name>,
}

impl Model {
    pub(crate) fn new(limits: Limits, now: Now) -> Self {
        let routing = Rc::new(Routing::new());
        let mut model = Self {
            now,
            state: ModelState {
                queues: BTreeMap::new(),
                topics: BTreeMap::new(),
                groups: BTreeMap::new(),
                delayed: None,
                jobs: Rc::default(),
                routing,
                policies: Rc::default(),
                removed: BTreeMap::new(),
            },
            connections: BTreeMap::new(),
            waiters: Vec::new(),
            subscribers: BTreeMap::new(),
            gaps: Vec::new(),
            events: Vec::new(),
            visible: 0,
            visible_before: 0,
            dedups: Vec::new(),
            limits,
            passes: vec![PassLsns { before: 0, after: 0 }],
            durable: 0,
            synced: 0,
            startup_lsn: 0,
            checkpoints: Vec::new(),
            next_uid: 0,
            next_retention_ms: 1000,
            observed_topic_starts: BTreeMap::new(),
            woken: Vec::new(),
            waiting_dead_letters: VecDeque::new(),
            refused_dead_letters: 0,
            aged_out: Vec::new(),
            uids_by_seq: HashMap::new(),
            offsets: HashMap::new(),
            coverage: BTreeMap::new(),
            is_constrained: false,
            read_ms: 0,
            overflow_dead_letters: Vec::new(),
            dropped_jobs: Vec::new(),
            drop_pass: None,
            released_count: 0,
            from_broker: false,
            expected_events: Vec::new(),
            emitted_events: VecDeque::new(),
            routed_events: Vec::new(),
            shard_reply: None,
            delayed_message_ids: Vec::new(),
            writes: 0,
            job_waits: Vec::new(),
            completed: Vec::new(),
            job_events: Vec::new(),
            recent: jobs::RecentJobs::default(),
            last_detached_consumer: 0,
            workers: BTreeMap::new(),
            placeholder_count: 0,
            orphaned_names: Vec::new(),
        };
        model.save_checkpoint(0);
        model
    }

    /// Counts an outcome for the coverage check.
    pub(crate) fn record_coverage(&mut self, outcome: &'static str) {
        *self.coverage.entry(outcome).or_default() += 1;
    }

    /// Accounts for messages that left a queue.
    fn count_removed(&mut self, reason: RemovalReason, count: usize) {
        *self.state.removed.entry(reason.as_str()).or_default() += count as u64;
    }

    /// Returns the index of the current pass.
    pub(crate) fn pass(&self) -> usize {
        self.passes.len() - 1
    }

    /// Formats the queues and their messages for a failure report.
    pub(crate) fn describe_queues(&self) -> String {
        let mut lines = format!("  durable {} synced {} {:?}\n", self.durable, self.synced, self.now);
        for (name, queue) in &self.state.queues {
            lines += &format!("  {name}:");
            for m in &queue.messages {
                let status = match &m.status {
                    MessageStatus::Ready if m.skipped => format!("skipped for {:?}", m.refused_by),
                    MessageStatus::Ready => "ready".to_owned(),
                    MessageStatus::Leased(lease) => {
                        format!("leased to {}/{}", lease.connection, lease.consumer)
                    }
                    MessageStatus::Delayed(due) => format!("delayed until {due}"),
                };
                let expires = m.envelope.expires_at_ms;
                let expires = if expires > 0 { format!(" expires at {expires}") } else { String::new() };
                lines += &format!(" '{}' {status}{expires};", driver::text(&m.frame));
            }
            lines += "\n";
        }
        lines
    }

    /// Returns the lowest durable LSN at which an effect with this gate may become visible.
    fn earliest_lsn(&self, gate: Gate) -> u64 {
        match gate {
            Gate::Immediate | Gate::Unlogged(_) | Gate::Read(_) => 0,
            Gate::Logged(pass) => self.passes[pass].before + 1,
            Gate::AfterEarlier(pass) => self.passes[pass].before,
            Gate::At(lsn) => lsn,
        }
    }

    /// Returns the durable LSN at which an effect with this gate must be visible.
    fn latest_lsn(&self, gate: Gate) -> u64 {
        match gate {
            Gate::Immediate => 0,
            Gate::At(lsn) => lsn,
            Gate::Logged(pass) | Gate::AfterEarlier(pass) | Gate::Unlogged(pass) | Gate::Read(pass) => {
                self.passes[pass].after
            }
        }
    }

    /// Holds back deliveries until the startup record at `lsn` is durable.
    pub(crate) fn hold_deliveries_until(&mut self, lsn: u64) {
        self.startup_lsn = lsn;
    }

    /// Stops deliveries after the final block.
    pub(crate) fn close(&mut self) {
        self.startup_lsn = u64::MAX;
    }

    /// Checks that no effect or delivery is outstanding.
    pub(crate) fn check_idle(&mut self) -> Result<(), String> {
        self.check_events_emitted()?;
        self.check_job_events_received()?;
        self.check_replies_sent()?;
        self.check_delayed_released()?;
        self.check_no_starvation()?;
        self.check_groups_drained()?;
        self.check_feeds_drained()
    }

    /// Returns whether startup is complete and shutdown has not begun.
    fn is_delivering(&self) -> bool {
        self.durable >= self.startup_lsn
    }

    /// Returns a new, increasing number. These identify messages, order groups and instances of queues,
    /// topics and groups.
    fn allocate_uid(&mut self) -> u64 {
        self.next_uid += 1;
        self.next_uid
    }

    fn queue_mut(&mut self, name: &Name) -> Option<&mut Queue> {
        self.state.queues.get_mut(name).map(Rc::make_mut)
    }

    fn create_queue(&mut self, spec: QueueSpec, owner: ConnectionId) {
        let name = spec.name.clone();
        let owner = spec.exclusive.then_some(owner);
        let mut queue = Queue::new(spec, self.allocate_uid(), owner, self.pass(), self.now.mono_ms);
        if self.orphaned_names.contains(&name) {
            queue.forget_first_seq();
        }
        self.state.queues.insert(name.clone(), Rc::new(queue));
        if self.apply_policies(&name) {
            self.record_coverage("queue created under a policy");
        }
        self.expect_event(EventKind::QueueCreated, &name, &[field("queue", name.as_str())]);
    }

    fn create_topic(&mut self, spec: TopicSpec) {
        let topic = Topic::new(spec, self.allocate_uid());
        self.state.topics.insert(topic.spec.name.clone(), Rc::new(topic));
    }

    /// Deletes a queue with its messages, bindings and consumers.
    fn drop_queue(&mut self, name: &Name, reason: RemovalReason) {
        self.expire_before_removal(name);
        if self.state.queues.get(name).is_some_and(|queue| queue.messages.iter().any(|m| m.lease().is_some()))
        {
            self.orphaned_names.push(name.clone());
        }
        self.cancel_consumers(name);
        let messages = self.state.queues.remove(name).map_or(0, |queue| queue.messages.len());
        self.count_removed(reason, messages);
        self.on_job_queue_deleted(name);
        let target = BindTarget::Queue(name.clone());
        let before = Rc::clone(&self.state.routing);
        Rc::make_mut(&mut self.state.routing).unbind(|b| b.target == target);
        self.expect_removal_events(&before);
        let fields = [field("queue", name.as_str()), field("messages", messages)];
        self.expect_event(EventKind::QueueDeleted, name, &fields);
    }

    /// Returns whether enough of the log is durable that a message must be visible.
    pub(crate) fn must_be_visible(&self, message: &Message) -> bool {
        self.latest_lsn(message.gate) <= self.durable
    }

    /// Returns the uid of the first message that is not yet visible, which holds back all later ones, or
    /// `u64::MAX` if there is none. `bound` is `earliest_lsn` or `latest_lsn`.
    fn first_invisible(&self, queue: &Queue, bound: fn(&Self, Gate) -> u64) -> u64 {
        let hidden = |m: &&Message| queue.is_gated() && bound(self, m.gate) > self.durable;
        queue.messages.iter().find(hidden).map_or(u64::MAX, |m| m.uid)
    }

    /// Returns whether the queue may deliver messages.
    fn may_deliver(&self, queue: &Queue) -> bool {
        self.is_delivering() && self.earliest_lsn(queue.gate) <= self.synced
    }

    /// Returns the index of the next deliverable message outside any job group.
    fn head(&self, queue: &Queue) -> Option<usize> {
        self.head_except(queue, &[])
    }

    /// Like `head`, but ignores the messages whose uids are in `excluded`.
    fn head_except(&self, queue: &Queue, excluded: &[u64]) -> Option<usize> {
        self.first_ready_except(queue, excluded).filter(|_| self.may_deliver(queue))
    }

    fn first_ready_except(&self, queue: &Queue, excluded: &[u64]) -> Option<usize> {
        let end = self.first_invisible(queue, Self::earliest_lsn);
        let is_eligible =
            |m: &Message| m.status == MessageStatus::Ready && m.uid < end && !excluded.contains(&m.uid);
        queue.first(is_eligible)
    }

    /// Marks a queue as used.
    fn touch(&mut self, name: &Name) {
        let mono_ms = self.now.mono_ms;
        if let Some(queue) = self.queue_mut(name).filter(|q| q.spec.properties.expires_ms.is_some()) {
            queue.used_ms = mono_ms;
        }
    }

    /// Performs one step of deferred work, such as routing a delayed message or enforcing length limits.
    /// Returns whether anything changed.
    pub(crate) fn run_deferred(&mut self) -> bool {
        if self.enqueue_waiting_dead_letter() || self.release_delayed() {
            return true;
        }
        if self.route_next_event() {
            return true;
        }
        if !self.completed.is_empty() {
            self.resolve_job_waits();
            return true;
        }
        let changed = self.trim_queues();
        self.fail_dropped() || changed
    }
}
