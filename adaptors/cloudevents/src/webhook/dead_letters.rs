//! Counts, lists, resends and discards the events that a subscription has given up on.
//!
//! The broker keeps them in a [`DeadLetterStore`]. Its topics are private, so the caller checks the user's permissions.

use std::collections::HashMap;

use framegate_adaptor_api::{Client, Egress};
use framegate_broker::internal::{DeadLetter, DeadLetterStore, EventRemoval};
use framegate_broker::{
    BrokerError, ConsumerId, Envelope, FeedEvent, Fetch, GroupInfo, GroupStart, HistoryQuery, Lease, Member,
    Name, Outcome, Reply, Request, Settle,
};
use futures_util::future::try_join_all;
use serde::Serialize;
use serde_json::value::RawValue;

use super::record::Record;
use crate::codec::{Codec, SplitJson};
use crate::event::format_time;
use crate::limits::{WEBHOOK_RESEND_BATCH, WEBHOOK_STORE_TIMEOUT};

/// The state of one subscription's store.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) dead: u64,
    /// The dead letters that the store's age and size limits have removed.
    pub(super) evicted: u64,
    /// The resent events that are still to be delivered, or `None` if none was ever resent.
    pub(super) resent: Option<u64>,
}

/// Returns the counts of all stores, by the name of their group. Problem reports show them, so this does not wait for
/// the disk.
pub(super) async fn count_all(client: &Client) -> Result<HashMap<Name, Counts>, BrokerError> {
    let groups = client.broker.admin().monitor(&client.vhost).groups(None).await?;
    let mut stores = HashMap::<Name, Counts>::new();
    for group in groups.iter().filter(|group| DeadLetterStore::contains(&group.spec.topic)) {
        let counts = stores.entry(group.spec.name.clone()).or_default();
        if group.spec.topic == DeadLetterStore::of(&group.spec.name)?.dead {
            counts.dead = group.lag;
            counts.evicted = group.counts.lost;
        } else {
            counts.resent = Some(group.lag);
        }
    }
    Ok(stores)
}

/// A page of dead letters, oldest first.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Page<'a> {
    count: u64,
    evicted: u64,
    dead_letters: Vec<Entry<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
}

#[derive(Serialize)]
struct Entry<'a> {
    offset: u64,
    time: String,
    webhook: &'a str,
    reason: String,
    attempts: u32,
    /// Absent if CloudEvents cannot represent the event. It stays text, so that its numbers stay exact.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<Box<RawValue>>,
}

/// The dead letters of one subscription.
pub(super) struct DeadLetters {
    /// Has the server's permissions.
    client: Client,
    webhook: String,
    group: Name,
    topic: Name,
}

impl DeadLetters {
    pub(super) fn new(client: Client, record: &Record) -> Result<Self, BrokerError> {
        let group = record.group_name()?;
        let topic = DeadLetterStore::of(&group)?.dead;
        Ok(Self { client, webhook: record.id.clone(), group, topic })
    }

    /// Describes the group whose unsettled events are the dead letters, if there has ever been one.
    async fn describe(&self) -> Result<Option<Box<GroupInfo>>, BrokerError> {
        match self.client.queries().group(&self.topic, &self.group).await {
            Ok(group) => Ok(Some(group)),
            Err(BrokerError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads up to `max` dead letters, and leaves out those that `is_visible` refuses.
    pub(super) async fn read(
        &self,
        from: GroupStart,
        max: u32,
        codec: &Codec,
        is_visible: impl Fn(&FeedEvent) -> bool,
    ) -> Result<Page<'_>, BrokerError> {
        let Some(group) = self.describe().await? else { return Ok(Page::default()) };
        let query = HistoryQuery { topic: self.topic.clone(), from, before: None, until_ms: None, max };
        let history = self.client.queries().history(query).await?;
        let events = history.events.iter().filter(|event| is_visible(event));
        Ok(Page {
            count: group.lag,
            evicted: group.counts.lost,
            dead_letters: events.filter_map(|event| self.entry(event, codec)).collect(),
            next: history.next.map(|offset| offset.0),
        })
    }

    fn entry(&self, event: &FeedEvent, codec: &Codec) -> Option<Entry<'_>> {
        let letter = DeadLetter::read(&self.client.vhost, &event.envelope)?;
        let envelope = Envelope { time_ms: letter.accepted_ms, ..event.envelope.clone() };
        let original = Egress { envelope: &envelope, origin: &letter.origin, ..codec.feed_event(event) };
        let json = codec.split_json(original);
        Some(Entry {
            offset: event.origin.seq,
            time: format_time(event.envelope.time_ms),
            webhook: &self.webhook,
            reason: letter.reason.to_string(),
            attempts: event.envelope.attempts,
            event: json
                .ok()
                .and_then(|SplitJson { head, tail }| serde_json::from_slice(&[head, tail].concat()).ok()),
        })
    }

    pub(super) async fn count(&self) -> Result<u64, BrokerError> {
        Ok(self.describe().await?.map_or(0, |group| group.lag))
    }

    /// Makes the oldest `total` dead letters pending again, and returns their number once that is durable.
    pub(super) async fn resend(&self, total: u64) -> Result<u64, BrokerError> {
        let timeout_ms = WEBHOOK_STORE_TIMEOUT.as_millis() as u64;
        let mut resent = 0;
        while resent < total {
            let fetch = Fetch {
                consumer: ConsumerId(0),
                queue: self.topic.clone(),
                max: u32::try_from(total - resent).unwrap_or(u32::MAX).min(WEBHOOK_RESEND_BATCH),
                // The bodies may have to be read from the disk.
                wait_ms: timeout_ms,
                auto_ack: false,
                lease_ms: Some(timeout_ms),
                tokens: true,
            };
            let reply = self.client.call(Request::FetchGroup(fetch, Member::of(self.group.clone()))).await?;
            let Reply::Fetched { messages, remaining } = reply else { return Err(BrokerError::Stopping) };
            let mut moves = Vec::new();
            for token in messages.iter().filter_map(|message| message.token) {
                let settle = Settle::new(Lease::Token(token), Outcome::Reject).with_reply();
                moves.push(self.client.call(Request::Settle(settle)));
            }
            resent += try_join_all(moves).await?.len() as u64;
            if messages.is_empty() || remaining == 0 {
                break;
            }
        }
        Ok(resent)
    }

    /// Removes all dead letters, and returns their number.
    pub(super) async fn discard(&self) -> Result<u64, BrokerError> {
        if self.count().await? == 0 {
            return Ok(0);
        }
        let Client { broker, principal, vhost } = &self.client;
        broker.remove_events(principal, vhost, EventRemoval::new(self.topic.clone(), None, false)).await
    }
}
