//! Counts and lists the events that a subscription has given up on.
//!
//! The broker keeps them in a [`DeadLetterStore`]. Its topics are private, so the caller checks the user's permissions.

use std::collections::HashMap;

use framegate_adaptor_api::{Client, Egress};
use framegate_broker::internal::{DeadLetter, DeadLetterStore, DeadLetters};
use framegate_broker::{BrokerError, Envelope, FeedEvent, GroupStart, Name};
use serde::Serialize;
use serde_json::value::RawValue;

use super::event_ref::EventRef;
use crate::codec::{Codec, SplitJson};
use crate::event::format_time;

/// The state of one subscription's groups.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    /// Whether a topic of its store exists.
    pub(super) has_store: bool,
    /// When the first failed event is due again.
    pub(super) next_retry_ms: Option<u64>,
    pub(super) dead: u64,
    /// The dead letters that the store's age and size limits have removed.
    pub(super) evicted: u64,
    /// The resent events that are still to be delivered, or `None` if none was ever resent.
    pub(super) resent: Option<u64>,
}

/// Returns the counts of the groups that have a store or a retry, by name. Problem reports show them, so this does not
/// wait for the disk.
pub(super) async fn count_all(client: &Client) -> Result<HashMap<Name, Counts>, BrokerError> {
    let groups = client.broker.admin().monitor(&client.vhost).groups(None).await?;
    let mut stores = HashMap::<Name, Counts>::new();
    for group in &groups {
        let is_of_store = DeadLetterStore::contains(&group.spec.topic);
        if !is_of_store && group.next_retry_ms.is_none() {
            continue;
        }
        let counts = stores.entry(group.spec.name.clone()).or_default();
        counts.next_retry_ms = counts.next_retry_ms.into_iter().chain(group.next_retry_ms).min();
        if !is_of_store {
            continue;
        }
        counts.has_store = true;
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
    #[serde(rename = "ref")]
    event_ref: EventRef,
    time: String,
    webhook: &'a str,
    reason: String,
    attempts: u32,
    /// Absent if CloudEvents cannot represent the event. It stays text, so that its numbers stay exact.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<Box<RawValue>>,
}

/// Reads up to `max` dead letters of a subscription, and leaves out those that `is_visible` refuses.
pub(super) async fn read<'a>(
    dead_letters: &DeadLetters,
    webhook: &'a str,
    (from, max): (GroupStart, u32),
    codec: &Codec,
    is_visible: impl Fn(&FeedEvent) -> bool,
) -> Result<Page<'a>, BrokerError> {
    let Some(group) = dead_letters.describe().await? else { return Ok(Page::default()) };
    let history = dead_letters.read(from, max).await?;
    let events = history.events.iter().filter(|event| is_visible(event));
    Ok(Page {
        count: group.lag,
        evicted: group.counts.lost,
        dead_letters: events.filter_map(|event| entry(webhook, event, codec)).collect(),
        next: history.next.map(|offset| offset.0),
    })
}

fn entry<'a>(webhook: &'a str, event: &FeedEvent, codec: &Codec) -> Option<Entry<'a>> {
    let letter = DeadLetter::read(&event.origin.vhost, &event.envelope)?;
    let envelope = Envelope { time_ms: letter.accepted_ms, ..event.envelope.clone() };
    let original = Egress { envelope: &envelope, origin: &letter.origin, ..codec.feed_event(event) };
    let json = codec.split_json(original);
    Some(Entry {
        event_ref: EventRef::of(&letter.origin),
        time: format_time(event.envelope.time_ms),
        webhook,
        reason: letter.reason.to_string(),
        attempts: event.envelope.attempts,
        event: json
            .ok()
            .and_then(|SplitJson { head, tail }| serde_json::from_slice(&[head, tail].concat()).ok()),
    })
}
