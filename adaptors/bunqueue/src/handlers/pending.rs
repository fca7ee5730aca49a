//! Tracks the commands that await a broker reply, and limits their number and the size of their replies.

use std::collections::HashMap;
use std::time::Instant;

use framegate_adaptor_api::Outbound;
use framegate_broker::{ConsumerId, JobId, JobRequest, Request, RequestId};

use super::dashboard::Page;
use super::retry::RangeRetry;
use crate::commands::Op;
use crate::events::CommandEvent;
use crate::limits::{
    COMMANDS_IN_PROGRESS_MAX, JOB_REPLY_BYTES, PAYLOAD_BYTES_MAX, REPLY_BUDGET_BYTES, WAITS_IN_PROGRESS_MAX,
};
use crate::reply::{EventFilter, ReqId};

/// A command that awaits a broker reply.
pub(super) struct Pending {
    pub(super) op: Op,
    pub(super) context: ReplyContext,
    /// The dashboard event to publish on success.
    pub(super) event: Option<Box<CommandEvent>>,
}

impl Pending {
    fn reserved_bytes(&self) -> usize {
        reply_reservation(match self.context {
            ReplyContext::Retry(_) => Op::Dlq,
            ReplyContext::LateOutcome => Op::GetState,
            _ => self.op,
        })
    }
}

/// The parts of a command that are needed to write its reply.
pub(super) enum ReplyContext {
    None,
    Id(Box<str>),
    Queue(Box<str>),
    /// The job ids of a batch, in request order.
    Ids(Vec<JobId>),
    /// The pull has an owner, so the reply includes lock tokens.
    Locked,
    /// The first and last index to return.
    Range(usize, usize),
    /// The first and last log line to return. A negative index counts from the end.
    Lines(i64, Option<i64>),
    /// The filter of a new subscription.
    Events(EventFilter),
    /// Ready jobs are reported as paused.
    Paused,
    /// The new data of an Update.
    Data(Box<[u8]>),
    Page(Box<Page>),
    Retry(Box<RangeRetry>),
    /// The job of an ignored ACK or FAIL is being looked up.
    LateOutcome,
}

/// A tracked command, with its client request id and start time.
pub(super) struct Entry {
    pub(super) req_id: ReqId,
    pub(super) pending: Pending,
    pub(super) started: Instant,
    is_long_poll: bool,
    /// The consumer of a pull.
    consumer: Option<ConsumerId>,
}

/// One connection's commands. Long polls have a separate limit, so that they cannot block other commands.
#[derive(Default)]
pub(super) struct InProgress {
    entries: HashMap<RequestId, Entry>,
    long_polls: usize,
    /// The sum of the estimated reply sizes of `entries`.
    reserved_bytes: usize,
    /// The estimated reply size of the WaitJob commands since the last barrier. See `pace_waits`.
    wait_bytes: usize,
    /// The request whose reply must arrive before another command may start.
    barrier: Option<RequestId>,
    /// The sum of the job counts in the replies to untracked requests. RetryDlq sends one request per job and
    /// tracks only the last, whose handler takes this sum.
    batch_count: u64,
    last_request: u64,
    last_consumer: u32,
}

