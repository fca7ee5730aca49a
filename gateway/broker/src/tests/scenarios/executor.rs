//! Tests whether a command runs inline, on the submitting thread, or is queued for the shard thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use tokio::sync::oneshot;

use super::rig::{Rig, name};
use crate::clock::Clock;
use crate::destination::Authorized;
use crate::limits::PASS_REQUESTS_MAX;
use crate::runtime::Executor;
use crate::runtime::executor::{PassOutcome, ShardDriver};
use crate::shard::command::{Command, CommandSender, Task};
use crate::types::ids::WatchId;
use crate::types::request::{Query, Request};

fn idle_executor() -> Executor {
    let (commands, receiver) = CommandSender::channel();
    let rig = Rig::new();
    let executor = Executor::new(Arc::clone(rig.shared()), commands, usize::MAX);
    executor
        .install(ShardDriver::new(rig.shard, Clock::start(0, u64::MAX).0, receiver), std::thread::current());
    while matches!(executor.run_pass(), Some((PassOutcome::Again { .. }, _))) {}
    executor
}

/// Returns a command without effect: it ends a subscription that does not exist.
fn no_op() -> Command {
    Command::Unsubscribe(WatchId(1))
}

/// Submits a command, and returns whether it ran on this thread instead of being handed back.
fn runs_inline(executor: &Executor) -> bool {
    executor.try_run(no_op(), |_| true).is_none()
}

#[test]
fn command_runs_inline_only_when_the_shard_is_idle() {
    let executor = idle_executor();
    assert!(runs_inline(&executor));
    assert!(executor.try_run(no_op(), |_| false).is_some(), "the condition was ignored");
    assert!(executor.send(no_op()));
    assert!(!runs_inline(&executor), "a queued command was overtaken");
    assert!(
        matches!(executor.run_pass(), Some((PassOutcome::Again { .. }, None))),
        "the queued command was lost"
    );
    assert!(runs_inline(&executor));
}

#[test]
fn only_a_pass_with_many_requests_counts_as_bulk_work() {
    for (count, expected) in [(1, false), (40, false), (PASS_REQUESTS_MAX, true)] {
        let executor = idle_executor();
        for _ in 0..count {
            assert!(executor.send(no_op()));
        }
        let Some((PassOutcome::Again { was_bulk }, _)) = executor.run_pass() else { panic!("no pass ran") };
        assert_eq!(was_bulk, expected, "{count}");
    }
}

#[test]
fn submitting_does_not_block_on_a_running_pass() {
    let executor = idle_executor();
    let pending = executor.try_run(no_op(), |_| {
        assert!(!std::thread::scope(|scope| scope.spawn(|| runs_inline(&executor)).join().unwrap()));
        true
    });
    assert!(pending.is_none());
}

#[test]
fn panic_during_a_pass_stops_the_shard() {
    let executor = idle_executor();
    assert!(catch_unwind(AssertUnwindSafe(|| executor.try_run(no_op(), |_| panic!("injected")))).is_err());
    assert!(!runs_inline(&executor));
    assert!(executor.run_pass().is_none(), "the shard thread should exit");
    assert!(executor.shared().failure().borrow().is_some());
    assert!(!runs_inline(&executor) && executor.run_pass().is_none());
}

struct PanickingWaker;

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        panic!("injected");
    }
}

#[test]
fn panic_on_the_shard_thread_fails_the_broker() {
    let executor = idle_executor();
    let (reply, mut response) = oneshot::channel();
    let waker = Waker::from(Arc::new(PanickingWaker));
    assert!(Pin::new(&mut response).poll(&mut Context::from_waker(&waker)).is_pending());
    let task = Box::new(Task::Request(Authorized::unchecked(Request::Query(Query::Stats))));
    assert!(executor.send(Command::Call { vhost: name("/"), task, caller: None, permit: None, reply }));

    assert!(executor.run_pass().is_none());
    assert!(executor.shared().failure().borrow().is_some());
    assert!(!executor.send(no_op()), "commands are still accepted");
}
