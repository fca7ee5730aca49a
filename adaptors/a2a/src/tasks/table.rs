//! The table of all tasks in a vhost. Its methods hold one lock briefly and never wait.
//!
//! A *call* is one request to an agent, identified by its correlation ID. A task has a public ID, which the
//! agent's first reply may replace, and an internal *key*, which never changes.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;
use serde_json::{Value, json};
use uuid::Uuid;

use super::accounts::AccountIndex;
use super::contexts::{ContextIndex, Membership};
use super::event_log::EventReader;
use super::listing::{Filter, ListIndex, Listing, Page};
use super::queries::PendingQueries;
use super::record::{Call, Owner, PushConfig, SentMessage, TaskRecord};
use super::reply::AgentReply;
use super::task::{ReplyOutcome, Task, TaskDelta, TaskSnapshot};
use super::usage::{Account, Budget, BudgetExceeded, Charge, Usage};
use crate::clock::{Now, millis};
use crate::document;
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::{EVICTION_GRACE, GUARANTEED_OUTPUT_BYTES};
use crate::metrics::Counters;
use crate::model::{MergeState, State, View};
use crate::settings::Settings;

/// A message from a client.
pub(crate) struct NewMessage<'a> {
    pub(crate) agent: &'a str,
    pub(crate) owner: Owner<'a>,
    /// The `Message` object in 1.0 form.
    pub(crate) message: &'a Value,
    /// Whether the client asked for an event stream.
    pub(crate) stream: bool,
    /// Whether the client learns the task ID before the agent replies.
    pub(crate) exposed: bool,
    pub(crate) now: Now,
}

pub(crate) enum Submission {
    /// The message must be sent to the agent with this correlation ID.
    New(TaskSnapshot, String),
    /// The message was sent before. The events start where it was first sent.
    Duplicate(TaskSnapshot),
}

/// The progress of a request, which decides how a redelivery is forwarded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallState {
    /// The agent has not replied, or the request belongs to no task.
    New,
    /// The agent is working on the task that it knows by this ID.
    Started(String),
    Ended,
}

/// A task and its positions in the indexes.
struct Entry {
    task: Task,
    /// What the task currently contributes to the memory usage.
    charge: Option<Charge>,
    /// The values under which the task is currently in the list indexes.
    listing: Option<Listing>,
    membership: Option<Membership>,
}

impl Entry {
    /// Updates the memory usage and the indexes. Must be called after every change to the task.
    fn reindex(&mut self, usage: &mut Usage, lists: &mut ListIndex, contexts: &mut ContextIndex) {
        usage.update(self.task.record(), &mut self.charge, self.task.charge());
        contexts.update(&mut self.membership, self.task.record());
        if !self.task.is_streaming_plain() {
            lists.update(&mut self.listing, self.task.record());
        }
    }
}

/// The tasks and their indexes. The values of the `by_*` maps are keys of `entries`.
struct Inner {
    entries: HashMap<String, Entry>,
    by_id: HashMap<String, String>,
    by_call: HashMap<String, String>,
    /// Keyed by the hash of user, agent and message ID.
    by_message: HashMap<u64, String>,
    lists: ListIndex,
    contexts: ContextIndex,
    accounts: AccountIndex,
    usage: Usage,
    /// Keys of evicted tasks, which the next expiry pass reports for deletion from the store.
    evicted: Vec<String>,
    counters: Arc<Counters>,
}

pub(crate) struct TaskTable {
    inner: Mutex<Inner>,
    settings: Settings,
}

