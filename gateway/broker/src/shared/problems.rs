//! The recent problems of a shard, and what each of its objects has discarded and refused.
//!
//! Each reason has a list of its own in each vhost. In a full list, a new problem replaces one of the same user and
//! destination, or else one of the user who has the most. A flood therefore displaces only itself. The count of a
//! displaced problem passes to a summary, so the counts of a reason always add up to its total.

mod summary;
mod tally;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

use foldhash::HashMap;

use self::summary::Summaries;
use self::tally::Tally;
use super::Shared;
use crate::access::Principal;
use crate::clock::system_time_ms;
use crate::limits::{PROBLEM_TEXT_BYTES_MAX, PROBLEMS_MAX, PROBLEMS_PER_REASON_MAX};
use crate::lock::LockExt as _;
use crate::topology::Topology;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::problem::{Culprit, Fate, Incident, Losses, Place, Problem, Reason, Subject, classify};
use crate::types::reply_address::{ANONYMOUS_ADDRESS, is_secret_address};

#[derive(Default)]
pub(crate) struct ProblemLog(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    vhosts: BTreeMap<Name, VhostProblems>,
    /// The number of problems in all lists.
    len: usize,
    /// The number of summaries that name a destination.
    summaries: usize,
    /// The incidents of each reason since startup.
    totals: BTreeMap<Reason, u64>,
}

#[derive(Default)]
struct VhostProblems {
    /// The least recently seen problem of each list comes first.
    recent: BTreeMap<Reason, Vec<Entry>>,
    displaced: BTreeMap<Reason, Summaries>,
    /// Only objects that exist are counted, which bounds this table.
    counts: HashMap<Place, HashMap<Box<str>, BTreeMap<Reason, u64>>>,
}

/// A listed problem. Its count and times are kept in `tally`.
struct Entry {
    problem: Problem,
    tally: Tally,
}

impl VhostProblems {
    fn since(&self, vhost: &Name, since_ms: u64) -> Vec<Problem> {
        let listed = self.recent.values().flatten();
        let listed = listed.filter_map(|entry| entry.tally.describe(since_ms, || entry.problem.clone()));
        let displaced = self.displaced.iter().flat_map(|(reason, list)| list.since(vhost, *reason, since_ms));
        listed.chain(displaced).collect()
    }
}

impl ProblemLog {
    /// Lists an incident, and counts it on its destination if `topology` has that.
    pub(crate) fn record(&self, incident: &Incident<'_>, topology: &Topology, now_ms: u64) {
        let &Incident { vhost, reason, place, destination, count, .. } = incident;
        if count == 0 || !topology.has_vhost(vhost) {
            return;
        }
        let exists = match place {
            Place::Queue => topology.queue(vhost, destination).is_some(),
            Place::Topic => topology.topic(vhost, destination).is_some(),
            Place::Exchange => topology.exchange(vhost, destination).is_some(),
            _ => false,
        };
        let mut tables = self.0.locked();
        if exists && reason.fate() != Fate::Hindered {
            let objects = tables.vhost(vhost).counts.entry(place).or_default();
            match objects.get_mut(destination) {
                Some(counts) => *counts.entry(reason).or_default() += count,
                None => _ = objects.insert(destination.into(), BTreeMap::from([(reason, count)])),
            }
        }
        if reason.is_recorded() {
            *tables.totals.entry(reason).or_default() += count;
            tables.list(&redact(incident), now_ms);
        }
    }

    /// Records the refusal of a request, if that is a problem.
    pub(crate) fn record_refusal(
        &self,
        vhost: &Name,
        (error, subject): (&BrokerError, Option<&Subject>),
        client: Culprit<'_>,
        topology: &Topology,
        now_ms: u64,
    ) {
        let error = error.cause();
        let Some((reason, place, destination)) = classify(error, subject) else { return };
        let detail = match error {
            _ if reason == Reason::Unroutable => "the publisher was told".to_owned(),
            // The value may be a part of the message.
            BrokerError::Invalid { what, reason, .. } => format!("the {what} {reason}"),
            error => error.to_string(),
        };
        let mut incident =
            Incident { client, detail: &detail, ..Incident::new(vhost, reason, place, destination) };
        if let Some(subject) = subject {
            incident.key = &subject.key;
            incident.message_id = &subject.message_id;
        }
        if let BrokerError::Forbidden { user, .. } = error {
            incident.client.user = user;
        }
        self.record(&incident, topology, now_ms);
    }

