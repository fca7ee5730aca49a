//! Counts the passes, blocks and wake-ups of publishes by call. No shard thread runs, so a call that is
//! answered has not needed it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use framegate_storage::{Lsn, Report, StoreError};
use tokio::sync::oneshot;

use super::rig::{Rig, frame, message, name, queue};
use crate::access::Principal;
use crate::clock::Clock;
use crate::feed::{From, Subscribe, Subscription};
use crate::handle::route_request;
use crate::limits::{INLINE_PASS_BYTES_MAX, PASS_REQUESTS_MAX};
use crate::runtime::Executor;
use crate::runtime::executor::{PassOutcome, ShardDriver};
use crate::shard::command::{Command, CommandSender};
use crate::types::error::BrokerError;
use crate::types::request::{Publish, Reply, Request};

#[derive(Default)]
struct WakeCount(AtomicUsize);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl WakeCount {
    fn take(&self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// The batching task, polled by hand.
struct BatchTask {
    future: Pin<Box<dyn Future<Output = ()>>>,
    wakes: Arc<WakeCount>,
}

impl BatchTask {
    fn start(fixture: &Fixture) -> Self {
        let future = Box::pin(Arc::clone(&fixture.executor).run_batches());
        let mut task = Self { future, wakes: Arc::default() };
        task.poll();
        task
    }

    fn poll(&mut self) {
        let waker = Waker::from(Arc::clone(&self.wakes));
        assert!(self.future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }

    #[track_caller]
    fn run_after_one_wake(&mut self) {
        assert_eq!(self.wakes.take(), 1);
        self.poll();
    }
}

struct Call<'a> {
    response: oneshot::Receiver<Result<Reply, BrokerError>>,
    ticket: Option<Box<dyn Send + 'a>>,
}

impl Call<'_> {
    /// Returns the result, if there is one, and then stops counting as a caller.
    fn result(&mut self) -> Option<Result<Reply, BrokerError>> {
        let result = self.response.try_recv().ok()?;
        self.ticket = None;
        Some(result)
    }

    fn offset(&mut self) -> Option<u64> {
        match self.result()? {
            Ok(Reply::Published(published)) => published.offset.map(|offset| offset.0),
            other => panic!("unexpected result: {other:?}"),
        }
    }
}

/// A shard with the topic `t` and the queue `q`.
struct Fixture {
    executor: Arc<Executor>,
    /// The last LSN minus the number of records that this run has written.
    first_lsn: u64,
}

impl Fixture {
    fn new() -> (Self, Subscription) {
        let mut rig = Rig::new();
        let mut peer = rig.connect();
        rig.call(&mut peer, queue("q", Default::default())).expect("declare failed");
        let subscription =
            rig.subscribe(Subscribe::new([name("t")], From::Latest)).expect("subscribe failed");
        rig.run_until_idle();
        let first_lsn = rig.shard.log().last_lsn().0 - rig.shared().metrics.records.load(Ordering::Relaxed);
        let (commands, receiver) = CommandSender::channel();
        let executor = Arc::new(Executor::new(Arc::clone(rig.shared()), commands, usize::MAX));
        executor.install(
            ShardDriver::new(rig.shard, Clock::start(0, u64::MAX).0, receiver),
            std::thread::current(),
        );
        let fixture = Self { executor, first_lsn };
        fixture.run_shard_thread();
        fixture.sync();
        (fixture, subscription)
    }

    fn call(&self, request: Request) -> Call<'_> {
        let vhost = name("/");
        let principal = Principal::unrestricted(name("test"));
        let task = Box::new(route_request(self.executor.shared(), &principal, &vhost, request));
        let (reply, response) = oneshot::channel();
        let call = Command::Call { vhost, task, caller: None, permit: None, reply };
        let ticket = self.executor.submit_call(call, 0).expect("the shard has stopped");
        Call { response, ticket: Some(Box::new(ticket)) }
    }

