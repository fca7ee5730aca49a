//! The records of declared arguments. Only the shard changes them.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::ObjectKind;
use crate::types::name::Name;

/// A vhost, and a queue or topic in it.
pub(crate) type ObjectKey = (Name, ObjectKind, Name);

pub(crate) struct ArgumentRecord {
    pub(crate) json: String,
    /// Whether the key-value store has it too.
    pub(crate) is_stored: bool,
}

/// The records of the objects whose declared arguments do not follow from their properties.
#[derive(Default)]
pub(crate) struct ArgumentRecords(Mutex<HashMap<ObjectKey, ArgumentRecord>>);

impl ArgumentRecords {
    pub(crate) fn get(&self, vhost: &Name, kind: ObjectKind, name: &Name) -> Option<String> {
        self.lock().get(&(vhost.clone(), kind, name.clone())).map(|record| record.json.clone())
    }

    /// Sets or removes a record, and returns the previous one.
    pub(crate) fn replace(&self, key: ObjectKey, record: Option<ArgumentRecord>) -> Option<ArgumentRecord> {
        match record {
            Some(record) => self.lock().insert(key, record),
            None => self.lock().remove(&key),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ObjectKey, ArgumentRecord>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
