//! Erases and deletes the topics that match a pattern, in slices.
//!
//! It removes the same copies as clearing each topic would, but searches each backlog and queue once, instead of once
//! for each topic. That also finds the copies and retained messages of topics that no longer exist.
//!
//! The copies of groups go first, because deleting a topic deletes its groups' dead letters without erasing them. A copy
//! can become a dead letter behind the search, so further rounds at the end search what has been appended since.

use std::sync::Arc;

use framegate_storage::{BodyRef, Pos};

use super::{QueuedCopy, remove_offsets, remove_queued};
use crate::limits::{ERASURE_SLICE_MESSAGES_MAX, ERASURE_SLICE_TOPICS_MAX};
use crate::record::SeqSet;
use crate::shard::handlers::{Shard, external, group, reply, session, topic};
use crate::shard::ids::AnswerTo;
use crate::state::TopicState;
use crate::topology::pattern_matches;
use crate::types::backlog::{BACKLOG_TOPIC_PREFIX, is_backlog};
use crate::types::ids::{QueueId, Seq};
use crate::types::internal::QueueRole;
use crate::types::name::Name;
use crate::types::request::Reply;
use crate::types::topic_erasure::{Phase, Scan, TopicErasure};

/// What a change of one topic, queue or retained message costs, in examined messages.
const CHANGE_COST: usize = ERASURE_SLICE_MESSAGES_MAX / ERASURE_SLICE_TOPICS_MAX;
/// A client that keeps publishing to the pattern leaves new copies for every round.
const ROUNDS_MAX: u8 = 4;

/// Runs one slice, and replies once its records are durable.
pub(crate) fn advance(shard: &mut Shard, to: AnswerTo, vhost: &Name, erasure: &mut TopicErasure) {
    let before = shard.log.last_lsn();
    erasure.start = erasure.start.or(shard.log.logged().next_topic().zip(Some(before)));
    let mut slice = Slice { shard, vhost, erasure, budget: ERASURE_SLICE_MESSAGES_MAX };
    while slice.budget > 0 && !matches!(slice.erasure.phase, Phase::Done) {
        let phase = std::mem::replace(&mut slice.erasure.phase, Phase::Done);
        slice.erasure.phase = slice.step(phase);
    }
    if shard.log.last_lsn() > before {
        let earlier_marks = shard.log.logged().to_erase.clone();
        shard.compactor.log_erasure(earlier_marks, &mut shard.log, &mut shard.ctx);
    } else if !matches!(erasure.phase, Phase::Done) {
        // The caller learns nothing from a slice that has only searched.
        return reply::ungated(shard, to, Ok(Reply::Done));
    }
    shard.log.request_sync();
    reply::send(shard, to, shard.log.last_lsn(), Ok(Reply::Done));
}

/// Returns the text that starts every name which matches a pattern.
fn literal_prefix(pattern: &str) -> &str {
    // `a.#` also matches `a`.
    pattern.split(['*', '#']).next().unwrap_or_default().trim_end_matches('.')
}

struct Slice<'a> {
    shard: &'a mut Shard,
    vhost: &'a Name,
    erasure: &'a mut TopicErasure,
    /// How many more messages it may examine.
    budget: usize,
}

