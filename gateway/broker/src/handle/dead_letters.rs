//! Counts, lists, resends and discards the events that a consumer group or a webhook has given up on.

use futures_util::future::try_join_all;

use super::Broker;
use crate::access::Principal;
use crate::types::error::BrokerError;
use crate::types::group::{GroupInfo, GroupStart, History, HistoryQuery, Member};
use crate::types::history::EventRemoval;
use crate::types::ids::ConsumerId;
use crate::types::name::Name;
use crate::types::request::{Fetch, Lease, Outcome, Reply, Request, Settle};

/// The dead letters that a resend moves at once.
const RESEND_BATCH: u32 = 1000;
/// How long a resend may take to read a batch from the disk, and to move it.
const RESEND_WAIT_MS: u64 = 15_000;

/// The dead letters of one group. It has the server's permissions, so the caller checks those of its user.
#[derive(Clone)]
pub struct DeadLetters {
    broker: Broker,
    principal: Principal,
    vhost: Name,
    topic: Name,
    group: Name,
}

impl DeadLetters {
    /// Opens the dead letters of `group`, which are in the [store's](crate::internal::DeadLetterStore) `topic`.
    #[must_use]
    pub fn new(broker: Broker, vhost: Name, topic: Name, group: Name) -> Self {
        // With a protocol, a call counts as a client's, which must leave the storage's reserve.
        let principal =
            Principal::internal(Name::from_static("framegate.dead-letters")).with_protocol("dead-letters");
        Self { broker, principal, vhost, topic, group }
    }

    async fn call(&self, request: Request) -> Result<Reply, BrokerError> {
        self.broker.call(&self.principal, &self.vhost, request).await
    }

    /// Describes the group whose unsettled events are the dead letters, if there has ever been one.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn describe(&self) -> Result<Option<Box<GroupInfo>>, BrokerError> {
        match self.broker.admin().queries(&self.principal, &self.vhost).group(&self.topic, &self.group).await
        {
            Ok(group) => Ok(Some(group)),
            Err(BrokerError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Counts the dead letters.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn count(&self) -> Result<u64, BrokerError> {
        Ok(self.describe().await?.map_or(0, |group| group.lag))
    }

    /// Reads up to `max` dead letters, oldest first.
    ///
    /// # Errors
    /// `NotFound` if there has never been one.
    pub async fn read(&self, from: GroupStart, max: u32) -> Result<History, BrokerError> {
        let query = HistoryQuery { topic: self.topic.clone(), from, before: None, until_ms: None, max };
        self.broker.admin().queries(&self.principal, &self.vhost).history(query).await
    }

    /// Makes the oldest `total` dead letters pending again, and returns their number once that is durable. Count
    /// them first, to leave out the events that fail again meanwhile.
    ///
    /// # Errors
    /// Returns the broker's error. The earlier batches have then been moved.
    pub async fn resend(&self, total: u64) -> Result<u64, BrokerError> {
        let mut resent = 0;
        while resent < total {
            let fetch = Fetch {
                consumer: ConsumerId(0),
                queue: self.topic.clone(),
                max: u32::try_from(total - resent).unwrap_or(u32::MAX).min(RESEND_BATCH),
                wait_ms: RESEND_WAIT_MS,
                auto_ack: false,
                lease_ms: Some(RESEND_WAIT_MS),
                tokens: true,
            };
            let reply = self.call(Request::FetchGroup(fetch, Member::of(self.group.clone()))).await?;
            let Reply::Fetched { messages, remaining } = reply else { return Err(BrokerError::Stopping) };
            let mut moves = Vec::new();
            for token in messages.iter().filter_map(|message| message.token) {
                let settle = Settle::new(Lease::Token(token), Outcome::Reject).with_reply();
                moves.push(self.call(Request::Settle(settle)));
            }
            resent += try_join_all(moves).await?.len() as u64;
            if messages.is_empty() || remaining == 0 {
                break;
            }
        }
        Ok(resent)
    }

    /// Removes all dead letters, and returns their number.
    ///
    /// # Errors
    /// Returns the broker's error.
    pub async fn discard(&self) -> Result<u64, BrokerError> {
        let count = self.count().await?;
        if count == 0 {
            return Ok(0);
        }
        let removal = EventRemoval::new(self.topic.clone(), None, false);
        // The topic may also hold dead letters that were resent one by one.
        Ok(self.broker.remove_events(&self.principal, &self.vhost, removal).await?.min(count))
    }
}
