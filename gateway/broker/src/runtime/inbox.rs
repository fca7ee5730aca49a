//! The shard's queue of commands, in which small publishes and the work of consumers can overtake large batches.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use framegate_storage::Report;

use crate::destination::RoutedPublish;
use crate::limits::INLINE_PASS_REQUESTS_MAX;
use crate::shard::command::{Command, Task};
use crate::types::request::Request;

/// How many commands are searched for ones that may overtake.
const LOOKAHEAD_MAX: usize = 64;

pub(super) struct Inbox {
    receiver: Receiver<Command>,
    /// Received commands, which precede those in `receiver`.
    received: VecDeque<Command>,
}

impl Inbox {
    pub(super) fn new(receiver: Receiver<Command>) -> Self {
        Self { receiver, received: VecDeque::new() }
    }

    pub(super) fn pop(&mut self) -> Option<Command> {
        self.received.pop_front().or_else(|| self.receiver.try_recv().ok())
    }

    /// Removes the next command if it meets a condition.
    pub(super) fn pop_if(&mut self, condition: fn(&Command) -> bool) -> Option<Command> {
        self.get(0).filter(|command| condition(command))?;
        self.received.pop_front()
    }

    /// Waits for the next command, for at most `timeout` if that is set.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> Result<Command, RecvTimeoutError> {
        match (self.received.pop_front(), timeout) {
            (Some(command), _) => Ok(command),
            (None, Some(timeout)) => self.receiver.recv_timeout(timeout),
            (None, None) => Ok(self.receiver.recv()?),
        }
    }

    fn get(&mut self, index: usize) -> Option<&Command> {
        if index == self.received.len() {
            self.received.push_back(self.receiver.try_recv().ok()?);
        }
        self.received.get(index)
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.get(0).is_none()
    }

    /// If a large batch is next, removes the later commands that let deliveries or confirms go out.
    ///
    /// They overtake only batches. A connection keeps its order, and so do the publishes to one queue or topic.
    pub(super) fn take_urgent(&mut self) -> Vec<Command> {
        let mut urgent = Vec::new();
        if !matches!(self.get(0), Some(Command::Batch(next)) if next.tasks.len() > INLINE_PASS_REQUESTS_MAX) {
            return urgent;
        }
        let mut overtaken = 1;
        while overtaken + urgent.len() < LOOKAHEAD_MAX && self.get(overtaken).is_some() {
            if self.may_overtake(overtaken) {
                urgent.extend(self.received.remove(overtaken));
            } else if matches!(self.received[overtaken], Command::Batch(_)) {
                overtaken += 1;
            } else {
                break;
            }
        }
        urgent
    }

    /// Returns whether the received command at `index` may overtake the batches before it.
    fn may_overtake(&self, index: usize) -> bool {
        let earlier = || {
            self.received.range(..index).filter_map(|command| match command {
                Command::Batch(batch) => Some(batch),
                _ => None,
            })
        };
        let is_unrelated_publish = |task: &Task| {
            let Task::Publish(publish) = task else { return false };
            earlier().flat_map(|batch| &batch.tasks).all(|(_, task)| !may_share_target(task, publish))
        };
        match &self.received[index] {
            Command::Batch(batch) => {
                let is_small = batch.tasks.len() <= INLINE_PASS_REQUESTS_MAX;
                earlier().all(|other| other.connection != batch.connection)
                    && batch
                        .tasks
                        .iter()
                        .all(|(_, task)| settles(task) || (is_small && is_unrelated_publish(task)))
            }
            Command::Call { task, .. } => is_unrelated_publish(task),
            Command::Resume(_) | Command::BodiesRead { .. } | Command::Report(Report::Durable { .. }) => true,
            _ => false,
        }
    }
}

fn settles(task: &Task) -> bool {
    match task {
        Task::Request(request) => matches!(**request, Request::Settle(_)),
        _ => matches!(task, Task::SettleToken(..)),
    }
}

