//! Lets definitions reach the webhooks, which belong to another protocol's crate.

use std::sync::{Arc, Mutex, Weak};

use framegate_broker::Name;
use framegate_broker::lock::LockExt as _;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A webhook's entry in definitions, with its secrets.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct WebhookEntry {
    /// The id, which is unique in the vhost.
    pub id: String,
    /// The user or token with whose permissions it delivers.
    pub owner: String,
    /// Whether the owner is a token, which may have the name of a user.
    #[serde(default)]
    pub owner_is_token: bool,
    /// `None` keeps the status. A listed webhook has `true` if it does not deliver, for whatever reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The requests per minute that the receiver has granted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_rate: Option<u32>,
    /// The members of the subscription.
    #[serde(flatten)]
    pub subscription: Map<String, Value>,
    /// Whether the receiver has yet to consent.
    #[serde(skip)]
    pub is_pending: bool,
    /// Whether more than a pause keeps it from delivering.
    #[serde(skip)]
    pub is_disabled: bool,
}

/// The webhooks of a shard. Errors are messages for the user.
pub trait DefinedWebhooks: Send + Sync + 'static {
    /// Returns the most webhooks that a vhost may have.
    fn count_max(&self) -> usize;

    /// Lists the webhooks of a vhost.
    fn list<'a>(&'a self, vhost: &'a Name) -> BoxFuture<'a, Result<Vec<WebhookEntry>, String>>;

    /// Validates an entry, and fills in its defaults.
    ///
    /// # Errors
    /// Names the invalid member.
    fn check(&self, entry: &mut WebhookEntry) -> Result<(), String>;

    /// Creates or updates a webhook from a checked entry, without a handshake.
    fn put<'a>(&'a self, vhost: &'a Name, entry: WebhookEntry) -> BoxFuture<'a, Result<(), String>>;
}

/// Holds the [`DefinedWebhooks`] in a shard's state.
#[derive(Default)]
pub struct WebhookDefinitions(Mutex<Option<Weak<dyn DefinedWebhooks>>>);

impl WebhookDefinitions {
    /// Provides `webhooks` until they are dropped.
    pub fn provide<T: DefinedWebhooks>(&self, webhooks: &Arc<T>) {
        *self.0.locked() = Some(Arc::downgrade(webhooks) as Weak<dyn DefinedWebhooks>);
    }

    /// Returns `None` if no listener serves webhooks.
    #[must_use]
    pub fn get(&self) -> Option<Arc<dyn DefinedWebhooks>> {
        self.0.locked().as_ref()?.upgrade()
    }
}
