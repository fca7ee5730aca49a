//! Sends publishes to topic engines before their tasks reach the shard.

use std::sync::{Arc, OnceLock};

use tokio::sync::oneshot;

use crate::runtime::Executor;
use crate::shard::command::{Command, RoutedPublish, Task};
use crate::shared::{Shared, SinkSlot};
use crate::types::error::BrokerError;
use crate::types::external::{ExternalMessage, ExternalPosition, Receipt, system_time_ms};
use crate::types::request::Answer;

/// Returns whether a task has a publish that has yet to be sent to an engine.
pub(super) fn has_unsent(task: &Task) -> bool {
    match task {
        Task::Publish(routed) => !routed.targets.external.is_empty(),
        Task::Atomic(tasks) => tasks.iter().any(has_unsent),
        _ => false,
    }
}

/// Sends the messages of a connection's task.
///
/// An ordinary publish does not wait for the engine; the shard delays its confirm instead. A task with
/// several messages does wait, and becomes a refusal if one of them fails.
pub(super) async fn send(executor: &Arc<Executor>, task: &mut Task) {
    match task {
        Task::Publish(routed) if routed.targets.external.len() == 1 => send_one(executor, routed).await,
        _ => {
            let Err(error) = send_and_wait(executor.shared(), task).await else { return };
            let answer = if let Task::Publish(routed) = task { routed.publish.answer } else { Answer::Reply };
            *task = Task::RefusedPublish(error, answer);
        }
    }
}

/// Sends a publish with one external target. The engine's answer fills `routed.receipt` and wakes the shard.
async fn send_one(executor: &Arc<Executor>, routed: &mut RoutedPublish) {
    let Some((slot, message)) = take_messages(executor.shared(), routed).pop() else { return };
    let receipt = Receipt::default();
    routed.receipt = Some(Arc::clone(&receipt));
    let confirmer = (routed.publish.answer != Answer::None).then(|| Arc::clone(executor));
    let done = move |result| {
        let _ = receipt.set(result);
        if let Some(executor) = confirmer
            && executor.shared().sinks.note_receipt()
        {
            executor.send(Command::EngineAnswered);
        }
    };
    slot.send(&message, done).await;
}

/// Sends the messages of a task and waits for the engines. Returns the position of each of its publishes, or
/// nothing if none went to an engine.
pub(super) async fn send_and_wait(
    shared: &Shared,
    task: &mut Task,
) -> Result<Vec<Option<ExternalPosition>>, BrokerError> {
    if !has_unsent(task) {
        return Ok(Vec::new());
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
    let mut positions = vec![None; publishes.len()];
    for (index, slot, answer) in answers {
        let position = answer.await.map_err(|_| slot.not_running())??;
        positions[index].get_or_insert(position);
        publishes[index].receipt.get_or_insert_with(|| Arc::new(OnceLock::from(Ok(position))));
    }
    Ok(positions)
}

/// Collects the publishes of a task. Fails if any part of it is already refused, because messages sent to an
/// engine cannot be rolled back.
fn collect_publishes<'t>(
    task: &'t mut Task,
    publishes: &mut Vec<&'t mut RoutedPublish>,
) -> Result<(), BrokerError> {
    match task {
        Task::Publish(routed) => publishes.push(routed),
        Task::Atomic(tasks) => tasks.iter_mut().try_for_each(|task| collect_publishes(task, publishes))?,
        Task::Refused(error) | Task::RefusedPublish(error, _) => return Err(error.clone()),
        _ => {}
    }
    Ok(())
}

/// Removes the external targets of a publish, and returns a message for each.
fn take_messages<'s>(shared: &'s Shared, routed: &mut RoutedPublish) -> Vec<(&'s SinkSlot, ExternalMessage)> {
    let RoutedPublish { publish, targets, .. } = routed;
    if targets.external.is_empty() {
        return Vec::new();
    }
    // If a local copy recorded the key, the record would be dropped as a duplicate when it is read back.
    let dedup = publish.dedup.take();
    let expires_at_ms = publish.ttl_ms.map(|ttl_ms| system_time_ms().saturating_add(ttl_ms));
    let mut messages = Vec::with_capacity(targets.external.len());
    for target in targets.external.take() {
        targets.queues.retain(|queue| Some(*queue) != target.outbound_queue);
        let message = ExternalMessage::new(target.topic, publish.frame.clone());
        let message = ExternalMessage { priority: publish.priority, expires_at_ms, dedup, ..message };
        messages.extend(shared.sinks.slots().get(target.engine).map(|slot| (slot, message)));
    }
    messages
}
