//! The durable state of routes: definitions in the key-value store, and backlog queues.
//!
//! A *backlog* is the internal queue that collects the events of a route from a topic. A definition is
//! written before its backlog is created and deleted after it, so a crash leaves no orphan.
//!
//! Relays have a namespace of their own.

use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};

use super::error::RouteError;
use super::hooks::RouteHooks;
use super::spec::RouteSpec;
use super::status::RouteOrigin;
use super::url::RemoteUrl;
use crate::access::Principal;
use crate::handle::{Broker, KvStore};
use crate::types::definition::{BindTarget, BindingSpec, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::internal::ROUTE_BACKLOG_PREFIX;
use crate::types::name::Name;
use crate::types::request::{Define, QueueInfo, Request};

const NAMESPACE: &str = "routes";
const RELAY_NAMESPACE: &str = "relays";
const REFUSED_MESSAGE_NAMESPACE: &str = "relays.probes";
const RELAY_VERSION: u32 = 1;
/// The ids of relays start above this, so that release 0.1.1 cannot give one of them to a route.
pub(super) const RELAY_ID_BASE: u64 = 1 << 48;

/// A stored route. Configured routes are stored too, so that a restart can tell which ones were removed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StoredRoute {
    /// A unique id. A draining route and its replacement may share a name, but not an id.
    pub(super) id: u64,
    pub(super) spec: RouteSpec,
    pub(super) origin: RouteOrigin,
    /// Whether the route was deleted and is only forwarding the rest of its backlog.
    pub(super) draining: bool,
    /// The queue that a relay binds to a topic or exchange outside its vhost. For a bridge, the name only marks that
    /// it has a subscription to end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) bound_queue: Option<String>,
    /// The number of forwarded messages, once a relay has stopped at an empty source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) finished: Option<u64>,
    /// The random text by which remote brokers recognize the bridges of this vhost after a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) site: Option<String>,
    /// Whether `bound_queue` was named since the broker started, so that no earlier run can have filled it.
    #[serde(skip)]
    pub(super) has_new_queue: bool,
}

/// A stored relay.
#[derive(Serialize, Deserialize)]
struct StoredRelay {
    version: u32,
    route: StoredRoute,
    /// The source's and the target's URL. Those in `route` are serialized without their credentials.
    urls: [Option<String>; 2],
}

impl StoredRelay {
    fn encode(route: &StoredRoute) -> serde_json::Result<Vec<u8>> {
        let urls = [&route.spec.from_url, &route.spec.to_url];
        let urls = urls.map(|url| url.as_ref().map(|url| url.expose().to_owned()));
        serde_json::to_vec(&Self { version: RELAY_VERSION, route: route.clone(), urls })
    }

    fn decode(key: &str, value: &[u8]) -> Result<StoredRoute, RouteError> {
        // serde's own message may quote a URL.
        let invalid = |reason| RouteError::invalid("stored route", key, reason);
        let Self { version, mut route, urls } = serde_json::from_slice(value)
            .map_err(|error| invalid(format!("cannot be decoded at byte {}", error.column())))?;
        if version != RELAY_VERSION {
            return Err(invalid(format!("has version {version}, expected {RELAY_VERSION}")));
        }
        [route.spec.from_url, route.spec.to_url] = urls.map(|url| url.map(RemoteUrl::new));
        Ok(route)
    }
}

impl StoredRoute {
    pub(super) fn has_backlog(&self) -> bool {
        self.spec.copies() && self.spec.source().is_own
    }

    /// Returns whether the route has a queue outside its vhost that collects exactly what `spec` would.
    pub(super) fn collects_for(&self, spec: &RouteSpec, hooks: &RouteHooks) -> bool {
        let ours = self.spec.source();
        let theirs = spec.source();
        self.bound_queue.is_some()
            // A bridge decides itself whether its successor still needs the subscription.
            && !self.spec.is_bridge(hooks)
            && !spec.is_bridge(hooks)
            && spec.copies()
            && ours.url.map(RemoteUrl::address) == theirs.url.map(RemoteUrl::address)
            && ours.vhost == theirs.vhost
            && self.spec.binding() == spec.binding()
    }

