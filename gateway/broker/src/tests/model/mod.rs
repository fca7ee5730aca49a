//! A naive model of the broker: what a client may rely on, in lists and maps, without a log, a cache or a timer wheel.
//! It is told what was asked and judges what was heard; where the contract leaves a choice (which consumer takes a
//! message), any legal choice is taken over. It never looks into the core.
//!
//! `driver/requests.rs` draws exchanges, queues and topics of every kind, and who is bound for broker events; `driver/groups.rs`
//! consumer groups; `driver/jobs.rs` and `driver/flows.rs` jobs and schedules. Mailboxes have tests of their own.
//!
//! ```text
//! pass:  begin -> request* -> tick -> accept* -> end      (one pass of the fold; `end` keeps a copy for a restart)
//! ```

mod consumer;
mod delivery;
mod driver;
mod expect;
mod group;
mod hashed;
mod jobs;
mod parked;
mod publish;
mod queue;
mod routing;
mod settle;
mod skipped;
mod takers;
mod told;
mod topic;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

pub(crate) use consumer::{Connection, Waiter};
pub(crate) use expect::{Answered, What};
use group::place_of;
pub(crate) use group::{Group, GroupKey, Shown};
pub(crate) use jobs::{JobWait, Jobs, job_queue};
pub(crate) use parked::Park;
pub(crate) use queue::{Lease, Message, Place, Queue, Seen};
pub(crate) use routing::Routing;
pub(crate) use topic::{Event, Reader, Topic};

use framegate_frame::Frame;

use self::told::field;
use crate::limits::Limits;
use crate::shard::Now;
use crate::types::definition::{BindTarget, Overflow, QueueSpec, TopicSpec};
use crate::types::event::{EventInfo, EventKind};
use crate::types::ids::ConnectionId;
use crate::types::job::JobId;
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::request::{JobReply, JobWorker};

/// When something may be seen: at once, when the records of a pass are durable, or when those before that pass are (and
/// those of it may have to be).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gate {
    Free,
    Logged(usize),
    Behind(usize),
    /// When this position is durable.
    At(u64),
    /// Promises nothing that is stored, and may wait for the pass all the same.
    Upto(usize),
}

/// What survives, and what hangs on it. Cheap to copy.
#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) queues: BTreeMap<Name, Rc<Queue>>,
    pub(crate) topics: BTreeMap<Name, Rc<Topic>>,
    pub(crate) groups: BTreeMap<GroupKey, Rc<Group>>,
    /// There is none before the first message is held.
    park: Option<Rc<Park>>,
    pub(crate) jobs: Rc<Jobs>,
    pub(crate) routing: Rc<Routing>,
}

/// A publish that is remembered.
#[derive(Debug, Clone)]
struct Known {
    key: [u8; 16],
    content: u64,
    time_ms: u64,
    /// Offset and place of its event.
    event: Option<(u64, usize)>,
    gate: Gate,
}

/// What a restart finds when the log ends there.
struct Copy {
    newest: u64,
    wall_ms: u64,
    world: World,
    events: usize,
    known: usize,
}

/// See the module.
pub(crate) struct Model {
    pub(crate) now: Now,
    pub(crate) world: World,
    pub(crate) connections: BTreeMap<ConnectionId, Connection>,
    pub(crate) waiters: Vec<Waiter>,
    pub(crate) readers: BTreeMap<u32, Reader>,
    gaps: Vec<topic::Gap>,
    /// Everything that subscribers can see, in order.
    pub(crate) events: Vec<Event>,
    shown: usize,
    /// What was shown before the last pass.
    shown_before: usize,
    known: Vec<Known>,
    limits: Limits,
    /// Positions of the newest record before and after each pass.
    passes: Vec<(u64, u64)>,
    pub(crate) durable: u64,
    pub(crate) synced: u64,
    /// Nothing is delivered before the log is durable up to here.
    opens_at: u64,
    copies: Vec<Copy>,
    next_uid: u64,
    next_sweep_ms: u64,
    /// Which copy every number that was seen names; a restart does not forget it.
    numbers: HashMap<(u32, u64), u64>,
    offsets: HashMap<(u32, u64), (u64, u64)>,
    /// How often each kind of outcome was met.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// Fewer messages than there are may be handed out at once: bodies are being read, or the window is small.
    pub(crate) is_tight: bool,
    /// Monotonic time in ms at which bodies were last read.
    pub(crate) read_ms: u64,
    /// Refused messages on their way to a dead-letter exchange.
    letters: Vec<(Envelope, Frame)>,
    /// Held messages that have left in this pass, and are not routed yet.
    leaving: usize,
    /// Nobody publishes what comes now.
    by_itself: bool,
    /// What happened, and events that the broker made and that are on their way, and those that have come.
    told: Vec<told::Told>,
    happened: VecDeque<EventInfo>,
    made: Vec<EventInfo>,