    /// Returns the problems of a vhost, in no particular order. Each counts its incidents from `since_ms` on.
    pub(crate) fn recent(&self, vhost: &Name, since_ms: u64) -> Vec<Problem> {
        self.0.locked().vhosts.get(vhost).map(|problems| problems.since(vhost, since_ms)).unwrap_or_default()
    }

    /// Removes and returns all problems. The counters stay.
    pub(crate) fn take(&self) -> Vec<Problem> {
        let mut tables = self.0.locked();
        tables.len = 0;
        tables.summaries = 0;
        let mut taken = Vec::new();
        for (vhost, problems) in &mut tables.vhosts {
            taken.extend(problems.since(vhost, 0));
            problems.recent.clear();
            problems.displaced.clear();
        }
        taken
    }

    pub(crate) fn totals(&self) -> BTreeMap<Reason, u64> {
        // An alert on a counter's increase would miss the first incident of a series that starts with it.
        let mut totals: BTreeMap<_, _> =
            Reason::ALL.iter().filter(|reason| reason.is_recorded()).map(|reason| (*reason, 0)).collect();
        totals.extend(&self.0.locked().totals);
        totals
    }

    pub(crate) fn losses(&self, vhost: &str, place: Place, name: &str) -> Losses {
        let tables = self.0.locked();
        let counts = tables.vhosts.get(vhost).and_then(|problems| problems.counts.get(&place)?.get(name));
        let mut losses = Losses::default();
        for (reason, count) in counts.into_iter().flatten() {
            let side =
                if reason.fate() == Fate::Refused { &mut losses.refused } else { &mut losses.discarded };
            side.insert(reason.as_str().to_owned(), *count);
        }
        losses
    }

    /// Drops the counters of a deleted object. Its problems stay listed.
    pub(crate) fn remove_object(&self, vhost: &str, place: Place, name: &str) {
        let mut tables = self.0.locked();
        if let Some(objects) =
            tables.vhosts.get_mut(vhost).and_then(|problems| problems.counts.get_mut(&place))
        {
            objects.remove(name);
        }
    }

    pub(crate) fn remove_vhost(&self, vhost: &str) {
        let mut tables = self.0.locked();
        if let Some(removed) = tables.vhosts.remove(vhost) {
            tables.len -= removed.recent.values().map(Vec::len).sum::<usize>();
            tables.summaries -= removed.displaced.values().map(Summaries::len).sum::<usize>();
        }
    }
}

impl Tables {
    fn vhost(&mut self, vhost: &Name) -> &mut VhostProblems {
        self.vhosts.entry(vhost.clone()).or_default()
    }

    fn list(&mut self, incident: &Incident<'_>, now_ms: u64) {
        let problems = self.vhosts.entry(incident.vhost.clone()).or_default();
        let list = problems.recent.entry(incident.reason).or_default();
        let is_same_source = |Entry { problem, .. }: &Entry| {
            problem.place == incident.place
                && problem.destination == cut(incident.destination)
                && problem.user == cut(incident.client.user)
        };
        let equal =
            list.iter().rposition(|entry| entry.problem.key == cut(incident.key) && is_same_source(entry));
        let displaced = || list.iter().position(is_same_source).unwrap_or_else(|| most_repeated(list));
        let reused = equal.or_else(|| (list.len() == PROBLEMS_PER_REASON_MAX).then(displaced));
        // Reusing a problem's buffers keeps a flood free of allocations.
        let blank = || Entry { problem: blank(incident.vhost, incident.reason), tally: Tally::default() };
        let mut entry = reused.map_or_else(blank, |index| list.remove(index));
        if equal.is_none() && reused.is_some() {
            problems.displaced.entry(incident.reason).or_default().absorb(&mut entry, &mut self.summaries);
        }
        update(&mut entry.problem, incident);
        entry.tally.add(incident.count, now_ms);
        list.push(entry);
        self.len += usize::from(reused.is_none());
        if self.len > PROBLEMS_MAX {
            self.shorten_longest_list();
        }
    }

