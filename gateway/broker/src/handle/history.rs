//! Removes events from a topic's history, and erases the topics of a pattern.

use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedMutexGuard, oneshot};

use super::Broker;
use super::pending_call::PendingCall;
use crate::access::Principal;
use crate::destination::{Authorized, authorize_erasure, authorize_removal};
use crate::lock::LockExt as _;
use crate::shard::command::{Command, Task};
use crate::types::error::BrokerError;
use crate::types::history::{EventRemoval, RemovalWatcher};
use crate::types::name::Name;
use crate::types::request::Reply;
use crate::types::topic_erasure::{Erased, Phase, TopicErasure};

/// Erases the topics of a pattern, one slice at a time.
pub struct TopicEraser {
    broker: Broker,
    vhost: Name,
    erasure: Authorized<Arc<Mutex<TopicErasure>>>,
    _turn: OwnedMutexGuard<()>,
}

impl TopicEraser {
    /// Runs the next slice. After the last one, returns the result, which is then durable.
    ///
    /// # Errors
    /// Fails if the vhost was deleted or the broker has stopped.
    pub async fn advance(&mut self) -> Result<Option<Erased>, BrokerError> {
        self.broker.shared().pass_fence().await?;
        self.broker.shared().served_vhosts.check(&self.vhost)?;
        self.broker.run_task(&self.vhost, Task::EraseTopics(self.erasure.clone())).await?;
        let erasure = self.erasure.locked();
        Ok(matches!(erasure.phase, Phase::Done).then(|| erasure.erased.clone()))
    }
}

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
        match self.run_task(vhost, Task::RemoveEvents(removal)).await? {
            Reply::Removed { messages } => Ok(messages),
            _ => Err(BrokerError::Stopping),
        }
    }

    /// Prepares to remove all events of the topics that match a pattern, with their copies, and to delete the topics.
    /// Waits until no other [`TopicEraser`] exists.
    ///
    /// # Errors
    /// `Forbidden` without `configure` on all names that can match, and `Invalid` for a malformed pattern.
    pub async fn topic_eraser(
        &self,
        principal: &Principal,
        vhost: &Name,
        pattern: &Name,
    ) -> Result<TopicEraser, BrokerError> {
        self.check_vhost(principal, vhost)?;
        let erasure = authorize_erasure(principal, vhost, pattern)
            .inspect_err(|error| self.report_refusal(principal, vhost, error))?;
        let _turn = Arc::clone(&self.shared().erasure_turn).lock_owned().await;
        Ok(TopicEraser { broker: self.clone(), vhost: vhost.clone(), erasure, _turn })
    }

    async fn run_task(&self, vhost: &Name, task: Task) -> Result<Reply, BrokerError> {
        let (reply, response) = oneshot::channel();
        let call =
            Command::Call { vhost: vhost.clone(), task: Box::new(task), caller: None, permit: None, reply };
        let _ticket = self.executor.submit_call(call, 0)?;
        PendingCall::new(&self.executor, response).wait().await
    }
}
