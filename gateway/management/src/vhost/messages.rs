//! Publishes, inspects, takes and moves the messages of a vhost.

use std::collections::HashSet;

use framegate_adaptor_api::Client;
use framegate_adaptor_api::http::{begin_removal, hold_for_response};
use framegate_broker::internal::Erased;
use framegate_broker::internal::EventRemoval;
use framegate_broker::limits::{BROWSE_BYTES_MAX, BROWSE_MESSAGES_MAX};
use framegate_broker::{
    Browse, Browsed, ConsumerId, Delivery, Fetch, GroupStart, HistoryQuery, Lease, Moved, Name, Offset,
    Outcome, Publish, Published, Reply, Request, Seq, Settle, Token,
};
use futures_util::future::join_all;

use super::VhostAdmin;
use crate::caller::complete;
use crate::{Error, Role};

/// A page of [`VhostAdmin::peek`] ends once its frames reach this size.
const PEEK_BYTES_MAX: u64 = 1024 * 1024;
/// The time within which a get must settle its messages.
const GET_LEASE_MS: u64 = 60_000;

/// The result of [`VhostAdmin::lease_messages`].
#[derive(Debug)]
pub struct LeasedMessages {
    /// The messages that the caller can deliver.
    pub messages: Vec<Delivery>,
    /// The number of other messages that are ready.
    pub remaining: u64,
    queue: Name,
    outcome: Outcome,
    leases: Vec<(Token, Outcome)>,
}

impl VhostAdmin {
    /// Publishes a message and waits for its confirm. Like any other publish, it is not logged.
    pub async fn publish(&self, publish: Publish) -> Result<Published, Error> {
        self.caller.require(Role::Operator)?;
        Ok(self.client.publish(publish).await?)
    }

    /// Reads up to `max` messages without changing them, and returns whether more follow.
    pub async fn peek(
        &self,
        queue: &Name,
        after: Option<Seq>,
        max: u32,
    ) -> Result<(Vec<Browsed>, bool), Error> {
        let browse = Browse { queue: queue.clone(), after, max, bytes_max: PEEK_BYTES_MAX };
        match self.client.call(Request::Browse(browse)).await? {
            Reply::Browsed { messages, more } => Ok((messages, more)),
            other => Err(Error::unexpected(&other)),
        }
    }

    /// Reads up to `max` retained events of a topic, and returns whether more follow. The `seq` of each is
    /// its offset.
    pub async fn peek_topic(
        &self,
        topic: &Name,
        after: Option<Offset>,
        max: u32,
    ) -> Result<(Vec<Browsed>, bool), Error> {
        let from =
            after.map_or(GroupStart::Earliest, |after| GroupStart::Offset(Offset(after.0.saturating_add(1))));
        let query = HistoryQuery { topic: topic.clone(), from, before: None, until_ms: None, max };
        let history = self.client.queries().history(query).await?;
        let mut events = Vec::new();
        let mut bytes = 0;
        for event in &history.events {
            bytes += event.frame.as_bytes().len() as u64;
            if bytes > PEEK_BYTES_MAX && !events.is_empty() {
                return Ok((events, true));
            }
            let envelope = event.envelope.clone();
            let frame = event.frame.clone();
            let origin = event.origin.clone();
            events.push(Browsed {
                seq: Seq(origin.seq),
                held: false,
                hold: None,
                redelivered: false,
                envelope,
                frame,
                origin,
            });
        }
        Ok((events, history.next.is_some()))
    }

    /// Takes up to `count` ready messages and settles them with `outcome`. Also returns how many others are
    /// ready.
    ///
    /// `count` is at most 1000, and no further message is taken after 8 MiB.
    pub async fn get(
        &self,
        queue: &Name,
        count: u32,
        outcome: Outcome,
    ) -> Result<(Vec<Delivery>, u64), Error> {
        let leased = self.lease_messages(queue, count, outcome, &mut |_| true).await?;
        self.settle_messages(&leased).await;
        Ok((leased.messages, leased.remaining))
    }