    /// Displaces the oldest problem of the longest list. Of equally long lists, the stalest one loses it.
    fn shorten_longest_list(&mut self) {
        let rank = |list: &Vec<Entry>| (list.len(), Reverse(list.first().map(|entry| entry.tally.last_ms())));
        let longest =
            self.vhosts.values_mut().max_by_key(|problems| problems.recent.values().map(rank).max());
        let Some(VhostProblems { recent, displaced, .. }) = longest else { return };
        if let Some((reason, list)) = recent.iter_mut().max_by_key(|(_, list)| rank(list)) {
            displaced.entry(*reason).or_default().absorb(&mut list.remove(0), &mut self.summaries);
            list.shrink_to_fit();
            self.len -= 1;
        }
    }
}

/// Returns the oldest problem of the user with the most problems, at that user's most frequent destination.
fn most_repeated(list: &[Entry]) -> usize {
    let repeats = |problem: &Problem| {
        let of_user = || list.iter().map(|entry| &entry.problem).filter(|other| other.user == problem.user);
        (of_user().count(), of_user().filter(|other| other.destination == problem.destination).count())
    };
    (0..list.len()).rev().max_by_key(|index| repeats(&list[*index].problem)).unwrap_or(0)
}

fn blank(vhost: &Name, reason: Reason) -> Problem {
    Problem {
        vhost: vhost.to_string(),
        reason,
        place: Place::Vhost,
        destination: String::new(),
        key: String::new(),
        message_id: String::new(),
        user: String::new(),
        label: String::new(),
        client_id: String::new(),
        detail: String::new(),
        count: 0,
        first_ms: 0,
        last_ms: 0,
    }
}

fn update(problem: &mut Problem, incident: &Incident<'_>) {
    problem.place = incident.place;
    for (buffer, text) in [
        (&mut problem.destination, incident.destination),
        (&mut problem.key, incident.key),
        (&mut problem.message_id, incident.message_id),
        (&mut problem.user, incident.client.user),
        (&mut problem.label, incident.client.label),
        (&mut problem.client_id, incident.client.client_id),
        (&mut problem.detail, incident.detail),
    ] {
        let text = cut(text);
        buffer.clear();
        buffer.reserve_exact(text.len());
        buffer.push_str(text);
    }
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(PROBLEM_TEXT_BYTES_MAX)]
}

/// Hides generated reply addresses, with which anyone could answer a request.
fn redact<'a>(incident: &Incident<'a>) -> Incident<'a> {
    let mut redacted = *incident;
    for name in [&mut redacted.destination, &mut redacted.key] {
        if is_secret_address(name) {
            *name = ANONYMOUS_ADDRESS;
            redacted.detail = "";
        }
    }
    redacted
}

/// The problems that arise on a client's task. The shard reports its own through `handlers::problems`.
impl Shared {
    pub(crate) fn report(&self, incident: &Incident<'_>) {
        self.problems.record(incident, &self.topology.load(), system_time_ms());
    }