    /// Returns the queue that the route pulls from.
    pub(super) fn queue(&self) -> Name {
        if self.has_backlog() {
            Name::new(&format!("{ROUTE_BACKLOG_PREFIX}{}", self.id)).unwrap_or_default()
        } else {
            self.spec.from.name().clone()
        }
    }

    /// Returns the route's key in the key-value store, zero-padded so that keys sort in creation order.
    fn key(&self) -> String {
        format!("{:020}", self.id)
    }

    fn binding(&self) -> BindingSpec {
        let (exchange, key) = self.spec.binding();
        BindingSpec { exchange, target: BindTarget::Queue(self.queue()), key, arguments: Vec::new() }
    }
}

/// The stored routes of one vhost.
#[derive(Clone)]
pub(super) struct RouteStore {
    broker: Broker,
    principal: Principal,
    definitions: KvStore,
    relays: KvStore,
    refused_messages: KvStore,
}

impl RouteStore {
    pub(super) fn new(broker: &Broker, vhost: &Name) -> Self {
        let principal = Principal::internal(Name::from_static(NAMESPACE));
        Self {
            broker: broker.clone(),
            principal,
            definitions: broker.kv_store(vhost, NAMESPACE),
            relays: broker.kv_store(vhost, RELAY_NAMESPACE),
            refused_messages: broker.kv_store(vhost, REFUSED_MESSAGE_NAMESPACE),
        }
    }

    pub(super) fn broker(&self) -> &Broker {
        &self.broker
    }

    fn namespace_of(&self, route: &StoredRoute) -> &KvStore {
        if route.spec.is_relay() { &self.relays } else { &self.definitions }
    }

    pub(super) async fn load(&self) -> Result<Vec<StoredRoute>, RouteError> {
        let mut entries = Vec::new();
        self.definitions.for_each("", |entry| entries.push(entry)).await?;
        let mut relays = Vec::new();
        self.relays.for_each("", |entry| relays.push(entry)).await?;
        entries
            .iter()
            .map(|entry| serde_json::from_slice(&entry.value).map_err(|e| invalid(&entry.key, &e)))
            .chain(relays.iter().map(|entry| StoredRelay::decode(&entry.key, &entry.value)))
            .collect()
    }

    pub(super) async fn save(&self, route: &StoredRoute) -> Result<(), RouteError> {
        let value =
            if route.spec.is_relay() { StoredRelay::encode(route) } else { serde_json::to_vec(route) };
        let value = value.map_err(|error| invalid(&route.key(), &error))?;
        Ok(self.namespace_of(route).put(&route.key(), &value).await?)
    }

    pub(super) async fn load_refused_message(
        &self,
        route: &StoredRoute,
    ) -> Result<Option<Vec<u8>>, BrokerError> {
        Ok(self.refused_messages.get(&route.key()).await?.map(|refused_message| refused_message.to_vec()))
    }

    pub(super) async fn save_refused_message(
        &self,
        route: &StoredRoute,
        refused_message: Option<&[u8]>,
    ) -> Result<(), BrokerError> {
        match refused_message {
            Some(refused_message) => self.refused_messages.put(&route.key(), refused_message).await,
            None => self.refused_messages.delete(&route.key()).await,
        }
    }

    /// Deletes a route and discards its backlog.
    pub(super) async fn delete(&self, route: &StoredRoute) -> Result<(), BrokerError> {
        if route.has_backlog() {
            let delete = Define::DeleteQueue { name: route.queue(), if_unused: false, if_empty: false };
            self.call(Request::Define(delete)).await?;
        }
        // A later relay may get the same id.
        if route.spec.is_relay() {
            self.save_refused_message(route, None).await?;
        }
        self.namespace_of(route).delete(&route.key()).await
    }