/// Returns whether a task may add a message to a target of `publish`. The key stands for a target that has no id yet.
fn may_share_target(task: &Task, publish: &RoutedPublish) -> bool {
    match task {
        Task::Publish(other) => {
            other.targets.overlaps(&publish.targets) || other.publish.keys == publish.publish.keys
        }
        Task::Atomic(tasks) => tasks.iter().any(|task| may_share_target(task, publish)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use framegate_frame::{Frame, FrameKind, Limits};
    use tokio::sync::{Semaphore, oneshot};

    use super::*;
    use crate::destination::Authorized;
    use crate::shard::command::Batch;
    use crate::types::ids::{ConnectionId, ConsumerId, QueueId, RequestId};
    use crate::types::name::Name;
    use crate::types::request::{Lease, Outcome, Publish, Query, Settle};

    fn batch(connection: u64, request: Request, count: usize) -> Command {
        batch_of(connection, Task::Request(Authorized::unchecked(request)), count)
    }

    fn batch_of(connection: u64, task: Task, count: usize) -> Command {
        let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a slot");
        let tasks = vec![(RequestId(1), task); count];
        Command::Batch(Batch {
            connection: ConnectionId(connection),
            tasks,
            permit: None,
            slot,
            applied: None,
        })
    }

    fn other(connection: u64, count: usize) -> Command {
        batch(connection, Request::Query(Query::Stats), count)
    }

    fn ack(connection: u64) -> Command {
        let lease = Lease::Positions(ConsumerId(1), Vec::new());
        batch(connection, Request::Settle(Settle::new(lease, Outcome::Ack)), 1)
    }

    fn publish(key: &'static str, queue: u32) -> Task {
        let frame = Frame::build(FrameKind::Event, [], b"", &Limits::GATEWAY).expect("a frame");
        let publish = Publish::new(Name::default(), Name::from_static(key), frame);
        Task::Publish(RoutedPublish::to_queue(publish, QueueId(queue)))
    }

    /// Returns a call, which `split` reports as connection 0.
    fn call(task: Task) -> Command {
        let (reply, _) = oneshot::channel();
        Command::Call { vhost: Name::default(), task: Box::new(task), caller: None, permit: None, reply }
    }

    /// Returns the connections of the urgent commands, and of those that remain.
    fn split(commands: impl IntoIterator<Item = Command>) -> (Vec<u64>, Vec<u64>) {
        let (sender, receiver) = std::sync::mpsc::channel();
        commands.into_iter().for_each(|command| sender.send(command).expect("send"));
        let mut inbox = Inbox::new(receiver);
        let connection = |command| match command {
            Command::Batch(Batch { connection: id, .. }) | Command::Resume(id) | Command::Disconnect(id) => {
                id.0
            }
            Command::Call { .. } => 0,
            _ => unreachable!(),
        };
        let urgent = inbox.take_urgent().into_iter().map(connection).collect();
        (urgent, std::iter::from_fn(|| inbox.pop()).map(connection).collect())
    }

    #[test]
    fn acks_and_resumptions_overtake_a_large_batch() {
        let commands = [other(1, 100), ack(2), other(3, 1), Command::Resume(ConnectionId(4)), ack(5)];
        assert_eq!(split(commands), (vec![2, 4, 5], vec![1, 3]));
    }

    #[test]
    fn a_small_publish_overtakes_a_flood_of_other_targets() {
        let cases = [
            ("another queue", batch_of(2, publish("quiet", 2), 16), true),
            ("a call", call(publish("quiet", 2)), true),
            ("a large batch", batch_of(2, publish("quiet", 2), 17), false),
            ("the same connection", batch_of(1, publish("quiet", 2), 1), false),
            ("the same queue", batch_of(2, publish("quiet", 1), 1), false),
            ("the same key", batch_of(2, publish("flood", 2), 1), false),
            ("a call to the same queue", call(publish("quiet", 1)), false),
        ];
        for (case, command, overtakes) in cases {
            let (urgent, rest) = split([batch_of(1, publish("flood", 1), 100), command]);
            assert_eq!((urgent.len(), rest.len()), if overtakes { (1, 1) } else { (0, 2) }, "{case}");
        }
    }

    #[test]
    fn calls_keep_their_order() {
        let commands =
            [batch_of(1, publish("flood", 1), 100), call(publish("flood", 1)), call(publish("quiet", 2))];
        assert_eq!(split(commands), (vec![], vec![1, 0, 0]));
    }

    #[test]
    fn a_connection_keeps_its_order() {
        assert_eq!(split([other(1, 100), other(2, 1), ack(2), ack(1)]), (vec![], vec![1, 2, 2, 1]));
    }

    #[test]
    fn nothing_overtakes_a_small_batch_or_another_command() {
        assert_eq!(split([other(1, 1), ack(2)]), (vec![], vec![1, 2]));
        let commands = [other(1, 100), Command::Disconnect(ConnectionId(2)), ack(3)];
        assert_eq!(split(commands), (vec![], vec![1, 2, 3]));
    }
}
