//! The index of the plugins' key-value store. Keys are held in memory; values stay in the log.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use framegate_storage::BodyRef;

use crate::types::kv::{KeyRange, ScopedKey};
use crate::types::name::Name;
use crate::types::vhost_bytes::VhostBytes;

/// Ids per page. A write during a snapshot copies one page.
const PAGE_IDS: u64 = 1024;
/// The approximate memory of an entry, without its key.
const ENTRY_BYTES: u64 = 224;

/// Identifies a key from its first put to its deletion. Ids are not stored and differ after a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueId(u64);

/// A key and the location of its value.
#[derive(Debug, Clone)]
pub(crate) struct StoredValue {
    pub(crate) key: ScopedKey,
    pub(crate) body: BodyRef,
}

/// All entries in copy-on-write pages, so that a snapshot can share them.
#[derive(Debug, Clone, Default)]
pub(super) struct ValuePages(BTreeMap<u64, Arc<BTreeMap<ValueId, StoredValue>>>);

impl ValuePages {
    pub(super) fn iter_from(&self, first: ValueId) -> impl Iterator<Item = (&ValueId, &StoredValue)> {
        self.0.range(first.0 / PAGE_IDS..).flat_map(move |(_, page)| page.range(first..))
    }

    fn page_mut(&mut self, id: ValueId) -> &mut BTreeMap<ValueId, StoredValue> {
        Arc::make_mut(self.0.entry(id.0 / PAGE_IDS).or_default())
    }
}

#[derive(Debug, Default)]
pub(crate) struct KvIndex {
    ids: BTreeMap<ScopedKey, ValueId>,
    pages: ValuePages,
    last_id: u64,
    memory_bytes: u64,
    /// The memory of the keys of sessions, plus the size of their values.
    session_bytes: VhostBytes,
    /// The same for retained messages, and their number in each vhost.
    retained_bytes: VhostBytes,
    retained: BTreeMap<Name, u64>,
}

impl KvIndex {
    pub(crate) fn id(&self, key: &ScopedKey) -> Option<ValueId> {
        self.ids.get(key).copied()
    }

    pub(crate) fn get(&self, id: ValueId) -> Option<&StoredValue> {
        self.pages.0.get(&(id.0 / PAGE_IDS))?.get(&id)
    }

    /// Returns the entries of a range in key order.
    pub(crate) fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a StoredValue> {
        self.ids
            .range((range.start(), Bound::Unbounded))
            .take_while(|(key, _)| range.extends_to(key))
            .filter_map(|(_, id)| self.get(*id))
    }

    /// Returns all entries in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoredValue> {
        self.ids.values().filter_map(|id| self.get(*id))
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    pub(crate) fn session_bytes(&self) -> &VhostBytes {
        &self.session_bytes
    }

    pub(crate) fn retained_bytes(&self) -> &VhostBytes {
        &self.retained_bytes
    }

    /// Returns the number of retained messages of each vhost that has any.
    pub(crate) fn retained_counts(&self) -> &BTreeMap<Name, u64> {
        &self.retained
    }

    /// Returns what a value of `len` bytes would add to `session_bytes` or `retained_bytes`.
    pub(crate) fn growth(&self, key: &ScopedKey, len: u32) -> u64 {
        charge(key, len).saturating_sub(self.charged_bytes(key))
    }

    /// Returns what a key and its value add to their budget.
    pub(crate) fn charged_bytes(&self, key: &ScopedKey) -> u64 {
        self.id(key).and_then(|id| self.get(id)).map_or(0, |value| charge(key, value.body.len))
    }

    pub(super) fn freeze(&self) -> ValuePages {
        self.pages.clone()
    }

    pub(super) fn body_mut(&mut self, id: ValueId) -> Option<&mut BodyRef> {
        let page = self.pages.0.get_mut(&(id.0 / PAGE_IDS))?;
        Arc::make_mut(page).get_mut(&id).map(|value| &mut value.body)
    }

    pub(super) fn put(&mut self, key: ScopedKey, body: BodyRef) {
        if key.is_of_session() {
            self.session_bytes.resize(&key.vhost, self.charged_bytes(&key), charge(&key, body.len));
        } else if key.is_retained() {
            let current = self.charged_bytes(&key);
            self.retained_bytes.resize(&key.vhost, current, charge(&key, body.len));
            *self.retained.entry(key.vhost.clone()).or_default() += u64::from(current == 0);
        }
        if let Some(current) = self.id(&key).and_then(|id| self.body_mut(id)) {
            *current = body;
            return;
        }
        self.last_id += 1;
        let id = ValueId(self.last_id);
        self.memory_bytes += ENTRY_BYTES + key.key.len() as u64;
        self.ids.insert(key.clone(), id);
        self.pages.page_mut(id).insert(id, StoredValue { key, body });
    }

    pub(super) fn delete(&mut self, key: &ScopedKey) {
        if key.is_of_session() {
            self.session_bytes.resize(&key.vhost, self.charged_bytes(key), 0);
        } else if key.is_retained() && self.id(key).is_some() {
            self.retained_bytes.resize(&key.vhost, self.charged_bytes(key), 0);
            match self.retained.get_mut(&key.vhost) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.retained.remove(&key.vhost),
            }
        }
        let Some(id) = self.ids.remove(key) else { return };
        self.memory_bytes -= ENTRY_BYTES + key.key.len() as u64;
        let page = self.pages.page_mut(id);
        page.remove(&id);
        if page.is_empty() {
            self.pages.0.remove(&(id.0 / PAGE_IDS));
        }
    }
}

fn charge(key: &ScopedKey, value_len: u32) -> u64 {
    ENTRY_BYTES + key.key.len() as u64 + u64::from(value_len)
}
