//! The answer to a call, on its way. When nobody waits for it any more the fold hears of that, with what was in it.

use tokio::sync::oneshot;

use super::Shared;
use crate::shard::command::Command;
use crate::types::error::BrokerError;
use crate::types::request::Reply;

/// See the module.
pub(super) struct Awaited<'a> {
    pub(super) shared: &'a Shared,
    /// None: it has come.
    pub(super) answer: Option<oneshot::Receiver<Result<Reply, BrokerError>>>,
}

impl Awaited<'_> {
    /// Waits for it.
    pub(super) async fn answer(mut self) -> Result<Reply, BrokerError> {
        let Some(answer) = &mut self.answer else { return Err(self.shared.why_ended()) };
        let answer = answer.await;
        self.answer = None;
        answer.unwrap_or_else(|_| Err(self.shared.why_ended()))
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let Some(mut answer) = self.answer.take() else { return };
        answer.close();
        let unread = match answer.try_recv() {
            Ok(Ok(Reply::Fetched { messages, .. })) => messages.iter().filter_map(|m| m.token).collect(),
            _ => Vec::new(),
        };
        self.shared.send(Command::Left { unread });
    }
}
