//! The read position in one partition, and the checks that it still refers to the same log.
//!
//! Reading always resumes at the last record that was read, and compares it with its mark. If that fails, a
//! *search* lists the partition's offsets and bisects the marks, to find the last record that is unchanged.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::history::{History, Mark};

/// How many offsets below the position are read to get marks, if there are none.
const LEARNED_OFFSETS: u64 = 16;
/// How long a search waits for a record before it starts again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// What a search found, other than the log that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// Retention removed records that were not read yet.
    Expired,
    /// The log lost its last records.
    Truncated,
    /// The log has none of the records that were read.
    Recreated,
}

/// The result of a search.
pub(crate) struct Conclusion {
    pub(crate) finding: Option<Finding>,
    /// The position before the search.
    pub(crate) previous: u64,
    /// Whether the engine lacked that offset.
    pub(crate) was_out_of_range: bool,
}

/// What the reader must do for a partition.
pub(crate) enum Step {
    /// Read from this offset.
    Seek(u64),
    /// Pause, and ask for a listing of the offsets.
    List,
}

#[derive(Default)]
enum State {
    /// This gateway does not read the partition.
    #[default]
    Unassigned,
    Reading,
    /// The next record must be the one of this mark.
    Resuming(Mark),
    /// A search waits for a listing that begins after this time.
    Listing(Instant),
    Probing(Search),
}

struct Search {
    offsets: Range<u64>,
    /// Whether the partition's first offset has returned to zero.
    has_restarted: bool,
    /// The last record that is known to be unchanged.
    same: Option<u64>,
    /// The first offset that is known to hold another record, or none.
    changed: Option<u64>,
    probe: Option<Mark>,
    deadline: Instant,
}

#[derive(Default)]
pub(crate) struct Position {
    pub(crate) history: History,
    /// The offset that a consumer group assigned, if it is below the history's.
    rewind_to: Option<u64>,
    state: State,
    step: Option<Step>,
    conclusion: Option<Conclusion>,
}

impl Position {
    pub(crate) fn new(history: History) -> Self {
        Self { history, ..Self::default() }
    }

    /// Starts reading at `next`.
    pub(crate) fn assign(&mut self, next: u64) {
        // Another gateway, or release 0.1.1, has read on, so the marks may describe an earlier topic.
        if next > self.history.next() {
            self.history = History::starting_at(next);
        }
        self.rewind_to = (next < self.history.next()).then_some(next);
        self.state = State::Reading;
        self.step = None;
        if self.rewind_to.is_some() {
            self.search();
        } else {
            self.on_interrupted();
        }
    }

    pub(crate) fn revoke(&mut self) {
        self.state = State::Unassigned;
        self.step = None;
        self.conclusion = None;
    }

    /// Moves to the start of a topic that was just created.
    pub(crate) fn restart(&mut self, start: u64) {
        let previous = std::mem::replace(&mut self.history, History::starting_at(start)).next();
        if previous > start {
            self.conclusion =
                Some(Conclusion { finding: Some(Finding::Recreated), previous, was_out_of_range: false });
        }
        self.rewind_to = None;
        if self.is_assigned() {
            self.resume();
        }
    }

    pub(crate) fn is_assigned(&self) -> bool {
        !matches!(self.state, State::Unassigned)
    }

    /// Returns whether the engine's next events continue the log that was read.
    pub(crate) fn is_reading(&self) -> bool {
        self.step.is_none() && matches!(self.state, State::Reading)
    }

    /// Returns the pending step. Until it is taken, the partition's events are stale and are ignored.
    pub(crate) fn take_step(&mut self) -> Option<Step> {
        let step = self.step.take()?;
        // Records may have been copied since the step was set.
        if matches!(self.state, State::Reading | State::Resuming(_)) {
            let last = self.history.marks().last().copied();
            self.state = last.map_or(State::Reading, State::Resuming);
            if let Some(mark) = last {
                return Some(Step::Seek(mark.offset));
            }
        }
        Some(step)
    }

    /// Repeats a seek that failed.
    pub(crate) fn retry(&mut self, offset: u64) {
        self.step = Some(Step::Seek(offset));
    }

    pub(crate) fn take_conclusion(&mut self) -> Option<Conclusion> {
        self.conclusion.take()
    }

    /// Continues after the last record that was copied.
    pub(crate) fn resume(&mut self) {
        (self.state, self.step) = (State::Reading, Some(Step::Seek(self.history.next())));
    }

