//! Sends publishes to topic engines before their tasks reach the shard.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::oneshot;

use crate::runtime::Executor;
use crate::shard::command::{Command, RoutedPublish, Task};
use crate::shared::{Shared, SinkSlot};
use crate::types::connection::{ConnectionOptions, FailureScope};
use crate::types::error::BrokerError;
use crate::types::external::{ExternalMessage, Receipt};
use crate::types::ids::RequestId;
use crate::types::problem::{Refusal, Subject};
use crate::types::request::{Answer, Request};

/// Decides whether a connection's batches wait for the engines. They do if an engine's refusal closes the
/// connection, and an acknowledgement may follow the publish.
#[derive(Default)]
pub(super) struct EngineWait {
    closes_at_refusal: AtomicBool,
    has_consumed: AtomicBool,
}

impl EngineWait {
    pub(super) fn on_request(&self, request: &Request) {
        match request {
            Request::Configure(ConnectionOptions {
                on_failed_publish:
                    Some(
                        FailureScope::Channel { mask: 0 }
                        | FailureScope::Connection { last_id: u64::MAX, .. },
                    ),
                ..
            }) => self.closes_at_refusal.store(true, Ordering::Relaxed),
            Request::Consume(consume) if !consume.auto_ack => self.on_consumer(),
            Request::ConsumeGroup(..) => self.on_consumer(),
            _ => {}
        }
    }

    /// Records a consumer with manual acknowledgements.
    pub(super) fn on_consumer(&self) {
        self.has_consumed.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_needed(&self) -> bool {
        self.closes_at_refusal.load(Ordering::Relaxed) && self.has_consumed.load(Ordering::Relaxed)
    }
}

/// Returns whether a task has a publish that has yet to be sent to an engine.
pub(super) fn has_unsent(task: &Task) -> bool {
    match task {
        Task::Publish(routed) => !routed.targets.external.is_empty(),
        Task::Atomic(tasks) => tasks.iter().any(has_unsent),
        _ => false,
    }
}

/// Sends the messages of a connection's batch.
///
/// An ordinary publish does not wait for the engine unless `must_wait` is set; the shard delays its confirm instead.
/// A task with several messages always waits. A task that waits becomes a refusal if one of its messages fails.
pub(super) async fn send_batch(
    executor: &Arc<Executor>,
    tasks: &mut [(RequestId, Task)],
    must_wait: bool,
) -> Result<(), BrokerError> {
    // Nothing is sent on this channel. It closes when the last awaited message has its receipt.
    let (guard, answered) = must_wait.then(oneshot::channel::<()>).unzip();
    let guard = guard.map(Arc::new);
    for (_, task) in tasks.iter_mut().filter(|(_, task)| has_unsent(task)) {
        // The store cannot fence a write to an engine.
        executor.shared().pass_fence().await?;
        match task {
            Task::Publish(routed) if routed.targets.external.len() == 1 => {
                let guard = guard.clone().filter(|_| routed.publish.answer != Answer::None);
                send_one(executor, routed, guard).await;
            }
            _ => {
                if let Err(error) = send_and_wait(executor.shared(), task).await {
                    refuse(task, error);
                }
            }
        }
    }
    drop(guard);
    let Some(answered) = answered else { return Ok(()) };
    let _ = answered.await;
    for (_, task) in tasks {
        if let Task::Publish(routed) = task
            && routed.publish.answer != Answer::None
            && let Some(Err(error)) = routed.receipt.as_ref().and_then(|receipt| receipt.get().cloned())
        {
            refuse(task, error);
        }
    }
    Ok(())
}

fn refuse(task: &mut Task, error: BrokerError) {
    let answer = if let Task::Publish(routed) = task { routed.publish.answer } else { Answer::Reply };
    let subject =
        if let Task::Publish(routed) = task { Some(Subject::of_publish(&routed.publish)) } else { None };
    *task = Task::RefusedPublish(Box::new(Refusal { error, subject }), answer);
}

/// Sends a publish with one external target. The engine's answer fills `routed.receipt`, drops `guard` and wakes the
/// shard.
async fn send_one(
    executor: &Arc<Executor>,
    routed: &mut RoutedPublish,
    guard: Option<Arc<oneshot::Sender<()>>>,
) {
    let Some((slot, message)) = take_messages(executor.shared(), routed).pop() else { return };
    let receipt = Receipt::default();
    routed.receipt = Some(Arc::clone(&receipt));
    let confirmer = (routed.publish.answer != Answer::None).then(|| Arc::clone(executor));
    let done = move |result| {
        let _ = receipt.set(result);
        drop(guard);
        if let Some(executor) = confirmer
            && executor.shared().sinks.note_receipt()
        {
            executor.send(Command::EngineAnswered);
        }
    };
    slot.send(&message, done).await;
}

/// Sends the messages of a task and waits for the engines.
pub(super) async fn send_and_wait(shared: &Shared, task: &mut Task) -> Result<(), BrokerError> {
    if !has_unsent(task) {
        return Ok(());
    }
    let mut publishes = Vec::new();
    collect_publishes(task, &mut publishes)?;
    let mut answers = Vec::new();
    for (index, routed) in publishes.iter_mut().enumerate() {
        for (slot, message) in take_messages(shared, routed) {
            let (sender, answer) = oneshot::channel();
            slot.send(&message, |result| drop(sender.send(result))).await;
            answers.push((index, slot, answer));
        }
    }
    for (index, slot, answer) in answers {
        let part = (publishes[index].publish.answer == Answer::Part).then_some(index);
        let position = answer.await.map_err(|_| slot.not_running())?.map_err(|error| error.at(part))?;
        publishes[index].receipt.get_or_insert_with(|| Arc::new(OnceLock::from(Ok(position))));
    }
    Ok(())
}

/// Collects the publishes of a task. Fails if any part of it is already refused, because messages sent to an
/// engine cannot be rolled back.
fn collect_publishes<'t>(
    task: &'t mut Task,
    publishes: &mut Vec<&'t mut RoutedPublish>,
) -> Result<(), BrokerError> {
    match task {
        Task::Publish(routed) => publishes.push(routed),
        Task::Atomic(tasks) => {
            for (index, task) in tasks.iter_mut().enumerate() {
                let position = task.position(index);
                collect_publishes(task, publishes).map_err(|error| error.at(position))?;
            }
        }
        Task::Refused(error) => return Err(error.clone()),
        Task::RefusedPublish(refusal, _) => return Err(refusal.error.clone()),
        _ => {}
    }
    Ok(())
}

/// Removes the external targets of a publish, and returns a message for each.
fn take_messages<'s>(shared: &'s Shared, routed: &mut RoutedPublish) -> Vec<(&'s SinkSlot, ExternalMessage)> {
    let RoutedPublish { publish, targets, source, .. } = routed;
    if targets.external.is_empty() {
        return Vec::new();
    }
    // If a local copy recorded the key, the record would be dropped as a duplicate when it is read back.
    let dedup = publish.dedup.take();
    let expires_at_ms = publish.ttl_ms.map(|ttl_ms| shared.calendar.now_ms().saturating_add(ttl_ms));
    let mut messages = Vec::with_capacity(targets.external.len());
    for target in targets.external.take() {
        targets.queues.retain(|queue| Some(*queue) != target.outbound_queue);
        let message = ExternalMessage::new(target.topic, publish.frame.clone());
        let message =
            ExternalMessage { priority: publish.priority, expires_at_ms, dedup, source: *source, ..message };
        messages.extend(shared.sinks.slots().get(target.engine).map(|slot| (slot, message)));
    }
    messages
}
