//! Moves a number of messages from one queue to another, with the steps that a route uses.

use tokio::sync::oneshot;

use super::session::Session;
use crate::access::Principal;
use crate::handle::Admin;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::Seq;
use crate::types::message::{Envelope, Origin};
use crate::types::name::Name;
use crate::types::request::Browsed;
use crate::types::route::{Endpoint, RouteAction};

/// The number of messages that one block moves.
const SLICE_MAX: u64 = 256;
/// How long a slice waits while a route or a rate limit withholds the source's ready messages.
const PULL_WAIT_MS: u64 = 1000;

/// The result of [`Admin::move_messages`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The number of messages that were moved.
    pub count: u64,
    /// The number of ready and parked messages that are left in the source.
    pub remaining: u64,
    /// The error that ended the move early, such as a full target.
    pub stopped_by: Option<BrokerError>,
}

impl Admin<'_> {
    /// Moves up to `count` messages from `source` to the tail of `target`, and returns once that is durable.
    /// It takes the [parked](crate::QueueStats::parked) messages first, then the ready ones, and no more of either
    /// than there are at the call. With `origin`, it moves only the messages that this queue, which need not exist,
    /// was the last to dead-letter. The others keep their positions.
    ///
    /// A message leaves the source in the block that adds it to the target, so a crash neither loses nor
    /// duplicates it. It keeps its headers, priority and dead-letter history, and its TTL starts again. A dead
    /// letter that returns to its queue regains its exchange and keys. Like a rejection, the move ends a dead-letter
    /// cycle. It stops at the target's length or byte limit, even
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
        self,
        principal: &Principal,
        vhost: &Name,
        source: &Name,
        target: &Name,
        origin: Option<&Name>,
        count: u64,
    ) -> Result<Moved, BrokerError> {
        principal.check(Access::Read, Kind::Queue, source, vhost)?;
        principal.check(Access::Write, Kind::Queue, target, vhost)?;
        check_distinct(source, target)?;
        let stats = self.queue_statistics(principal, vhost, source).await?;
        self.queue_statistics(principal, vhost, target).await?;
        let transfer = Transfer {
            session: Session::connect(self.broker, principal, vhost, &format!("move {source} to {target}"))?,
            source: source.clone(),
            target: Endpoint::Queue(target.clone()),
            origin: origin.cloned(),
            unexamined: stats.ready,
            parked: stats.parked,
            moved: Moved { count: 0, remaining: stats.ready, stopped_by: None },
        };
        // A session that is dropped with leases would count them against the source's delivery limit, so the
        // transfer has its own task, which always closes the session.
        let (reply, result) = oneshot::channel();
        tokio::spawn(transfer.run(count, reply));
        match result.await.map_err(|_| BrokerError::Stopping)? {
            Moved { count: 0, stopped_by: Some(error), .. } => Err(error),
            moved => Ok(moved),
        }
    }

    /// Deletes one message that no consumer holds, and returns once that is durable. Returns `false` if the queue
    /// does not have it.
    ///
    /// # Errors
    /// `Locked` if the message is leased or is a job, and `Forbidden` without the permission to read the queue.
    pub async fn delete_message(
        self,
        principal: &Principal,
        vhost: &Name,
        queue: &Name,
        seq: Seq,
    ) -> Result<bool, BrokerError> {
        let mut session = Session::connect(self.broker, principal, vhost, &format!("delete from {queue}"))?;
        session.take(queue.clone(), seq, None).await
    }

    /// Like [`delete_message`](Self::delete_message), and adds the message to `target` as
    /// [`move_messages`](Self::move_messages) does. `message` must be the result of a browse.
    ///
    /// # Errors
    /// As for both of them.
    pub async fn move_message(
        self,
        principal: &Principal,
        message: Browsed,
        target: &Name,
    ) -> Result<bool, BrokerError> {
        let Origin { vhost, name: source, .. } = message.origin.clone();
        check_distinct(&source, target)?;
        let mut session =
            Session::connect(self.broker, principal, &vhost, &format!("move {source} to {target}"))?;
        session.take(source, message.seq, Some(Box::new((Endpoint::Queue(target.clone()), message)))).await
    }
}

