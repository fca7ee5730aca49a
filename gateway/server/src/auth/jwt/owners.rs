//! Tracks the JWT users who own webhooks, so that a node can fetch their tokens from other gateways.
//!
//! The tokens of one subject are one owner. Its webhooks are suspended within 5 s after its last token expires, and
//! resume within 5 s after its next login. A node remembers 10,000 such users and four logins of each, until it
//! restarts. Newer tokens with fewer scopes can therefore suspend a webhook.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use tokio::time::Instant;

use super::recent::USERS_MAX;

/// Webhooks check their owners every few seconds, so a user who was not checked for this long has none.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The time at which each user's access was last checked.
#[derive(Default)]
pub(super) struct Owners(Mutex<BTreeMap<String, Instant>>);

impl Owners {
    pub(super) fn record(&self, user: &str) {
        let mut owners = self.0.locked();
        if let Some(checked_at) = owners.get_mut(user) {
            *checked_at = Instant::now();
        } else if owners.len() < USERS_MAX {
            owners.insert(user.to_owned(), Instant::now());
        }
    }

    pub(super) fn list(&self) -> Vec<String> {
        let mut owners = self.0.locked();
        owners.retain(|_, checked_at| checked_at.elapsed() < IDLE_MAX);
        owners.keys().cloned().collect()
    }
}
