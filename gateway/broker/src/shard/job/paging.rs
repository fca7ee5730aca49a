//! Lists the jobs of a queue page by page.
//!
//! Clients page by offset. To keep a full listing linear, a request resumes where the previous page ended,
//! provided that the queue has not changed. Otherwise it skips to the offset from the nearer end of the
//! index, without decoding the skipped jobs.
//!
//! A listing merges one index per job phase with the *plain messages*: those that were published to the queue
//! and have no job entry. A `JobListKey` is a phase, a timestamp and a sequence number.

use std::collections::VecDeque;
use std::iter::Peekable;

use super::attempts::Attempts;
use super::messages;
use crate::limits::{JOB_LIST_BYTES_MAX, JOB_LIST_MAX};
use crate::shard::queue::Queues;
use crate::state::{JobEntry, JobListKey, State};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::{JobPhase, JobState};
use crate::types::request::{JobCounts, JobList};

const CURSORS_MAX: usize = 16;
const PHASES: [JobPhase; 4] = [JobPhase::Queued, JobPhase::Completed, JobPhase::Failed, JobPhase::Dependent];

/// The index of the plain messages among the merged sources, after those of `PHASES`.
const MESSAGES: usize = PHASES.len();

/// The states that a list includes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StateSet(u8);

impl StateSet {
    /// Builds the set for a request. `include_paused` adds the ready jobs of a paused queue, which otherwise
    /// appear only if the request names no states.
    fn new(list: &JobList, is_paused: bool) -> Self {
        let bits = |states: &[JobState]| states.iter().fold(0, |bits, state| bits | 1 << *state as u8);
        let ready: u8 = bits(&[JobState::Waiting, JobState::Prioritized]);
        Self(match (is_paused, list.include_paused) {
            (_, false) if list.states.is_empty() => u8::MAX,
            (true, true) => bits(&list.states) | ready,
            (true, false) => bits(&list.states) & !ready,
            (false, _) => bits(&list.states),
        })
    }

    fn contains(self, state: JobState) -> bool {
        self.0 & 1 << state as u8 != 0
    }