    pub(crate) fn report_refusal(
        &self,
        principal: &Principal,
        vhost: &Name,
        error: &BrokerError,
        subject: Option<&Subject>,
    ) {
        let topology = self.topology.load();
        self.problems.record_refusal(
            vhost,
            (error, subject),
            principal.culprit(),
            &topology,
            system_time_ms(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::TopologyEditor;

    struct Log {
        log: ProblemLog,
        topology: std::sync::Arc<Topology>,
        vhosts: Vec<Name>,
    }

    impl Log {
        fn with_vhosts(count: usize) -> Self {
            let vhosts: Vec<_> = (0..count).map(|index| Name::new(&format!("v{index}")).unwrap()).collect();
            Self {
                log: ProblemLog::default(),
                topology: TopologyEditor::new(&vhosts).publish().unwrap(),
                vhosts,
            }
        }

        fn record(&self, vhost: usize, user: &str, exchange: &str, key: &str, now_ms: u64) {
            let incident = Incident::new(&self.vhosts[vhost], Reason::Unroutable, Place::Exchange, exchange);
            let client = Culprit { user, label: key, client_id: key };
            let incident = Incident { key, message_id: key, detail: key, client, ..incident };
            self.log.record(&incident, &self.topology, now_ms);
        }

        fn all(&self) -> Vec<Problem> {
            self.vhosts.iter().flat_map(|vhost| self.log.recent(vhost, 0)).collect()
        }

        fn find(&self, key: &str) -> Option<Problem> {
            self.all().into_iter().find(|problem| problem.key == key)
        }
    }

    #[test]
    fn equal_problems_are_merged() {
        let log = Log::with_vhosts(1);
        [5, 6, 9].into_iter().for_each(|now_ms| log.record(0, "ann", "amq.direct", "a", now_ms));
        let problem = log.find("a").unwrap();
        assert_eq!([problem.count, problem.first_ms, problem.last_ms], [3, 5, 9]);
        assert_eq!(log.all().len(), 1);
    }

    #[test]
    fn flood_displaces_only_its_own_problems() {
        let log = Log::with_vhosts(1);
        log.record(0, "ann", "amq.fanout", "before", 1);
        for index in 0..1000 {
            log.record(0, "ann", "amq.direct", &index.to_string(), 2);
            if index == 500 {
                log.record(0, "ann", "amq.topic", "during", 2);
            }
        }
        for index in 0..1000 {
            log.record(0, "bob", &format!("missing.{index}"), "", 3);
        }
        assert!(["before", "during", "999"].iter().all(|key| log.find(key).is_some()));
        assert_eq!(log.log.losses("v0", Place::Exchange, "amq.direct").discarded["unroutable"], 1000);
        assert_eq!(log.log.losses("v0", Place::Exchange, "missing.1"), Losses::default());
    }

    #[test]
    fn all_lists_together_stay_within_their_budget() {
        let log = Log::with_vhosts(40);
        log.record(0, "ann", "amq.direct", "rare", 1);
        let long = "é".repeat(2000);
        for vhost in 1..40 {
            (0..100).for_each(|index| log.record(vhost, &long, &long, &format!("{index}{long}"), 2));
        }
        let problems = log.all();
        assert_eq!(problems.iter().filter(|problem| !problem.key.is_empty()).count(), PROBLEMS_MAX);
        assert_eq!(problems.iter().map(|problem| problem.count).sum::<u64>(), 1 + 39 * 100);
        assert!(format!("{problems:?}").len() < 3 * 512 * 1024);
        assert!(log.find("rare").is_some());
        (1..40).for_each(|vhost| log.log.remove_vhost(&log.vhosts[vhost]));
        assert_eq!(log.log.0.locked().len, 1);
    }

    #[test]
    fn counts_cover_the_requested_time() {
        const MINUTE_MS: u64 = 60_000;
        let log = Log::with_vhosts(1);
        let end_ms = 3 * 24 * 60 * MINUTE_MS;
        for now_ms in (0..end_ms).step_by(5000) {
            log.record(0, "ann", "amq.direct", "steady", now_ms);
            log.record(0, "ann", "amq.topic", &now_ms.to_string(), now_ms);
        }
        for (span_ms, each) in [(10_000, 2), (15 * MINUTE_MS, 180), (60 * MINUTE_MS, 720), (end_ms, 51_840)] {
            let problems = log.log.recent(&log.vhosts[0], end_ms - span_ms);
            assert_eq!(problems.iter().map(|problem| problem.count).sum::<u64>(), 2 * each, "{span_ms} ms");
        }
    }

    #[test]
    fn reply_address_is_not_listed() {
        let log = Log::with_vhosts(1);
        let address = format!("{}secret", crate::types::job_message::JOB_REPLY_PREFIX);
        let incident = Incident::new(&log.vhosts[0], Reason::NotFound, Place::Queue, &address);
        log.log.record(&Incident { key: &address, detail: &address, ..incident }, &log.topology, 1);
        let listed = format!("{:?}", log.all());
        assert!(listed.contains("NotFound") && !listed.contains("secret"), "{listed}");
    }
}
