//! Stores large bodies as blobs before their request reaches the shard, so that they do not delay others.

use framegate_frame::Frame;
use framegate_storage::StoredBody;
use tokio::sync::oneshot;

use crate::access::Principal;
use crate::runtime::Executor;
use crate::shard::command::{BlobWrite, Command, RoutedPublish, Task};
use crate::shard::ids::is_volatile;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::request::{JobChange, JobRequest, Request};
use crate::types::session::Retain;

/// Returns whether a request has a body that is large enough to be a blob.
pub(super) fn is_large(executor: &Executor, request: &Request) -> bool {
    let exceeds = |frame: &Frame| frame.as_bytes().len() >= executor.blob_bytes_min();
    match request {
        Request::Publish(publish) => exceeds(&publish.frame),
        Request::Atomic(requests) => requests.iter().any(|request| is_large(executor, request)),
        Request::Job(request) => match &**request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => jobs.iter().any(|job| exceeds(&job.frame)),
            JobRequest::Change(_, _, JobChange::Message(frame)) => exceeds(frame),
            _ => false,
        },
        _ => false,
    }
}

/// Stores the large persistent bodies of a task, and waits until they are durable.
pub(super) async fn store(executor: &Executor, vhost: &Name, task: &mut Task) -> Result<(), BrokerError> {
    for (frame, blob) in persistent_bodies(vhost, task) {
        if frame.as_bytes().len() >= executor.blob_bytes_min() {
            let (reply, response) = oneshot::channel();
            executor.send(Command::WriteBlob(BlobWrite { body: frame.as_bytes().clone(), reply }));
            *blob = response.await.map_err(|_| executor.shared().closed_error())?;
        }
    }
    Ok(())
}

/// Returns each frame that the task will persist, with the slot for its blob.
fn persistent_bodies<'t>(vhost: &Name, task: &'t mut Task) -> Vec<(&'t Frame, &'t mut Option<StoredBody>)> {
    match task {
        Task::Publish(routed) if is_persisted(routed) => vec![(&routed.publish.frame, &mut routed.blob)],
        Task::KvWrite(write, blob) => Vec::from_iter(write.value.as_ref().map(|frame| (frame, blob))),
        Task::Atomic(tasks) => tasks.iter_mut().flat_map(|task| persistent_bodies(vhost, task)).collect(),
        Task::Job(request, principal, blobs, _) => {
            let frames = job_frames(vhost, request, principal);
            blobs.resize_with(frames.len(), || None);
            frames.into_iter().zip(blobs).filter_map(|(frame, blob)| Some((frame?, blob))).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether a publish will be written to the log. Queues that an engine send bypasses do not count.
fn is_persisted(RoutedPublish { publish, targets, creation, retain, .. }: &RoutedPublish) -> bool {
    let is_bypassed = |queue| targets.external.iter().any(|target| target.outbound_queue == Some(queue));
    let has_durable_queue = creation.is_queue()
        || !targets.delayed_exchanges.is_empty()
        || targets.sessions.iter().any(|queue| !is_volatile(*queue))
        || targets.queues.iter().any(|queue| !is_volatile(*queue) && !is_bypassed(*queue));
    creation.is_topic()
        || *retain == Retain::Replace
        || !targets.topics.is_empty()
        || (publish.persistent && has_durable_queue)
}

/// Returns the frame of each job in a request, or `None` for a job that the principal may not write.
fn job_frames<'r>(vhost: &Name, request: &'r JobRequest, principal: &Principal) -> Vec<Option<&'r Frame>> {
    let may_write = |queue: &Name| principal.check(Access::Write, Kind::Queue, queue, vhost).is_ok();
    match request {
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            jobs.iter().map(|job| may_write(&job.queue).then_some(&job.frame)).collect()
        }
        // Only the shard knows the queue of an existing job, so this checks for any write permission.
        JobRequest::Change(_, _, JobChange::Message(frame)) => {
            vec![principal.may_write(vhost).then_some(frame)]
        }
        _ => Vec::new(),
    }
}
