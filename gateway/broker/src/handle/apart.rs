//! Large bodies on their way in: they are durable before the fold hears of them, so that nobody waits for them behind it.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use framegate_frame::Frame;
use framegate_storage::StoredBody;
use tokio::sync::oneshot;

use super::Shared;
use crate::shard::bodies::Put;
use crate::shard::command::{Command, Routed, Task};
use crate::state::VOLATILE_BIT;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobChange, JobRequest, Request};

/// A body, and where it is noted that it is stored.
type Large<'t> = (Bytes, &'t mut Option<StoredBody>);

impl Shared {
    /// The request brings a body that may be stored apart.
    pub(super) fn is_large(&self, request: &Request) -> bool {
        let least = self.body_bytes_min.load(Ordering::Acquire);
        let is_large = |frame: &Frame| frame.as_bytes().len() >= least;
        match request {
            Request::Publish(publish) => is_large(&publish.frame),
            Request::Atomic(requests) => requests.iter().any(|request| self.is_large(request)),
            Request::Job(request) => match &**request {
                JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                    jobs.iter().any(|job| is_large(&job.frame))
                }
                JobRequest::Change(_, _, JobChange::Message(frame)) => is_large(frame),
                _ => false,
            },
            _ => false,
        }
    }

    /// Stores the large bodies of a task that the log will know, and waits for it.
    ///
    /// # Errors
    /// The fold has ended.
    pub(super) async fn store_apart(&self, vhost: &Name, task: &mut Task) -> Result<(), BrokerError> {
        let least = self.body_bytes_min.load(Ordering::Acquire);
        for (body, place) in bodies(vhost, task).into_iter().filter(|(body, _)| body.len() >= least) {
            let (reply, stored) = oneshot::channel();
            if !self.send(Command::Put(Put { body, reply })) {
                return Err(self.why_ended());
            }
            *place = stored.await.map_err(|_| self.why_ended())?;
        }
        Ok(())
    }
}

/// The bodies of a task that the log will know.
fn bodies<'t>(vhost: &Name, task: &'t mut Task) -> Vec<Large<'t>> {
    match task {
        Task::Publish(routed) if is_logged(routed) => {
            vec![(routed.0.frame.as_bytes().clone(), &mut routed.2)]
        }
        Task::KvWrite(write, blob) => {
            Vec::from_iter(write.value.as_ref().map(|frame| (frame.as_bytes().clone(), blob)))
        }
        Task::Atomic(tasks) => tasks.iter_mut().flat_map(|task| bodies(vhost, task)).collect(),
        Task::Job(request, principal, stored) => {
            let frames = frames(vhost, request, principal);
            stored.resize_with(frames.len(), || None);
            let places = frames.into_iter().zip(stored);
            places.filter_map(|(frame, place)| Some((frame?.as_bytes().clone(), place))).collect()
        }
        _ => Vec::new(),
    }
}

/// Something that it goes to is in the log.
fn is_logged((publish, targets, _): &Routed) -> bool {
    let durable = || targets.queues.iter().any(|queue| queue.0 & VOLATILE_BIT == 0);
    let queued = publish.create_queue || !targets.parked.is_empty() || durable();
    publish.create_topic || !targets.topics.is_empty() || (publish.persistent && queued)
}

/// The messages of a request's jobs, in order; None for one that will be refused. The queue of a job that is there is not known
/// here: whoever may write nothing changes none.
fn frames<'r>(vhost: &Name, request: &'r JobRequest, principal: &Principal) -> Vec<Option<&'r Frame>> {
    let may = |queue: &Name| principal.check(Access::Write, Kind::Queue, queue, vhost).is_ok();
    match request {
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            jobs.iter().map(|job| Some(&job.frame).filter(|_| may(&job.queue))).collect()
        }
        JobRequest::Change(_, _, JobChange::Message(frame)) => {
            vec![Some(frame).filter(|_| principal.may_write(vhost))]
        }
        _ => Vec::new(),
    }
}
