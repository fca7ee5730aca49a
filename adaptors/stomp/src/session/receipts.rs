//! Tracks the commands in progress. A receipt covers all earlier commands, so they finish in order.
//!
//! No command runs behind a failed `SEND` or `COMMIT`. After a topic engine's refusal, that is only certain
//! for acknowledgements.

use std::collections::VecDeque;

use framegate_adaptor_api::broker::RequestId;

/// The state of a command.
pub(super) enum Status {
    /// The command waits for the broker.
    Pending,
    Done,
    Failed(String),
    /// The connection ends normally after this command.
    Disconnect,
    /// The server is stopping.
    Shutdown,
}

#[derive(Default)]
pub(super) struct Receipts {
    /// The status and `receipt` header of each command, oldest first.
    commands: VecDeque<(Status, Option<String>)>,
    /// The request id of the oldest command.
    first_id: u64,
}

impl Receipts {
    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    /// Returns the id under which the next command makes its requests.
    pub(super) fn next_id(&self) -> RequestId {
        RequestId(self.first_id + self.commands.len() as u64)
    }

    pub(super) fn push(&mut self, status: Status, receipt: Option<&str>) {
        self.commands.push_back((status, receipt.map(str::to_owned)));
    }

    pub(super) fn complete(&mut self, id: RequestId, status: Status) {
        let index = id.0.checked_sub(self.first_id).and_then(|index| usize::try_from(index).ok());
        if let Some(command) = index.and_then(|index| self.commands.get_mut(index)) {
            command.0 = status;
        }
    }

    /// Gives up on the commands in progress. Their replies are then ignored.
    pub(super) fn clear(&mut self) {
        self.first_id = self.next_id().0;
        self.commands.clear();
    }

    /// Returns whether the oldest command has failed or is `DISCONNECT`.
    pub(super) fn is_ending(&self) -> bool {
        matches!(self.commands.front(), Some((Status::Failed(_) | Status::Disconnect, _)))
    }

    /// Removes the oldest command if it has finished.
    pub(super) fn pop_finished(&mut self) -> Option<(Status, Option<String>)> {
        let command = self.commands.pop_front_if(|(status, _)| !matches!(status, Status::Pending))?;
        self.first_id += 1;
        Some(command)
    }
}
