//! What a protocol reports about a connection when an operator asks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::truncate;

pub(super) const NAME_BYTES_MAX: usize = 256;
const PROPERTIES_BYTES_MAX: usize = 8 * 1024;
const PROTOCOL_BYTES_MAX: usize = 1024 * 1024;
const SUBSCRIPTIONS_MAX: usize = 1000;
const CONSUMER_TAGS_MAX: usize = 4096;

/// The client's description of itself, and the state of its session.
///
/// The registry cuts each field to its limit. Clients choose much of the content, so escape it for display.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConnectionDetails {
    /// The name that the client gave its connection. At most 256 bytes.
    pub name: Option<String>,
    /// The properties that the client announced, without secrets. At most 8 KiB as JSON.
    pub properties: Map<String, Value>,
    /// The topic patterns that the client subscribes to, which the driver adds. At most 1,000.
    pub subscriptions: Vec<String>,
    /// The protocol's name for each `ConsumerId`. At most 4,096 names of 256 bytes.
    pub consumer_tags: BTreeMap<u32, String>,
    /// Other state of the session, such as its channels. At most 1 MiB as JSON.
    pub protocol: Map<String, Value>,
    /// Whether a field exceeded its limit.
    pub truncated: bool,
}

impl ConnectionDetails {
    pub(super) fn enforce_limits(&mut self) {
        let mut truncated = retain_within(&mut self.properties, PROPERTIES_BYTES_MAX);
        truncated |= retain_within(&mut self.protocol, PROTOCOL_BYTES_MAX);
        truncated |= self.subscriptions.len() > SUBSCRIPTIONS_MAX;
        self.subscriptions.truncate(SUBSCRIPTIONS_MAX);
        if let Some(first_excess) = self.consumer_tags.keys().nth(CONSUMER_TAGS_MAX).copied() {
            self.consumer_tags.split_off(&first_excess);
            truncated = true;
        }
        for text in self.name.iter_mut().chain(self.consumer_tags.values_mut()).chain(&mut self.subscriptions)
        {
            truncated |= text.len() > NAME_BYTES_MAX;
            text.truncate(truncate(text, NAME_BYTES_MAX).len());
        }
        self.truncated |= truncated;
    }
}

/// Removes the members that do not fit in `bytes_max` bytes of JSON. Returns whether there were any.
fn retain_within(members: &mut Map<String, Value>, bytes_max: usize) -> bool {
    let count = members.len();
    let mut space = bytes_max;
    members.retain(|key, value| {
        // A pair in brackets is slightly longer than the member with its separator.
        let bytes = serde_json::to_vec(&(key, &*value)).map_or(usize::MAX, |json| json.len());
        let fits = bytes <= space;
        if fits {
            space -= bytes;
        }
        fits
    });
    members.len() < count
}
