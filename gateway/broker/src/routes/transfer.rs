//! Moves a number of messages from one queue to another, with the steps that a route uses.

use tokio::sync::oneshot;

use super::session::Session;
use crate::handle::Broker;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::route::{Endpoint, RouteAction};

/// The number of messages that one block moves.
const SLICE_MAX: u64 = 256;
/// How long a slice waits while a route or a rate limit withholds the source's ready messages.
const PULL_WAIT_MS: u64 = 1000;

/// The result of [`Broker::move_messages`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The number of messages that were moved.
    pub count: u64,
    /// The number of ready messages that are left in the source.
    pub remaining: u64,
    /// The error that ended the move early, such as a full target.
    pub stopped_by: Option<BrokerError>,
}

impl Broker {
    /// Moves up to `count` ready messages from the head of `source` to the tail of `target`, and returns once
    /// that is durable. It moves no more messages than are ready at the call.
    ///
    /// A message leaves the source in the block that adds it to the target, so a crash neither loses nor
    /// duplicates it. It keeps its headers, priority and dead-letter history, and its TTL starts again. Like
    /// a rejection, the move ends a dead-letter cycle. It stops at the target's length or byte limit, even
    /// if the target would drop its head to make space.
    ///
    /// A job moves with its id, options and dependents, and makes `target` a job queue. A target that is not
    /// durable ends the move with `NotSupported`.
    ///
    /// # Cancel safety
    /// Dropping the future ends the move after the current slice of at most 256 messages.
    ///
    /// # Errors
    /// `Forbidden` unless the principal may read the source and write to the target, `NotFound` if a queue is
    /// missing, and `Invalid` if they are the same. An error after the first message is returned in
    /// [`Moved::stopped_by`].
    pub async fn move_messages(
        &self,
        principal: &Principal,
        vhost: &Name,
        source: &Name,
        target: &Name,
        count: u64,
    ) -> Result<Moved, BrokerError> {
        principal.check(Access::Read, Kind::Queue, source, vhost)?;
        principal.check(Access::Write, Kind::Queue, target, vhost)?;
        if source == target {
            let reason = "is also the source";
            return Err(BrokerError::Invalid { what: "target queue", value: target.to_string(), reason });
        }
        let ready = self.queue_statistics(principal, vhost, source).await?.ready;
        self.queue_statistics(principal, vhost, target).await?;
        let transfer = Transfer {
            session: Session::connect(self, principal, vhost, &format!("move {source} to {target}"))?,
            source: source.clone(),
            target: Endpoint::Queue(target.clone()),
            moved: Moved { count: 0, remaining: ready, stopped_by: None },
        };
        // A session that is dropped with leases would count them against the source's delivery limit, so the
        // transfer has its own task, which always closes the session.
        let (reply, result) = oneshot::channel();
        tokio::spawn(transfer.run(count.min(ready), reply));
        match result.await.map_err(|_| BrokerError::Stopping)? {
            Moved { count: 0, stopped_by: Some(error), .. } => Err(error),
            moved => Ok(moved),
        }
    }
}

struct Transfer {
    session: Session,
    source: Name,
    target: Endpoint,
    moved: Moved,
}

impl Transfer {
    async fn run(mut self, count: u64, reply: oneshot::Sender<Moved>) {
        while self.moved.count < count && self.moved.remaining > 0 && !reply.is_closed() {
            match self.move_slice((count - self.moved.count).min(SLICE_MAX) as u32).await {
                Ok(0) => break,
                Ok(moved) => {
                    self.moved.count += moved;
                    self.moved.remaining -= moved;
                }
                Err(error) => {
                    self.moved.stopped_by = Some(error);
                    break;
                }
            }
        }
        self.session.close().await;
        let _ = reply.send(self.moved);
    }

    /// Moves up to `max` messages in one block, and returns their number.
    async fn move_slice(&mut self, max: u32) -> Result<u64, BrokerError> {
        let (messages, remaining) = self.session.pull_within(self.source.clone(), max, PULL_WAIT_MS).await?;
        self.moved.remaining = remaining + messages.len() as u64;
        let messages = messages.into_iter().map(|message| (RouteAction::Move, message)).collect();
        Ok(self.session.settle(self.target.clone(), messages).await? as u64)
    }
}
