//! Status reports of protocols for the console. The caller is responsible for authorization.

use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;
use framegate_broker::report_panic;
use futures_util::FutureExt as _;
use serde_json::{Map, Value};

type ViewFuture = Pin<Box<dyn Future<Output = Value> + Send>>;
type Provider = Arc<dyn Fn() -> ViewFuture + Send + Sync>;

/// The status providers by protocol. Cheap to clone.
#[derive(Clone, Default)]
pub struct Views(Arc<Mutex<BTreeMap<&'static str, Provider>>>);

impl Views {
    /// Sets the status provider of `protocol`.
    pub fn show<T>(&self, protocol: &'static str, provider: impl Fn() -> T + Send + Sync + 'static)
    where
        T: Future<Output = Value> + Send + 'static,
    {
        let provider: Provider = Arc::new(move || Box::pin(provider()));
        self.0.locked().insert(protocol, provider);
    }

    /// Calls every provider, and returns an object keyed by protocol. A provider that panics is left out.
    pub async fn read(&self) -> Value {
        let providers = self.0.locked().clone();
        let mut views = Map::new();
        for (protocol, provider) in providers {
            match AssertUnwindSafe(async { provider().await }).catch_unwind().await {
                Ok(view) => drop(views.insert(protocol.to_owned(), view)),
                Err(_) => report_panic("status provider"),
            }
        }
        Value::Object(views)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn latest_provider_is_used() {
        let views = Views::default();
        assert_eq!(views.read().await, Value::Object(Map::new()));
        for n in 1..=2 {
            views.show("p", move || async move { n.into() });
            assert_eq!(views.read().await["p"], n);
        }
    }
}
