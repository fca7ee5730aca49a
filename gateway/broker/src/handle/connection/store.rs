//! Submits a session's commits, reads and claims in order with its other requests.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Connection, Submitter};
use crate::destination;
use crate::handle::{blob, external, route};
use crate::limits::{
    BATCH_FANOUT_BYTES_MAX, KV_PAGE_ENTRIES_MAX, SESSION_BATCH_BYTES_MAX, SESSION_BATCH_WRITES_MAX,
    SESSION_KEY_BYTES_MAX, SESSION_VALUE_BYTES_MAX,
};
use crate::shard::command::{ClaimRequest, Command, KvRead, StoreCommand, StoreStep, Takeover, Task};
use crate::types::error::BrokerError;
use crate::types::ids::RequestId;
use crate::types::kv::{KeyRange, KvEntry, ScopedKey, WriteBatch};
use crate::types::name::Name;
use crate::types::request::{Answer, Reply, Request};
use crate::types::session::{Retain, SessionRequest, SessionSpec};
use crate::types::session_store::{Eviction, NAMESPACE_PREFIX, StoreBatch, StoreRequest};

impl Connection {
    /// Submits a request for the keys or claims that the sessions of `protocol` have in this vhost. An
    /// [`Effect::Reply`](crate::Effect::Reply) with `id` reports the result, in request order. Complete the
    /// future before the next submission.
    ///
    /// If the request is a claim, the shard calls `on_takeover` when the connection loses it.
    /// It must not block, and must cause this connection to be dropped.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub fn submit_store(
        &self,
        protocol: &'static str,
        id: RequestId,
        request: StoreRequest,
        on_takeover: Box<dyn FnOnce(Eviction) + Send>,
    ) -> Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send>> {
        let submitter = self.submitter.clone();
        let is_fenced = self.must_wait_for_fence(1);
        if matches!(&request, StoreRequest::Session(SessionRequest::Consume(consume, _)) if !consume.auto_ack)
        {
            self.engine_wait.on_consumer();
        }
        let is_supported = self.require_local_shard();
        Box::pin(async move {
            is_supported?;
            // This makes the checks that precede every submission.
            submitter.clone().submit(Vec::new(), is_fenced, false).await?;
            let result = match namespace(protocol) {
                Ok(namespace) => {
                    Store { submitter: &submitter, namespace }.run(id, request, on_takeover).await
                }
                Err(error) => Err(error),
            };
            if let Some(result) = result.transpose() {
                submitter.send_step(StoreStep::Answer(id, result));
            }
            Ok(())
        })
    }

    /// Like [`submit_store`](Self::submit_store), for consecutive commits. Each is still atomic and has its own
    /// reply, but they share a pass and a sync.
    ///
    /// # Errors
    /// As for `submit_store`.
    pub fn submit_commits(
        &self,
        protocol: &'static str,
        commits: Vec<(RequestId, StoreBatch)>,
    ) -> Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send>> {
        let submitter = self.submitter.clone();
        let is_fenced = self.must_wait_for_fence(commits.len());
        let is_supported = self.require_local_shard();
        Box::pin(async move {
            is_supported?;
            submitter.clone().submit(Vec::new(), is_fenced, false).await?;
            Store { submitter: &submitter, namespace: namespace(protocol)? }.commit(commits).await;
            Ok(())
        })
    }

    /// Makes the connection's claims fail with `error` until one of them replaces another connection. This admits
    /// a takeover at a connection limit.
    pub fn require_takeover(&self, error: BrokerError) {
        self.submitter.send_step(StoreStep::RequireTakeover(error));
    }
}

impl Submitter {
    pub(super) fn send_step(&self, step: StoreStep) {
        self.executor.send(Command::Store(Box::new(StoreCommand { connection: self.id, step })));
    }
}

pub(in crate::handle) fn namespace(protocol: &str) -> Result<Name, BrokerError> {
    Name::new(&format!("{NAMESPACE_PREFIX}{protocol}"))
}

