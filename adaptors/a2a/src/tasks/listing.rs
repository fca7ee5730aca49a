//! Sorted indexes that serve a page of tasks, and its total count, without scanning the table.

use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, iter};

use super::record::{Owner, TaskRecord};
use crate::model::{State, View};

/// The parameters of `ListTasks`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Filter {
    pub(crate) agent: String,
    pub(crate) context: Option<String>,
    pub(crate) state: Option<State>,
    /// The earliest status change to include, in ms since the Unix epoch.
    pub(crate) since_ms: Option<u64>,
    /// The maximum number of tasks on the page.
    pub(crate) size: usize,
    pub(crate) after: Option<PageToken>,
    pub(crate) view: View,
}

/// A task's position in an index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageToken {
    time_ms: u64,
    pub(super) key: Arc<str>,
}

impl PageToken {
    pub(crate) fn parse(token: &str) -> Option<Self> {
        let (time, key) = token.split_once('.')?;
        Some(Self { time_ms: u64::from_str_radix(time, 36).ok()?, key: key.into() })
    }
}

impl fmt::Display for PageToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for exponent in (0..=self.time_ms.checked_ilog(36).unwrap_or(0)).rev() {
            let digit = self.time_ms / 36_u64.pow(exponent) % 36;
            write!(f, "{}", char::from_digit(digit as u32, 36).ok_or(fmt::Error)?)?;
        }
        write!(f, ".{}", self.key)
    }
}

/// A page of tasks, newest first.
#[derive(Debug)]
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// The token for the next page, if there is one.
    pub(crate) next: Option<PageToken>,
    /// The number of matching tasks on all pages.
    pub(crate) total: usize,
}

impl Page<PageToken> {
    pub(super) fn resolve<T>(self, mut lookup: impl FnMut(&str) -> Option<T>) -> Page<T> {
        let items = self.items.iter().filter_map(|token| lookup(&token.key)).collect();
        Page { items, next: self.next, total: self.total }
    }
}

/// The owner's name and account id, and the agent. Access to tasks depends on all three.
type AccessKey = (Arc<str>, Option<u64>, Arc<str>);

/// A sorted deque. Unlike a tree, it yields counts and offsets by binary search, and tasks mostly enter at one
/// end and leave at the other.
type Index = VecDeque<PageToken>;

/// A combination of filters. Each has its own index.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Scope {
    /// For `ListTasks`, ordered by status change.
    Changed { context: Option<Arc<str>>, state: Option<State> },
    /// For EventMesh's task list, ordered by creation.
    Created { state: Option<&'static str> },
}

/// The values under which a task is currently indexed.
#[derive(Debug)]
pub(super) struct Listing {
    key: Arc<str>,
    access: AccessKey,
    context: Arc<str>,
    state: State,
    created_ms: u64,
    changed_ms: u64,
}

impl Listing {
    fn new(record: &TaskRecord) -> Self {
        Self {
            key: record.key.as_str().into(),
            access: (record.owner.as_str().into(), record.account, record.agent.as_str().into()),
            context: record.context().into(),
            state: record.state(),
            created_ms: record.created_ms,
            changed_ms: record.changed_ms,
        }
    }

    fn is_current(&self, record: &TaskRecord) -> bool {
        record.answer.is_none()
            && (self.changed_ms, self.state, &*self.context)
                == (record.changed_ms, record.state(), record.context())
    }

    fn entries(&self) -> [(Scope, PageToken); 6] {
        let token = |time_ms| PageToken { time_ms, key: Arc::clone(&self.key) };
        let changed = |context: Option<&Arc<str>>, state| {
            (Scope::Changed { context: context.cloned(), state }, token(self.changed_ms))
        };
        let created = |state| (Scope::Created { state }, token(self.created_ms));
        [
            changed(None, None),
            changed(None, Some(self.state)),
            changed(Some(&self.context), None),
            changed(Some(&self.context), Some(self.state)),
            created(None),
            created(Some(self.state.eventmesh_name())),
        ]
    }
}

/// The indexes of all scopes, for each owner and agent.
#[derive(Debug, Default)]
pub(super) struct ListIndex(BTreeMap<AccessKey, HashMap<Scope, Index>>);

impl ListIndex {
    /// Updates a task's entries in the indexes. If the agent responded with a message instead of a task, the
    /// record is not listed.
    pub(super) fn update(&mut self, listing: &mut Option<Listing>, record: &TaskRecord) {
        if listing.as_ref().is_some_and(|listing| listing.is_current(record)) {
            return;
        }
        self.remove(listing);
        if record.answer.is_none() {
            let listing = listing.insert(Listing::new(record));
            let scopes = self.0.entry(listing.access.clone()).or_default();
            for (scope, token) in listing.entries() {
                let index = scopes.entry(scope).or_default();
                index.insert(index.partition_point(|other| *other < token), token);
            }
        }
    }

    pub(super) fn remove(&mut self, listing: &mut Option<Listing>) {
        let Some(listing) = listing.take() else { return };
        let Some(scopes) = self.0.get_mut(&listing.access) else { return };
        for (scope, token) in listing.entries() {
            let Some(index) = scopes.get_mut(&scope) else { continue };
            if let Ok(position) = index.binary_search(&token) {
                index.remove(position);
            }
            if index.is_empty() {
                scopes.remove(&scope);
            } else if index.len() < index.capacity() / 4 {
                index.shrink_to(2 * index.len());
            }
        }
        if scopes.is_empty() {
            self.0.remove(&listing.access);
        } else if scopes.len() < scopes.capacity() / 4 {
            scopes.shrink_to(2 * scopes.len());
        }
    }

