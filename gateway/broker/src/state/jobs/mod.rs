//! Jobs as the log knows them: one entry for each, packed, at the place of its message, and found by its id and key. An entry goes
//! when its message goes.

mod flows;
mod index;
mod lists;
mod logs;
mod minutes;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use self::flows::Flows;
pub(crate) use self::flows::{FlowMap, JobKey, Need, Ties};
use self::index::Index;
use self::logs::{Log, Logs};
use self::minutes::Minutes;
use super::packed::Packed;
use super::timed::Timed;
use crate::record::{
    JobHome, LogLines, PackedId, PackedJob, SeqSet, home_of_packed, listed_packed, unpack_job,
};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{Job, JobCare, JobLock, JobLogLine, JobMinute, JobPhase, JobRules};
use crate::types::job_group::{JobGroup, JobGroupRules};
use crate::types::name::Name;
use crate::types::request::JobHistory;

/// A job and where it is.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobEntry {
    pub(crate) vhost: Name,
    /// The queue that it is a job of.
    pub(crate) home: QueueId,
    /// Where its message is: there, or among those that are kept.
    pub(crate) place: (QueueId, Seq),
    pub(crate) job: Job,
}

/// A job in a list of its queue: phase, when, and the number of its message there.
pub(crate) type JobOrder = (JobPhase, u64, u64);

/// Queues that jobs are of.
type Homes = BTreeMap<QueueId, JobHome>;

/// Where a job is found beside its place.
#[derive(Debug, Clone, Copy)]
struct Found {
    home: QueueId,
    /// Hashes of its id, and of the key that it has.
    id: u32,
    key: Option<u32>,
    phase: JobPhase,
    created_ms: u64,
    finished_ms: Option<u64>,
}

impl Found {
    fn is_completed(&self) -> bool {
        self.phase == JobPhase::Completed && self.finished_ms.is_some()
    }
}

/// The completed jobs of a vhost.
#[derive(Debug, Default)]
struct Completed {
    by_end: Timed,
    /// Size of their records and logs.
    bytes: u64,
}

/// Jobs as a snapshot shares them.
#[derive(Debug, Clone)]
pub(super) struct FrozenJobs {
    places: BTreeMap<QueueId, Arc<Packed>>,
    homes: Arc<Homes>,
    pub(super) logs: Logs,
    pub(super) obliterated: BTreeSet<QueueId>,
    pub(super) paused: BTreeSet<QueueId>,
    pub(super) rules: BTreeMap<QueueId, JobRules>,
    pub(super) cares: BTreeMap<QueueId, JobCare>,
    pub(super) locks: BTreeMap<(QueueId, u64), JobLock>,
    pub(super) groups: BTreeMap<(QueueId, JobGroup), JobGroupRules>,
    pub(super) flows: Vec<FlowMap>,
    pub(super) minutes: BTreeMap<QueueId, Arc<Minutes>>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// By the queue and number of their messages.
    places: BTreeMap<QueueId, Arc<Packed>>,
    homes: Arc<Homes>,
    ids: Index,
    /// Queued ones that hold a key.
    keys: Index,
    of_queue: BTreeMap<QueueId, OfQueue>,
    /// Completed jobs by the queue that their messages are kept in, oldest first.
    completed: BTreeMap<QueueId, Completed>,
    pub(crate) logs: Logs,
    obliterated: BTreeSet<QueueId>,
    paused: BTreeSet<QueueId>,
    /// Of queues that have some.
    rules: BTreeMap<QueueId, JobRules>,
    /// Of queues that have another than the usual one.
    cares: BTreeMap<QueueId, JobCare>,
    /// Jobs that somebody works on, by the place of their message.
    locks: BTreeMap<(QueueId, u64), JobLock>,
    /// What holds groups of queues back, where something does.
    groups: BTreeMap<(QueueId, JobGroup), JobGroupRules>,
    /// What ties jobs to each other.
    pub(crate) flows: Flows,
    /// When jobs ended.
    minutes: BTreeMap<QueueId, Arc<Minutes>>,
}

