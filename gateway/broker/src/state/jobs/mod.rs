//! Durable job state.
//!
//! Each job is stored in packed form under the location of its message, and is indexed by id and
//! deduplication key. Removing the message removes the job.
//!
//! A *location* is a queue id and a sequence number. A job's *home* is the queue that it belongs to. The
//! message of a finished or dependent job is in the *archive* instead, a hidden queue of its vhost.

mod flows;
mod index;
mod lists;
mod logs;
mod minutes;
mod time_shift;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use self::flows::FlowMap;
use self::flows::Flows;
use self::index::Index;
use self::logs::{Log, Logs};
use self::minutes::Minutes;
use super::packed::Packed;
use super::timed::TimeIndex;
use crate::record::{
    JobEntry, JobHome, LogLines, PackedId, PackedJob, SeqSet, home_of_packed, index_fields_of_packed,
    unpack_job,
};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobLock, JobLogLine, JobMinute, JobPhase, JobQueuePolicy, JobRules};
use crate::types::job_group::{JobGroup, JobGroupRules};
use crate::types::name::Name;
use crate::types::request::JobHistory;

/// A job's sort key in a listing: its phase, a timestamp and its sequence number.
pub(crate) type JobListKey = (JobPhase, u64, u64);

/// The vhost and name of each queue that has jobs. Packed jobs store only the queue id.
type Homes = BTreeMap<QueueId, JobHome>;

/// The keys under which a job is indexed.
#[derive(Debug, Clone, Copy)]
struct IndexKeys {
    /// The queue that the job belongs to, even while its message is in the archive.
    home: QueueId,
    /// The hash of the job id. `key` is the hash of its deduplication key.
    id: u32,
    key: Option<u32>,
    phase: JobPhase,
    created_ms: u64,
    finished_ms: Option<u64>,
}

impl IndexKeys {
    fn is_completed(&self) -> bool {
        self.phase == JobPhase::Completed && self.finished_ms.is_some()
    }
}

/// The completed jobs of a vhost.
#[derive(Debug, Default)]
struct Completed {
    by_finished: TimeIndex,
    /// Size of their records and logs.
    bytes: u64,
}

/// The job state shared with a snapshot.
#[derive(Debug, Clone)]
pub(super) struct FrozenJobs {
    by_location: BTreeMap<QueueId, Arc<Packed>>,
    homes: Arc<Homes>,
    pub(super) logs: Logs,
    pub(super) obliterated: BTreeSet<QueueId>,
    pub(super) paused: BTreeSet<QueueId>,
    pub(super) rules: BTreeMap<QueueId, JobRules>,
    pub(super) policies: BTreeMap<QueueId, JobQueuePolicy>,
    pub(super) locks: BTreeMap<(QueueId, u64), JobLock>,
    pub(super) groups: BTreeMap<(QueueId, JobGroup), JobGroupRules>,
    pub(super) flows: Vec<FlowMap>,
    pub(super) minutes: BTreeMap<QueueId, Arc<Minutes>>,
}

/// All jobs and per-queue job settings.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// Packed jobs by the location of their messages.
    by_location: BTreeMap<QueueId, Arc<Packed>>,
    homes: Arc<Homes>,
    ids: Index,
    /// Unfinished jobs that hold a deduplication key.
    keys: Index,
    by_queue: BTreeMap<QueueId, QueueJobs>,
    /// Completed jobs by archive queue, oldest first.
    completed: BTreeMap<QueueId, Completed>,
    pub(crate) logs: Logs,
    /// The queues that have had no message or declaration since `JobRequest::Obliterate` cleared them.
    obliterated: BTreeSet<QueueId>,
    paused: BTreeSet<QueueId>,
    /// Only non-default limits are stored.
    rules: BTreeMap<QueueId, JobRules>,
    /// Only non-default policies are stored.
    policies: BTreeMap<QueueId, JobQueuePolicy>,
    /// Locks by message location.
    locks: BTreeMap<(QueueId, u64), JobLock>,
    /// Only non-default group limits are stored.
    groups: BTreeMap<(QueueId, JobGroup), JobGroupRules>,
    pub(crate) flows: Flows,
    /// Per-minute counts of each queue's finished jobs.
    minutes: BTreeMap<QueueId, Arc<Minutes>>,
}