    /// What the broker said to the request that is decided, where it chooses something.
    pub(crate) said: Option<JobReply>,
    /// Grows whenever something of a job is written.
    writes: u64,
    job_waits: Vec<JobWait>,
    /// Jobs that were completed, with their results and whether anything was written of it, until those who wait for them have been
    /// told.
    completed: Vec<(JobId, Option<bytes::Bytes>, bool)>,
    /// What whoever watches jobs has not heard yet.
    news: Vec<jobs::News>,
    /// What happened to jobs since the start, for who asks late.
    recent: jobs::Recent,
    /// Holders of what nobody in particular has.
    next_holder: u32,
    workers: BTreeMap<Arc<str>, (ConnectionId, JobWorker)>,
    /// Jobs so far whose id nobody has said.
    unnamed: u64,
}

impl Model {
    pub(crate) fn new(limits: Limits, now: Now) -> Self {
        let routing = Rc::new(Routing::new());
        let mut model = Self {
            now,
            world: World {
                queues: BTreeMap::new(),
                topics: BTreeMap::new(),
                groups: BTreeMap::new(),
                park: None,
                jobs: Rc::default(),
                routing,
            },
            connections: BTreeMap::new(),
            waiters: Vec::new(),
            readers: BTreeMap::new(),
            gaps: Vec::new(),
            events: Vec::new(),
            shown: 0,
            shown_before: 0,
            known: Vec::new(),
            limits,
            passes: vec![(0, 0)],
            durable: 0,
            synced: 0,
            opens_at: 0,
            copies: Vec::new(),
            next_uid: 0,
            next_sweep_ms: 1000,
            numbers: HashMap::new(),
            offsets: HashMap::new(),
            counts: BTreeMap::new(),
            is_tight: false,
            read_ms: 0,
            letters: Vec::new(),
            leaving: 0,
            by_itself: false,
            told: Vec::new(),
            happened: VecDeque::new(),
            made: Vec::new(),
            said: None,
            writes: 0,
            job_waits: Vec::new(),
            completed: Vec::new(),
            news: Vec::new(),
            recent: jobs::Recent::default(),
            next_holder: 0,
            workers: BTreeMap::new(),
            unnamed: 0,
        };
        model.keep(0);
        model
    }