    /// Starts collecting the events of a route from a topic. This is idempotent.
    pub(super) async fn bind_backlog(&self, route: &StoredRoute) -> Result<(), BrokerError> {
        if route.has_backlog() {
            let mut spec = QueueSpec { name: route.queue(), durable: true, ..QueueSpec::default() };
            // A topic event must not become visible before it is durable.
            spec.properties.deliver_durable = true;
            self.call(Request::Define(Define::Queue(spec))).await?;
            let bind = Request::Define(Define::Bind(route.binding()));
            // Unlike `call`, this reports a missing exchange.
            self.broker.call(&self.principal, self.definitions.vhost(), bind).await?;
        }
        Ok(())
    }

    pub(super) async fn unbind_backlog(&self, route: &StoredRoute) -> Result<(), BrokerError> {
        self.call(Request::Define(Define::Unbind(route.binding()))).await
    }

    pub(super) async fn is_drained(&self, route: &StoredRoute) -> Result<bool, BrokerError> {
        // Unlike the message counts, the size includes delayed messages.
        Ok(self.queue_info(route).await?.is_none_or(|queue| queue.bytes == 0))
    }

    pub(super) async fn queue_info(&self, route: &StoredRoute) -> Result<Option<QueueInfo>, BrokerError> {
        let queries = self.broker.admin().queries(&self.principal, self.definitions.vhost());
        match queries.queue(&route.queue()).await {
            Err(BrokerError::NotFound { .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Makes a broker request. A missing queue is no error.
    async fn call(&self, request: Request) -> Result<(), BrokerError> {
        match self.broker.call(&self.principal, self.definitions.vhost(), request).await {
            Err(BrokerError::NotFound { .. }) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns whether the shard has begun to shut down.
    pub(super) fn is_stopping(&self) -> bool {
        self.broker.shared().stopping.load(Ordering::Acquire)
    }
}

fn invalid(key: &str, error: &serde_json::Error) -> RouteError {
    RouteError::invalid("stored route", key, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELAY_V1: &str = concat!(
        r#"{"version":1,"route":{"id":281474976710657,"spec":{"name":"r","vhost":"/","from":"exchange:e","#,
        r#""to":"queue:q","filter":null,"from_url":"x://ann:***@host","from_key":"k"},"origin":"api","#,
        r#""draining":false,"bound_queue":"b"},"urls":["x://ann:secret@host?a=1",null]}"#
    );

    #[test]
    fn relays_of_version_1_keep_their_credentials() {
        let route = StoredRelay::decode("1", RELAY_V1.as_bytes()).unwrap();
        assert_eq!(route.spec.from_url.as_ref().unwrap().expose(), "x://ann:secret@host?a=1");
        assert_eq!(StoredRelay::encode(&route).unwrap(), RELAY_V1.as_bytes());
        let newer = StoredRelay::decode("1", RELAY_V1.replacen(":1,", ":2,", 1).as_bytes());
        assert_eq!(newer.unwrap_err().to_string(), "invalid stored route \"1\": has version 2, expected 1");
    }

    #[test]
    fn bridges_keep_their_site() {
        let stored = RELAY_V1.replace(r#""bound_queue":"b""#, r#""bound_queue":"b","site":"00ff""#);
        let route = StoredRelay::decode("1", stored.as_bytes()).unwrap();
        assert_eq!(route.site.as_deref(), Some("00ff"));
        assert_eq!(StoredRelay::encode(&route).unwrap(), stored.as_bytes());
    }

    #[test]
    fn other_routes_are_stored_as_release_0_1_1_expects() {
        let stored = concat!(
            r#"{"id":1,"spec":{"name":"r","vhost":"/","from":"topic:t","to":"queue:q","filter":null},"#,
            r#""origin":"api","draining":false}"#
        );
        let route: StoredRoute = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&route).unwrap(), stored);
    }
}
