//! Makes calls cancel-safe.

use tokio::sync::oneshot;

use super::Broker;
use crate::runtime::Executor;
use crate::shard::command::Command;
use crate::types::error::BrokerError;
use crate::types::ids::Token;
use crate::types::message::SentLease;
use crate::types::request::Reply;

type ReplyReceiver = oneshot::Receiver<Result<Reply, BrokerError>>;

/// Waits for the reply to a call. If it is dropped first, the shard requeues any messages in that reply.
pub(super) struct PendingCall<'a> {
    executor: &'a Executor,
    receiver: ReplyReceiver,
    /// The reply, while the fence holds it back.
    held: Option<Reply>,
    is_complete: bool,
}

impl<'a> PendingCall<'a> {
    pub(super) fn new(executor: &'a Executor, receiver: ReplyReceiver) -> Self {
        Self { executor, receiver, held: None, is_complete: false }
    }

    pub(super) async fn wait(mut self) -> Result<Reply, BrokerError> {
        let shared = self.executor.shared();
        let result = (&mut self.receiver).await.unwrap_or_else(|_| Err(shared.closed_error()));
        if !shared.fence.is_open() {
            self.held = result.as_ref().ok().cloned();
            shared.fence.wait().await.map_err(|_| shared.closed_error())?;
        }
        self.is_complete = true;
        result
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        self.receiver.close();
        let unread = match self.held.take().or_else(|| self.receiver.try_recv().ok()?.ok()) {
            Some(Reply::Fetched { messages, .. }) => messages.iter().filter_map(|m| m.token).collect(),
            _ => Vec::new(),
        };
        self.executor.send(Command::CallCancelled { unread });
    }
}

impl Broker {
    /// Requeues fetched messages that never reached a client, without counting a delivery attempt. A token whose
    /// lease has ended is ignored. This does not block, and checks no permission.
    pub fn return_unsent(&self, tokens: Vec<Token>) {
        if !tokens.is_empty() {
            self.executor.send(Command::CallCancelled { unread: tokens });
        }
    }

    /// Reports leases that may not have reached their client, because its node or link has failed. They stay
    /// valid, but their expiry counts no attempt unless the client renews them first. A lease that has ended is
    /// ignored. This does not block, and checks no permission.
    pub fn excuse_leases(&self, leases: Vec<SentLease>) {
        if !leases.is_empty() {
            self.executor.send(Command::MarkUncounted(leases));
        }
    }
}
