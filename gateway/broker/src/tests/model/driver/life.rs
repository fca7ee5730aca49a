//! One life after another of a broker over one log, step by step beside the model.

use std::collections::BTreeMap;

use framegate_storage_memory::MemoryStore;

use super::super::Model;
use super::super::jobs::COMPLETED_MAX;
use super::commands::{ModelCommand, PEERS, Part};
use super::requests;
use crate::feed::{From, Subscribe, Subscription};
use crate::limits::Limits;
use crate::shard::Now;
use crate::tests::scenarios::rig::{Peer, Rig, name};
use crate::tests::scenarios::store::Store;
use crate::types::definition::QueueSpec;
use crate::types::ids::{ConsumerId, Offset, PoolId};
use crate::types::name::Name;
use crate::types::request::{Credit, Define, Fetch, Publish, Query, Reply, Request};

/// Passes after one command, at most: what takes more goes on for ever.
const PASSES_MAX: usize = 1000;
/// How names begin that the broker makes.
const MADE: &str = "amq.gen-";

/// What a life is given.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    /// Frame bytes in memory.
    pub(super) cache_bytes: usize,
    /// Bytes on the way to a connection.
    pub(super) window_bytes: usize,
}

/// See the module.
pub(super) struct Life {
    pub(super) rig: Rig,
    pub(super) model: Model,
    pub(super) peers: Vec<Peer>,
    /// Who hears of jobs.
    pub(super) watcher: Option<Peer>,
    pub(super) subscriptions: BTreeMap<u32, Subscription>,
    pub(super) room: Room,
    snapshot_bytes: u64,
    /// A count of the store, and the position that a power cut leaves.
    synced: (u64, u64),
    pub(super) messages: u64,
    steps: u64,
    /// Events so far.
    told: u64,
}

impl Life {
    pub(super) fn new(room: Room) -> Result<Self, String> {
        Self::over(Store::Memory(MemoryStore::paused()), room, u64::MAX)
    }

    /// `snapshot_bytes`: bytes of log from snapshot to snapshot.
    pub(super) fn over(store: Store, room: Room, snapshot_bytes: u64) -> Result<Self, String> {
        let now = Now { wall_ms: 1_000_000, mono_ms: 10 };
        let limits = limits(room, snapshot_bytes);
        let rig = rig(&store, now, limits.clone());
        let model = Model::new(limits, now);
        let (peers, subscriptions) = (Vec::new(), BTreeMap::new());
        let synced = (0, 0);
        let mut life = Self {
            rig,
            model,
            peers,
            watcher: None,
            subscriptions,
            room,
            snapshot_bytes,
            synced,
            messages: 0,
            steps: 0,
            told: 0,
        };
        life.model.is_tight = room.cache_bytes < 1 << 20 || room.window_bytes < 1 << 20;
        life.started()?;
        Ok(life)
    }

    /// A broker has started: its connections come.
    fn started(&mut self) -> Result<(), String> {
        (self.synced, self.told) = ((0, self.rig.claim.next.0 - 1), 0);
        self.subscriptions.clear();
        self.model.opens_at(self.rig.claim.next.0);
        self.begin_at(self.synced.1);
        self.peers.clear();
        for _ in 0..PEERS {
            let peer = self.rig.connect_with(self.room.window_bytes);
            self.model.connect(peer.id);
            self.peers.push(peer);
        }
        self.watch_jobs();
        self.passes()?;
        self.compare_content()
    }

    fn begin(&mut self) {
        self.begin_at(self.rig.core.newest().0);
    }

    fn begin_at(&mut self, newest: u64) {
        self.model.begin(newest, self.rig.reported(), self.synced.1, self.rig.now);
    }

    /// One command to its end.
    pub(super) fn step(&mut self, command: &ModelCommand) -> Result<(), String> {
        self.steps += 1;
        self.model.met(command.word());
        match command {
            ModelCommand::Stop => return self.stop(),
            ModelCommand::Kill => return self.crash(Store::cut_unwritten, self.rig.reported()),
            ModelCommand::Cut => return self.crash(Store::cut_unsynced, self.synced.1),
            ModelCommand::Release(blocks) => self.release(usize::try_from(*blocks).unwrap_or(usize::MAX)),
            ModelCommand::Wait(ms) => self.wait(*ms)?,
            ModelCommand::WaitDue(before) => {
                let due = self.model.next_due().unwrap_or(0);
                let ms = due.saturating_sub(self.rig.now.mono_ms + u64::from(*before));
                self.wait(ms)?;
            }
            _ => {}
        }
        self.begin();
        self.perform(command)?;
        self.adopt_jobs()?;
        self.passes()?;
        self.compare_counts()?;
        if self.steps.is_multiple_of(8) || matches!(command, ModelCommand::Job(..)) {
            self.compare_jobs()?;
        }
        self.compare_groups()?;
        if self.steps.is_multiple_of(64) {
            self.compare_content()?;
        }
        Ok(())
    }

