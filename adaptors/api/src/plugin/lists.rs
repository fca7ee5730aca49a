//! The rows that protocols contribute to lists of the admin API, such as their webhooks.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Name, report_panic};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::Value;

type Provider = Arc<dyn Fn() -> BoxFuture<'static, Vec<Value>> + Send + Sync>;

/// The providers of one shard, by vhost, list and protocol. Get it with
/// [`ServerState::get`](crate::ServerState::get).
///
/// Every monitoring user of a vhost can read its lists, so rows must not contain payloads or secrets.
#[derive(Default)]
pub struct StatusLists(Mutex<BTreeMap<(Name, &'static str, &'static str), Provider>>);

impl StatusLists {
    /// The list whose rows are [`WebhookStatus`](crate::webhook::WebhookStatus) objects.
    pub const WEBHOOKS: &'static str = "webhooks";

    /// Sets the provider of a protocol's rows. It must hold a context only weakly, or it forms a cycle.
    pub fn provide<T: Future<Output = Vec<Value>> + Send + 'static>(
        &self,
        vhost: &Name,
        list: &'static str,
        protocol: &'static str,
        provider: impl Fn() -> T + Send + Sync + 'static,
    ) {
        self.insert(vhost, list, protocol, Arc::new(move || Box::pin(provider())));
    }

    fn insert(&self, vhost: &Name, list: &'static str, protocol: &'static str, provider: Provider) {
        let mut providers = self.0.locked();
        providers.insert((vhost.clone(), list, protocol), provider);
    }

    /// Returns the rows of all protocols. The caller is responsible for authorization.
    pub async fn read(&self, vhost: &Name, list: &str) -> Vec<Value> {
        let providers: Vec<Provider> = {
            let all = self.0.locked();
            let selected = all.iter().filter(|(key, _)| key.0 == *vhost && key.1 == list);
            selected.map(|(_, provider)| Arc::clone(provider)).collect()
        };
        let mut rows = Vec::new();
        for provider in providers {
            match AssertUnwindSafe(async { provider().await }).catch_unwind().await {
                Ok(provided) => rows.extend(provided),
                Err(_) => report_panic("status provider"),
            }
        }
        rows
    }
}