impl InProgress {
    pub(super) fn has_capacity(&self) -> bool {
        self.entries.len() - self.long_polls < COMMANDS_IN_PROGRESS_MAX
            && self.long_polls < WAITS_IN_PROGRESS_MAX
            && self.reserved_bytes < REPLY_BUDGET_BYTES
            && self.barrier.is_none()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn unanswered_pulls(&self) -> Vec<ConsumerId> {
        self.entries.values().filter_map(|entry| entry.consumer).collect()
    }

    /// Allocates the consumer id for a pull.
    pub(super) fn next_consumer(&mut self) -> ConsumerId {
        self.last_consumer = self.last_consumer.wrapping_add(1);
        ConsumerId(self.last_consumer)
    }

    /// Sends `request` to the broker and tracks the command until `remove` is called for the reply.
    pub(super) fn submit(
        &mut self,
        req_id: &ReqId,
        pending: Pending,
        request: JobRequest,
        out: &mut Outbound,
    ) {
        let is_wait_job = pending.op == Op::WaitJob;
        let is_long_poll = is_wait_job || matches!(&request, JobRequest::Pull(pull) if pull.wait_ms > 0);
        self.long_polls += usize::from(is_long_poll);
        self.reserved_bytes += pending.reserved_bytes();
        let consumer = if let JobRequest::Pull(pull) = &request { Some(pull.consumer) } else { None };
        let id = self.send(request, out);
        let entry =
            Entry { req_id: req_id.clone(), pending, started: Instant::now(), is_long_poll, consumer };
        self.entries.insert(id, entry);
        if is_wait_job {
            self.pace_waits(out);
        }
    }

    /// Limits the memory of WaitJob replies. If the job has already completed, the broker copies its result
    /// immediately, but WaitJob is a long poll and so reserves no reply bytes. Once the waits could fill the
    /// reply budget, this sends a cheap query as a barrier, and reading pauses until it is answered.
    fn pace_waits(&mut self, out: &mut Outbound) {
        self.wait_bytes += JOB_REPLY_BYTES;
        if self.wait_bytes >= REPLY_BUDGET_BYTES {
            self.wait_bytes = 0;
            self.barrier = Some(self.send(JobRequest::Peek(JobId::default()), out));
        }
    }

    pub(super) fn add_batch_count(&mut self, count: u64) {
        self.batch_count += count;
    }

    pub(super) fn take_batch_count(&mut self) -> u64 {
        std::mem::take(&mut self.batch_count)
    }

    /// Sends a request without tracking it.
    pub(super) fn send(&mut self, request: JobRequest, out: &mut Outbound) -> RequestId {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        out.request(id, Request::Job(Box::new(request)));
        id
    }

    /// Removes the command that the reply `id` belongs to, if any.
    pub(super) fn remove(&mut self, id: RequestId) -> Option<Entry> {
        self.barrier.take_if(|barrier| *barrier == id);
        let entry = self.entries.remove(&id)?;
        self.long_polls -= usize::from(entry.is_long_poll);
        self.reserved_bytes -= entry.pending.reserved_bytes();
        Some(entry)
    }
}

/// Returns whether a command loads data of unknown size, and can safely be repeated.
pub(crate) fn is_large_query(op: Op) -> bool {
    op == Op::WaitJob || (op != Op::Update && reply_reservation(op) > 0)
}

/// Returns the bytes to reserve for the reply to `op`. This is a pessimistic estimate, because the size is
/// unknown until the broker has loaded the data. Pulls reserve nothing, because the broker's flow-control
/// window covers them.
fn reply_reservation(op: Op) -> usize {
    match op {
        Op::GetJobs
        | Op::Dlq
        | Op::DashboardQueue
        | Op::DashboardOverview
        | Op::ListWorkers
        | Op::CronList
        | Op::GetChildrenValues
        | Op::GetFailedChildrenValues
        | Op::GetIgnoredChildrenFailures => PAYLOAD_BYTES_MAX,
        // The broker answers GetState and GetProgress with the whole job record, including its result.
        Op::GetJob
        | Op::GetJobByCustomId
        | Op::GetResult
        | Op::GetLogs
        | Op::GetState
        | Op::GetProgress
        | Op::Update => JOB_REPLY_BYTES,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::{JobPull, JobSelector, Name};

    use super::*;

    /// Submits `op` until a limit is reached, and returns how many commands were accepted.
    fn fill(commands: &mut InProgress, op: Op) -> usize {
        let before = commands.entries.len();
        while commands.has_capacity() {
            let pending = Pending { op, context: ReplyContext::None, event: None };
            commands.submit(&ReqId::default(), pending, JobRequest::Queues, &mut Outbound::joined());
        }
        commands.entries.len() - before
    }

    fn add_waits(commands: &mut InProgress, count: usize) {
        while commands.long_polls < count {
            assert_eq!(fill(commands, Op::WaitJob), 8);
            assert!(commands.remove(commands.barrier.unwrap()).is_none());
        }
    }

    #[test]
    fn large_replies_share_a_byte_budget() {
        for (op, limit) in [(Op::GetJob, 8), (Op::GetResult, 8), (Op::GetJobs, 2), (Op::Push, 50)] {
            let mut commands = InProgress::default();
            assert_eq!(fill(&mut commands, op), limit, "{op:?}");
            assert!(commands.remove(RequestId(1)).is_some());
            assert!(commands.remove(RequestId(1)).is_none());
            assert_eq!(fill(&mut commands, op), 1, "{op:?}");
        }
    }

    #[test]
    fn long_polls_do_not_use_command_slots() {
        let mut commands = InProgress::default();
        add_waits(&mut commands, 200);
        assert_eq!(fill(&mut commands, Op::Push), COMMANDS_IN_PROGRESS_MAX);
        assert!(commands.remove(RequestId(1)).is_some());
        assert!(!commands.has_capacity());
    }

    #[test]
    fn pull_is_unanswered_until_its_reply() {
        let mut commands = InProgress::default();
        for _ in 0..2 {
            let pull = JobPull {
                consumer: commands.next_consumer(),
                queue: Name::from_static("q"),
                max: 1,
                wait_ms: 0,
                lock_ms: None,
                detach: false,
                selector: JobSelector::default(),
            };
            let pending = Pending { op: Op::Pull, context: ReplyContext::None, event: None };
            commands.submit(&ReqId::default(), pending, JobRequest::Pull(pull), &mut Outbound::joined());
        }
        fill(&mut commands, Op::Push);
        assert!(commands.remove(RequestId(1)).is_some());
        assert_eq!(commands.unanswered_pulls(), [ConsumerId(2)]);
    }

    #[test]
    fn long_polls_are_limited() {
        let mut commands = InProgress::default();
        add_waits(&mut commands, WAITS_IN_PROGRESS_MAX);
        assert!(!commands.has_capacity());
    }
}
