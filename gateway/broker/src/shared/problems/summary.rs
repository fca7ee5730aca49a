//! Keeps the counts of the problems that a full list has displaced.

use super::tally::Tally;
use super::{Entry, blank};
use crate::limits::{PROBLEMS_MAX, PROBLEMS_PER_REASON_MAX};
use crate::types::name::Name;
use crate::types::problem::{Place, Problem, Reason};

const OF_DESTINATION: &str = "the sum of earlier problems, whose keys and users are no longer listed";
const OF_VHOST: &str = "the sum of earlier problems, whose destinations are no longer listed";

struct Summary {
    place: Place,
    destination: String,
    tally: Tally,
}

/// The displaced problems of one reason in one vhost.
#[derive(Default)]
pub(super) struct Summaries {
    /// The least recently changed comes first.
    by_destination: Vec<Summary>,
    /// The problems for whose destination there was no space.
    others: Tally,
}

impl Summaries {
    pub(super) fn len(&self) -> usize {
        self.by_destination.len()
    }

    /// Takes the incidents of `entry`. `total` is the sum of [`Self::len`] in the shard.
    pub(super) fn absorb(&mut self, Entry { problem, tally }: &mut Entry, total: &mut usize) {
        let list = &mut self.by_destination;
        let is_same = |old: &Summary| old.place == problem.place && old.destination == problem.destination;
        let mut summary = if let Some(index) = list.iter().position(is_same) {
            list.remove(index)
        } else if list.len() < PROBLEMS_PER_REASON_MAX && *total < PROBLEMS_MAX {
            *total += 1;
            Summary { place: problem.place, destination: String::new(), tally: Tally::default() }
        } else if list.is_empty() {
            return self.others.absorb(tally);
        } else {
            let mut stalest = list.remove(0);
            self.others.absorb(&mut stalest.tally);
            stalest
        };
        summary.place = problem.place;
        summary.destination.clone_from(&problem.destination);
        summary.tally.absorb(tally);
        list.push(summary);
    }

    pub(super) fn since(&self, vhost: &Name, reason: Reason, since_ms: u64) -> Vec<Problem> {
        let named = self.by_destination.iter();
        named
            .map(|summary| (summary.place, &*summary.destination, OF_DESTINATION, &summary.tally))
            .chain([(Place::Vhost, "", OF_VHOST, &self.others)])
            .filter_map(|(place, destination, detail, tally)| {
                tally.describe(since_ms, || Problem {
                    place,
                    destination: destination.to_owned(),
                    detail: detail.to_owned(),
                    ..blank(vhost, reason)
                })
            })
            .collect()
    }
}