/// Jobs of one queue in one phase.
#[derive(Debug, Default)]
struct InPhase {
    /// Where their messages are.
    queue: QueueId,
    /// By creation, then number.
    listed: Timed,
    /// Those that have ended, by the time of it, then number.
    ended: Timed,
}

/// Jobs of one queue, by phase.
#[derive(Debug, Default)]
struct OfQueue {
    phases: [InPhase; 4],
    version: u64,
}

fn slot(phase: JobPhase) -> usize {
    match phase {
        JobPhase::Queued => 0,
        JobPhase::Completed => 1,
        JobPhase::Failed => 2,
        JobPhase::Dependent => 3,
    }
}

fn read(homes: &Homes, queue: QueueId, seq: u64, packed: &[u8]) -> Option<JobEntry> {
    let entry = unpack_job(packed, (queue, Seq(seq)), |home| homes.get(&home));
    debug_assert!(entry.is_ok(), "{entry:?}: what was packed can be read");
    entry.ok()
}

impl Jobs {
    /// A job by id.
    pub(crate) fn get(&self, vhost: &Name, id: &str) -> Option<JobEntry> {
        let ((queue, seq), _) = self.find(vhost, id)?;
        self.at(queue, seq.0)
    }

    /// Where the message of a job is, and the name of the queue that it is a job of.
    pub(crate) fn find(&self, vhost: &Name, id: &str) -> Option<((QueueId, Seq), &Name)> {
        let id = PackedId::from(id);
        self.find_packed(vhost, id, self.ids.hash(id))
    }

    fn find_packed(&self, vhost: &Name, id: PackedId<'_>, hash: u32) -> Option<((QueueId, Seq), &Name)> {
        let mut name = None;
        let place = self.ids.find(hash, |(queue, seq)| {
            let home = self.packed(queue, seq.0).and_then(home_of_packed);
            let home = home.filter(|(_, own)| *own == id).and_then(|(home, _)| self.homes.get(&home));
            name = home.filter(|home| home.vhost == *vhost).map(|home| &home.queue);
            name.is_some()
        });
        place.zip(name)
    }

    fn packed(&self, queue: QueueId, seq: u64) -> Option<&[u8]> {
        self.places.get(&queue)?.get(seq)
    }

    /// The job whose message stands there.
    pub(crate) fn at(&self, queue: QueueId, seq: u64) -> Option<JobEntry> {
        let mut entry = read(&self.homes, queue, seq, self.packed(queue, seq)?)?;
        entry.job.logs = self.logs.lines(entry.place).to_vec();
        Some(entry)
    }

    /// The message that stands there is a job's.
    pub(crate) fn is_job(&self, queue: QueueId, seq: u64) -> bool {
        self.packed(queue, seq).is_some()
    }

    /// The job whose message stands there has a time for each attempt; None: there is none.
    pub(crate) fn has_timeout(&self, queue: QueueId, seq: u64) -> Option<bool> {
        self.packed(queue, seq).and_then(listed_packed).map(|(_, _, listed)| listed.has_timeout)
    }

    /// The queue has jobs, or had some.
    pub(crate) fn has(&self, queue: QueueId) -> bool {
        self.of_queue.contains_key(&queue)
    }