fn check_distinct(source: &Name, target: &Name) -> Result<(), BrokerError> {
    if source == target {
        let reason = "is also the source";
        return Err(BrokerError::Invalid { what: "target queue", value: target.to_string(), reason });
    }
    Ok(())
}

struct Transfer {
    session: Session,
    source: Name,
    target: Endpoint,
    /// If set, only the dead letters of this queue are moved.
    origin: Option<Name>,
    /// How many more messages may be moved or skipped. It ends a move whose messages return to the source.
    unexamined: u64,
    /// The number of parked messages that are left in the source.
    parked: u64,
    moved: Moved,
}

impl Transfer {
    async fn run(mut self, count: u64, reply: oneshot::Sender<Moved>) {
        self.moved.stopped_by = self.move_parked(count, &reply).await.err();
        while self.moved.stopped_by.is_none()
            && self.moved.count < count
            && self.unexamined > 0
            && self.moved.remaining > 0
            && !reply.is_closed()
        {
            match self.move_slice(count - self.moved.count).await {
                Ok(0) => break,
                Ok(examined) => self.unexamined -= examined,
                Err(error) => self.moved.stopped_by = Some(error),
            }
        }
        self.moved.remaining += self.parked;
        self.session.close().await;
        let _ = reply.send(self.moved);
    }

    /// Moves up to `count` parked messages, oldest first.
    async fn move_parked(&mut self, count: u64, reply: &oneshot::Sender<Moved>) -> Result<(), BrokerError> {
        let mut first = Seq(0);
        while self.moved.count < count && self.parked > 0 && !reply.is_closed() {
            let max = SLICE_MAX as usize;
            let mut messages = self.session.read_parked(self.source.clone(), first, max).await?;
            let Some(last) = messages.last().map(|message| message.seq) else { break };
            messages.retain(|message| self.selects(&message.envelope));
            messages.truncate((count - self.moved.count).min(self.parked).min(SLICE_MAX) as usize);
            let wanted = messages.len() as u64;
            let moved =
                if wanted == 0 { 0 } else { self.session.move_parked(self.target.clone(), messages).await? };
            self.moved.count += moved;
            self.parked -= moved;
            // A slice that ended early is read again, which reports its error.
            if moved == wanted {
                first = Seq(last.0 + 1);
            }
        }
        Ok(())
    }

    fn selects(&self, envelope: &Envelope) -> bool {
        let last_death = envelope.deaths.iter().find(|death| !death.is_move_marker());
        self.origin.is_none() || self.origin.as_ref() == last_death.map(|death| &death.queue)
    }

    /// Moves up to `wanted` messages in one block. Returns the number of messages that it moved or skipped.
    async fn move_slice(&mut self, wanted: u64) -> Result<u64, BrokerError> {
        let max = if self.origin.is_some() { SLICE_MAX } else { wanted.min(SLICE_MAX) }.min(self.unexamined);
        let (messages, remaining) =
            self.session.pull_within(self.source.clone(), max as u32, PULL_WAIT_MS).await?;
        self.moved.remaining = remaining + messages.len() as u64;
        let mut batch = Vec::with_capacity(messages.len());
        let mut moves = Vec::new();
        for message in messages {
            if moves.len() as u64 == wanted {
                break;
            }
            if self.selects(&message.envelope) {
                moves.push(batch.len());
                batch.push((RouteAction::Move, message));
            } else {
                batch.push((RouteAction::Skip, message));
            }
        }
        let applied = self.session.settle(self.target.clone(), batch).await?;
        let moved = moves.partition_point(|index| *index < applied) as u64;
        self.moved.count += moved;
        self.moved.remaining -= moved;
        Ok(applied as u64)
    }
}
