//! Removes events from a topic's history.

use tokio::sync::oneshot;

use super::Broker;
use super::pending_call::PendingCall;
use crate::access::Principal;
use crate::destination::authorize_removal;
use crate::shard::command::{Command, Task};
use crate::types::error::BrokerError;
use crate::types::history::{EventRemoval, RemovalWatcher};
use crate::types::name::Name;
use crate::types::request::Reply;

impl Broker {
    /// Starts to collect the removals of events.
    #[must_use]
    pub fn watch_removals(&self) -> RemovalWatcher {
        RemovalWatcher(self.shared().removed_events.subscribe())
    }

    /// Removes events from a topic, and returns their number once that is durable.
    pub async fn remove_events(
        &self,
        principal: &Principal,
        vhost: &Name,
        removal: EventRemoval,
    ) -> Result<u64, BrokerError> {
        self.shared().pass_fence().await?;
        self.check_vhost(principal, vhost)?;
        let removal = authorize_removal(principal, vhost, removal)
            .inspect_err(|error| self.report_refusal(principal, vhost, error))?;
        let task = Box::new(Task::RemoveEvents(removal));
        let (reply, response) = oneshot::channel();
        let call = Command::Call { vhost: vhost.clone(), task, caller: None, permit: None, reply };
        let _ticket = self.executor.submit_call(call, 0)?;
        match PendingCall::new(&self.executor, response).wait().await? {
            Reply::Removed { messages } => Ok(messages),
            _ => Err(BrokerError::Stopping),
        }
    }
}