    /// The first step of [`get`](Self::get). Returns only the messages that the caller can deliver. The others are
    /// undeliverable, or are requeued if `outcome` says so.
    pub async fn lease_messages(
        &self,
        queue: &Name,
        count: u32,
        outcome: Outcome,
        can_deliver: &mut (dyn FnMut(&Delivery) -> bool + Send),
    ) -> Result<LeasedMessages, Error> {
        self.caller.require(Role::Operator)?;
        if !(1..=BROWSE_MESSAGES_MAX).contains(&count) {
            return Err(Error::invalid(format!(
                "invalid count {count}: expected 1 to {BROWSE_MESSAGES_MAX}"
            )));
        }
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut remaining = 0;
        let if_refused =
            if matches!(outcome, Outcome::Requeue { .. }) { outcome } else { Outcome::Undeliverable };
        let mut leases = Vec::new();
        // One at a time, so that the size limit holds. Settling comes last, or a requeued message would be
        // taken again.
        while messages.len() < count as usize
            && leases.len() < BROWSE_MESSAGES_MAX as usize
            && bytes < BROWSE_BYTES_MAX
        {
            let message;
            (message, remaining) = match self.fetch(queue).await {
                Ok(fetched) => fetched,
                Err(error) if leases.is_empty() => return Err(error),
                Err(_) => break,
            };
            let Some(message) = message else { break };
            hold_for_response(&self.client.broker, std::slice::from_ref(&message));
            bytes += message.frame.as_bytes().len() as u64;
            let is_taken = can_deliver(&message);
            leases.extend(message.token.map(|token| (token, if is_taken { outcome } else { if_refused })));
            messages.extend(is_taken.then_some(message));
        }
        Ok(LeasedMessages { messages, remaining, queue: queue.clone(), outcome, leases })
    }

    /// The second step of [`get`](Self::get). A route encodes its response before this, because a gateway that forwards
    /// the request gives up on an owner that is silent after a handover.
    pub async fn settle_messages(&self, leased: &LeasedMessages) {
        let LeasedMessages { messages, queue, outcome, leases, .. } = leased;
        // Even a requeue can remove a message, because it counts against the delivery limit.
        if !messages.is_empty() {
            begin_removal().await;
        }
        let settle =
            |(token, outcome)| Request::Settle(Settle::new(Lease::Token(token), outcome).with_reply());
        let settlements: Vec<_> = leases.iter().map(|lease| self.client.call(settle(*lease))).collect();
        // An error must not withhold the messages, because the other settlements have removed theirs.
        join_all(settlements).await;
        if !messages.is_empty() {
            self.audit("get messages", &format!("{} from {queue} with {outcome:?}", messages.len()));
        }
    }

    /// Moves up to `count` parked and ready messages, or all of them, to another queue.
    ///
    /// No crash loses or duplicates a message. The move continues if the request is cancelled.
    ///
    /// With `origin`, it moves only the messages that this queue was the last to dead-letter.
    pub async fn move_messages(
        &self,
        source: &Name,
        target: &Name,
        origin: Option<Name>,
        count: Option<u64>,
    ) -> Result<Moved, Error> {
        self.caller.require(Role::Operator)?;
        let admin = self.clone();
        let source = source.clone();
        let target = target.clone();
        complete(async move {
            let Client { broker, principal, vhost } = &admin.client;
            let count = count.unwrap_or(u64::MAX);
            let origin = origin.as_ref();
            let moved =
                broker.admin().move_messages(principal, vhost, &source, &target, origin, count).await?;
            admin.audit("move messages", &format!("{} from {source} to {target}", moved.count));
            Ok(moved)
        })
        .await
    }

    /// Moves up to `count` dead letters, or all of them, each to the queue that was the last to dead-letter it.
    ///
    /// A queue that is missing or full does not hold up the others. [`Moved::stopped_by`] has the first such error.
    pub async fn return_dead_letters(&self, source: &Name, count: Option<u64>) -> Result<Moved, Error> {
        self.caller.require(Role::Operator)?;
        let admin = self.clone();
        let source = source.clone();
        complete(async move { admin.return_to_origins(&source, count.unwrap_or(u64::MAX)).await }).await
    }

