//! What protocols tell of themselves for status pages. Never decides who may look: whoever shows it does.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Map, Value};

type Told = Pin<Box<dyn Future<Output = Value> + Send>>;
type Tell = Arc<dyn Fn() -> Told + Send + Sync>;

/// The views by protocol. Cheap to clone.
#[derive(Clone, Default)]
pub struct Views(Arc<Mutex<BTreeMap<&'static str, Tell>>>);

impl Views {
    /// What `tell` gives is a protocol's view from now on.
    pub fn show<T>(&self, protocol: &'static str, tell: impl Fn() -> T + Send + Sync + 'static)
    where
        T: Future<Output = Value> + Send + 'static,
    {
        let tell: Tell = Arc::new(move || Box::pin(tell()));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(protocol, tell);
    }

    /// Every view as it is now, by protocol.
    pub async fn read(&self) -> Value {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut views = Map::new();
        for (protocol, tell) in all {
            views.insert(protocol.to_owned(), tell().await);
        }
        Value::Object(views)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_view_is_what_its_protocol_tells_now() {
        let views = Views::default();
        assert_eq!(views.read().await, Value::Object(Map::new()));
        for n in 1..=2 {
            views.show("p", move || async move { n.into() });
            assert_eq!(views.read().await["p"], n);
        }
    }
}
