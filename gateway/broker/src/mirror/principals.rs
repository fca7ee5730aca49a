//! A cache of the principals that a mirror has sent, because compiling their patterns is slow.

use std::collections::HashMap;

use crate::access::Principal;

/// The number of principals at which the cache is emptied.
const PRINCIPALS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Principals(HashMap<String, Principal>);

impl Principals {
    /// Returns `None` if the JSON is malformed.
    pub(super) fn decode(&mut self, json: String) -> Option<Principal> {
        if let Some(principal) = self.0.get(&json) {
            return Some(principal.clone());
        }
        if self.0.len() >= PRINCIPALS_MAX {
            self.0.clear();
        }
        let principal: Principal = serde_json::from_str(&json).ok()?;
        self.0.insert(json, principal.clone());
        Some(principal)
    }
}
