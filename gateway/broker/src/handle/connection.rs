//! One client's connection: the way in, and the way out.

use std::future::Future;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{Alive, Shared, permissions, route};
use crate::shard::command::{Batch, Command, Window};
use crate::types::error::BrokerError;
use crate::types::event::Happening;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::kv::WriteBatch;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{Effect, Request};

/// One client's connection. Dropping it sends the disconnect on a path that is never full: its consumers end, what it
/// holds returns to the queues, its exclusive queues are deleted.
pub struct Connection {
    id: ConnectionId,
    vhost: Name,
    principal: Principal,
    /// The same principal, shared with the outbox.
    outbox_principal: Arc<ArcSwap<Principal>>,
    shared: Arc<Shared>,
    window: Arc<Window>,
    untaken: Arc<Semaphore>,
    /// The broker lives as long as somebody is connected.
    _alive: Option<Arc<Alive>>,
}

impl Connection {
    pub(super) fn new(
        id: ConnectionId,
        vhost: Name,
        principal: Principal,
        shared: Arc<Shared>,
        window: Arc<Window>,
        untaken: Arc<Semaphore>,
    ) -> Self {
        let outbox_principal = Arc::new(ArcSwap::from_pointee(principal.clone()));
        Self { id, vhost, principal, outbox_principal, shared, window, untaken, _alive: None }
    }

