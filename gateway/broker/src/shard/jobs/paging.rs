//! Lists the jobs of a queue page by page.
//!
//! Clients page by offset. To keep a full listing linear, a request resumes where the previous page ended, provided that
//! the queue has not changed. Otherwise it skips to the offset in the index, without decoding the skipped jobs.

use std::collections::VecDeque;

use framegate_storage::Lsn;

use crate::limits::{JOB_LIST_BYTES_MAX, JOB_LIST_MAX};
use crate::shard::{AnswerTo, Shard};
use crate::state::{JobEntry, JobOrder};
use crate::types::ids::QueueId;
use crate::types::job::{JobPhase, JobState};
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobList, JobReply, Reply};

const CURSORS_MAX: usize = 16;
const PHASES: [JobPhase; 4] = [JobPhase::Queued, JobPhase::Completed, JobPhase::Failed, JobPhase::Dependent];

/// The states that a list includes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StateSet(u8);

impl StateSet {
    fn new(list: &JobList, is_paused: bool) -> Self {
        let bits = |states: &[JobState]| states.iter().fold(0, |bits, state| bits | 1 << *state as u8);
        let ready: u8 = bits(&[JobState::Waiting, JobState::Prioritized]);
        Self(match (is_paused, list.held_back) {
            (_, false) if list.states.is_empty() => u8::MAX,
            (true, true) => bits(&list.states) | ready,
            (true, false) => bits(&list.states) & !ready,
            (false, _) => bits(&list.states),
        })
    }

    fn has(self, state: JobState) -> bool {
        self.0 & 1 << state as u8 != 0
    }

    fn includes(self, phase: JobPhase) -> bool {
        use JobState::{Active, Completed, Delayed, Dependent, Failed, Prioritized, Waiting};
        match phase {
            JobPhase::Queued => {
                [Waiting, Prioritized, Delayed, Active].into_iter().any(|state| self.has(state))
            }
            JobPhase::Completed => self.has(Completed),
            JobPhase::Failed => self.has(Failed),
            JobPhase::Dependent => self.has(Dependent),
        }
    }
}

/// Everything that determines the content of a listing.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Listing {
    queue: QueueId,
    states: StateSet,
    descending: bool,
    version: u64,
    /// Detects state changes that write no record, such as a delayed job becoming due.
    counts: JobCounts,
}

/// A position in a listing.
#[derive(Clone, Copy, Default)]
struct Cursor {
    offset: usize,
    /// The last job passed in each of `PHASES`.
    last: [Option<JobOrder>; 4],
}

/// Where the most recent pages ended.
#[derive(Default)]
pub(super) struct PageCursors(VecDeque<(Listing, Cursor)>);

impl PageCursors {
    /// Drops the cursors of a queue.
    pub(super) fn invalidate(&mut self, queue: QueueId) {
        self.0.retain(|(listing, _)| listing.queue != queue);
    }

    fn take(&mut self, listing: Listing, offset: usize) -> Option<Cursor> {
        let usable =
            self.0.iter().enumerate().filter(|(_, (of, cursor))| *of == listing && cursor.offset <= offset);
        let (index, _) = usable.max_by_key(|(_, (_, cursor))| cursor.offset)?;
        self.0.remove(index).map(|(_, cursor)| cursor)
    }

    fn save(&mut self, listing: Listing, cursor: Cursor) {
        self.0.truncate(CURSORS_MAX - 1);
        self.0.push_front((listing, cursor));
    }
}