    /// Lets time go by. While something of jobs is due, whatever becomes due has its own moment: what becomes of them hangs on
    /// the order.
    fn wait(&mut self, ms: u64) -> Result<(), String> {
        let end_ms = self.rig.now.mono_ms + ms;
        while self.model.next_job_due().is_some_and(|due| due < end_ms)
            && let Some(due_ms) = self.model.next_due()
        {
            self.rig.wait(due_ms - self.rig.now.mono_ms);
            self.begin();
            self.passes()?;
        }
        self.rig.wait(end_ms - self.rig.now.mono_ms);
        Ok(())
    }

    /// Passes until nothing is left to do.
    fn passes(&mut self) -> Result<(), String> {
        for _ in 0..PASSES_MAX {
            self.model.tick();
            self.rig.pass();
            self.adopt_dead()?;
            self.adopt_events();
            self.model.adopt_parked(self.parked())?;
            self.adopt_jobs()?;
            let more = self.judge()?;
            // who takes a message without acks completes a job, and another one may follow
            self.adopt_jobs()?;
            self.judge_news()?;
            self.resolve_gates();
            self.adopt_groups()?;
            self.model.end(self.rig.core.newest().0);
            if !more && !self.rig.core.has_more() {
                return self.model.settled();
            }
            self.begin();
        }
        Err(format!("there is something to do after {PASSES_MAX} passes"))
    }

    fn release(&mut self, blocks: usize) {
        self.rig.store.release(blocks);
        self.synced = self.rig.store.synced(self.rig.reported(), self.synced);
    }

    /// An orderly end.
    fn stop(&mut self) -> Result<(), String> {
        self.begin();
        self.model.tick();
        self.rig.core.finish();
        self.adopt_events();
        self.model.tell_stopped()?;
        self.model.end(self.rig.core.newest().0);
        self.release(usize::MAX);
        self.begin();
        self.model.closes();
        self.rig.pass();
        self.judge()?;
        self.model.end(self.rig.core.newest().0);
        self.model.all_answered()?;
        self.restart(self.synced.1, true)
    }

    fn crash(&mut self, how: fn(&Store), left: u64) -> Result<(), String> {
        how(&self.rig.store);
        self.restart(left, false)
    }

    fn restart(&mut self, left: u64, orderly: bool) -> Result<(), String> {
        self.subscriptions.clear();
        self.peers.clear();
        let (store, now) = (self.rig.store.clone(), self.rig.now);
        self.rig = rig(&store, now, limits(self.room, self.snapshot_bytes));
        let next = self.rig.claim.next.0;
        // files may keep more than was promised
        let is_left = next == left + 1 || (next > left && matches!(store, Store::Files(_)));
        if !is_left {
            return Err(format!("the log ends before {next}, not after {left}"));
        }
        let left = next - 1;
        self.model.restart(left, orderly, now)?;
        self.started()
    }