    /// Returns whether a job in `phase` can be in one of the states.
    fn includes(self, phase: JobPhase) -> bool {
        use JobState::{Active, Completed, Delayed, Dependent, Failed, Prioritized, Waiting};
        match phase {
            JobPhase::Queued => {
                [Waiting, Prioritized, Delayed, Active].into_iter().any(|state| self.contains(state))
            }
            JobPhase::Completed => self.contains(Completed),
            JobPhase::Failed => self.contains(Failed),
            JobPhase::Dependent => self.contains(Dependent),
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
    /// Detects new plain messages.
    next_seq: u64,
}

/// A position in a listing.
#[derive(Clone, Copy, Default)]
struct Cursor {
    offset: usize,
    /// The last job visited in each source: the four phases and the plain messages.
    last: [Option<JobListKey>; MESSAGES + 1],
}

type Source<'a> = Peekable<Box<dyn Iterator<Item = JobListKey> + 'a>>;

/// Merges the sources of a listing, and yields the jobs that are in one of its states.
struct Walk<'a> {
    source: PageSource<'a>,
    listing: Listing,
    sources: [Source<'a>; MESSAGES + 1],
    /// The position after the last job that was visited.
    cursor: Cursor,
}

/// Where the most recent pages ended.
#[derive(Default)]
pub(crate) struct PageCursors {
    saved: VecDeque<(Listing, Cursor)>,
    /// The number of jobs that all pages have walked over.
    #[cfg(test)]
    pub(crate) walked: usize,
}

impl PageCursors {
    /// Reads one page of a queue's jobs, and remembers where it ended.
    pub(crate) fn read_page(
        &mut self,
        source: PageSource<'_>,
        queue: QueueId,
        list: &JobList,
        counts: JobCounts,
    ) -> Vec<JobEntry> {
        let jobs = &source.state.jobs;
        let states = StateSet::new(list, counts.is_paused);
        let version = jobs.version(queue);
        let next_seq = source.state.queue(queue).map_or(0, |queue| queue.slots.next());
        let listing = Listing { queue, states, descending: list.descending, version, counts, next_seq };
        let offset = list.offset as usize;
        let mut cursor = self.take(listing, offset).unwrap_or_default();
        if offset > cursor.offset
            && let Some(len) = source.listing_len(listing)
            && len.saturating_sub(offset) < offset - cursor.offset
        {
            cursor = source.seek_from_end(listing, len, offset);
            self.count_walked(len - cursor.offset);
        }
        let mut walk = source.walk(listing, cursor);
        let keys = walk.by_ref().skip(offset - cursor.offset);
        let entry = |key: JobListKey| {
            jobs.get_by_list_key(queue, key).or_else(|| messages::entry(source.state, (queue, Seq(key.2))))
        };
        let page = take_page(source.state, keys.filter_map(entry), list.max);
        self.count_walked(walk.cursor.offset - cursor.offset);
        self.save(listing, walk.cursor);
        page
    }

    fn count_walked(&mut self, _jobs: usize) {
        #[cfg(test)]
        {
            self.walked += _jobs;
        }
    }

    /// Drops the cursors of a queue.
    pub(super) fn invalidate(&mut self, queue: QueueId) {
        self.saved.retain(|(listing, _)| listing.queue != queue);
    }

    /// Removes and returns the saved cursor of `listing` that is closest to `offset` without passing it.
    fn take(&mut self, listing: Listing, offset: usize) -> Option<Cursor> {
        let usable = self
            .saved
            .iter()
            .enumerate()
            .filter(|(_, (saved, cursor))| *saved == listing && cursor.offset <= offset);
        let (index, _) = usable.max_by_key(|(_, (_, cursor))| cursor.offset)?;
        self.saved.remove(index).map(|(_, cursor)| cursor)
    }

    fn save(&mut self, listing: Listing, cursor: Cursor) {
        self.saved.truncate(CURSORS_MAX - 1);
        self.saved.push_front((listing, cursor));
    }
}

/// Takes up to `max` jobs, or fewer (but at least one) if they are large.
pub(crate) fn take_page(state: &State, entries: impl Iterator<Item = JobEntry>, max: u32) -> Vec<JobEntry> {
    let mut bytes = 0;
    let fits = |entry: &JobEntry| {
        let is_first = bytes == 0;
        let (queue, seq) = entry.location;
        let slot = state.queue(queue).and_then(|queue| queue.slots.get(seq.0));
        bytes += slot.map_or(0, |slot| slot.len as usize) + state.jobs.record_bytes(entry.location);
        is_first || bytes <= JOB_LIST_BYTES_MAX
    };
    entries.take(max.min(JOB_LIST_MAX) as usize).take_while(fits).collect()
}

/// The state from which pages are read.
#[derive(Clone, Copy)]
pub(crate) struct PageSource<'a> {
    pub(crate) state: &'a State,
    pub(crate) queues: &'a Queues,
    pub(crate) attempts: &'a Attempts,
}

impl<'a> PageSource<'a> {
    /// Reads a page of active jobs. They are usually few, so sorting them is cheaper than walking the queue.
    pub(crate) fn active_page(&self, queue: QueueId, list: &JobList) -> Vec<JobEntry> {
        let jobs = &self.state.jobs;
        let mut seqs = self.attempts.in_queue(queue);
        seqs.sort_by_cached_key(|seq| jobs.sort_key(queue, (JobPhase::Queued, 0, seq.0)));
        if list.descending {
            seqs.reverse();
        }
        take_page(
            self.state,
            seqs.into_iter().skip(list.offset as usize).filter_map(|seq| jobs.at(queue, seq.0)),
            list.max,
        )
    }

    /// Lists the messages without a job entry that follow `last`, in arrival order.
    fn plain_messages(
        self,
        listing: Listing,
        last: Option<JobListKey>,
    ) -> Box<dyn Iterator<Item = JobListKey> + 'a> {
        let Listing { queue: id, states, descending, .. } = listing;
        let is_listed = states.includes(JobPhase::Queued) && messages::exist_in(self.state, id);
        let slots: Box<dyn Iterator<Item = _>> = match self.state.queue(id).filter(|_| is_listed) {
            Some(queue) if descending => {
                Box::new(queue.slots.iter_below(last.map_or(u64::MAX, |last| last.2)))
            }
            Some(queue) => Box::new(queue.slots.iter_from(last.map_or(0, |last| last.2 + 1))),
            None => Box::new(std::iter::empty()),
        };
        let plain = slots.filter(move |(seq, _)| !self.state.jobs.is_job(id, *seq));
        Box::new(plain.map(|(seq, slot)| (JobPhase::Queued, slot.time_ms, seq)))
    }

    /// Returns the number of jobs in a listing, or `None` if the queue's counts do not determine it.
    fn listing_len(self, Listing { queue: id, states, counts, .. }: Listing) -> Option<usize> {
        let queued = [
            (JobState::Waiting, counts.waiting),
            (JobState::Prioritized, counts.prioritized),
            (JobState::Delayed, counts.delayed),
            (JobState::Active, counts.active),
        ];
        let archived = [
            (JobState::Completed, counts.completed),
            (JobState::Failed, counts.failed),
            (JobState::Dependent, counts.dependent),
        ];
        let listed = |counts: &[(JobState, u64)]| -> u64 {
            counts.iter().filter(|(state, _)| states.contains(*state)).map(|(_, count)| count).sum()
        };
        let stored = self.state.queue(id)?.count;
        let queue = self.queues.get(id)?;
        // A message that is being purged or dead-lettered, or a job that is leased without an attempt, is
        // counted in another state than it is listed in.
        let has_exact_counts = || {
            stored == queued.iter().map(|(_, count)| count).sum::<u64>()
                && counts.delayed == queue.ready().delayed_count()
                && (counts.active == 0
                    || self.state.jobs.count(id, JobPhase::Queued) == 0
                    || self.attempts.in_queue(id).len() as u64 == counts.active)
        };
        let queued = match queued.iter().all(|(state, _)| states.contains(*state)) {
            true => stored,
            false if !states.includes(JobPhase::Queued) || has_exact_counts() => listed(&queued),
            false => return None,
        };
        Some((queued + listed(&archived)) as usize)
    }