/// One connection's access to the keys and claims of its protocol.
struct Store<'a> {
    submitter: &'a Submitter,
    namespace: Name,
}

impl Store<'_> {
    /// Returns the reply, or `None` if the shard sends it.
    async fn run(
        &self,
        id: RequestId,
        request: StoreRequest,
        on_takeover: Takeover,
    ) -> Result<Option<Reply>, BrokerError> {
        Ok(Some(match request {
            StoreRequest::Commit(batch) => {
                self.commit(vec![(id, batch)]).await;
                return Ok(None);
            }
            StoreRequest::Get(key) => {
                let entry = self.read(KeyRange::Exact(self.scoped("key", &key)?)).await?.pop();
                Reply::Value(entry.map(|entry| entry.value))
            }
            StoreRequest::Scan { prefix, after, limit } => {
                if !(1..=KV_PAGE_ENTRIES_MAX).contains(&limit) {
                    let value = limit.to_string();
                    let reason = "must be between 1 and 1024";
                    return Err(BrokerError::Invalid { what: "scan limit", value, reason });
                }
                let prefix = self.scoped("prefix", &prefix)?;
                let after = after.map(Arc::from);
                Reply::Entries(self.read(KeyRange::Page { prefix, after, limit }).await?)
            }
            StoreRequest::Claim(name) => self.claim(&name, None, on_takeover).await.map(|()| Reply::Done)?,
            StoreRequest::Session(request) => {
                let Submitter { executor, principal, vhost, .. } = self.submitter;
                // A request that is refused must not close the session's holder.
                let request = destination::authorize_session(executor.shared(), principal, vhost, request)?;
                if let SessionRequest::Open(spec) = &*request {
                    self.claim(&spec.id, Some(spec.clone()), on_takeover).await?;
                }
                self.submitter.send_step(StoreStep::Session(
                    id,
                    self.namespace.clone(),
                    principal.clone(),
                    request,
                ));
                return Ok(None);
            }
        }))
    }

    async fn claim(
        &self,
        name: &str,
        session: Option<Box<SessionSpec>>,
        on_takeover: Takeover,
    ) -> Result<(), BrokerError> {
        let name = self.scoped("claim", name)?;
        let (reply, granted) = oneshot::channel();
        let opening = session.map(|spec| (self.submitter.principal.clone(), spec));
        self.submitter.send_step(StoreStep::Claim(ClaimRequest { name, on_takeover, reply }, opening));
        granted.await.map_err(|_| self.submitter.executor.shared().closed_error())?
    }

    /// Sends commits to the shard, in as few batches as possible.
    async fn commit(&self, commits: Vec<(RequestId, StoreBatch)>) {
        let shared = self.submitter.executor.shared();
        let mut tasks = Vec::with_capacity(commits.len());
        let mut bytes = 0;
        for (id, batch) in commits {
            // Earlier commits must not wait for an alarm or an engine with this one.
            let may_wait = self.submitter.blocked_reason().is_some()
                || (!shared.sinks.slots().is_empty() && !batch.requests.is_empty());
            if may_wait || bytes >= BATCH_FANOUT_BYTES_MAX {
                self.send(mem::take(&mut tasks), mem::take(&mut bytes)).await;
            }
            let task = self
                .prepare(batch)
                .await
                .unwrap_or_else(|error| Task::RefusedPublish(error.into(), Answer::Reply));
            bytes += route::admission_bytes(&task) + route::fanout_bytes(&task);
            tasks.push((id, task));
        }
        self.send(tasks, bytes).await;
    }

    async fn send(&self, tasks: Vec<(RequestId, Task)>, bytes: usize) {
        let ids: Vec<_> = tasks.iter().map(|(id, _)| *id).collect();
        if !ids.is_empty()
            && let Err(error) = self.submitter.send_batch(tasks, bytes, None).await
        {
            for id in ids {
                self.submitter.send_step(StoreStep::Answer(id, Err(error.clone())));
            }
        }
    }

    async fn prepare(&self, batch: StoreBatch) -> Result<Task, BrokerError> {
        let Submitter { executor, principal, vhost, .. } = self.submitter;
        let shared = executor.shared();
        let writes = self.write_tasks(&batch)?;
        let publishes = batch.requests.iter().any(|request| matches!(request, Request::Publish(_)));
        for (index, retain) in &batch.retained {
            if let Some(Request::Publish(publish)) = batch.requests.get(*index)
                && *retain != Retain::Unchanged
            {
                destination::check_retained(principal, vhost, publish)?;
            }
        }
        let request = Request::Atomic(batch.requests);
        // Writes and settlements proceed while publishers are blocked, because they may drain the backlog.
        if let Some(hold) = self.submitter.blocked_reason().filter(|_| publishes) {
            if !route::waits_when_blocked(&request) {
                return Err(BrokerError::Blocked { reason: hold });
            }
            self.submitter.wait_until_unblocked().await;
        }
        let mut task = route::resolve(shared, principal, vhost, request);
        if let Task::Atomic(tasks) = &mut task {
            for (index, retain) in batch.retained {
                if let Some(Task::Publish(routed)) = tasks.get_mut(index) {
                    destination::retain(routed, retain)?;
                }
            }
            tasks.extend(writes);
        }
        // Only now is it known whether an empty payload clears a retained message.
        if shared.schemas.is_used() {
            task = route::validate(shared, principal, vhost, task);
        }
        if external::has_unsent(&task) {
            // The store cannot fence a write to an engine.
            shared.pass_fence().await?;
            external::send_and_wait(shared, &mut task).await?;
        }
        blob::store(executor, vhost, &mut task).await?;
        Ok(task)
    }

    fn write_tasks(&self, batch: &StoreBatch) -> Result<Vec<Task>, BrokerError> {
        let check = |amount: usize, max: usize, what| match amount > max {
            true => Err(BrokerError::Limit { what, max: max as u64 }),
            false => Ok(()),
        };
        check(batch.writes.len(), SESSION_BATCH_WRITES_MAX, "writes per commit")?;
        check(batch.written_bytes(), SESSION_BATCH_BYTES_MAX, "bytes of keys and values per commit")?;
        let mut writes = WriteBatch::new(self.submitter.vhost.clone(), self.namespace.clone());
        for (key, value) in &batch.writes {
            check_length("key", key)?;
            match value {
                Some(value) => {
                    check(value.len(), SESSION_VALUE_BYTES_MAX, "bytes per stored value")?;
                    writes.put(key, value);
                }
                None => writes.delete(key),
            }
        }
        let shared = self.submitter.executor.shared();
        let writes = writes.into_parts().0;
        writes.into_iter().map(|write| Ok(Task::KvWrite(shared.check_write(write)?, None))).collect()
    }

    async fn read(&self, range: KeyRange) -> Result<Vec<KvEntry>, BrokerError> {
        let (reply, page) = oneshot::channel();
        self.submitter.send_step(StoreStep::Read(KvRead { range, reply }));
        page.await.map_err(|_| self.submitter.executor.shared().closed_error())?
    }

    fn scoped(&self, what: &'static str, key: &str) -> Result<ScopedKey, BrokerError> {
        check_length(what, key)?;
        Ok(ScopedKey {
            vhost: self.submitter.vhost.clone(),
            namespace: self.namespace.clone(),
            key: key.into(),
        })
    }
}

fn check_length(what: &'static str, key: &str) -> Result<(), BrokerError> {
    if key.len() > SESSION_KEY_BYTES_MAX {
        let value = key.escape_debug().take(80).collect();
        return Err(BrokerError::Invalid { what, value, reason: "is longer than 1 KiB" });
    }
    Ok(())
}