    fn publish(&self) -> Call<'_> {
        self.call(event("t", "x"))
    }

    /// Reports everything that was written as durable.
    fn sync(&self) {
        let records = self.executor.shared().metrics.records.load(Ordering::Relaxed);
        self.executor.report(Report::Durable { upto: Lsn(self.first_lsn + records) });
    }

    fn run_shard_thread(&self) {
        while matches!(self.executor.run_pass(), Some((PassOutcome::Again { .. }, _))) {}
    }

    /// Returns the passes and blocks since the last call.
    fn take_counts(&self) -> (u64, u64) {
        let metrics = &self.executor.shared().metrics;
        (metrics.passes.swap(0, Ordering::Relaxed), metrics.blocks.swap(0, Ordering::Relaxed))
    }
}

fn event(topic: &str, body: &str) -> Request {
    Request::Publish(Publish::to_topic(name(topic), frame(body)))
}

#[test]
fn calls_during_a_sync_share_a_pass_a_block_and_a_wake_up() {
    let (fixture, _subscription) = Fixture::new();
    let mut task = BatchTask::start(&fixture);
    fixture.take_counts();
    let mut first = fixture.publish();
    assert_eq!(fixture.take_counts(), (1, 1), "a lone call does not wait");
    let mut calls: Vec<_> = (0..63).map(|_| fixture.publish()).collect();
    assert_eq!((fixture.take_counts(), task.wakes.take()), ((0, 0), 0));

    fixture.sync();
    assert_eq!(first.offset(), None, "the store's thread wakes no caller");
    task.run_after_one_wake();
    assert_eq!(fixture.take_counts(), (1, 1));
    let first = first.offset().expect("a confirm");
    assert!(calls.iter_mut().all(|call| call.offset().is_none()), "confirmed before the sync");

    fixture.sync();
    task.run_after_one_wake();
    assert_eq!(fixture.take_counts(), (1, 0));
    assert!(calls.iter_mut().map(Call::offset).eq((first + 1..first + 64).map(Some)));

    // The callers return while the store is idle.
    let _calls: Vec<_> = (0..64).map(|_| fixture.publish()).collect();
    task.run_after_one_wake();
    assert_eq!(fixture.take_counts(), (1, 1));
}

#[test]
fn calls_run_inline_again_after_the_load_ends() {
    let (fixture, _subscription) = Fixture::new();
    let mut task = BatchTask::start(&fixture);
    for (concurrent, blocks_at_once) in [(3, 1), (1, 0), (1, 1)] {
        fixture.take_counts();
        let mut calls: Vec<_> = (0..concurrent).map(|_| fixture.publish()).collect();
        assert_eq!(fixture.take_counts().1, blocks_at_once);
        for _ in 0..2 {
            task.poll();
            fixture.sync();
        }
        task.poll();
        assert!(calls.iter_mut().all(|call| call.offset().is_some()));
    }
}

#[test]
fn lone_event_wakes_one_task_at_a_time() {
    for drops_task in [false, true] {
        let (fixture, mut subscription) = Fixture::new();
        let mut task = BatchTask::start(&fixture);
        let subscriber = Arc::new(WakeCount::default());
        let waker = Waker::from(Arc::clone(&subscriber));
        assert!(subscription.poll_next(&mut Context::from_waker(&waker), &mut Vec::new(), 1).is_pending());

        let mut call = fixture.publish();
        fixture.sync();
        task.run_after_one_wake();
        assert!(call.offset().is_some());
        assert_eq!(subscriber.take(), 0);
        if drops_task {
            drop(task);
        } else {
            task.run_after_one_wake();
        }
        assert_eq!(subscriber.take(), 1);
    }
}