    pub(super) fn keep_alive(&mut self, alive: Arc<Alive>) {
        self._alive = Some(alive);
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> ConnectionId {
        self.id
    }

    /// The vhost it is in.
    #[must_use]
    pub fn vhost(&self) -> &Name {
        &self.vhost
    }

    /// The user it acts for.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Replaces the principal (renewed credentials).
    pub fn set_principal(&mut self, principal: Principal) {
        self.outbox_principal.store(Arc::new(principal.clone()));
        self.principal = principal;
    }

    /// Hands over requests, in order. Checks permissions and routes publishes on the calling task. The future resolves
    /// when the fold has room for the next batch: at most 4 batches untaken, publishes within the admission
    /// budget and not while publishers are held, nothing behind a definition before its snapshot is out, nor behind a large body
    /// before that is stored. It must be polled
    /// to the end before the next `submit`; meanwhile the session goes on writing. Dropping it drops the requests not yet handed over.
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` when the fold has ended. Refusals of single requests are effects.
    pub fn submit(
        &self,
        requests: Vec<(RequestId, Request)>,
    ) -> impl Future<Output = Result<(), BrokerError>> + Send + 'static {
        let (id, vhost, principal) = (self.id, self.vhost.clone(), self.principal.clone());
        let (shared, untaken) = (Arc::clone(&self.shared), Arc::clone(&self.untaken));
        async move {
            if shared.has_failed() {
                return Err(BrokerError::StorageFailed);
            }
            let mut requests = requests.into_iter();
            while requests.len() > 0 {
                // up to and including the first definition: what follows is routed by the topology after it
                let mut tasks = Vec::with_capacity(requests.len());
                let mut defines = false;
                let mut bytes = 0;
                while let Some((_, next)) = requests.as_slice().first() {
                    // what stands before a publish that is held, or before a large one, does not wait for it
                    let held = route::waits(next) && shared.gate.closed_for().is_some();
                    let is_large = shared.is_large(next);
                    if (held || is_large) && !tasks.is_empty() {
                        break;
                    }
                    if held {
                        shared.send(Command::Waits(id));
                        shared.gate.pass().await;
                    }
                    let Some((request, what)) = requests.next() else { break };
                    defines = matches!(what, Request::Define(_) | Request::Mailbox { .. });
                    let mut task = route::route(&shared, &principal, &vhost, what);
                    if is_large {
                        if let Some(hold) = shared.gate.closed_for() {
                            route::refuse_held(&mut task, hold);
                        }
                        shared.store_apart(&vhost, &mut task).await?;
                    }
                    bytes += route::bytes(&task);
                    tasks.push((request, task));
                    if defines {
                        break;
                    }
                }
                if bytes > 0
                    && let Some(hold) = shared.gate.closed_for()
                {
                    tasks.iter_mut().for_each(|(_, task)| route::refuse_held(task, hold));
                    bytes = tasks.iter().map(|(_, task)| route::bytes(task)).sum();
                    if bytes > 0 {
                        // it was closed meanwhile
                        shared.send(Command::Waits(id));
                        shared.gate.pass().await;
                    }
                }
                let permit = shared.admit(bytes).await?;
                let slot = Arc::clone(&untaken).acquire_owned().await.map_err(|_| shared.why_ended())?;
                let (applied, known) = oneshot::channel();
                let wait = defines && requests.len() > 0;
                let batch =
                    Batch { connection: id, tasks, permit, untaken: slot, applied: wait.then_some(applied) };
                let requests = batch.tasks.len();
                if !shared.hand_over(Command::Batch(batch), requests, bytes) {
                    return Err(shared.why_ended());
                }
                if wait {
                    known.await.map_err(|_| shared.why_ended())?;
                }
            }
            Ok(())
        }
    }

    /// Submits a write batch, which may settle this connection's deliveries. Once the batch is durable or
    /// refused, an [`Effect::Reply`] with `id` reports the result, as for [`Request::Atomic`].
    ///
    /// # Errors
    /// `Stopping` or `StorageFailed` if the broker has stopped.
    pub async fn commit(&self, id: RequestId, batch: WriteBatch) -> Result<(), BrokerError> {
        let shared = &self.shared;
        let task = route::route_batch(shared, &self.principal, &self.vhost, batch).await?;
        let bytes = route::bytes(&task);
        let permit = shared.admit(bytes).await?;
        let untaken = Arc::clone(&self.untaken).acquire_owned().await.map_err(|_| shared.why_ended())?;
        let batch = Batch { connection: self.id, tasks: vec![(id, task)], permit, untaken, applied: None };
        if shared.hand_over(Command::Batch(batch), 1, bytes) { Ok(()) } else { Err(shared.why_ended()) }
    }

    /// Tells of something that happened on the connection, for broker events. Never waits; what was submitted before comes
    /// before it.
    pub fn report(&self, what: Happening) {
        self.shared.send(Command::Happened(self.id, what));
    }

    /// Gives window bytes back after deliveries were written to the peer.
    pub fn written(&self, bytes: usize) {
        if self.window.give_back(bytes) {
            self.shared.send(Command::Resume(self.id));
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.close_connection();
        self.shared.send(Command::Disconnect(self.id));
    }
}

/// The way out of a connection.
pub struct Outbox {
    effects: mpsc::UnboundedReceiver<Vec<Effect>>,
    principal: Arc<ArcSwap<Principal>>,
    vhost: Name,
}

impl Outbox {
    pub(super) fn new(effects: mpsc::UnboundedReceiver<Vec<Effect>>, connection: &Connection) -> Self {
        Self { effects, principal: Arc::clone(&connection.outbox_principal), vhost: connection.vhost.clone() }
    }

    /// Filters lists on the receiving task, which keeps pattern matching off the state machine's thread.
    fn filter_lists(&self, mut effects: Vec<Effect>) -> Vec<Effect> {
        let principal = self.principal.load();
        for effect in &mut effects {
            if let Effect::Reply(_, Ok(reply)) = effect {
                permissions::filter_list(&principal, &self.vhost, reply);
            }
        }
        effects
    }

    /// The effects of one pass, in order; None when the broker has stopped. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Vec<Effect>> {
        self.effects.recv().await.map(|effects| self.filter_lists(effects))
    }

    /// Effects that are there now.
    pub fn try_recv(&mut self) -> Option<Vec<Effect>> {
        self.effects.try_recv().ok().map(|effects| self.filter_lists(effects))
    }
}