impl Shard {
    /// Answers with one page of a queue's jobs, ordered by creation.
    pub(super) fn list_jobs(&mut self, to: AnswerTo, vhost: &Name, list: &JobList) {
        let Some(queue) = self.job_queue(vhost, &list.queue) else {
            return self.answer(to, Lsn(0), Ok(Reply::Job(JobReply::Jobs(Vec::new()))));
        };
        if !list.held_back && list.states == [JobState::Active] {
            return self.show_jobs(to, self.active_page(queue, list));
        }
        let counts = self.count_jobs(vhost, &list.queue);
        let (states, version) = (StateSet::new(list, counts.is_paused), self.durable.jobs.version(queue));
        let listing = Listing { queue, states, descending: list.descending, version, counts };
        let mut cursor = self.jobs.pages.take(listing, list.offset as usize).unwrap_or_default();
        let skipped = list.offset as usize - cursor.offset;
        let keys = self.walk(listing, &mut cursor).skip(skipped);
        let page = self.take_page(keys.filter_map(|key| self.durable.jobs.listed(queue, key)), list.max);
        self.jobs.pages.save(listing, cursor);
        self.show_jobs(to, page);
    }

    /// Takes up to `max` jobs, or fewer (but at least one) if they are large.
    pub(super) fn take_page(&self, entries: impl Iterator<Item = JobEntry>, max: u32) -> Vec<JobEntry> {
        let mut bytes = 0;
        let fits = |entry: &JobEntry| {
            let (is_first, (queue, seq)) = (bytes == 0, entry.place);
            let slot = self.durable.queue(queue).and_then(|queue| queue.slots.get(seq.0));
            bytes += slot.map_or(0, |slot| slot.len as usize) + self.durable.jobs.record_bytes(entry.place);
            is_first || bytes <= JOB_LIST_BYTES_MAX
        };
        entries.take(max.min(JOB_LIST_MAX) as usize).take_while(fits).collect()
    }

    /// Active jobs are usually few, so sorting them is cheaper than walking the queue.
    fn active_page(&self, queue: QueueId, list: &JobList) -> Vec<JobEntry> {
        let jobs = &self.durable.jobs;
        let mut seqs: Vec<u64> =
            self.jobs.active.keys().filter(|(of, _)| *of == queue).map(|(_, seq)| *seq).collect();
        seqs.sort_by_cached_key(|seq| jobs.sort_key(queue, (JobPhase::Queued, 0, *seq)));
        if list.descending {
            seqs.reverse();
        }
        self.take_page(
            seqs.into_iter().skip(list.offset as usize).filter_map(|seq| jobs.at(queue, seq)),
            list.max,
        )
    }

    /// Merges the per-phase indexes from `cursor` on, advancing it past every job that is yielded.
    fn walk<'a>(&'a self, listing: Listing, cursor: &'a mut Cursor) -> impl Iterator<Item = JobOrder> + 'a {
        let Listing { queue, states, descending, .. } = listing;
        let jobs = &self.durable.jobs;
        let mut indexes: [_; 4] = std::array::from_fn(|at| {
            let keys: Box<dyn Iterator<Item = JobOrder>> = match (descending, cursor.last[at]) {
                _ if !states.includes(PHASES[at]) => Box::new(std::iter::empty()),
                (false, last) => Box::new(jobs.list(queue, PHASES[at], last)),
                (true, Some(last)) => Box::new(jobs.list_before(queue, last)),
                (true, None) => Box::new(jobs.list(queue, PHASES[at], None).rev()),
            };
            keys.peekable()
        });
        let order = move |(_, a): &(usize, JobOrder), (_, b): &(usize, JobOrder)| {
            a.1.cmp(&b.1).then_with(|| jobs.sort_key(queue, *a).cmp(&jobs.sort_key(queue, *b)))
        };
        let by_priority = states.has(JobState::Waiting) != states.has(JobState::Prioritized);
        std::iter::from_fn(move || {
            loop {
                let heads = indexes.iter_mut().enumerate().filter_map(|(at, keys)| Some((at, *keys.peek()?)));
                let (at, key) = if descending { heads.max_by(order) } else { heads.min_by(order) }?;
                cursor.last[at] = indexes[at].next();
                let (phase, _, seq) = key;
                let priority = || if by_priority { jobs.priority(queue, seq) } else { 0 };
                if states.has(self.state_at(phase, (queue, seq), priority)) {
                    cursor.offset += 1;
                    return Some(key);
                }
            }
        })
    }
}
