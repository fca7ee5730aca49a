//! Makes calls cancel-safe.

use tokio::sync::oneshot;

use crate::runtime::Executor;
use crate::shard::command::Command;
use crate::types::error::BrokerError;
use crate::types::request::Reply;

type ReplyReceiver = oneshot::Receiver<Result<Reply, BrokerError>>;

/// Waits for the reply to a call. If it is dropped first, the shard requeues any messages in that reply.
pub(super) struct PendingCall<'a> {
    executor: &'a Executor,
    receiver: ReplyReceiver,
    is_complete: bool,
}

impl<'a> PendingCall<'a> {
    pub(super) fn new(executor: &'a Executor, receiver: ReplyReceiver) -> Self {
        Self { executor, receiver, is_complete: false }
    }

    pub(super) async fn wait(mut self) -> Result<Reply, BrokerError> {
        let result = (&mut self.receiver).await;
        self.is_complete = true;
        result.unwrap_or_else(|_| Err(self.executor.shared().closed_error()))
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        self.receiver.close();
        let unread = match self.receiver.try_recv() {
            Ok(Ok(Reply::Fetched { messages, .. })) => messages.iter().filter_map(|m| m.token).collect(),
            _ => Vec::new(),
        };
        self.executor.send(Command::CallCancelled { unread });
    }
}