/// Jobs of one queue in one phase.
#[derive(Debug, Default)]
struct PhaseIndex {
    /// The queue that holds the messages.
    queue: QueueId,
    /// Ordered by creation time.
    by_created: TimeIndex,
    /// Finished jobs, ordered by finish time.
    by_finished: TimeIndex,
}

/// Jobs of one queue, by phase.
#[derive(Debug, Default)]
struct QueueJobs {
    phases: [PhaseIndex; 4],
    /// Increases whenever a job is added, changed or removed.
    version: u64,
}

fn phase_slot(phase: JobPhase) -> usize {
    match phase {
        JobPhase::Queued => 0,
        JobPhase::Completed => 1,
        JobPhase::Failed => 2,
        JobPhase::Dependent => 3,
    }
}

fn decode(homes: &Homes, queue: QueueId, seq: u64, packed: &[u8]) -> Option<JobEntry> {
    let entry = unpack_job(packed, (queue, Seq(seq)), |home| homes.get(&home));
    debug_assert!(entry.is_ok(), "corrupt packed job: {entry:?}");
    entry.ok()
}

impl Jobs {
    pub(crate) fn get(&self, vhost: &Name, id: &str) -> Option<JobEntry> {
        let ((queue, seq), _) = self.find(vhost, id)?;
        self.at(queue, seq.0)
    }

    /// Returns the location of a job's message and the name of the job's queue.
    pub(crate) fn find(&self, vhost: &Name, id: &str) -> Option<((QueueId, Seq), &Name)> {
        let id = PackedId::from(id);
        self.find_packed(vhost, id, self.ids.hash(id))
    }

    fn find_packed(&self, vhost: &Name, id: PackedId<'_>, hash: u32) -> Option<((QueueId, Seq), &Name)> {
        let mut name = None;
        let location = self.ids.find(hash, |(queue, seq)| {
            let home = self.packed(queue, seq.0).and_then(home_of_packed);
            let home = home.filter(|(_, stored)| *stored == id).and_then(|(home, _)| self.homes.get(&home));
            name = home.filter(|home| home.vhost == *vhost).map(|home| &home.queue);
            name.is_some()
        });
        location.zip(name)
    }

    fn packed(&self, queue: QueueId, seq: u64) -> Option<&[u8]> {
        self.by_location.get(&queue)?.get(seq)
    }

    /// Decodes the job at a message location.
    pub(crate) fn at(&self, queue: QueueId, seq: u64) -> Option<JobEntry> {
        let mut entry = decode(&self.homes, queue, seq, self.packed(queue, seq)?)?;
        entry.job.logs = self.logs.lines(entry.location).to_vec();
        Some(entry)
    }

    pub(crate) fn is_job(&self, queue: QueueId, seq: u64) -> bool {
        self.packed(queue, seq).is_some()
    }

    /// Returns whether a message was created as a job, rather than published.
    pub(crate) fn is_pushed(&self, queue: QueueId, seq: u64) -> bool {
        self.packed(queue, seq)
            .and_then(index_fields_of_packed)
            .is_some_and(|(_, _, fields)| !fields.is_from_message)
    }

    /// Returns whether a job has an attempt timeout, or `None` if the message is not a job.
    pub(crate) fn has_timeout(&self, queue: QueueId, seq: u64) -> Option<bool> {
        self.packed(queue, seq).and_then(index_fields_of_packed).map(|(_, _, fields)| fields.has_timeout)
    }

    /// Returns whether the queue has been used for jobs.
    pub(crate) fn has_queue(&self, queue: QueueId) -> bool {
        self.by_queue.contains_key(&queue)
    }