    /// Returns a page of the owner's tasks that match `filter`, most recently changed first.
    pub(super) fn by_change(&self, owner: Owner<'_>, filter: &Filter) -> Page<PageToken> {
        let scope = Scope::Changed { context: filter.context.as_deref().map(Arc::from), state: filter.state };
        let range = |index: &Index| {
            let start = index.partition_point(|token| token.time_ms < filter.since_ms.unwrap_or(0));
            let end = index.partition_point(|token| filter.after.as_ref().is_none_or(|after| token < after));
            start..end.max(start)
        };
        self.page(owner, &|agent| agent == filter.agent, &scope, &range, 0, filter.size)
    }

    /// Returns a page of the owner's tasks of the selected agents, most recently created first. `state` is an
    /// EventMesh state name, in any case.
    pub(super) fn by_creation(
        &self,
        owner: Owner<'_>,
        is_selected: &dyn Fn(&str) -> bool,
        state: Option<&str>,
        offset: usize,
        limit: usize,
    ) -> Page<PageToken> {
        // An unknown state name maps to a scope without an index, so the page is empty.
        let state = state.map(|name| State::parse_eventmesh(name).map_or("", State::eventmesh_name));
        self.page(owner, is_selected, &Scope::Created { state }, &|index| 0..index.len(), offset, limit)
    }

    /// Merges a range of the owner's index for each selected agent in reverse order, and returns `size` entries
    /// after `offset`.
    fn page(
        &self,
        owner: Owner<'_>,
        is_selected: &dyn Fn(&str) -> bool,
        scope: &Scope,
        range: &dyn Fn(&Index) -> Range<usize>,
        offset: usize,
        size: usize,
    ) -> Page<PageToken> {
        let mut total = 0_usize;
        let mut in_range = 0_usize;
        let mut sources = Vec::new();
        let mut heads = BinaryHeap::new();
        for account in owner.accounts() {
            let first: AccessKey = (owner.name.into(), account, "".into());
            for ((name, id, agent), scopes) in self.0.range(first..) {
                if (&**name, *id) != (owner.name, account) {
                    break;
                }
                if !is_selected(agent) {
                    continue;
                }
                let Some(index) = scopes.get(scope) else { continue };
                let range = range(index);
                total += index.len() - range.start;
                in_range += range.len();
                let mut tokens = index.range(range);
                if let Some(newest) = tokens.next_back() {
                    heads.push((newest, sources.len()));
                    sources.push(tokens);
                }
            }
        }
        let has_more = in_range.saturating_sub(offset) > size;
        let merged = iter::from_fn(|| {
            let (token, source) = heads.pop()?;
            if let Some(next) = sources[source].next_back() {
                heads.push((next, source));
            }
            Some(token)
        });
        let items: Vec<_> = merged.skip(offset).take(size).cloned().collect();
        let next = items.last().filter(|_| has_more).cloned();
        Page { items, next, total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Now;

    const USER: Owner<'_> = Owner { name: "u", account: 1, has_legacy_tasks: true };

    /// Every third record has no account id, so that pages merge both indexes.
    fn record(number: u64) -> TaskRecord {
        let record = TaskRecord::new(
            number.to_string(),
            "a",
            "u",
            "t",
            &format!("c{}", number % 2),
            Now::at(1000 + number / 2),
        );
        TaskRecord { account: (!number.is_multiple_of(3)).then_some(USER.account), ..record }
    }

    fn keys(page: &Page<PageToken>) -> String {
        page.items.iter().map(|token| &*token.key).collect()
    }

    fn filter() -> Filter {
        Filter { agent: "a".to_owned(), size: 3, ..Filter::default() }
    }

    #[test]
    fn pages_cover_every_task_once_newest_first() {
        let mut index = ListIndex::default();
        for number in [3, 0, 6, 1, 5, 2, 4] {
            index.update(&mut None, &record(number));
        }
        let mut after = None;
        for expected in ["654", "321", "0"] {
            let page = index.by_change(USER, &Filter { after, ..filter() });
            assert_eq!((keys(&page).as_str(), page.total), (expected, 7));
            after = page.next.and_then(|token| PageToken::parse(&token.to_string()));
        }
        assert_eq!(after, None);
        assert_eq!(index.by_change(USER, &Filter { since_ms: Some(1003), ..filter() }).total, 1);
        assert_eq!(
            keys(&index.by_change(USER, &Filter { context: Some("c1".to_owned()), ..filter() })),
            "531"
        );
        assert_eq!(keys(&index.by_creation(USER, &|_| true, Some("submitted"), 2, 2)), "43");
        assert_eq!(index.by_creation(USER, &|_| true, Some("unknown"), 0, 9).total, 0);
        assert_eq!(index.by_change(Owner { name: "other", ..USER }, &filter()).total, 0);
        assert_eq!(keys(&index.by_change(Owner { account: 2, ..USER }, &filter())), "630");
        assert_eq!(PageToken::parse("x"), None);
    }

    #[test]
    fn indexes_follow_state_changes_and_removal() {
        let mut index = ListIndex::default();
        let mut listing = None;
        let mut record = record(0);
        index.update(&mut listing, &record);
        record.task["status"]["state"] = State::Completed.v1_name().into();
        index.update(&mut listing, &record);
        let total = |state| index.by_change(USER, &Filter { state, ..filter() }).total;
        assert_eq!([None, Some(State::Submitted), Some(State::Completed)].map(total), [1, 0, 1]);
        index.remove(&mut listing);
        assert!(index.0.is_empty());
    }
}