    /// Walks back from the end of a listing of `len` jobs, and returns a cursor at or shortly before `offset`.
    fn seek_from_end(self, listing: Listing, len: usize, offset: usize) -> Cursor {
        let mut walk = self.walk(Listing { descending: !listing.descending, ..listing }, Cursor::default());
        while len.saturating_sub(walk.cursor.offset) > offset || walk.is_within_tie() {
            if walk.step().is_none() {
                return Cursor::default();
            }
        }
        Cursor { offset: len.saturating_sub(walk.cursor.offset), last: walk.heads() }
    }

    fn walk(self, listing: Listing, cursor: Cursor) -> Walk<'a> {
        let Listing { queue, states, descending, .. } = listing;
        let jobs = &self.state.jobs;
        let sources = std::array::from_fn(|slot| {
            let keys: Box<dyn Iterator<Item = JobListKey>> = match (descending, cursor.last[slot]) {
                (_, last) if slot == MESSAGES => self.plain_messages(listing, last),
                _ if !states.includes(PHASES[slot]) => Box::new(std::iter::empty()),
                (false, last) => Box::new(jobs.list(queue, PHASES[slot], last)),
                (true, Some(last)) => Box::new(jobs.list_before(queue, last)),
                (true, None) => Box::new(jobs.list(queue, PHASES[slot], None).rev()),
            };
            keys.peekable()
        });
        Walk { source: self, listing, sources, cursor }
    }
}

impl Walk<'_> {
    /// Returns the next job of each source.
    fn heads(&mut self) -> [Option<JobListKey>; MESSAGES + 1] {
        self.sources.each_mut().map(|keys| keys.peek().copied())
    }

    /// Returns whether the walk is among jobs of one timestamp that come from several sources. Their merged
    /// order depends on the direction.
    fn is_within_tie(&mut self) -> bool {
        let heads = self.heads();
        let last = self.cursor.last;
        let is_at = |key: Option<JobListKey>, time_ms: u64| key.is_some_and(|key| key.1 == time_ms);
        heads.into_iter().flatten().any(|(_, time_ms, _)| {
            let has_tie = |slot: &usize| is_at(heads[*slot], time_ms) || is_at(last[*slot], time_ms);
            last.into_iter().any(|key| is_at(key, time_ms)) && (0..=MESSAGES).filter(has_tie).count() > 1
        })
    }

    /// Visits the next job. Returns it, and whether it is listed.
    fn step(&mut self) -> Option<(JobListKey, bool)> {
        let Listing { queue, states, descending, .. } = self.listing;
        let PageSource { state, queues, attempts } = self.source;
        let jobs = &state.jobs;
        let order = |(_, a): &(usize, JobListKey), (_, b): &(usize, JobListKey)| {
            let tie_break = || match (a.0, b.0) {
                (JobPhase::Queued, JobPhase::Queued) => a.2.cmp(&b.2),
                _ => jobs.sort_key(queue, *a).cmp(&jobs.sort_key(queue, *b)),
            };
            a.1.cmp(&b.1).then_with(tie_break)
        };
        let heads =
            self.sources.iter_mut().enumerate().filter_map(|(slot, keys)| Some((slot, *keys.peek()?)));
        let (slot, key) = if descending { heads.max_by(order) } else { heads.min_by(order) }?;
        self.cursor.last[slot] = self.sources[slot].next();
        let (phase, _, seq) = key;
        let by_priority = states.contains(JobState::Waiting) != states.contains(JobState::Prioritized);
        let priority = || if by_priority { jobs.priority(queue, seq) } else { 0 };
        let is_listed = states.contains(match slot {
            MESSAGES => messages::job_state(state, queues, (queue, Seq(seq))),
            _ => attempts.job_state(queues, phase, (queue, Seq(seq)), priority),
        });
        self.cursor.offset += usize::from(is_listed);
        Some((key, is_listed))
    }
}

impl Iterator for Walk<'_> {
    type Item = JobListKey;

    fn next(&mut self) -> Option<JobListKey> {
        std::iter::from_fn(|| self.step()).find_map(|(key, is_listed)| is_listed.then_some(key))
    }
}
