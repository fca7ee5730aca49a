//! The node's side of publishes without a connection: collects them into batches for the owner.
//!
//! The next batch is sent once the owner has responded to the previous one. Batches therefore grow with the load,
//! and an owner that hangs gets no further publishes. A publish that cannot be sent, or that the owner ignores,
//! fails at once, and its caller can safely forward the original request instead.

use std::cell::Cell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::sleep;

use super::MESSAGE_BYTES;
use super::call::Call;
use super::encoding::encode;
use super::message::{PublishBatch, PublishResult, PublisherLogin, ToOwner};
use crate::access::Principal;
use crate::lock::LockExt as _;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;
use crate::types::request::{Answer, Reply, Request};

/// The limit on unanswered publishes, which also bounds their memory on the owner.
const UNANSWERED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory of a publish besides its frames and login.
const OVERHEAD_BYTES: usize = 1024;
/// With this many concurrent publishes, a batch waits for [`LINGER`], so that the clients that were just answered
/// can join it. The owner's cost depends mostly on the number of batches.
const BUSY_PUBLISHES_MIN: usize = 16;
const LINGER: Duration = Duration::from_millis(1);

/// How far the publish of an [`attempt_publish`] has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Attempt {
    /// Nothing has taken effect.
    NotTaken,
    /// The publish may have taken effect.
    Unanswered,
    /// The owner has confirmed or refused the publish.
    Answered,
}

tokio::task_local! {
    // The `users_version` and the progress of the running `attempt_publish`.
    static CURRENT: Cell<(u64, Attempt)>;
}

/// Runs a request that publishes with one [call](crate::Broker::call) to a mirror's broker. The owner takes the
/// publish only if it has the same `users_version`, which must be read before the request logs in.
pub async fn attempt_publish<F: Future + Unpin>(users_version: u64, request: F) -> (F::Output, Attempt) {
    let attempt = async {
        let output = request.await;
        (output, CURRENT.with(Cell::get).1)
    };
    CURRENT.scope(Cell::new((users_version, Attempt::NotTaken)), attempt).await
}

#[derive(Default)]
pub(in crate::mirror) struct PublishQueue {
    state: Mutex<State>,
    /// Signals that a batch may be due.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Whether the owner takes publishes.
    is_open: bool,
    /// Whether the owner has yet to respond to the last batch.
    is_waiting: bool,
    /// Whether at least [`BUSY_PUBLISHES_MIN`] publishes were unanswered at the last response.
    is_busy: bool,
    unsent: VecDeque<(RequestId, PublisherLogin, Call)>,
    /// The caller and the size of each publish, whether or not it has been sent.
    unanswered: HashMap<RequestId, (oneshot::Sender<PublishResult>, usize)>,
    unanswered_bytes: usize,
    last_id: u64,
}

impl PublishQueue {
    pub(in crate::mirror) fn is_open(&self) -> bool {
        self.state.locked().is_open
    }

    pub(super) fn open(&self) {
        self.state.locked().is_open = true;
    }

    /// Fails all publishes, because the channel has ended.
    pub(super) fn close(&self) {
        let mut state = std::mem::take(&mut *self.state.locked());
        while let Some((id, ..)) = state.unsent.pop_front() {
            state.answer(PublishResult::ignored(id));
        }
    }

    pub(super) async fn publish(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Request,
    ) -> Result<Reply, BrokerError> {
        let not_taken = || BrokerError::NotSupported { what: "this request through another gateway" };
        let (users_version, before) = CURRENT.try_with(Cell::get).map_err(|_| not_taken())?;
        let record = |attempt: Attempt| CURRENT.with(|current| current.set((users_version, attempt)));
        let login = PublisherLogin {
            principal: serde_json::to_string(principal).map_err(|_| not_taken())?,
            protocol: principal.protocol(),
            vhost: vhost.clone(),
            users_version,
        };
        let call = Call::of_publishes(request).ok_or_else(not_taken)?;
        let wants_position =
            matches!(&call, Call::Atomic(parts) if parts.iter().any(|part| part.answer == Answer::Part));
        let result = self.push(login, call).ok_or_else(not_taken)?;
        record(Attempt::Unanswered);
        let PublishResult { reply, .. } = result.await.map_err(|_| BrokerError::Interrupted)?;
        record(if reply.is_some() { Attempt::Answered } else { before });
        reply.ok_or_else(not_taken)?.map_err(|error| if wants_position { error } else { error.split().1 })
    }

    /// Returns `None` if the queue is closed or full.
    fn push(&self, login: PublisherLogin, call: Call) -> Option<oneshot::Receiver<PublishResult>> {
        let bytes = OVERHEAD_BYTES + login.principal.len() + call.frame_bytes();
        let (caller, result) = oneshot::channel();
        let mut state = self.state.locked();
        if !state.is_open || state.unanswered_bytes + bytes > UNANSWERED_BYTES_MAX {
            return None;
        }
        state.last_id += 1;
        let id = RequestId(state.last_id);
        state.unanswered_bytes += bytes;
        state.unanswered.insert(id, (caller, bytes));
        state.unsent.push_back((id, login, call));
        if state.is_due() {
            self.changed.notify_one();
        }
        Some(result)
    }

    pub(super) fn on_results(&self, results: Vec<PublishResult>) {
        let mut state = self.state.locked();
        state.is_waiting = false;
        state.is_busy = state.unanswered.len() >= BUSY_PUBLISHES_MIN;
        for result in results {
            state.answer(result);
        }
        self.changed.notify_one();
    }

    /// Closes the queue and returns all publishes to their callers, because the stopping owner takes none of them.
    pub(super) fn on_deferred(&self) {
        let state = std::mem::take(&mut *self.state.locked());
        for (id, (caller, _)) in state.unanswered {
            drop(caller.send(PublishResult::ignored(id)));
        }
    }

    /// Sends the batches on one channel.
    pub(super) async fn send_batches(&self, outgoing: &mpsc::Sender<Bytes>) -> Infallible {
        loop {
            while !self.state.locked().is_due() {
                self.changed.notified().await;
            }
            if self.state.locked().is_busy {
                sleep(LINGER).await;
            }
            // If the channel has ended, the owner's last results may still be queued.
            let Ok(permit) = outgoing.reserve().await else { return pending().await };
            let batch = self.state.locked().take_batch();
            permit.send(encode(ConnectionId(0), &ToOwner::Publishes(batch)));
        }
    }
}

impl State {
    fn is_due(&self) -> bool {
        !self.is_waiting && !self.unsent.is_empty()
    }

    fn take_batch(&mut self) -> PublishBatch {
        let mut batch = HashMap::<PublisherLogin, Vec<_>>::default();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some((id, login, call)) = self.unsent.pop_front()
        {
            bytes += call.frame_bytes();
            batch.entry(login).or_default().push((id, call));
        }
        self.is_waiting = true;
        batch.into_iter().collect()
    }

    fn answer(&mut self, result: PublishResult) {
        if let Some((caller, bytes)) = self.unanswered.remove(&result.id) {
            self.unanswered_bytes -= bytes;
            drop(caller.send(result));
        }
    }
}
