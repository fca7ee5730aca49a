//! Orders a session's commits, reads, claims and waits with its other requests.

use std::collections::VecDeque;
use std::mem;

use framegate_broker::{
    BrokerError, Eviction, Reply, Request, RequestId, SessionRequest, StoreBatch, StoreRequest,
};
use futures_util::future::BoxFuture;

use super::port::BrokerConnection;
use crate::connections::{Disconnect, DisconnectCause, Registration};

/// The number of consecutive commits that are submitted together.
const COMMITS_PER_STEP: usize = 1024;

pub(super) enum Step {
    Requests(Vec<(RequestId, Request)>),
    Commits(Vec<(RequestId, StoreBatch)>),
    Store(RequestId, StoreRequest),
    Wait(BoxFuture<'static, Result<(), BrokerError>>),
}

impl Step {
    fn is_read(&self) -> bool {
        matches!(self, Self::Store(_, StoreRequest::Get(_) | StoreRequest::Scan { .. }))
    }

    fn len(&self) -> usize {
        match self {
            Self::Requests(requests) => requests.len(),
            Self::Commits(commits) => commits.len(),
            Self::Store(..) | Self::Wait(_) => 1,
        }
    }
}

#[derive(Default)]
struct Steps {
    queued: VecDeque<Step>,
    /// The number of requests in `queued`.
    len: usize,
    /// The read whose reply the session has not received. The next read waits for it, so that a peer that
    /// does not read makes the server hold at most one page.
    unanswered_read: Option<RequestId>,
    has_session: bool,
}

/// The store requests that wait for submission, and the requests before them. It allocates on first use.
#[derive(Default)]
pub(super) struct StoreQueue(Option<Box<Steps>>);

impl StoreQueue {
    /// Queues a store request after the requests in `earlier`, which it takes.
    pub(super) fn push(
        &mut self,
        earlier: &mut Vec<(RequestId, Request)>,
        id: RequestId,
        request: StoreRequest,
    ) {
        let steps = self.reserve_after(earlier);
        steps.has_session |= matches!(request, StoreRequest::Session(SessionRequest::Open(_)));
        match (request, steps.queued.back_mut()) {
            (StoreRequest::Commit(batch), Some(Step::Commits(commits)))
                if commits.len() < COMMITS_PER_STEP =>
            {
                commits.push((id, batch));
            }
            (StoreRequest::Commit(batch), _) => steps.queued.push_back(Step::Commits(vec![(id, batch)])),
            (request, _) => steps.queued.push_back(Step::Store(id, request)),
        }
    }

    /// Like `push`, for a future that holds back all later requests.
    pub(super) fn push_wait(
        &mut self,
        earlier: &mut Vec<(RequestId, Request)>,
        wait: BoxFuture<'static, Result<(), BrokerError>>,
    ) {
        self.reserve_after(earlier).queued.push_back(Step::Wait(wait));
    }

    /// Queues `earlier`, and counts the entry that follows it.
    fn reserve_after(&mut self, earlier: &mut Vec<(RequestId, Request)>) -> &mut Steps {
        let steps = self.0.get_or_insert_default();
        steps.len += earlier.len() + 1;
        if !earlier.is_empty() {
            steps.queued.push_back(Step::Requests(mem::take(earlier)));
        }
        steps
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |steps| steps.len)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the current broker connection has been asked to open a stored session.
    pub(super) fn has_session(&self) -> bool {
        self.0.as_ref().is_some_and(|steps| steps.has_session)
    }

    /// Returns the next submission.
    pub(super) fn front(&self) -> Option<&Step> {
        self.0.as_ref()?.queued.front()
    }

    /// `change` must keep the number of requests.
    pub(super) fn for_each_step(&mut self, change: fn(&mut Step)) {
        if let Some(steps) = &mut self.0 {
            steps.queued.iter_mut().for_each(change);
        }
    }

    /// Returns whether nothing can be submitted until the session has received a read's reply.
    pub(super) fn awaits_reply(&self) -> bool {
        self.0.as_ref().is_some_and(|steps| {
            steps.unanswered_read.is_some() && steps.queued.front().is_some_and(Step::is_read)
        })
    }

    /// Starts the next submission, unless there is none or it must wait.
    pub(super) fn submit_next(
        &mut self,
        connection: &impl BrokerConnection,
        registration: &Registration,
    ) -> Option<BoxFuture<'static, Result<(), BrokerError>>> {
        if self.awaits_reply() {
            return None;
        }
        let steps = self.0.as_mut()?;
        let step = steps.queued.pop_front()?;
        steps.len -= step.len();
        if steps.queued.is_empty() {
            steps.queued = VecDeque::new();
        }
        let is_read = step.is_read();
        Some(match step {
            Step::Requests(requests) => connection.submit(requests),
            Step::Commits(commits) => connection.submit_commits(registration.protocol(), commits),
            Step::Wait(wait) => wait,
            Step::Store(id, request) => {
                if is_read {
                    steps.unanswered_read = Some(id);
                }
                let holder = registration.handle();
                let close = move |eviction: Eviction| {
                    let (cause, reason) = match eviction {
                        Eviction::Deleted => (DisconnectCause::Operator, "the session was deleted"),
                        _ => (DisconnectCause::TakenOver, "another connection took over the session"),
                    };
                    holder.close(Disconnect::new(cause, reason));
                };
                connection.submit_store(registration.protocol(), id, request, Box::new(close))
            }
        })
    }

    pub(super) fn on_reply(&mut self, id: RequestId, result: &Result<Reply, BrokerError>) {
        // A session may use one id for several requests.
        if let Some(steps) = &mut self.0
            && matches!(result, Ok(Reply::Value(_) | Reply::Entries(_)) | Err(_))
        {
            steps.unanswered_read.take_if(|read| *read == id);
        }
    }

    /// Drops the queued reads of a session that receives no more replies.
    pub(super) fn cancel_reads(&mut self) {
        if let Some(steps) = &mut self.0 {
            steps.queued.retain(|step| !step.is_read());
            steps.len = steps.queued.iter().map(Step::len).sum();
        }
    }
}
