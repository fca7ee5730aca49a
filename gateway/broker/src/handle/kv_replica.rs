//! A standby's copy of one key-value namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::{BodyRef, BodyStatus, ShardId, ShardStore, StoreError};

use crate::state::KvIndex;
use crate::types::kv::{KeyRange, KvEntry, ScopedKey};
use crate::types::name::Name;

/// The index of a range, and a key in that range.
type RangeKey = (usize, Arc<str>);

/// The entries of a namespace, held in memory and updated by
/// [`Follower::update_replica`](crate::Follower::update_replica), which reads only the changed values.
pub struct KvReplica {
    ranges: Vec<KeyRange>,
    /// A value is `None` if a repair discarded it.
    entries: BTreeMap<RangeKey, (BodyRef, Option<Bytes>)>,
}

impl KvReplica {
    /// Creates an empty replica.
    #[must_use]
    pub fn new(vhost: Name, namespace: Name) -> Self {
        Self { ranges: Vec::new(), entries: BTreeMap::new() }.with_namespace(vhost, namespace)
    }

    /// Also follows another namespace, whose entries come after those of the earlier ones.
    #[must_use]
    pub fn with_namespace(mut self, vhost: Name, namespace: Name) -> Self {
        let prefix = ScopedKey { vhost, namespace, key: "".into() };
        self.ranges.push(KeyRange::Prefix { prefix, after: None });
        self
    }

    /// Iterates over the entries in key order.
    pub fn entries(&self) -> impl Iterator<Item = KvEntry> {
        self.entries.iter().filter_map(|((_, key), (_, value))| {
            Some(KvEntry { key: Arc::clone(key), value: value.clone()? })
        })
    }

    pub(super) fn update(&mut self, index: &KvIndex, store: &dyn ShardStore) -> Result<bool, StoreError> {
        let current = || {
            self.ranges
                .iter()
                .enumerate()
                .flat_map(|(at, range)| index.range(range).map(move |value| (at, &value.key.key, value.body)))
        };
        if current().eq(self.entries.iter().map(|((at, key), (body, _))| (*at, key, *body))) {
            return Ok(false);
        }
        let mut entries = BTreeMap::new();
        for (at, key, body) in current() {
            let key = (at, Arc::clone(key));
            let value = match self.entries.get(&key) {
                Some((known, value)) if *known == body => value.clone(),
                _ => read(store, body)?,
            };
            entries.insert(key, (body, value));
        }
        self.entries = entries;
        Ok(true)
    }
}

fn read(store: &dyn ShardStore, body: BodyRef) -> Result<Option<Bytes>, StoreError> {
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    let unreadable = |detail| StoreError::Unavailable { detail };
    let fetched = store.fetch(ShardId(0), &[body]).pop();
    let frame = fetched
        .unwrap_or_else(|| Err(unreadable("the store returned no value".to_owned())))
        .and_then(|bytes| Frame::parse(bytes, &limits).map_err(|error| unreadable(error.to_string())));
    match frame {
        // A copy, because the value would otherwise keep its whole block in memory.
        Ok(frame) => Ok(Some(Bytes::copy_from_slice(&frame.data_bytes()))),
        Err(_) if matches!(store.body_status(ShardId(0), body), BodyStatus::Discarded) => Ok(None),
        Err(error) => Err(error),
    }
}
