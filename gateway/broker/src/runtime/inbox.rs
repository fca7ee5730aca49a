//! The shard's queue of commands, in which the work of consumers can overtake large batches.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use framegate_storage::Report;

use crate::limits::INLINE_PASS_REQUESTS_MAX;
use crate::shard::command::{Batch, Command, Task};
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
    /// They overtake only batches, and a batch only those of other connections.
    pub(super) fn take_urgent(&mut self) -> Vec<Command> {
        let mut urgent = Vec::new();
        if !matches!(self.get(0), Some(Command::Batch(next)) if next.tasks.len() > INLINE_PASS_REQUESTS_MAX) {
            return urgent;
        }
        let mut overtaken = Vec::new();
        while overtaken.len() + urgent.len() < LOOKAHEAD_MAX {
            match self.get(overtaken.len()) {
                Some(Command::Batch(batch))
                    if overtaken.is_empty()
                        || overtaken.contains(&batch.connection)
                        || !only_settles(batch) =>
                {
                    overtaken.push(batch.connection);
                }
                Some(
                    Command::Batch(_)
                    | Command::Resume(_)
                    | Command::BodiesRead { .. }
                    | Command::Report(Report::Durable { .. }),
                ) => urgent.extend(self.received.remove(overtaken.len())),
                _ => break,
            }
        }
        urgent
    }
}

fn only_settles(batch: &Batch) -> bool {
    batch.tasks.iter().all(|(_, task)| match task {
        Task::Request(request) => matches!(**request, Request::Settle(_) | Request::SettleAs(..)),
        _ => matches!(task, Task::SettleToken(..)),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;
    use crate::destination::Authorized;
    use crate::types::ids::{ConnectionId, ConsumerId, RequestId};
    use crate::types::request::{Lease, Outcome, Query, Settle};

    fn batch(connection: u64, request: Request, count: usize) -> Command {
        let slot = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a slot");
        let tasks = vec![(RequestId(1), Task::Request(Authorized::unchecked(request))); count];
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

    /// Returns the connections of the urgent commands, and of those that remain.
    fn split(commands: impl IntoIterator<Item = Command>) -> (Vec<u64>, Vec<u64>) {
        let (sender, receiver) = std::sync::mpsc::channel();
        commands.into_iter().for_each(|command| sender.send(command).expect("send"));
        let mut inbox = Inbox::new(receiver);
        let connection = |command| match command {
            Command::Batch(Batch { connection: id, .. }) | Command::Resume(id) | Command::Disconnect(id) => {
                id.0
            }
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
