//! The caller's tasks, page by page: the newest status first.

use serde_json::{Value, json};

use super::record::Record;
use crate::shape::{State, history_of};

/// Which tasks, and how much of each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    /// None: of every agent.
    pub(crate) agent: Option<String>,
    pub(crate) context: Option<String>,
    pub(crate) state: Option<State>,
    /// Status changed at this time or later, in ms since the Unix epoch.
    pub(crate) since_ms: Option<u64>,
    pub(crate) size: usize,
    /// Behind this one.
    pub(crate) after: Option<Place>,
    pub(crate) history: Option<usize>,
    pub(crate) artifacts: bool,
}

/// Where a task stands in the order: time of its status, then its name inside.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(u64, String);

impl Place {
    /// Reads a page token.
    pub(crate) fn read(token: &str) -> Option<Self> {
        let (time, key) = token.split_once('.')?;
        Some(Self(u64::from_str_radix(time, 36).ok()?, key.to_owned()))
    }

    fn of(record: &Record) -> Self {
        Self(record.changed_ms, record.key.clone())
    }

    fn token(&self) -> String {
        let (mut left, mut digits) = (self.0, Vec::new());
        while left > 0 || digits.is_empty() {
            digits.extend(char::from_digit((left % 36) as u32, 36));
            left /= 36;
        }
        digits.iter().rev().chain(&['.']).collect::<String>() + &self.1
    }
}

/// Keeps the `count` newest records, newest first, without sorting the others.
pub(super) fn keep_newest(records: &mut Vec<&Record>, count: usize, time: fn(&Record) -> u64) {
    let order = |a: &&Record, b: &&Record| (time(b), &b.key).cmp(&(time(a), &a.key));
    if records.len() > count {
        records.select_nth_unstable_by(count, order);
        records.truncate(count);
    }
    records.sort_unstable_by(order);
}

/// A page.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Page {
    pub(crate) tasks: Vec<Value>,
    /// Empty: there are no more.
    pub(crate) next: String,
    /// Tasks on all pages.
    pub(crate) total: usize,
}

impl Filter {
    fn lets(&self, record: &Record) -> bool {
        self.agent.as_ref().is_none_or(|agent| *agent == record.agent)
            && self.context.as_ref().is_none_or(|context| context == record.context())
            && self.state.is_none_or(|state| state == record.state())
            && self.since_ms.is_none_or(|since| record.changed_ms >= since)
    }

    /// The page of these tasks.
    pub(super) fn page<'a>(&self, records: impl Iterator<Item = &'a Record>) -> Page {
        let mut page: Vec<&Record> =
            records.filter(|record| record.answer.is_none() && self.lets(record)).collect();
        let total = page.len();
        if let Some(Place(changed_ms, key)) = &self.after {
            page.retain(|record| (record.changed_ms, &record.key) < (*changed_ms, key));
        }
        let has_more = page.len() > self.size;
        keep_newest(&mut page, self.size, |record| record.changed_ms);
        let next = page.last().filter(|_| has_more).map(|last| Place::of(last).token()).unwrap_or_default();
        let tasks = page.iter().map(|record| self.view(record)).collect();
        Page { tasks, next, total }
    }

    fn view(&self, record: &Record) -> Value {
        let mut task = record.task.clone();
        history_of(&mut task, self.history);
        if let Some(members) = task.as_object_mut() {
            if self.artifacts {
                members.entry("artifacts").or_insert_with(|| json!([]));
            } else {
                members.shift_remove("artifacts");
            }
        }
        task
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_every_task_once_with_the_newest_first() {
        let records: Vec<Record> = (0..7)
            .map(|n| Record::new(format!("k{n}"), "a", "u", &format!("t{n}"), "c", 1000 + n / 2))
            .collect();
        let mut filter = Filter { size: 3, ..Filter::default() };
        let mut seen = Vec::new();
        loop {
            let page = filter.page(records.iter());
            assert_eq!(page.total, 7);
            seen.extend(page.tasks.iter().map(|task| task["id"].as_str().unwrap().to_owned()));
            if page.next.is_empty() {
                break;
            }
            filter.after = Some(Place::read(&page.next).unwrap());
        }
        assert_eq!(seen, ["t6", "t5", "t4", "t3", "t2", "t1", "t0"]);
        let filter = Filter { size: 9, since_ms: Some(1003), history: Some(0), ..Filter::default() };
        let page = filter.page(records.iter());
        assert_eq!(
            (page.total, page.tasks[0].get("history"), page.tasks[0].get("artifacts")),
            (1, None, None)
        );
        assert_eq!(Place::read("x"), None);
    }
}