    /// Checks the position, because the log may have changed.
    pub(crate) fn on_interrupted(&mut self) {
        match self.state {
            State::Reading if !self.history.marks().is_empty() => self.resume(),
            State::Reading if self.history.next() > 0 => self.search(),
            State::Probing(_) => self.search(),
            _ => {}
        }
    }

    /// Starts a search, because the engine lacks the offset or has another record there.
    pub(crate) fn search(&mut self) {
        if self.is_assigned() {
            self.state = State::Listing(Instant::now());
            self.step = Some(Step::List);
        }
    }

    /// Continues a search with the offsets of a listing that began at `listed_at`.
    pub(crate) fn on_listed(&mut self, offsets: &Range<u64>, listed_at: Instant) {
        if matches!(self.state, State::Listing(since) if since <= listed_at) {
            let has_restarted = self.history.set_start(offsets.start);
            let changed = (self.history.next() > offsets.end).then_some(offsets.end);
            let offsets = offsets.clone();
            let deadline = listed_at;
            self.probe(Search { offsets, has_restarted, same: None, changed, probe: None, deadline });
        }
    }

    /// Starts a search again whose record has not arrived.
    pub(crate) fn expire(&mut self, now: Instant) {
        if matches!(&self.state, State::Probing(search) if search.deadline <= now) {
            self.search();
        }
    }

    /// Handles a record, and returns whether it is to be copied. `mark` is called only if it is needed.
    pub(crate) fn on_record(&mut self, offset: u64, mark: impl Fn() -> Mark) -> bool {
        let next = self.history.next();
        match &self.state {
            _ if self.step.is_some() => {}
            State::Reading if offset >= next => return true,
            State::Reading => self.history.extend([mark()], next),
            State::Resuming(expected) if *expected == mark() => self.state = State::Reading,
            State::Resuming(_) => self.search(),
            State::Probing(_) => self.on_probed(offset, Some(mark())),
            State::Unassigned | State::Listing(_) => {}
        }
        false
    }

    /// Handles the engine's notice that it has passed the offsets below `next`. Returns whether to store it.
    pub(crate) fn on_advanced(&mut self, next: u64) -> bool {
        match &self.state {
            _ if self.step.is_some() => {}
            State::Reading => return next > self.history.next(),
            State::Resuming(expected) if next > expected.offset => self.search(),
            State::Probing(Search { probe: Some(probe), .. }) if next > probe.offset => {
                self.on_probed(next, None);
            }
            _ => {}
        }
        false
    }

    /// Handles the first thing that the engine has at or after the probed offset.
    fn on_probed(&mut self, offset: u64, found: Option<Mark>) {
        let State::Probing(mut search) = std::mem::take(&mut self.state) else { return };
        match search.probe {
            Some(probe) if found == Some(probe) => search.same = Some(offset),
            // Compaction removes records without changing the others.
            Some(probe) if offset > probe.offset => self.history.forget(probe.offset..offset),
            Some(probe) => search.changed = Some(probe.offset),
            None => {}
        }
        self.probe(search);
    }

    /// Probes the next undecided mark: first the last one, which usually settles the search, then the middle.
    fn probe(&mut self, mut search: Search) {
        let marks = self.history.marks();
        let marks = &marks[marks.partition_point(|mark| Some(mark.offset) <= search.same)..];
        let marks = &marks[..marks.partition_point(|mark| search.changed.is_none_or(|at| mark.offset < at))];
        let chosen = if search.probe.is_none() { marks.last() } else { marks.get(marks.len() / 2) };
        let Some(&mark) = chosen else { return self.conclude(&search) };
        search.probe = Some(mark);
        search.deadline = Instant::now() + PROBE_TIMEOUT;
        self.state = State::Probing(search);
        self.step = Some(Step::Seek(mark.offset));
    }

    fn conclude(&mut self, search: &Search) {
        let Range { start, end } = search.offsets;
        let previous = self.history.next();
        let wanted = self.rewind_to.take().unwrap_or(previous);
        let (finding, next) = match (search.same, search.changed) {
            (Some(same), Some(_)) => (Some(Finding::Truncated), wanted.min(same + 1).max(start)),
            (None, Some(_)) => (Some(Finding::Recreated), start),
            (None, None) if search.has_restarted => (Some(Finding::Recreated), start),
            (_, None) if wanted < start => (Some(Finding::Expired), start),
            (_, None) => (None, wanted),
        };
        self.history.move_to(next);
        let was_out_of_range = !(start..=end).contains(&wanted);
        self.conclusion = Some(Conclusion { finding, previous, was_out_of_range });
        self.state = State::Reading;
        self.step = Some(Step::Seek(next.saturating_sub(LEARNED_OFFSETS).max(start)));
    }
}
