//! The records of declared arguments. Only the shard changes them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::ObjectKind;
use crate::lock::LockExt as _;
use crate::types::name::Name;

/// A vhost, and a queue or topic in it.
pub(crate) type ObjectKey = (Name, ObjectKind, Name);

pub(crate) struct ArgumentRecord {
    pub(crate) json: String,
    /// Whether the key-value store has it too.
    pub(crate) is_stored: bool,
    /// Whether a redeclaration without effect has been logged.
    pub(crate) is_reported: bool,
}

/// The records of the objects whose declared arguments do not follow from their properties.
#[derive(Default)]
pub(crate) struct ArgumentRecords {
    records: Mutex<HashMap<ObjectKey, ArgumentRecord>>,
    bytes: AtomicUsize,
}

impl ArgumentRecords {
    pub(crate) fn get(&self, vhost: &Name, kind: ObjectKind, name: &Name) -> Option<String> {
        self.records.locked().get(&(vhost.clone(), kind, name.clone())).map(|record| record.json.clone())
    }

    /// Returns `true` the first time that it is called for a record.
    pub(crate) fn should_report(&self, key: &ObjectKey) -> bool {
        self.records
            .locked()
            .get_mut(key)
            .is_some_and(|record| !std::mem::replace(&mut record.is_reported, true))
    }

    /// Sets or removes a record, and returns the previous one.
    pub(crate) fn replace(&self, key: ObjectKey, record: Option<ArgumentRecord>) -> Option<ArgumentRecord> {
        let len = |record: &Option<ArgumentRecord>| record.as_ref().map_or(0, |record| record.json.len());
        self.bytes.fetch_add(len(&record), Ordering::Relaxed);
        let previous = match record {
            Some(record) => self.records.locked().insert(key, record),
            None => self.records.locked().remove(&key),
        };
        self.bytes.fetch_sub(len(&previous), Ordering::Relaxed);
        previous
    }

    /// Returns the total length of the records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) as u64
    }
}