impl Slice<'_> {
    /// Works on one topic, retained message or queue, and returns what follows.
    fn step(&mut self, phase: Phase) -> Phase {
        let next = match phase {
            Phase::Copies { round, has_found, mut topics } => match self.search_copies(&mut topics) {
                Some(is_found) => Phase::Copies { round, has_found: has_found || is_found, topics },
                None if round == 0 => Phase::Topics(Scan::default()),
                None if has_found && round < ROUNDS_MAX => {
                    Phase::Copies { round: round + 1, has_found: false, topics: Scan::default() }
                }
                None => Phase::Done,
            },
            Phase::Topics(mut scan) => {
                self.erase_topic(&mut scan).map_or(Phase::Retained(None), |()| Phase::Topics(scan))
            }
            Phase::Retained(after) => match self.erase_retained(after) {
                Some(key) => Phase::Retained(Some(key)),
                None => Phase::Queues(self.own_queues()),
            },
            Phase::Queues(mut queues) => match queues.pop() {
                Some(queue) => {
                    queues.extend(self.search_queue(queue));
                    Phase::Queues(queues)
                }
                None => Phase::Copies { round: 1, has_found: false, topics: Scan::default() },
            },
            Phase::Done => Phase::Done,
        };
        self.spend(1);
        next
    }

    fn spend(&mut self, cost: usize) {
        self.budget = self.budget.saturating_sub(cost);
    }

    fn selects(&self, topic: &Name) -> bool {
        pattern_matches(&self.erasure.pattern, topic)
            && !external::is_engine_topic(&self.shard.ctx.shared, self.vhost, topic)
    }

    /// Ids start again after four million topics, so a high one may also belong to an old topic with old events.
    fn is_new(&self, topic: &TopicState) -> bool {
        self.erasure.start.is_some_and(|(first_id, last_record)| {
            topic.id >= first_id
                && topic.entries.at_or_after(0).is_none_or(|(_, oldest)| oldest.lsn > last_record.0)
        })
    }

    /// Searches a part of the next private topic. Returns whether it had copies, or `None` after the last topic.
    fn search_copies(&mut self, scan: &mut Scan) -> Option<bool> {
        let state = self.shard.log.logged();
        let private = state.topics_in(self.vhost, BACKLOG_TOPIC_PREFIX, scan.after.as_ref()).next()?;
        let id = private.id;
        let end = scan.end_of(id, private.entries.next());
        let first = self.erasure.searched.get(&id).copied().unwrap_or(0);
        let offsets = self.next_offsets(private, first, end);
        let is_copy = |offset: &&u64| {
            let (origin, envelope) = group::original_of(private, **offset);
            // A dead letter of any other topic is that topic's event, whatever its routing key.
            if is_backlog(&origin.name) {
                envelope.keys.iter().any(|key| self.selects(key))
            } else {
                self.selects(&origin.name)
            }
        };
        let copies = SeqSet::from_unsorted(offsets.iter().filter(is_copy).copied().map(Seq).collect());
        if offsets.len() < self.budget {
            scan.after = Some(private.spec.name.clone());
        }
        self.erasure.searched.extend(offsets.last().map(|last| (id, last + 1)));
        self.spend(offsets.len());
        let is_found = remove_offsets(self.shard, id, &copies) > 0;
        self.spend(if is_found { CHANGE_COST } else { 0 });
        Some(is_found)
    }

    /// Returns as many offsets of a topic's events as the budget allows.
    fn next_offsets(&self, topic: &TopicState, first: u64, end: u64) -> Vec<u64> {
        let offsets = topic.entries.iter_from(first).map(|(offset, _)| offset);
        offsets.take_while(|offset| *offset < end).take(self.budget).collect()
    }

    /// Removes events of the next topic, and deletes it with the last ones. Returns `None` after the last topic.
    fn erase_topic(&mut self, scan: &mut Scan) -> Option<()> {
        let pattern = self.erasure.pattern.clone();
        let state = self.shard.log.logged();
        let topic = state.topics_in(self.vhost, literal_prefix(&pattern), scan.after.as_ref()).next()?;
        let id = topic.id;
        let name = topic.spec.name.clone();
        if !self.selects(&name) || self.is_new(topic) {
            if pattern_matches(&pattern, &name) && !self.selects(&name) {
                self.erasure.erased.engine_topic = Some(name.clone());
            }
            scan.after = Some(name);
            return Some(());
        }
        let mut offsets = self.next_offsets(topic, 0, scan.end_of(id, topic.entries.next()));
        let is_last_part = offsets.len() < self.budget;
        if is_last_part {
            offsets = topic.entries.iter().map(|(offset, _)| offset).collect();
        }
        self.spend(offsets.len() + CHANGE_COST);
        let offsets = SeqSet::from_unsorted(offsets.into_iter().map(Seq).collect());
        self.erasure.erased.events += remove_offsets(self.shard, id, &offsets);
        if is_last_part {
            topic::remove(self.shard, id);
            self.erasure.erased.topics += 1;
            scan.after = Some(name);
        }
        Some(())
    }

    /// Examines the next retained message, and returns its key.
    fn erase_retained(&mut self, after: Option<Arc<str>>) -> Option<Arc<str>> {
        let prefix = literal_prefix(&self.erasure.pattern);
        let (value, topic) = session::retained::next_with_prefix(self.shard, self.vhost, prefix, after)?;
        let key = Arc::clone(&value.key.key);
        if topic.is_some_and(|topic| self.selects(&topic)) {
            self.shard.compactor.mark_for_erasure([value.body].into_iter(), &self.shard.log);
            session::retained::delete(self.shard, value.key);
            self.spend(CHANGE_COST);
        }
        Some(key)
    }

    /// Returns the queues of sessions, shared subscriptions and routes that have messages.
    fn own_queues(&self) -> Vec<(QueueId, u64, u64)> {
        let queues = self.shard.log.queues().filter(|queue| {
            matches!(queue.role, QueueRole::Session | QueueRole::RouteBacklog | QueueRole::LocalRelay)
                && queue.count > 0
                && queue.vhost == *self.vhost
        });
        queues.map(|queue| (queue.id, 0, queue.slots.next())).collect()
    }

    /// Searches a part of a queue, and returns the rest.
    fn search_queue(&mut self, (id, first, end): (QueueId, u64, u64)) -> Option<(QueueId, u64, u64)> {
        let queue = self.shard.log.queue(id)?;
        let topology = self.shard.topology.current();
        // A session keeps the messages of a subscription that has ended.
        let is_copy_of = |topic: &Name| {
            self.selects(topic)
                && (queue.role == QueueRole::Session
                    || topology.bound_queues(self.vhost, topic).any(|bound| bound == id))
        };
        let mut copies = Vec::new();
        let mut examined = 0;
        let mut next = end;
        for (number, slot) in queue.slots.iter_from(first).take_while(|(number, _)| *number < end) {
            if examined == self.budget {
                next = number;
                break;
            }
            examined += 1;
            let seq = Seq(number);
            if queue.envelope(seq).is_some_and(|envelope| envelope.keys.iter().any(is_copy_of))
                && !self.shard.work.is_purged(id, seq)
            {
                let body = BodyRef { block: Pos(slot.block), offset: slot.offset, len: slot.len };
                copies.push(QueuedCopy { queue: id, seq, body });
            }
        }
        self.spend(examined);
        if !copies.is_empty() {
            remove_queued(self.shard, &copies);
            self.spend(CHANGE_COST);
        }
        (next < end).then_some((id, next, end))
    }
}