#[test]
fn each_call_of_a_batch_has_its_own_result() {
    let (fixture, _subscription) = Fixture::new();
    let mut task = BatchTask::start(&fixture);
    let mut first = fixture.publish();
    let cancelled = fixture.publish();
    let keyed = |content| {
        let dedup = Some(crate::Dedup { key: [1; 16], content });
        Request::Publish(Publish { dedup, ..Publish::to_topic(name("t"), frame("x")) })
    };
    let mut original = fixture.call(keyed(1));
    let mut conflicting = fixture.call(Request::Atomic(vec![event("t", "x"), keyed(2)]));
    let mut last = fixture.publish();
    drop(cancelled);
    for _ in 0..2 {
        fixture.sync();
        task.run_after_one_wake();
    }
    let first = first.offset().expect("a confirm");
    assert!(matches!(conflicting.result(), Some(Err(BrokerError::Conflict))));
    assert_eq!((original.offset(), last.offset()), (Some(first + 2), Some(first + 3)));
}

#[test]
fn publish_to_a_queue_does_not_wait_for_the_store() {
    let (fixture, _subscription) = Fixture::new();
    let mut task = BatchTask::start(&fixture);
    let _first = fixture.publish();
    fixture.take_counts();
    let _calls: Vec<_> = (0..8).map(|_| fixture.call(Request::Publish(message("q", "x")))).collect();
    task.run_after_one_wake();
    assert_eq!(fixture.take_counts(), (1, 1));
}

#[test]
fn shard_thread_takes_what_is_too_much_for_the_task_in_order() {
    let large = "x".repeat(INLINE_PASS_BYTES_MAX);
    for (small_calls, body) in [(2, large.as_str()), (PASS_REQUESTS_MAX + 1, "x")] {
        let (fixture, _subscription) = Fixture::new();
        let mut task = BatchTask::start(&fixture);
        let mut calls: Vec<_> = (0..small_calls).map(|_| fixture.publish()).collect();
        fixture.sync();
        calls.extend([fixture.call(event("t", body)), fixture.publish()]);
        task.run_after_one_wake();
        fixture.take_counts();
        fixture.run_shard_thread();
        assert_eq!(fixture.take_counts().1, 1);
        fixture.sync();
        task.run_after_one_wake();
        let offsets: Option<Vec<_>> = calls.iter_mut().map(Call::offset).collect();
        assert!(offsets.expect("all are confirmed").is_sorted());
    }
}

#[test]
fn queued_calls_outlive_their_callers_and_the_task() {
    let (fixture, _subscription) = Fixture::new();
    let task = BatchTask::start(&fixture);
    drop([fixture.publish(), fixture.publish()]);
    fixture.take_counts();
    fixture.sync();
    fixture.run_shard_thread();
    assert_eq!(fixture.take_counts().1, 1);

    let mut calls = [fixture.publish(), fixture.publish()];
    drop(task);
    fixture.run_shard_thread();
    fixture.sync();
    fixture.run_shard_thread();
    assert!(calls.iter_mut().all(|call| call.offset().is_some()));
}

#[test]
fn storage_failure_fails_the_queued_calls() {
    let (fixture, _subscription) = Fixture::new();
    let _task = BatchTask::start(&fixture);
    let mut calls = [fixture.publish(), fixture.publish()];
    let error = StoreError::Fatal { action: "sync", path: "test".into(), detail: "injected".into() };
    fixture.executor.report(Report::Failed(error));
    fixture.run_shard_thread();
    assert!(calls.iter_mut().all(|call| matches!(call.result(), Some(Err(BrokerError::StorageFailed)))));
}

#[test]
fn call_that_is_queued_after_a_storage_failure_waits_for_no_sync() {
    let (fixture, _subscription) = Fixture::new();
    let mut task = BatchTask::start(&fixture);
    let _unsynced = fixture.publish();
    let error = StoreError::Fatal { action: "sync", path: "test".into(), detail: "injected".into() };
    fixture.executor.report(Report::Failed(error));
    fixture.run_shard_thread();
    // This caller passed admission just before the failure.
    let mut late = fixture.publish();
    task.poll();
    assert!(matches!(late.result(), Some(Err(BrokerError::StorageFailed))));
}