    fn perform(&mut self, command: &ModelCommand) -> Result<(), String> {
        let (peer, requests) = match command {
            ModelCommand::Publish(peer, messages) => {
                let publishes = messages.iter().map(|m| {
                    self.messages += 1;
                    Request::Publish(requests::publish(&self.model, m, self.messages))
                });
                (*peer, routed_alike(&self.model, publishes.collect()))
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
                    vec![Request::Atomic(routed_alike(&self.model, parts.iter().filter_map(part).collect()))],
                )
            }
            ModelCommand::Consume { peer, consumer, queue, prefetch, pool, terms, rank } => (
                *peer,
                vec![Request::Consume(requests::consume(*consumer, *queue, *prefetch, *pool, terms, *rank))],
            ),
            ModelCommand::Fetch { peer, holder, queue, max, wait_ms, terms } => {
                (*peer, vec![Request::Fetch(requests::fetch(*holder, *queue, *max, *wait_ms, terms))])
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
            ModelCommand::Settles(peer, settlements) => {
                let id = self.peers[*peer as usize].id;
                let all = settlements.iter().filter_map(|s| requests::settle(&self.model, id, s));
                (*peer, requests::settled_once(&self.model, id, all.collect()))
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
            ModelCommand::DeclareNamed(peer, messages) => return self.declare_named(*peer, messages),
            ModelCommand::History { topic, max, from, at } => return self.history(*topic, *max, *from, *at),
            ModelCommand::Subscribe { .. } | ModelCommand::Unsubscribe { .. } => {
                return self.perform_feed(command);
            }
            ModelCommand::Lose(peer) => {
                let at = *peer as usize;
                let fresh = self.rig.connect_with(self.room.window_bytes);
                self.model.connect(fresh.id);
                let lost = std::mem::replace(&mut self.peers[at], fresh);
                self.rig.drop_connection(lost.id);
                self.model.disconnect(lost.id);
                return Ok(());
            }
            command => match definition(command, self.room.cache_bytes < 1 << 20) {
                Some((peer, define)) => (peer, vec![Request::Define(define)]),
                None => return Ok(()),
            },
        };
        self.ask_all(peer, requests);
        Ok(())
    }

    /// Requests of one batch.
    fn ask_all(&mut self, peer: u64, requests: Vec<Request>) {
        let peer = &mut self.peers[peer as usize];
        let ids = self.rig.send(peer, requests.clone());
        for (id, request) in ids.iter().zip(&requests) {
            self.model.request(peer.id, *id, request);
        }
    }

    /// What the broker tells of what happened.
    fn adopt_events(&mut self) {
        loop {
            let events = self.rig.core.kept_events(&name("/"), self.told, 1000);
            let Some(last) = events.last() else { return };
            self.told = last.seq;
            self.model.adopt_events(events);
        }
    }

    /// Messages that exchanges hold.
    fn parked(&self) -> usize {
        let core = &self.rig.core;
        let of =
            |id: &crate::types::ids::QueueId| core.durable.queue(*id).map_or(0, |queue| queue.count as usize);
        core.parks.keys().map(of).sum()
    }

    /// A queue of one connection whose name the broker makes, with messages in it, one of them taken.
    fn declare_named(&mut self, peer_at: u64, messages: &[super::commands::Message]) -> Result<(), String> {
        let peer = &mut self.peers[peer_at as usize];
        let mut spec = QueueSpec { prefix: MADE, exclusive: true, ..QueueSpec::default() };
        let ids = self.rig.send(peer, vec![Request::Define(Define::Queue(spec.clone()))]);
        let Ok(Reply::Queues(queues)) = self.rig.core.query(&name("/"), Query::Queues) else {
            return Err("no list of queues".to_owned());
        };
        let is_new = |queue: &&Name| queue.starts_with(MADE) && !self.model.world.queues.contains_key(*queue);
        let mut made = queues.iter().map(|q| &q.name).filter(is_new);
        let (Some(made), None) = (made.next(), made.next()) else {
            return Err("not one new name".to_owned());
        };
        let made = made.clone();
        spec.name = made.clone();
        self.model.request(peer.id, ids[0], &Request::Define(Define::Queue(spec)));
        // whoever publishes knows the name by the answer
        self.passes()?;
        self.begin();
        let mut requests = Vec::new();
        for message in messages {
            self.messages += 1;
            let publish = requests::publish(&self.model, message, self.messages);
            let (exchange, keys) = (Name::default(), smallvec::smallvec![made.clone()]);
            let (create_queue, create_topic) = (false, false);
            requests.push(Request::Publish(Publish {
                exchange,
                keys,
                create_queue,
                create_topic,
                ..publish
            }));
        }
        let (consumer, queue) = (ConsumerId(90), made);
        let (max, wait_ms, auto_ack, lease_ms, tokens) = (1, 0, false, None, false);
        requests.push(Request::Fetch(Fetch { consumer, queue, max, wait_ms, auto_ack, lease_ms, tokens }));
        self.ask_all(peer_at, requests);
        self.model.met("a queue whose name was made");
        Ok(())
    }

    fn perform_feed(&mut self, command: &ModelCommand) -> Result<(), String> {
        match command {
            ModelCommand::Subscribe { slot, patterns, from, at } => {
                let slot = *slot as u32;
                // the place is free, whoever had it
                if self.subscriptions.remove(&slot).is_some() {
                    self.model.unsubscribe(slot);
                    self.rig.take_inbox();
                }
                let patterns = requests::patterns(*patterns);
                let from = self.from(*from, *at, &patterns);
                let what = Subscribe { patterns: patterns.clone(), from: from.clone() };
                let subscription = self.rig.subscribe(what).map_err(|e| format!("subscribe: {e}"))?;
                self.model.subscribe(slot, &patterns, &from);
                self.subscriptions.insert(slot, subscription);
            }
            ModelCommand::Unsubscribe { slot } => {
                let slot = *slot as u32;
                self.subscriptions.remove(&slot);
                self.model.unsubscribe(slot);
                self.rig.take_inbox();
            }
            _ => {}
        }
        Ok(())
    }

    fn from(&self, from: u64, at: u64, patterns: &[crate::types::name::Name]) -> From {
        let one = patterns.len() == 1 && !patterns[0].contains(['*', '#']);
        match from % 7 {
            0 => From::Latest,
            1 => From::Earliest,
            2 if one => From::Ago(at % 10_000),
            2 => From::Time(self.rig.now.wall_ms.saturating_sub(at % 10_000)),
            3 => From::Last((at % 6) as u32),
            4 if one => From::Offset(Offset(at % 20)),
            5 => From::After("nonsense".to_owned()),
            _ => {
                let told: Vec<_> = self.model.events.iter().filter_map(|e| e.cursor).collect();
                let newest = told.len().saturating_sub(1 + (at % 40) as usize);
                told.get(newest).map_or(From::Latest, |c| From::After(c.to_string()))
            }
        }
    }
}

/// A batch is routed before any of it is taken: beside a publish that makes its target stand only others that do.
fn routed_alike(model: &Model, mut requests: Vec<Request>) -> Vec<Request> {
    let makes = |r: &Request| matches!(r, Request::Publish(p) if p.create_queue || p.create_topic);
    if requests.iter().any(makes) {
        requests.retain(|r| makes(r) || !matches!(r, Request::Publish(_)));
    }
    // whether a queue is full hangs on what others take of it in between
    if requests.iter().any(|r| model.is_limited(r)) {
        requests.truncate(1);
    }
    requests
}

/// `is_cold`: frames have to be read before they are used.
fn definition(command: &ModelCommand, is_cold: bool) -> Option<(u64, Define)> {
    Some(match command {
        ModelCommand::DeclareQueue { peer, queue, other } => {
            (*peer, Define::Queue(requests::queue_spec(*queue, *other)))
        }
        ModelCommand::PassiveQueue { peer, queue } => {
            (*peer, Define::QueuePassive(requests::queue_name(*queue)))
        }
        ModelCommand::DeleteQueue { peer, queue, if_unused, if_empty } => {
            let (name, if_unused, if_empty) = (requests::queue_name(*queue), *if_unused, *if_empty);
            (*peer, Define::DeleteQueue { name, if_unused, if_empty })
        }
        ModelCommand::Purge { peer, queue } => (*peer, Define::Purge(requests::queue_name(*queue))),
        ModelCommand::DeclareExchange { peer, exchange, other } => {
            (*peer, Define::Exchange(requests::exchange_spec(*exchange, *other)))
        }
        ModelCommand::DeleteExchange { peer, exchange, if_unused } => {
            let name = requests::exchange_spec(*exchange, false).name;
            (*peer, Define::DeleteExchange { name, if_unused: *if_unused })
        }
        ModelCommand::Bind { peer, binding, undo } => {
            let binding = requests::binding(binding);
            // a dead letter that needs its frame moves when that has been read: what comes to its queues meanwhile is open
            if is_cold && requests::needs_frame(&binding.target) {
                return None;
            }
            (*peer, if *undo { Define::Unbind(binding) } else { Define::Bind(binding) })
        }
        ModelCommand::DeclareTopic { peer, topic, other } => {
            (*peer, Define::Topic(requests::topic_spec(*topic, *other)))
        }
        ModelCommand::DeleteTopic { peer, topic } => {
            (*peer, Define::DeleteTopic(name(&requests::topic_spec(*topic, false).name)))
        }
        _ => return None,
    })
}

fn rig(store: &Store, now: Now, limits: Limits) -> Rig {
    let mut rig = Rig::start(store, now, limits);
    rig.core.completed_max = COMPLETED_MAX;
    rig
}

fn limits(room: Room, snapshot_log_bytes: u64) -> Limits {
    Limits {
        snapshot_log_bytes,
        cache_bytes_max: room.cache_bytes,
        topic_idle_ms: 60_000,
        ..Limits::default()
    }
}