    /// Iterates over the queues that have been used for jobs.
    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        self.by_queue.keys().copied()
    }

    pub(crate) fn count(&self, queue: QueueId, phase: JobPhase) -> u64 {
        self.phase_index(queue, phase).map_or(0, |jobs| jobs.by_created.len() as u64)
    }

    fn phase_index(&self, queue: QueueId, phase: JobPhase) -> Option<&PhaseIndex> {
        self.by_queue.get(&queue).map(|jobs| &jobs.phases[phase_slot(phase)])
    }

    /// Returns whether a message has a job entry or a lock.
    pub(crate) fn has_job_or_lock(&self, queue: QueueId, seq: u64) -> bool {
        self.is_job(queue, seq) || self.locks.contains_key(&(queue, seq))
    }

    /// Returns the locations of jobs and locks whose message is missing.
    pub(crate) fn orphans(&self, exists: impl Fn(QueueId, u64) -> bool) -> Vec<(QueueId, Seq)> {
        let entries =
            self.by_location.iter().flat_map(|(queue, jobs)| jobs.iter().map(|(seq, _)| (*queue, seq)));
        let entries = entries.chain(self.locks.keys().copied());
        entries.filter(|(queue, seq)| !exists(*queue, *seq)).map(|(queue, seq)| (queue, Seq(seq))).collect()
    }

    /// Returns the job that holds a deduplication key.
    pub(crate) fn key_holder(&self, queue: QueueId, key: &str) -> Option<JobEntry> {
        let (holder, seq) = self.key_location(queue, key)?;
        self.at(holder, seq.0)
    }

    fn key_location(&self, queue: QueueId, key: &str) -> Option<(QueueId, Seq)> {
        self.keys.find(self.keys.hash((queue.0, key)), |(at, seq)| {
            let indexed = self.packed(at, seq.0).and_then(index_fields_of_packed);
            indexed.is_some_and(|(home, _, stored)| {
                home == queue && stored.key.is_some_and(|(stored, _)| stored == key)
            })
        })
    }

    /// Returns the oldest completed jobs in `archive` that exceed a count of `max`.
    pub(crate) fn excess(&self, archive: QueueId, max: usize) -> SeqSet {
        let completed =
            self.completed.get(&archive).map(|jobs| &jobs.by_finished).filter(|entries| entries.len() > max);
        let oldest =
            completed.into_iter().flat_map(|entries| entries.iter_from((0, 0)).take(entries.len() - max));
        SeqSet::from_unsorted(oldest.map(|(_, seq)| Seq(seq)).collect())
    }

    /// Memory used by the records and logs of all completed jobs.
    pub(crate) fn completed_bytes(&self) -> u64 {
        self.completed.values().map(|jobs| jobs.bytes).sum()
    }

    /// Returns the oldest completed job of the vhost whose completed jobs use the most memory, unless it is
    /// the only one.
    pub(crate) fn next_to_evict(&self) -> Option<(QueueId, Seq)> {
        let (archive, jobs) = self.completed.iter().max_by_key(|(_, jobs)| jobs.bytes)?;
        jobs.by_finished.first().filter(|_| jobs.by_finished.len() > 1).map(|(_, seq)| (*archive, Seq(seq)))
    }

    /// Size of a job's record, which includes its result and errors but not its log.
    pub(crate) fn record_bytes(&self, (queue, seq): (QueueId, Seq)) -> usize {
        self.packed(queue, seq.0).map_or(0, <[u8]>::len)
    }

    /// Whether the job at this position is completed.
    pub(crate) fn is_completed(&self, (queue, seq): (QueueId, Seq)) -> bool {
        let fields = self.packed(queue, seq.0).and_then(index_fields_of_packed);
        fields.is_some_and(|(_, _, fields)| fields.phase == JobPhase::Completed)
    }

    /// Applies a `Record::JobLog`.
    pub(super) fn change_log(&mut self, location: (QueueId, Seq), keep: u32, line: Option<JobLogLine>) {
        let Some(indexed) = self.index_keys(location) else { return };
        let before = self.logs.bytes();
        self.logs.change(location, keep, line);
        if let Some(completed) = self.completed.get_mut(&location.0).filter(|_| indexed.is_completed()) {
            completed.bytes = completed.bytes + self.logs.bytes() - before;
        }
    }

    /// Returns the queues that have had no message or declaration since a `JobRequest::Obliterate`.
    pub(crate) fn obliterated(&self) -> &BTreeSet<QueueId> {
        &self.obliterated
    }

    /// Marks a queue as in use again.
    pub(super) fn note_use(&mut self, queue: QueueId) {
        self.obliterated.remove(&queue);
    }

    pub(crate) fn is_paused(&self, queue: QueueId) -> bool {
        self.paused.contains(&queue)
    }

    pub(super) fn pause(&mut self, queue: QueueId, paused: bool) {
        self.by_queue.entry(queue).or_default();
        match paused {
            true => self.paused.insert(queue),
            false => self.paused.remove(&queue),
        };
    }

    /// Returns a queue's limits, if it has any.
    pub(crate) fn rules(&self, queue: QueueId) -> Option<&JobRules> {
        self.rules.get(&queue)
    }

    pub(super) fn set_rules(&mut self, queue: QueueId, rules: JobRules) {
        self.by_queue.entry(queue).or_default();
        match rules == JobRules::default() {
            true => self.rules.remove(&queue),
            false => self.rules.insert(queue, rules),
        };
    }

    /// Returns a queue's stall and dead-letter policy.
    pub(crate) fn policy(&self, queue: QueueId) -> JobQueuePolicy {
        self.policies.get(&queue).copied().unwrap_or_default()
    }

    pub(super) fn set_policy(&mut self, queue: QueueId, policy: JobQueuePolicy) {
        self.by_queue.entry(queue).or_default();
        match policy == JobQueuePolicy::default() {
            true => self.policies.remove(&queue),
            false => self.policies.insert(queue, policy),
        };
    }

    pub(crate) fn lock_of(&self, queue: QueueId, seq: u64) -> Option<&JobLock> {
        self.locks.get(&(queue, seq))
    }

    pub(crate) fn locks(&self) -> impl Iterator<Item = ((QueueId, u64), JobLock)> + '_ {
        self.locks.iter().map(|(location, lock)| (*location, *lock))
    }

    /// Sets or clears a job's lock.
    pub(super) fn lock(&mut self, queue: QueueId, seq: Seq, lock: Option<JobLock>) {
        match lock {
            Some(lock) => self.locks.insert((queue, seq.0), lock),
            None => self.locks.remove(&(queue, seq.0)),
        };
    }

    /// Adds per-minute counts. An empty record means that the queue was obliterated.
    pub(super) fn add_minutes(&mut self, queue: QueueId, earlier: [u64; 2], minutes: &[JobMinute]) {
        if earlier == [0; 2] && minutes.is_empty() {
            self.minutes.remove(&queue);
            self.obliterated.insert(queue);
            return;
        }
        Arc::make_mut(self.minutes.entry(queue).or_default()).add(earlier, minutes);
    }

    /// Returns the history of one outcome (0 for completed, 1 for failed), including the current minute.
    pub(crate) fn history(&self, queue: QueueId, outcome: usize, current: Option<JobMinute>) -> JobHistory {
        match self.minutes.get(&queue) {
            Some(minutes) => minutes.history(outcome, current),
            None => Minutes::default().history(outcome, current),
        }
    }

    /// Releases spare index capacity.
    pub(crate) fn compact(&mut self) {
        self.ids.shrink();
        self.keys.shrink();
    }

    /// Inserts or replaces a job.
    pub(super) fn put(&mut self, job: PackedJob) {
        self.put_with_log(job, None);
    }

    /// Inserts or replaces a job and updates every index. `new_log` replaces the job's log if it is set.
    fn put_with_log(&mut self, job: PackedJob, new_log: Option<Log>) {
        let PackedJob { home: names, location, bytes } = job;
        let Some((home, id, fields)) = index_fields_of_packed(&bytes) else { return };
        // Logs are stored separately, so move the lines out of a record that contains them.
        if fields.log == LogLines::Inline {
            let Ok(mut entry) = unpack_job(&bytes, location, |_| Some(&names)) else { return };
            let log = Arc::new(std::mem::take(&mut entry.job.logs));
            return self.put_with_log(PackedJob::from(&entry), Some(log));
        }
        let hash = self.ids.hash(id);
        let previous = self.find_packed(&names.vhost, id, hash).map(|(location, _)| location);
        let old_log =
            previous.and_then(|old| self.unindex(old)).filter(|_| fields.log == LogLines::Unchanged);
        if previous != Some(location) {
            // After a repair, another job may occupy the position.
            self.unindex(location);
        }
        if let Some(log) = new_log.or(old_log) {
            self.logs.insert(location, log);
        }
        self.ids.insert(hash, location);
        if let Some((key, _)) = fields.key.filter(|(_, is_held)| *is_held && fields.phase.is_unfinished()) {
            let hash = self.keys.hash((home.0, key));
            // The newest job takes over the key.
            if let Some(holder) = self.key_location(home, key) {
                self.keys.remove(hash, holder);
            }
            self.keys.insert(hash, location);
        }
        let by_queue = self.by_queue.entry(home).or_default();
        by_queue.version += 1;
        let jobs = &mut by_queue.phases[phase_slot(fields.phase)];
        jobs.queue = location.0;
        jobs.by_created.insert((fields.created_ms, location.1.0));
        if !fields.phase.is_unfinished() {
            if let Some(finished_ms) = fields.finished_ms {
                jobs.by_finished.insert((finished_ms, location.1.0));
            }
            if let (Some(finished_ms), JobPhase::Completed) = (fields.finished_ms, fields.phase) {
                let completed = self.completed.entry(location.0).or_default();
                completed.by_finished.insert((finished_ms, location.1.0));
                completed.bytes += bytes.len() as u64 + self.logs.bytes_at(location);
            }
            if !self.flows.is_empty() {
                self.flows.clear_outcomes(&(names.vhost.clone(), id.into()));
            }
        }
        if !self.homes.contains_key(&home) {
            Arc::make_mut(&mut self.homes).insert(home, names);
        }
        Arc::make_mut(self.by_location.entry(location.0).or_default()).put(location.1.0, &bytes);
    }

    fn index_keys(&self, (queue, seq): (QueueId, Seq)) -> Option<IndexKeys> {
        let (home, id, fields) = index_fields_of_packed(self.packed(queue, seq.0)?)?;
        Some(IndexKeys {
            home,
            id: self.ids.hash(id),
            key: fields.key.map(|(key, _)| self.keys.hash((home.0, key))),
            phase: fields.phase,
            created_ms: fields.created_ms,
            finished_ms: fields.finished_ms,
        })
    }

    /// Removes the job at this position from all indexes and returns its log.
    fn unindex(&mut self, location: (QueueId, Seq)) -> Option<Log> {
        let indexed = self.index_keys(location)?;
        if let (true, Some(finished_ms)) = (indexed.is_completed(), indexed.finished_ms) {
            let bytes = self.record_bytes(location) as u64 + self.logs.bytes_at(location);
            let completed = self.completed.entry(location.0).or_default();
            completed.by_finished.remove((finished_ms, location.1.0));
            completed.bytes -= bytes;
        }
        if let Some(by_location) = self.by_location.get_mut(&location.0) {
            let stored = Arc::make_mut(by_location);
            stored.remove(location.1.0);
            if stored.is_empty() {
                self.by_location.remove(&location.0);
            }
        }
        self.ids.remove(indexed.id, location);
        if let Some(key) = indexed.key {
            self.keys.remove(key, location);
        }
        if let Some(by_queue) = self.by_queue.get_mut(&indexed.home) {
            by_queue.version += 1;
            let jobs = &mut by_queue.phases[phase_slot(indexed.phase)];
            jobs.by_created.remove((indexed.created_ms, location.1.0));
            if let Some(finished_ms) = indexed.finished_ms {
                jobs.by_finished.remove((finished_ms, location.1.0));
            }
        }
        self.logs.take(location)
    }

    /// Removes the jobs and locks of a range of messages.
    pub(super) fn remove_range(&mut self, queue: QueueId, first: u64, len: u64) {
        let end = first.saturating_add(len);
        while let Some((location, _)) = self.locks.range((queue, first)..(queue, end)).next() {
            let location = *location;
            self.locks.remove(&location);
        }
        let next = |jobs: &Self, from| {
            let (seq, _) = jobs.by_location.get(&queue)?.at_or_after(from).filter(|(seq, _)| *seq < end)?;
            Some(seq)
        };
        let mut from = first;
        while let Some(seq) = next(self, from) {
            if !self.flows.is_empty()
                && let Some(JobEntry { vhost, job, .. }) = self.at(queue, seq)
            {
                self.flows.remove(&(vhost, job.id));
            }
            self.unindex((queue, Seq(seq)));
            from = seq + 1;
        }
    }

    /// Removes all jobs and settings of a deleted queue.
    pub(super) fn remove_queue(&mut self, queue: QueueId) {
        self.remove_range(queue, 0, u64::MAX);
        for (archive, seq) in self.archived_locations(queue) {
            self.remove_range(archive, seq.0, 1);
        }
        self.by_queue.remove(&queue);
        if self.homes.contains_key(&queue) {
            Arc::make_mut(&mut self.homes).remove(&queue);
        }
        self.obliterated.remove(&queue);
        self.paused.remove(&queue);
        self.rules.remove(&queue);
        self.policies.remove(&queue);
        self.minutes.remove(&queue);
        self.groups.retain(|(owner, _), _| *owner != queue);
    }

    /// Returns a job group's limits.
    pub(crate) fn group(&self, queue: QueueId, group: JobGroup) -> JobGroupRules {
        self.groups.get(&(queue, group)).copied().unwrap_or_default()
    }

    /// Iterates over the groups that have non-default limits.
    pub(crate) fn groups_with_rules(&self) -> impl ExactSizeIterator<Item = (QueueId, JobGroup)> + '_ {
        self.groups.keys().copied()
    }

    pub(super) fn set_group_rules(&mut self, queue: QueueId, group: JobGroup, rules: JobGroupRules) {
        match rules == JobGroupRules::default() {
            true => self.groups.remove(&(queue, group)),
            false => self.groups.insert((queue, group), rules),
        };
    }

    /// Hashes every entry, in the order of their ids.
    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        let entries =
            self.by_location.iter().flat_map(|(queue, jobs)| jobs.iter().map(|(seq, _)| (*queue, seq)));
        let mut entries: Vec<_> = entries.filter_map(|(queue, seq)| self.at(queue, seq)).collect();
        entries.sort_by(|a, b| (&a.vhost, &a.job.id).cmp(&(&b.vhost, &b.job.id)));
        for entry in entries {
            format!("{entry:?}").hash(hasher);
        }
        for queue in &self.paused {
            queue.0.hash(hasher);
        }
        for (queue, rules) in &self.rules {
            format!("{queue:?}{rules:?}").hash(hasher);
        }
        for (queue, policy) in &self.policies {
            format!("{queue:?}{policy:?}").hash(hasher);
        }
        for (location, lock) in &self.locks {
            format!("{location:?}{lock:?}").hash(hasher);
        }
        format!("{:?}", self.groups).hash(hasher);
        self.flows.hash_content(hasher);
        self.minutes.hash(hasher);
    }

    /// Returns the memory used, in bytes.
    pub(super) fn stored_bytes(&self) -> u64 {
        let lists = self.by_queue.values().flat_map(|jobs| &jobs.phases);
        let lists: u64 =
            lists.map(|jobs| jobs.by_created.stored_bytes() + jobs.by_finished.stored_bytes()).sum();
        let by_location: u64 = self.by_location.values().map(|by_location| by_location.stored_bytes()).sum();
        by_location
            + lists
            + self.logs.bytes()
            + self.ids.stored_bytes()
            + self.keys.stored_bytes()
            + self.flows.stored_bytes()
    }

    /// Shares the entries with a snapshot.
    pub(super) fn freeze(&self) -> FrozenJobs {
        FrozenJobs {
            by_location: self.by_location.clone(),
            homes: Arc::clone(&self.homes),
            logs: self.logs.clone(),
            obliterated: self.obliterated.clone(),
            paused: self.paused.clone(),
            rules: self.rules.clone(),
            policies: self.policies.clone(),
            locks: self.locks.clone(),
            groups: self.groups.clone(),
            flows: self.flows.freeze(),
            minutes: self.minutes.clone(),
        }
    }
}

impl FrozenJobs {
    /// Returns the first job at or after a location.
    pub(super) fn at_or_after(&self, (queue, seq): (QueueId, u64)) -> Option<PackedJob> {
        self.by_location.range(queue..).find_map(|(at, by_location)| {
            let (seq, packed) = by_location.at_or_after(if *at == queue { seq } else { 0 })?;
            let home = self.homes.get(&home_of_packed(packed)?.0)?.clone();
            Some(PackedJob { home, location: (*at, Seq(seq)), bytes: packed.to_vec() })
        })
    }
}