    async fn return_to_origins(&self, source: &Name, count: u64) -> Result<Moved, Error> {
        // New dead letters must not keep the search for origins going.
        let queue = self.queue(source).await?;
        let mut unexamined = queue.ready + queue.unacked + queue.delayed;
        let mut served = HashSet::from([source.clone()]);
        let mut total = Moved::default();
        let mut after = None;
        loop {
            let (page, more) = self.peek(source, after, BROWSE_MESSAGES_MAX).await?;
            for origin in page.iter().filter_map(origin_of) {
                if total.count == count || !served.insert(origin.clone()) {
                    continue;
                }
                let wanted = Some(count - total.count);
                let error = match self.move_messages(source, origin, Some(origin.clone()), wanted).await {
                    Ok(moved) => {
                        total.count += moved.count;
                        moved.stopped_by
                    }
                    Err(error) => Some(error.broker().cloned().ok_or(error)?),
                };
                total.stopped_by = total.stopped_by.or(error);
            }
            after = page.last().map(|message| message.seq);
            unexamined = unexamined.saturating_sub(page.len() as u64);
            if !more || unexamined == 0 || total.count == count {
                break;
            }
        }
        let queue = self.queue(source).await?;
        total.remaining = queue.ready + queue.parked;
        Ok(total)
    }

    /// Deletes one message that no consumer holds.
    pub async fn delete_message(&self, queue: &Name, seq: Seq) -> Result<(), Error> {
        self.caller.require(Role::Operator)?;
        let Client { broker, principal, vhost } = self.client.clone();
        let object = format!("{} of {queue}", seq.0);
        let queue = queue.clone();
        let delete = async move {
            let is_deleted = broker.admin().delete_message(&principal, &vhost, &queue, seq).await?;
            is_deleted.then_some(()).ok_or_else(|| unknown_message(&queue, seq))
        };
        self.logged("delete message", &object, delete).await
    }

    /// Removes the event at `offset` from a topic, or else all its events. Returns their number.
    pub async fn remove_events(
        &self,
        topic: &Name,
        offset: Option<Offset>,
        notifies: bool,
    ) -> Result<u64, Error> {
        self.caller.require(Role::Operator)?;
        let Client { broker, principal, vhost } = self.client.clone();
        let (action, object) = match offset {
            Some(offset) => ("delete event", format!("{} of {topic}", offset.0)),
            None => ("clear topic", topic.to_string()),
        };
        let removal = EventRemoval::new(topic.clone(), offset.map(|offset| vec![offset]), notifies);
        self.logged(action, &object, async move { broker.remove_events(&principal, &vhost, removal).await })
            .await
    }

    /// Erases and deletes the topics that match a pattern.
    pub async fn erase_topics(&self, pattern: &str) -> Result<Erased, Error> {
        self.caller.require(Role::Operator)?;
        Ok(framegate_adaptor_api::internal::erase_topics(&self.client, pattern).await?)
    }

    /// Moves one message that no consumer holds, by default to the queue that was the last to dead-letter it. Returns
    /// the target.
    pub async fn move_message(&self, queue: &Name, seq: Seq, target: Option<Name>) -> Result<Name, Error> {
        self.caller.require(Role::Operator)?;
        let (mut page, _) = self.peek(queue, seq.0.checked_sub(1).map(Seq), 1).await?;
        let message =
            page.pop().filter(|message| message.seq == seq).ok_or_else(|| unknown_message(queue, seq))?;
        let target = target.or_else(|| origin_of(&message).cloned()).ok_or_else(|| {
            Error::invalid(format!(
                "message {} of queue '{queue}' is not a dead letter; name a target queue",
                seq.0
            ))
        })?;
        let Client { broker, principal, .. } = self.client.clone();
        let object = format!("{} of {queue} to {target}", seq.0);
        let queue = queue.clone();
        let transfer = async move {
            let is_moved = broker.admin().move_message(&principal, message, &target).await?;
            is_moved.then_some(target).ok_or_else(|| unknown_message(&queue, seq))
        };
        self.logged("move message", &object, transfer).await
    }

    async fn fetch(&self, queue: &Name) -> Result<(Option<Delivery>, u64), Error> {
        let fetch = Fetch {
            consumer: ConsumerId(0),
            queue: queue.clone(),
            max: 1,
            wait_ms: 0,
            auto_ack: false,
            lease_ms: Some(GET_LEASE_MS),
            tokens: true,
        };
        match self.client.call(Request::Fetch(fetch)).await? {
            Reply::Fetched { mut messages, remaining } => Ok((messages.pop(), remaining)),
            other => Err(Error::unexpected(&other)),
        }
    }
}

/// Returns the queue that was the last to dead-letter a message.
fn origin_of(message: &Browsed) -> Option<&Name> {
    message.envelope.deaths.first().map(|death| &death.queue)
}

fn unknown_message(queue: &Name, seq: Seq) -> Error {
    Error::not_found(format!("queue '{queue}' has no message {}", seq.0))
}