    /// Something happened that the test wants to have met.
    pub(crate) fn met(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Number of the pass that is under way.
    pub(crate) fn pass(&self) -> usize {
        self.passes.len() - 1
    }

    /// Queues with their messages, for whoever reads a mismatch.
    pub(crate) fn picture(&self) -> String {
        let mut lines = format!("  durable {} synced {} {:?}\n", self.durable, self.synced, self.now);
        for (name, queue) in &self.world.queues {
            lines += &format!("  {name}:");
            for m in &queue.messages {
                let place = match &m.place {
                    Place::Ready if m.skipped => format!("skipped for {:?}", m.refused_by),
                    Place::Ready => "ready".to_owned(),
                    Place::Leased(lease) => format!("with {}/{}", lease.connection, lease.consumer),
                    Place::Delayed(due) => format!("from {due}"),
                };
                let expires = m.envelope.expires_at_ms;
                let expires = if expires > 0 { format!(" until {expires}") } else { String::new() };
                lines += &format!(" '{}' {place}{expires};", driver::text(&m.frame));
            }
            lines += "\n";
        }
        lines
    }

    /// Certainly not before this position is durable.
    fn lo(&self, gate: Gate) -> u64 {
        match gate {
            Gate::Free | Gate::Upto(_) => 0,
            Gate::Logged(pass) => self.passes[pass].0 + 1,
            Gate::Behind(pass) => self.passes[pass].0,
            Gate::At(position) => position,
        }
    }

    /// Certainly once this position is durable.
    fn hi(&self, gate: Gate) -> u64 {
        match gate {
            Gate::Free => 0,
            Gate::At(position) => position,
            Gate::Logged(pass) | Gate::Behind(pass) | Gate::Upto(pass) => self.passes[pass].1,
        }
    }

    /// A pass begins.
    pub(crate) fn begin(&mut self, newest: u64, durable: u64, synced: u64, now: Now) {
        self.passes.push((newest, u64::MAX));
        (self.durable, self.synced, self.now) = (durable, synced, now);
    }

    /// Everything of the pass was taken: what is left of it for a restart is kept until it is on stable storage.
    pub(crate) fn end(&mut self, newest: u64) {
        let pass = self.pass();
        self.passes[pass].1 = newest;
        self.settle_members();
        self.show();
        let keep = self.copies.iter().rposition(|c| c.newest <= self.synced).unwrap_or(0);
        self.copies.drain(..keep);
        self.keep(newest);
    }

    /// The broker's process ends and starts again over a log that ends at `left`.
    pub(crate) fn restart(&mut self, left: u64, clean: bool, now: Now) -> Result<(), String> {
        let at = self.copies.iter().rposition(|c| c.newest <= left).ok_or("no copy is old enough")?;
        if self.copies[at].newest != left {
            return Err(format!("the log ends at {left}, inside a pass"));
        }
        let Copy { wall_ms, world, events, known, .. } = self.copies.swap_remove(at);
        self.copies.clear();
        self.world = world;
        self.events.truncate(events);
        self.known.truncate(known);
        self.connections.clear();
        self.waiters.clear();
        self.readers.clear();
        self.gaps.iter_mut().for_each(|gap| gap.before = None);
        self.now = now;
        (self.durable, self.synced) = (left, left);
        self.next_sweep_ms = 1000;
        self.world.queues.retain(|_, q| q.is_stored());
        for queue in self.world.queues.values_mut() {
            Rc::make_mut(queue).restart(clean, wall_ms, now.wall_ms, now.mono_ms);
        }
        for topic in self.world.topics.values_mut() {
            Rc::make_mut(topic).idle_ms = None;
        }
        for group in self.world.groups.values_mut() {
            Rc::make_mut(group).restart(clean);
        }
        if let Some(park) = &mut self.world.park {
            Rc::make_mut(park).restart();
        }
        (self.next_holder, self.said) = (0, None);
        self.job_waits.clear();
        self.completed.clear();
        self.told.clear();
        self.happened.clear();
        self.made.clear();
        self.news.clear();
        self.recent = jobs::Recent::default();
        self.workers.clear();
        self.restart_jobs(clean);
        self.tick_schedules(true);
        let queues = &self.world.queues;
        Rc::make_mut(&mut self.world.routing).restart(|name| queues.contains_key(name));
        self.passes.push((left, left));
        self.shown = self.events.len();
        self.keep(left);
        Ok(())
    }

    fn keep(&mut self, newest: u64) {
        self.copies.push(Copy {
            newest,
            wall_ms: self.now.wall_ms,
            world: self.world.clone(),
            events: self.events.len(),
            known: self.known.len(),
        });
    }

    /// The start of an unclean log must be durable before anything is delivered.
    pub(crate) fn opens_at(&mut self, position: u64) {
        self.opens_at = position;
    }

    /// The last block is out: nothing is delivered any more.
    pub(crate) fn closes(&mut self) {
        self.opens_at = u64::MAX;
    }

    /// Nothing is owed to anybody.
    pub(crate) fn settled(&mut self) -> Result<(), String> {
        self.all_told()?;
        self.all_news_heard()?;
        self.all_answered()?;
        self.all_released()?;
        self.all_given()?;
        self.all_events_given()?;
        self.all_heard()
    }

    fn is_open(&self) -> bool {
        self.durable >= self.opens_at
    }

    fn uid(&mut self) -> u64 {
        self.next_uid += 1;
        self.next_uid
    }

    fn queue_mut(&mut self, name: &Name) -> Option<&mut Queue> {
        self.world.queues.get_mut(name).map(Rc::make_mut)
    }

    fn make_queue(&mut self, spec: QueueSpec, owner: ConnectionId) {
        let (name, owner) = (spec.name.clone(), spec.exclusive.then_some(owner));
        let queue = Queue::new(spec, self.uid(), owner, (self.pass(), self.now.mono_ms));
        self.world.queues.insert(name.clone(), Rc::new(queue));
        self.tell(EventKind::QueueCreated, &name, &[field("queue", name.as_str())]);
    }

    fn make_topic(&mut self, spec: TopicSpec) {
        let topic = Topic::new(spec, self.uid());
        self.world.topics.insert(topic.spec.name.clone(), Rc::new(topic));
    }

    /// A queue goes with its messages, bindings and takers.
    fn drop_queue(&mut self, name: &Name) {
        self.end_takers(name);
        let messages = self.world.queues.remove(name).map_or(0, |queue| queue.messages.len());
        self.job_queue_gone(name);
        let (target, before) = (BindTarget::Queue(name.clone()), Rc::clone(&self.world.routing));
        Rc::make_mut(&mut self.world.routing).unbind(|b| b.target == target);
        self.tell_gone(&before);
        let fields = [field("queue", name.as_str()), field("messages", messages)];
        self.tell(EventKind::QueueDeleted, name, &fields);
    }

    /// Monotonic time in ms of the next lease, delay, expiry or wait that is over.
    pub(crate) fn next_due(&self) -> Option<u64> {
        let now = self.now;
        let of = |m: &Message| match &m.place {
            Place::Ready => None,
            Place::Leased(lease) => lease.deadline_ms,
            Place::Delayed(due) => Some(*due),
        };
        let expiry = |m: &Message| {
            let at = m.envelope.expires_at_ms;
            (at > now.wall_ms).then(|| now.mono_ms + at - now.wall_ms)
        };
        let messages = self.world.queues.values().flat_map(|q| &q.messages);
        let due = messages.flat_map(|m| [of(m), expiry(m)]).flatten();
        let parked = self.parked_due().filter(|at| *at > now.wall_ms);
        due.chain(parked.map(|at| now.mono_ms + at - now.wall_ms))
            .chain(self.groups_due())
            .chain(self.waiters.iter().map(|w| w.due_ms()))
            .chain(self.next_job_due())
            .filter(|due| *due > now.mono_ms)
            .min()
    }

    /// What has become due.
    pub(crate) fn tick(&mut self) {
        self.tick_minutes();
        self.tick_jobs();
        self.tick_schedules(false);
        let mono_ms = self.now.mono_ms;
        let names: Vec<Name> = self.world.queues.keys().cloned().collect();
        for name in &names {
            let due = |m: &Message| match &m.place {
                Place::Ready => false,
                Place::Leased(lease) => lease.deadline_ms.is_some_and(|d| d <= mono_ms),
                Place::Delayed(due) => *due <= mono_ms,
            };
            if !self.world.queues.get(name).is_some_and(|q| q.messages.iter().any(due)) {
                continue;
            }
            let Some(queue) = self.world.queues.get_mut(name).map(Rc::make_mut) else { continue };
            let mut failed = Vec::new();
            for message in queue.messages.iter_mut().filter(|m| due(m)) {
                let lease = message.lease().is_some();
                *self.counts.entry(if lease { "a lease ran out" } else { "a delay passed" }).or_default() +=
                    1;
                if lease {
                    failed.push(message.uid);
                } else {
                    message.place = Place::Ready;
                }
            }
            self.fail(name, &failed, 0);
        }
        // what became due before the sweep came before it
        self.tick_groups(self.next_sweep_ms);
        self.forget_holders();
        for name in &names {
            self.drop_unused(name);
        }
        self.sweep(&self.limits.clone());
        self.tick_groups(u64::MAX);
        self.forget_holders();
        for name in &names {
            self.expire(name);
        }
    }

    /// Everybody may see this message of a queue that shows what is durable.
    pub(crate) fn is_certain(&self, message: &Message) -> bool {
        self.hi(message.gate) <= self.durable
    }

    /// What is not shown yet holds back what came after it: nothing from there on.
    fn end_of_shown(&self, queue: &Queue, bound: fn(&Self, Gate) -> u64) -> u64 {
        let hidden = |m: &&Message| queue.is_gated() && bound(self, m.gate) > self.durable;
        queue.messages.iter().find(hidden).map_or(u64::MAX, |m| m.uid)
    }

    /// Something of a queue may be given to somebody.
    fn may_show(&self, queue: &Queue) -> bool {
        self.is_open() && self.lo(queue.gate) <= self.synced
    }

    /// The first message in no group that a taker may have, by place.
    fn head(&self, queue: &Queue) -> Option<usize> {
        self.head_but(queue, &[])
    }

    fn head_but(&self, queue: &Queue, gone: &[u64]) -> Option<usize> {
        let end = self.end_of_shown(queue, Self::lo);
        let is_meant = |m: &Message| m.place == Place::Ready && m.uid < end && !gone.contains(&m.uid);
        queue.first(is_meant).filter(|_| self.may_show(queue))
    }

    /// A queue that nobody used for a while goes.
    fn drop_unused(&mut self, name: &Name) {
        let Some(queue) = self.world.queues.get(name) else { return };
        let Some(expires_ms) = queue.spec.properties.expires_ms else { return };
        let waits = self.waiters.iter().any(|w| w.is_for(queue));
        if waits {
            self.touch(name);
        } else if self.consumers(queue) == 0 && queue.used_ms + expires_ms <= self.now.mono_ms {
            self.drop_queue(name);
            self.met("an unused queue went");
        }
    }

    /// A queue is used now.
    fn touch(&mut self, name: &Name) {
        let mono_ms = self.now.mono_ms;
        if let Some(queue) = self.queue_mut(name).filter(|q| q.spec.properties.expires_ms.is_some()) {
            queue.used_ms = mono_ms;
        }
    }

    /// Queues that hold too many drop their heads, once everybody took what they can. True when one did.
    pub(crate) fn relieve(&mut self) -> bool {
        if self.release_parked() {
            return true;
        }
        if self.release_event() {
            return true;
        }
        if !self.completed.is_empty() {
            self.tell_waits();
            return true;
        }
        let mut any = !self.letters.is_empty();
        self.send_letters();
        for name in self.world.queues.keys().cloned().collect::<Vec<_>>() {
            any |= self.drop_heads(&name);
            // what comes to the head may have expired
            self.expire(&name);
        }
        any
    }

    /// After each request a queue drops its head as soon as it holds too many, once whoever can take something has taken
    /// it: where somebody can, what was heard says what was left.
    pub(super) fn relieve_at_once(&mut self) {
        self.send_letters();
        for name in self.names() {
            let is_meant = |q: &Queue| {
                q.spec.properties.overflow == Overflow::DropHead && q.is_over(0, 0) && !self.is_wanted(q)
            };
            if self.world.queues.get(&name).is_some_and(|q| is_meant(q)) {
                self.expire(&name);
                self.drop_heads(&name);
            }
        }
    }

    /// Drops heads until the limits hold. True when it did.
    fn drop_heads(&mut self, name: &Name) -> bool {
        let mut any = false;
        while let Some(queue) = self.world.queues.get(name)
            && queue.spec.properties.overflow == Overflow::DropHead
            && queue.is_over(0, 0)
            && let Some(at) = queue.first(|m| m.place == Place::Ready)
        {
            let uid = queue.messages[at].uid;
            self.met("dropped");
            self.dead_letter(name, &[uid], DeathReason::MaxLen);
            any = true;
        }
        any
    }

    /// Messages that full queues refused go to their dead-letter exchanges.
    pub(crate) fn send_letters(&mut self) {
        while !self.letters.is_empty() {
            let (envelope, frame) = self.letters.remove(0);
            self.send_letter(&envelope, &frame);
        }
    }
}
