//! Correlates `GetTask` and `CancelTask` requests with their replies. Queries do not survive a restart.

use std::collections::HashMap;
use std::sync::Mutex;

use framegate_broker::lock::LockExt as _;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::reply::{AgentReply, ReplyContent};

#[derive(Default)]
pub(crate) struct PendingQueries(Mutex<HashMap<String, oneshot::Sender<ReplyContent>>>);

impl PendingQueries {
    /// Returns a new correlation ID and the receiver of its reply.
    pub(crate) fn register(&self) -> (String, oneshot::Receiver<ReplyContent>) {
        let (sender, receiver) = oneshot::channel();
        let call = Uuid::new_v4().to_string();
        let mut pending = self.0.locked();
        pending.retain(|_, sender| !sender.is_closed());
        pending.insert(call.clone(), sender);
        (call, receiver)
    }

    /// Passes a reply to its query. Returns `false` if there is none.
    pub(crate) fn complete(&self, reply: AgentReply) -> bool {
        let Some(sender) = self.0.locked().remove(&reply.call) else { return false };
        // The caller may have timed out.
        let _ = sender.send(reply.content);
        true
    }
}