pub(super) fn hash(parts: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

fn message_hash(record: &TaskRecord, sent: &SentMessage) -> u64 {
    hash((&*record.owner, record.account, &*record.agent, &*sent.message_id))
}

impl TaskTable {
    pub(crate) fn new(settings: Settings, counters: Arc<Counters>) -> Self {
        let inner = Inner {
            entries: HashMap::new(),
            by_id: HashMap::new(),
            by_call: HashMap::new(),
            by_message: HashMap::new(),
            lists: ListIndex::default(),
            contexts: ContextIndex::default(),
            accounts: AccountIndex::default(),
            usage: Usage::new(&settings),
            evicted: Vec::new(),
            counters,
        };
        Self { inner: Mutex::new(inner), settings }
    }

    /// Gives `owner` the tasks of the earlier accounts of its name that it `continues`. The change need not be
    /// stored, because it is repeated after a restart.
    pub(crate) fn inherit(&self, owner: Owner<'_>, continues: &dyn Fn(u64) -> bool) {
        let mut inner = self.inner.locked();
        let accounts: Vec<_> =
            inner.accounts.with_same_name(owner).filter(|id| continues(*id)).map(Some).collect();
        if accounts.is_empty() {
            return;
        }
        inner.assign(owner, &|record| accounts.contains(&record.account));
    }

    /// Returns the value of [`Owner::has_legacy_tasks`]. The successor of an account that was deleted at `deleted_ms`
    /// instead takes over those tasks that are newer.
    pub(crate) fn resolve_legacy_tasks(&self, owner: Owner<'_>, deleted_ms: &dyn Fn() -> u64) -> bool {
        let mut inner = self.inner.locked();
        let Some(newest_ms) = inner.accounts.newest_legacy_ms(owner) else { return false };
        let deleted_ms = deleted_ms();
        if deleted_ms != 0 && newest_ms > deleted_ms {
            inner.assign(owner, &|record| record.account.is_none() && record.created_ms > deleted_ms);
        }
        deleted_ms == 0
    }

    /// Creates a task for a message, or continues the task that the message names.
    pub(crate) fn submit(&self, new: &NewMessage<'_>) -> Result<Submission, Fault> {
        let NewMessage { agent, owner, message, stream, exposed, now } = *new;
        let member = |name: &str| message[name].as_str().filter(|text| !text.is_empty());
        let message_id = member("messageId").unwrap_or_default();
        let identity = |account: Option<u64>| hash((owner.name, account, agent, message_id));
        // This hash is stored, so its input must stay a list of one text.
        let content = hash([document::to_string(message)]);
        let sent = SentMessage { message_id: message_id.to_owned(), content, at_ms: now.steady_ms, from: 0 };
        let bytes = document::heap_bytes(message);

        let mut inner = self.inner.locked();
        for account in owner.accounts() {
            if let Some(snapshot) =
                inner.find_duplicate(identity(account), &sent, millis(self.settings.dedup))
            {
                return Ok(Submission::Duplicate(snapshot));
            }
        }
        let key = if let Some(id) = member("taskId") {
            let task = inner.find(owner, Some(agent), id)?;
            task.check_continuation(member("contextId"), bytes)?;
            let key = task.record().key.clone();
            let account = task.record().account;
            inner.reserve((owner.name, account), bytes, now)?;
            key
        } else {
            if let Some(id) = member("contextId").filter(|id| inner.contexts.is_foreign(owner, agent, id)) {
                return Err(Fault::field("message.contextId", format!("'{id}' belongs to another user")));
            }
            inner.usage.check_open_tasks(&self.settings, owner, agent)?;
            let max = self.settings.tasks_max;
            if inner.entries.len() >= max {
                return Err(Fault::new(FaultKind::Limit, format!("The limit of {max} tasks is reached")));
            }
            inner.reserve((owner.name, Some(owner.account)), bytes, now)?;
            let key = Uuid::now_v7().to_string();
            let id = Uuid::new_v4().to_string();
            let context = member("contextId").map_or_else(|| Uuid::new_v4().to_string(), str::to_owned);
            let record = TaskRecord::new(key.clone(), agent, owner.name, &id, &context, now);
            inner.insert(Task::new(
                TaskRecord { exposed, account: Some(owner.account), ..record },
                MergeState::default(),
                now,
            ));
            key
        };
        let call_id = Uuid::new_v4().to_string();
        let call = Call { id: call_id.clone(), stream, seq: None, replied: false };
        let (closed, snapshot) = inner
            .modify(&key, |task| {
                (task.add_message(message.clone(), call, sent), task.snapshot(View::SUMMARY))
            })
            .ok_or_else(Fault::task_not_found)?;
        if let Some((call, sent)) = closed {
            inner.unindex_request(&snapshot.record, &call, &sent);
        }
        inner.by_call.insert(call_id.clone(), key.clone());
        inner.by_message.insert(identity(snapshot.record.account), key);
        Ok(Submission::New(snapshot, call_id))
    }

    /// Undoes a submission that could not be enqueued, so that a retry is not treated as a duplicate.
    pub(crate) fn abort(&self, record: &TaskRecord, call: &str) {
        let mut inner = self.inner.locked();
        if record.sent.len() == 1 {
            inner.remove(&record.key);
        } else if let Some((call, sent)) =
            inner.modify(&record.key, |task| task.remove_message(call)).flatten()
        {
            inner.unindex_request(record, &call, &sent);
        }
    }

    /// Looks up a task of `owner` by its public ID.
    pub(crate) fn find(
        &self,
        owner: Owner<'_>,
        agent: Option<&str>,
        id: &str,
        view: View,
    ) -> Result<TaskSnapshot, Fault> {
        Ok(self.inner.locked().find(owner, agent, id)?.snapshot(view))
    }

    /// Returns whether `id` is a task of `owner`, or `None` if `agent` has no task with this ID.
    pub(crate) fn is_owner(&self, owner: Owner<'_>, agent: &str, id: &str) -> Option<bool> {
        let inner = self.inner.locked();
        let record = inner.entries.get(inner.by_id.get(id)?)?.task.record();
        (record.agent == agent).then(|| owner.owns(record))
    }

    pub(crate) fn snapshot(&self, key: &str, view: View) -> Option<TaskSnapshot> {
        Some(self.inner.locked().entries.get_mut(key)?.task.snapshot(view))
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.inner.locked().entries.contains_key(key)
    }

    /// Whether a task exists and has not ended.
    pub(crate) fn is_open(&self, key: &str) -> bool {
        self.inner.locked().entries.get(key).is_some_and(|entry| !entry.task.has_ended())
    }

    /// Changes a task and updates the indexes. `change` must not alter the task's ID or requests.
    pub(crate) fn modify<T>(&self, key: &str, change: impl FnOnce(&mut Task) -> T) -> Result<T, Fault> {
        self.inner.locked().modify(key, change).ok_or_else(Fault::task_not_found)
    }

    /// Lists the owner's tasks, most recently changed first.
    pub(crate) fn page(&self, owner: Owner<'_>, filter: &Filter) -> Page<Value> {
        let Inner { lists, entries, .. } = &mut *self.inner.locked();
        lists.by_change(owner, filter).resolve(|key| Some(entries.get_mut(key)?.task.render(filter.view)))
    }

    /// Lists the owner's tasks of the agents that pass `may_call`, most recently created first. `state` is an
    /// EventMesh state name.
    pub(crate) fn newest<T>(
        &self,
        owner: Owner<'_>,
        may_call: &dyn Fn(&str) -> bool,
        state: Option<&str>,
        offset: usize,
        limit: usize,
        render: impl Fn(&TaskRecord) -> T,
    ) -> Page<T> {
        let Inner { lists, entries, .. } = &*self.inner.locked();
        lists
            .by_creation(owner, may_call, state, offset, limit)
            .resolve(|key| Some(render(entries.get(key)?.task.record())))
    }

    /// Lists the most recently changed tasks of all users, for the console. This scans the table.
    pub(crate) fn overview<T>(&self, limit: usize, render: impl Fn(&TaskRecord) -> T) -> Page<T> {
        let inner = self.inner.locked();
        let mut records: Vec<_> = inner.records().filter(|record| record.answer.is_none()).collect();
        let total = records.len();
        let newest = |record: &&TaskRecord| Reverse((record.changed_ms, record.created_ms));
        if total > limit {
            records.select_nth_unstable_by_key(limit, newest);
            records.truncate(limit);
        }
        records.sort_by_key(newest);
        Page { items: records.into_iter().map(render).collect(), next: None, total }
    }

    pub(crate) fn open_tasks(&self, agent: &str) -> usize {
        self.inner.locked().usage.open_tasks(agent)
    }

    /// Evicts ended tasks until `bytes` of client input fit the memory budget. Fails if they do not fit.
    pub(crate) fn reserve(&self, owner: Owner<'_>, bytes: usize, now: Now) -> Result<(), Fault> {
        self.inner.locked().reserve((owner.name, Some(owner.account)), bytes, now)
    }

    /// Returns a push configuration and a reader of its undelivered events.
    pub(crate) fn push_config(&self, key: &str, name: &str) -> Option<(PushConfig, EventReader)> {
        let inner = self.inner.locked();
        let task = &inner.entries.get(key)?.task;
        let push = task.record().push.iter().find(|push| push.name == name)?;
        Some((push.clone(), task.events_from(push.next)))
    }

    /// Returns the task key and name of every push configuration that may still have events to deliver.
    pub(crate) fn active_push_configs(&self) -> Vec<(String, String)> {
        let mut active = Vec::new();
        for record in self.inner.locked().records() {
            let configs = record.push.iter().filter(|push| !record.has_ended() || push.next < record.next);
            active.extend(configs.map(|push| (record.key.clone(), push.name.clone())));
        }
        active
    }

    pub(crate) fn call_state(&self, call: &str) -> CallState {
        let mut inner = self.inner.locked();
        let Some(task) = inner.find_by_call(call) else { return CallState::New };
        let record = task.record();
        if record.has_ended() {
            CallState::Ended
        } else if record.begun && record.calls.iter().any(|other| other.id == call && other.replied) {
            CallState::Started(record.agent_task_id().to_owned())
        } else {
            CallState::New
        }
    }

    /// Resets the silence timeout of the task that a request belongs to.
    pub(crate) fn touch(&self, call: &str, now: Now) {
        if let Some(task) = self.inner.locked().find_by_call(call) {
            task.touch(now);
        }
    }

    /// Applies the reply at `position` in the reply queue, and returns the key of its task.
    ///
    /// A reply that belongs to no task is offered to `queries`.
    pub(crate) fn apply_reply(
        &self,
        reply: AgentReply,
        position: u64,
        queries: &PendingQueries,
        now: Now,
    ) -> (Option<String>, ReplyOutcome) {
        let mut inner = self.inner.locked();
        let Inner { entries, by_id, by_call, usage, lists, contexts, .. } = &mut *inner;
        let Some(entry) = by_call.get(&reply.call).and_then(|key| entries.get_mut(key)) else {
            return (None, if queries.complete(reply) { ReplyOutcome::Applied } else { ReplyOutcome::Late });
        };
        let task = &mut entry.task;
        let key = task.record().key.clone();
        if !task.advance_reply_position(position) {
            return (Some(key), ReplyOutcome::Applied);
        }
        // The agent's first reply may replace the task ID.
        let provisional_id = (!task.record().begun).then(|| task.record().id().to_owned());
        let mut outcome = task.apply_reply(reply, |id| by_id.contains_key(id), now);
        if let Some(old_id) = provisional_id.filter(|id| task.record().id() != id) {
            by_id.remove(&old_id);
            by_id.insert(task.record().id().to_owned(), key.clone());
        }
        entry.reindex(usage, lists, contexts);
        let owner = &entry.task.record().owner;
        let account = entry.task.record().account;
        if outcome == ReplyOutcome::Rejected {
            inner.keep_only_context(&key, now);
        } else if usage.shortage(Budget::Output, (owner.as_str(), account), 0).is_some() {
            let owner = owner.clone();
            if inner.enforce_output_budget(&key, (owner.as_str(), account), now) {
                outcome = ReplyOutcome::Checkpoint;
            }
        }
        (Some(key), outcome)
    }

    /// Extends the idle timeouts by the length of an outage.
    pub(crate) fn excuse(&self, unserved_ms: u64, now: Now) {
        for entry in self.inner.locked().entries.values_mut() {
            entry.task.excuse(unserved_ms, now);
        }
    }

    /// Ends tasks that have timed out and removes old ones. Returns the keys that must be stored or deleted.
    pub(crate) fn expire(&self, now: Now) -> Vec<String> {
        let inner = &mut *self.inner.locked();
        let mut changed = std::mem::take(&mut inner.evicted);
        let mut expired = Vec::new();
        for (key, entry) in &mut inner.entries {
            if entry.task.has_ended() {
                expired.extend(entry.task.is_past_retention(&self.settings, now).then(|| key.clone()));
            } else if entry.task.close_if_idle(&self.settings, now) {
                entry.reindex(&mut inner.usage, &mut inner.lists, &mut inner.contexts);
                changed.push(key.clone());
            }
        }
        // Once the table is 90% full, remove the oldest ended tasks early to leave space for new ones.
        let headroom = self.settings.tasks_max / 10;
        if inner.entries.len() > self.settings.tasks_max - headroom {
            expired.extend(inner.usage.ended().take(headroom).map(str::to_owned));
        }
        for key in expired {
            inner.remove(&key);
            changed.push(key);
        }
        changed
    }

    /// Removes the selected tasks. Returns the keys that must be deleted from the store.
    pub(crate) fn delete(&self, is_selected: &dyn Fn(&TaskRecord) -> bool) -> Vec<String> {
        let mut inner = self.inner.locked();
        let keys: Vec<_> =
            inner.records().filter(|task| is_selected(task)).map(|task| task.key.clone()).collect();
        for key in &keys {
            inner.remove(key);
        }
        keys
    }

    /// Encodes what has changed since the last call. Returns `None` if the task no longer exists.
    pub(crate) fn take_delta(&self, key: &str) -> serde_json::Result<Option<TaskDelta>> {
        self.inner.locked().modify(key, Task::take_delta).transpose()
    }

    /// Makes the next delta a full rewrite, because the previous one may not have been stored.
    pub(crate) fn invalidate(&self, key: &str) {
        self.inner.locked().modify(key, Task::invalidate);
    }

    /// Adds a stored task. Limits do not apply to it.
    pub(crate) fn restore(&self, mut record: TaskRecord, merge_state: MergeState, now: Now) {
        record.limit_age(now);
        let mut inner = self.inner.locked();
        inner.remove(&record.key);
        inner.insert(Task::new(record, merge_state, now));
    }
}

impl Inner {
    fn records(&self) -> impl Iterator<Item = &TaskRecord> {
        self.entries.values().map(|entry| entry.task.record())
    }

    fn insert(&mut self, task: Task) {
        let record = task.record();
        let key = record.key.clone();
        self.by_id.insert(record.id().to_owned(), key.clone());
        self.by_call.extend(record.calls.iter().map(|call| (call.id.clone(), key.clone())));
        self.by_message.extend(record.sent.iter().map(|sent| (message_hash(record, sent), key.clone())));
        self.accounts.add(record);
        // `reindex` skips the lists while plain content is streaming.
        let mut listing = None;
        self.lists.update(&mut listing, record);
        let mut entry = Entry { task, charge: None, listing, membership: None };
        entry.reindex(&mut self.usage, &mut self.lists, &mut self.contexts);
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &str) -> Option<Task> {
        let mut entry = self.entries.remove(key)?;
        let record = entry.task.record();
        self.accounts.remove(record);
        self.usage.release(record, &mut entry.charge);
        self.lists.remove(&mut entry.listing);
        self.contexts.remove(entry.membership);
        self.by_id.remove(record.id());
        for (call, sent) in record.calls.iter().zip(&record.sent) {
            self.unindex_request(record, call, sent);
        }
        Some(entry.task)
    }

    /// Replaces a rejected task with a hidden record that reserves its context, in which the agent may have kept
    /// the message. The record has no request, so a retry is not a duplicate.
    fn keep_only_context(&mut self, key: &str, now: Now) {
        let Some(old) = self.entries.get(key).map(|entry| entry.task.record()) else { return };
        let record = TaskRecord {
            account: old.account,
            answer: Some(json!({"messageId": old.id(), "role": "ROLE_AGENT", "parts": []})),
            ..TaskRecord::new(key.to_owned(), &old.agent, &old.owner, old.id(), old.context(), now)
        };
        self.remove(key);
        self.insert(Task::new(record, MergeState::default(), now));
    }

    fn unindex_request(&mut self, record: &TaskRecord, call: &Call, sent: &SentMessage) {
        self.by_call.remove(&call.id);
        // A newer task may have reused the message ID.
        let identity = message_hash(record, sent);
        if self.by_message.get(&identity) == Some(&record.key) {
            self.by_message.remove(&identity);
        }
    }

    fn modify<T>(&mut self, key: &str, change: impl FnOnce(&mut Task) -> T) -> Option<T> {
        let entry = self.entries.get_mut(key)?;
        let result = change(&mut entry.task);
        entry.reindex(&mut self.usage, &mut self.lists, &mut self.contexts);
        Some(result)
    }

    /// Gives `owner` the selected tasks of its name.
    fn assign(&mut self, owner: Owner<'_>, is_selected: &dyn Fn(&TaskRecord) -> bool) {
        let is_assigned = |record: &&TaskRecord| record.owner == owner.name && is_selected(record);
        let keys: Vec<_> = self.records().filter(is_assigned).map(|record| record.key.clone()).collect();
        for key in keys {
            if let Some(mut task) = self.remove(&key) {
                task.set_account(owner.account);
                self.insert(task);
            }
        }
    }

    fn find(&mut self, owner: Owner<'_>, agent: Option<&str>, id: &str) -> Result<&mut Task, Fault> {
        let is_visible = |record: &TaskRecord| {
            owner.owns(record) && agent.is_none_or(|agent| agent == record.agent) && record.answer.is_none()
        };
        let task = self.by_id.get(id).and_then(|key| self.entries.get_mut(key)).map(|entry| &mut entry.task);
        task.filter(|task| is_visible(task.record())).ok_or_else(Fault::task_not_found)
    }

    fn find_by_call(&mut self, call: &str) -> Option<&mut Task> {
        Some(&mut self.entries.get_mut(self.by_call.get(call)?)?.task)
    }

    /// Returns the task that received the same message within `window_ms`. `identity` is the key in
    /// `by_message`.
    fn find_duplicate(&mut self, identity: u64, new: &SentMessage, window_ms: u64) -> Option<TaskSnapshot> {
        let task = &mut self.entries.get_mut(self.by_message.get(&identity)?)?.task;
        let old = task.record().sent.iter().rfind(|old| old.message_id == new.message_id)?;
        if old.content != new.content || new.at_ms.saturating_sub(old.at_ms) >= window_ms {
            return None;
        }
        let events = task.events_from(old.from);
        Some(TaskSnapshot { events, ..task.snapshot(View::SUMMARY) })
    }

    fn reserve(&mut self, owner: Account<'_>, bytes: usize, now: Now) -> Result<(), Fault> {
        self.evict(Budget::Input, owner, bytes, now).map_err(
            |BudgetExceeded { setting, used, max, .. }| {
                let text = format!("No space for {bytes} bytes: tasks use {used} of {max} bytes ({setting})");
                Fault::new(FaultKind::Limit, text)
            },
        )
    }

    /// Fails the task if eviction cannot free enough memory for its output. Returns whether it did.
    fn enforce_output_budget(&mut self, key: &str, owner: Account<'_>, now: Now) -> bool {
        let Err(BudgetExceeded { setting, .. }) = self.evict(Budget::Output, owner, 0, now) else {
            return false;
        };
        let fail = |task: &mut Task| {
            let must_fail = !task.has_ended() && task.record().bytes > GUARANTEED_OUTPUT_BYTES;
            if must_fail {
                let text = format!("The agent's output exceeds the memory budget ({setting})");
                task.close(State::Failed, Some(&text), now);
            }
            must_fail
        };
        self.modify(key, fail) == Some(true)
    }

    /// Evicts the oldest ended tasks until `extra` more bytes fit the budget.
    fn evict(
        &mut self,
        budget: Budget,
        owner: Account<'_>,
        extra: usize,
        now: Now,
    ) -> Result<(), BudgetExceeded> {
        while let Some(mut shortage) = self.usage.shortage(budget, owner, extra) {
            let victim = shortage
                .victim
                .take_if(|task| now.steady_ms.abs_diff(task.ended_ms) >= millis(EVICTION_GRACE));
            let key = victim.ok_or(shortage)?.key;
            self.remove(&key);
            self.evicted.push(key.to_string());
            self.counters.evicted_tasks.increment();
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