    /// Queues that have jobs, or had some.
    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.of_queue.keys().copied()
    }

    /// Jobs of a queue in one phase.
    pub(crate) fn count(&self, queue: QueueId, phase: JobPhase) -> u64 {
        self.in_phase(queue, phase).map_or(0, |of| of.listed.len() as u64)
    }

    fn in_phase(&self, queue: QueueId, phase: JobPhase) -> Option<&InPhase> {
        self.of_queue.get(&queue).map(|of| &of.phases[slot(phase)])
    }

    /// The log says something of the message that stands there: that it is a job's, or who has it.
    pub(crate) fn knows(&self, queue: QueueId, seq: u64) -> bool {
        self.is_job(queue, seq) || self.locks.contains_key(&(queue, seq))
    }

    /// Places of jobs, and of locks, whose message is not there.
    pub(crate) fn lost(&self, is_there: impl Fn(QueueId, u64) -> bool) -> Vec<(QueueId, Seq)> {
        let all = self.places.iter().flat_map(|(queue, of)| of.iter().map(|(seq, _)| (*queue, seq)));
        let all = all.chain(self.locks.keys().copied());
        all.filter(|(queue, seq)| !is_there(*queue, *seq)).map(|(queue, seq)| (queue, Seq(seq))).collect()
    }

    /// The job that holds a key of a queue.
    pub(crate) fn holder(&self, queue: QueueId, key: &str) -> Option<JobEntry> {
        let (holder, seq) = self.holding(queue, key)?;
        self.at(holder, seq.0)
    }

    /// Where its message is.
    fn holding(&self, queue: QueueId, key: &str) -> Option<(QueueId, Seq)> {
        self.keys.find(self.keys.hash((queue.0, key)), |(at, seq)| {
            let found = self.packed(at, seq.0).and_then(listed_packed);
            found.is_some_and(|(home, _, own)| home == queue && own.key.is_some_and(|(own, _)| own == key))
        })
    }

    /// Returns the oldest completed jobs in `kept` that exceed a count of `max`.
    pub(crate) fn surplus(&self, kept: QueueId, max: usize) -> SeqSet {
        let completed = self.completed.get(&kept).map(|of| &of.by_end).filter(|all| all.len() > max);
        let oldest = completed.into_iter().flat_map(|all| all.from((0, 0)).take(all.len() - max));
        SeqSet::from_unsorted(oldest.map(|(_, seq)| Seq(seq)).collect())
    }

    /// Memory used by the records and logs of all completed jobs.
    pub(crate) fn completed_bytes(&self) -> u64 {
        self.completed.values().map(|of| of.bytes).sum()
    }

    /// Returns the oldest completed job of the vhost whose completed jobs use the most memory, unless it is the only one.
    pub(crate) fn next_to_evict(&self) -> Option<(QueueId, Seq)> {
        let (kept, of) = self.completed.iter().max_by_key(|(_, of)| of.bytes)?;
        of.by_end.first().filter(|_| of.by_end.len() > 1).map(|(_, seq)| (*kept, Seq(seq)))
    }

    /// Size of a job's record, which includes its result and errors but not its log.
    pub(crate) fn record_bytes(&self, (queue, seq): (QueueId, Seq)) -> usize {
        self.packed(queue, seq.0).map_or(0, <[u8]>::len)
    }

    /// Whether the job at this position is completed.
    pub(crate) fn is_completed(&self, (queue, seq): (QueueId, Seq)) -> bool {
        let listed = self.packed(queue, seq.0).and_then(listed_packed);
        listed.is_some_and(|(_, _, listed)| listed.phase == JobPhase::Completed)
    }

    /// Applies a `Record::JobLog`.
    pub(super) fn change_log(&mut self, place: (QueueId, Seq), keep: u32, line: Option<JobLogLine>) {
        let Some(found) = self.found(place) else { return };
        let before = self.logs.bytes();
        self.logs.change(place, keep, line);
        if let Some(completed) = self.completed.get_mut(&place.0).filter(|_| found.is_completed()) {
            completed.bytes = completed.bytes + self.logs.bytes() - before;
        }
    }

    /// Queues that have received no message since they were obliterated.
    pub(crate) fn obliterated(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.obliterated.iter().copied()
    }

    /// Marks a queue as in use again.
    pub(super) fn note_enqueue(&mut self, queue: QueueId) {
        self.obliterated.remove(&queue);
    }

    pub(crate) fn is_paused(&self, queue: QueueId) -> bool {
        self.paused.contains(&queue)
    }

    /// A queue is held back, or no longer.
    pub(super) fn pause(&mut self, queue: QueueId, paused: bool) {
        self.of_queue.entry(queue).or_default();
        match paused {
            true => self.paused.insert(queue),
            false => self.paused.remove(&queue),
        };
    }

    /// How fast jobs of a queue are handed out, when anything limits it.
    pub(crate) fn rules(&self, queue: QueueId) -> Option<&JobRules> {
        self.rules.get(&queue)
    }

    /// How fast jobs of a queue are handed out from now on.
    pub(super) fn rule(&mut self, queue: QueueId, rules: JobRules) {
        self.of_queue.entry(queue).or_default();
        match rules == JobRules::default() {
            true => self.rules.remove(&queue),
            false => self.rules.insert(queue, rules),
        };
    }

    /// What becomes of jobs of a queue whose workers are silent, and of dead ones.
    pub(crate) fn care(&self, queue: QueueId) -> JobCare {
        self.cares.get(&queue).copied().unwrap_or_default()
    }

    /// The same from now on.
    pub(super) fn care_for(&mut self, queue: QueueId, care: JobCare) {
        self.of_queue.entry(queue).or_default();
        match care == JobCare::default() {
            true => self.cares.remove(&queue),
            false => self.cares.insert(queue, care),
        };
    }

    /// Who works on the job whose message stands there.
    pub(crate) fn lock_of(&self, queue: QueueId, seq: u64) -> Option<&JobLock> {
        self.locks.get(&(queue, seq))
    }

    /// Jobs that somebody works on.
    pub(crate) fn locks(&self) -> impl Iterator<Item = ((QueueId, u64), JobLock)> + '_ {
        self.locks.iter().map(|(place, lock)| (*place, *lock))
    }

    /// Somebody works on a job, or nobody any more.
    pub(super) fn lock(&mut self, queue: QueueId, seq: Seq, lock: Option<JobLock>) {
        match lock {
            Some(lock) => self.locks.insert((queue, seq.0), lock),
            None => self.locks.remove(&(queue, seq.0)),
        };
    }

    /// More minutes in which jobs of a queue ended; an empty record means that the queue was obliterated.
    pub(super) fn add_minutes(&mut self, queue: QueueId, earlier: [u64; 2], minutes: &[JobMinute]) {
        if earlier == [0; 2] && minutes.is_empty() {
            self.minutes.remove(&queue);
            self.obliterated.insert(queue);
            return;
        }
        Arc::make_mut(self.minutes.entry(queue).or_default()).add(earlier, minutes);
    }

    /// How many jobs of a queue ended one way (0 completed, 1 dead), and when, with a minute that is not over.
    pub(crate) fn history(&self, queue: QueueId, how: usize, open: Option<JobMinute>) -> JobHistory {
        match self.minutes.get(&queue) {
            Some(minutes) => minutes.history(how, open),
            None => Minutes::default().history(how, open),
        }
    }

    /// Gives back memory that more jobs took before.
    pub(crate) fn compact(&mut self) {
        self.ids.shrink();
        self.keys.shrink();
    }

    /// A job is this from now on.
    pub(super) fn put(&mut self, job: PackedJob) {
        self.put_with_log(job, None);
    }

    fn put_with_log(&mut self, job: PackedJob, new_log: Option<Log>) {
        let PackedJob { home: names, place, bytes } = job;
        let Some((home, id, listed)) = listed_packed(&bytes) else { return };
        if listed.log == LogLines::Inline {
            let Ok(mut entry) = unpack_job(&bytes, place, |_| Some(&names)) else { return };
            let log = Arc::new(std::mem::take(&mut entry.job.logs));
            return self.put_with_log(PackedJob::from(&entry), Some(log));
        }
        let hash = self.ids.hash(id);
        let was = self.find_packed(&names.vhost, id, hash).map(|(place, _)| place);
        let old_log = was.and_then(|old| self.forget(old)).filter(|_| listed.log == LogLines::Unchanged);
        if was != Some(place) {
            // After a repair, another job may occupy the position.
            self.forget(place);
        }
        if let Some(log) = new_log.or(old_log) {
            self.logs.insert(place, log);
        }
        self.ids.insert(hash, place);
        if let Some((key, _)) = listed.key.filter(|(_, is_held)| *is_held && listed.phase.is_open()) {
            let hash = self.keys.hash((home.0, key));
            // the newest one holds it
            if let Some(holder) = self.holding(home, key) {
                self.keys.remove(hash, holder);
            }
            self.keys.insert(hash, place);
        }
        let of_queue = self.of_queue.entry(home).or_default();
        of_queue.version += 1;
        let of = &mut of_queue.phases[slot(listed.phase)];
        of.queue = place.0;
        of.listed.insert((listed.created_ms, place.1.0));
        if !listed.phase.is_open() {
            if let Some(finished_ms) = listed.finished_ms {
                of.ended.insert((finished_ms, place.1.0));
            }
            if let (Some(finished_ms), JobPhase::Completed) = (listed.finished_ms, listed.phase) {
                let completed = self.completed.entry(place.0).or_default();
                completed.by_end.insert((finished_ms, place.1.0));
                completed.bytes += bytes.len() as u64 + self.logs.bytes_at(place);
            }
            if !self.flows.is_empty() {
                self.flows.ended(&(names.vhost.clone(), id.into()));
            }
        }
        if !self.homes.contains_key(&home) {
            Arc::make_mut(&mut self.homes).insert(home, names);
        }
        Arc::make_mut(self.places.entry(place.0).or_default()).put(place.1.0, &bytes);
    }

    /// Where the job whose message stands there is found.
    fn found(&self, (queue, seq): (QueueId, Seq)) -> Option<Found> {
        let (home, id, listed) = listed_packed(self.packed(queue, seq.0)?)?;
        Some(Found {
            home,
            id: self.ids.hash(id),
            key: listed.key.map(|(key, _)| self.keys.hash((home.0, key))),
            phase: listed.phase,
            created_ms: listed.created_ms,
            finished_ms: listed.finished_ms,
        })
    }

    /// Removes the job at this position from all indexes and returns its log.
    fn forget(&mut self, place: (QueueId, Seq)) -> Option<Log> {
        let found = self.found(place)?;
        if let (true, Some(finished_ms)) = (found.is_completed(), found.finished_ms) {
            let bytes = self.record_bytes(place) as u64 + self.logs.bytes_at(place);
            let completed = self.completed.entry(place.0).or_default();
            completed.by_end.remove((finished_ms, place.1.0));
            completed.bytes -= bytes;
        }
        if let Some(places) = self.places.get_mut(&place.0) {
            let own = Arc::make_mut(places);
            own.remove(place.1.0);
            if own.is_empty() {
                self.places.remove(&place.0);
            }
        }
        self.ids.remove(found.id, place);
        if let Some(key) = found.key {
            self.keys.remove(key, place);
        }
        if let Some(of_queue) = self.of_queue.get_mut(&found.home) {
            of_queue.version += 1;
            let of = &mut of_queue.phases[slot(found.phase)];
            of.listed.remove((found.created_ms, place.1.0));
            if let Some(finished_ms) = found.finished_ms {
                of.ended.remove((finished_ms, place.1.0));
            }
        }
        self.logs.take(place)
    }

    /// Messages are gone, and their jobs with them.
    pub(super) fn gone(&mut self, queue: QueueId, first: u64, len: u64) {
        let end = first.saturating_add(len);
        while let Some((place, _)) = self.locks.range((queue, first)..(queue, end)).next() {
            let place = *place;
            self.locks.remove(&place);
        }
        let next = |jobs: &Self, from| {
            let (seq, _) = jobs.places.get(&queue)?.at_or_after(from).filter(|(seq, _)| *seq < end)?;
            Some(seq)
        };
        let mut from = first;
        while let Some(seq) = next(self, from) {
            if !self.flows.is_empty()
                && let Some(JobEntry { vhost, job, .. }) = self.at(queue, seq)
            {
                self.flows.remove(&(vhost, job.id));
            }
            self.forget((queue, Seq(seq)));
            from = seq + 1;
        }
    }

    /// A queue is gone, and all its jobs.
    pub(super) fn queue_gone(&mut self, queue: QueueId) {
        self.gone(queue, 0, u64::MAX);
        for (of, seq) in self.places_of_kept(queue) {
            self.gone(of, seq.0, 1);
        }
        self.of_queue.remove(&queue);
        if self.homes.contains_key(&queue) {
            Arc::make_mut(&mut self.homes).remove(&queue);
        }
        self.obliterated.remove(&queue);
        self.paused.remove(&queue);
        self.rules.remove(&queue);
        self.cares.remove(&queue);
        self.minutes.remove(&queue);
        self.groups.retain(|(of, _), _| *of != queue);
    }

    /// What holds a group of a queue back.
    pub(crate) fn group(&self, queue: QueueId, group: JobGroup) -> JobGroupRules {
        self.groups.get(&(queue, group)).copied().unwrap_or_default()
    }

    /// Groups that something holds back.
    pub(crate) fn ruled_groups(&self) -> impl ExactSizeIterator<Item = (QueueId, JobGroup)> + '_ {
        self.groups.keys().copied()
    }

    /// The same from now on.
    pub(super) fn rule_group(&mut self, queue: QueueId, group: JobGroup, rules: JobGroupRules) {
        match rules == JobGroupRules::default() {
            true => self.groups.remove(&(queue, group)),
            false => self.groups.insert((queue, group), rules),
        };
    }

    /// Hashes every entry, in the order of their ids.
    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        let all = self.places.iter().flat_map(|(queue, of)| of.iter().map(|(seq, _)| (*queue, seq)));
        let mut entries: Vec<_> = all.filter_map(|(queue, seq)| self.at(queue, seq)).collect();
        entries.sort_unstable_by(|a, b| (&a.vhost, &a.job.id).cmp(&(&b.vhost, &b.job.id)));
        for entry in entries {
            format!("{entry:?}").hash(hasher);
        }
        for queue in &self.paused {
            queue.0.hash(hasher);
        }
        for (queue, rules) in &self.rules {
            format!("{queue:?}{rules:?}").hash(hasher);
        }
        for (queue, care) in &self.cares {
            format!("{queue:?}{care:?}").hash(hasher);
        }
        for (place, lock) in &self.locks {
            format!("{place:?}{lock:?}").hash(hasher);
        }
        format!("{:?}", self.groups).hash(hasher);
        self.flows.hash_content(hasher);
        self.minutes.hash(hasher);
    }

    /// Memory that jobs take, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let lists = self.of_queue.values().flat_map(|of| &of.phases);
        let lists: u64 = lists.map(|of| of.listed.stored_bytes() + of.ended.stored_bytes()).sum();
        let places: u64 = self.places.values().map(|places| places.stored_bytes()).sum();
        places
            + lists
            + self.logs.bytes()
            + self.ids.stored_bytes()
            + self.keys.stored_bytes()
            + self.flows.stored_bytes()
    }

    /// Shares the entries with a snapshot.
    pub(super) fn freeze(&self) -> FrozenJobs {
        FrozenJobs {
            places: self.places.clone(),
            homes: Arc::clone(&self.homes),
            logs: self.logs.clone(),
            obliterated: self.obliterated.clone(),
            paused: self.paused.clone(),
            rules: self.rules.clone(),
            cares: self.cares.clone(),
            locks: self.locks.clone(),
            groups: self.groups.clone(),
            flows: self.flows.freeze(),
            minutes: self.minutes.clone(),
        }
    }
}

impl FrozenJobs {
    /// The first job at or after a place.
    pub(super) fn at_or_after(&self, (queue, seq): (QueueId, u64)) -> Option<PackedJob> {
        self.places.range(queue..).find_map(|(at, places)| {
            let (seq, packed) = places.at_or_after(if *at == queue { seq } else { 0 })?;
            let home = self.homes.get(&home_of_packed(packed)?.0)?.clone();
            Some(PackedJob { home, place: (*at, Seq(seq)), bytes: packed.to_vec() })
        })
    }
}
