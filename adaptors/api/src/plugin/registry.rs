//! A protocol's mounts, and the adaptors of a server.

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_broker::HeaderTable;

use crate::http::client::HttpContext;
use crate::metadata::EVENT_ADAPTOR;
use crate::payload::Converter;
use crate::plugin::adaptor::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage};
use crate::plugin::broker_hooks::BrokerHooks;
use crate::plugin::contained::Contained;
use crate::plugin::state::ServerState;
use crate::plugin::table;
use crate::session::{Session, SessionContext};

/// An endpoint of a protocol.
pub struct Mount {
    /// Listener name as in the configuration and on the command line.
    pub name: &'static str,
    /// The listener to use if none is configured.
    pub default: DefaultListener,
    /// The connection handler.
    pub serve: Serve,
}

/// The default listener of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultListener {
    /// A dedicated listener on this loopback port.
    Port(u16),
    /// A dedicated listener that is disabled unless configured.
    Off(u16),
    /// Like `Off`, but requires TLS.
    Secure(u16),
    /// Merged into the HTTP listener of that name. If the name is that of a TCP listener of the same protocol, the
    /// mount is merged into `http` while any TCP listener of the protocol is on.
    Shared(&'static str),
}

/// Creates a WebSocket session. An error becomes the detail of a 400 response.
pub type OpenWebSocket = fn(&SessionContext, &WebSocketRequest) -> Result<Box<dyn Session>, String>;

/// How a mount handles connections.
#[derive(Clone, Copy)]
pub enum Serve {
    /// A byte stream; the driver owns the socket.
    Stream(fn(&SessionContext) -> Box<dyn Session>),
    /// A UDP listener, with a session for each peer address. [`Session::message_arrived`] announces each datagram,
    /// `read` gets no more than one, and each output packet is one.
    Datagram(fn(&SessionContext) -> Box<dyn Session>),
    /// HTTP routes.
    Http(fn(&HttpContext) -> axum::Router),
    /// All paths of a dedicated HTTP listener, including the health probes and the 404 response.
    Site(fn(&HttpContext) -> axum::Router),
    /// A WebSocket endpoint under a path; one message is one `read`.
    WebSocket {
        /// Path of the endpoint.
        path: &'static str,
        /// The supported subprotocols in order of preference.
        subprotocols: &'static [&'static str],
        /// Creates the session.
        open: OpenWebSocket,
    },
}

/// The parameters of a WebSocket upgrade request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebSocketRequest {
    /// Query parameters, decoded, in order.
    pub query: Vec<(String, String)>,
    /// The negotiated subprotocol, if any.
    pub subprotocol: Option<&'static str>,
    /// The credentials from `Authorization`, a subprotocol or `access_token`.
    pub credentials: Option<crate::session::Credentials>,
    /// The `Origin` header.
    pub origin: Option<String>,
}

type WrapAdaptor = fn(Arc<dyn FrameAdaptor>, &ServerState) -> Arc<dyn FrameAdaptor>;

/// Middleware around every registered adaptor, for example to count, validate or rewrite messages.
///
/// A wrapper must forward the provided methods of [`FrameAdaptor`] too: their defaults reject the parsed
/// forms and output formats that only the inner adaptor knows.
///
/// A panic counts as an error of that conversion. While any adaptor is wrapped, the broker leases deliveries with
/// automatic acks until they are encoded, which is slower. Return the inner adaptor to leave it unwrapped.
///
/// A layer sees messages as protocols convert them. It does not see a job's result or error, the records of a topic
/// engine, or the stored frames that the admin API shows to operators.
///
/// In a cluster, every node needs the layer, because a shard's owner converts the messages of forwarded clients.
pub struct AdaptorLayer {
    name: &'static str,
    wrap: WrapAdaptor,
}

impl AdaptorLayer {
    /// Creates the descriptor. Layers are applied in name order, so the last one is outermost.
    #[must_use]
    pub const fn new(name: &'static str, wrap: WrapAdaptor) -> Self {
        Self { name, wrap }
    }
}

/// Replaces an adaptor that is not linked in, and rejects every message.
struct Unregistered(&'static str);

impl FrameAdaptor for Unregistered {
    fn name(&self) -> &'static str {
        self.0
    }

    fn to_frame(&self, _: WireMessage) -> Result<Inbound, AdaptError> {
        Err(AdaptError::invalid("message", format!("adaptor '{}' is not registered", self.0)))
    }

    fn to_wire(&self, _: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Err(AdaptError::Undeliverable { reason: format!("adaptor '{}' is not registered", self.0) })
    }
}

inventory::collect!(AdaptorLayer);

/// A conflict between plugins, or a reference to a missing one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RegistryError(pub String);

/// The adaptors of one server. Cheap to clone.
#[derive(Clone)]
pub struct Adaptors {
    by_name: Arc<BTreeMap<&'static str, Arc<dyn FrameAdaptor>>>,
    headers: HeaderTable,
    converter: Converter,
    has_layers: bool,
}

impl Adaptors {
    /// Builds and wraps all registered adaptors for use outside a server, as in a test.
    ///
    /// # Errors
    /// Fails if two adaptors have the same name.
    pub fn collect() -> Result<Self, RegistryError> {
        Self::for_server(&ServerState::default())
    }

    /// Builds all registered adaptors, and wraps them in layers that use the server's `state`.
    ///
    /// # Errors
    /// Fails if two adaptors have the same name.
    pub fn for_server(state: &ServerState) -> Result<Self, RegistryError> {
        let mut by_name = BTreeMap::new();
        let mut headers = Vec::new();
        let mut editors = Vec::new();
        let mut layers: Vec<_> = inventory::iter::<AdaptorLayer>.into_iter().collect();
        layers.sort_by_key(|layer| layer.name);
        let mut has_layers = false;
        for plugin in table::adaptors() {
            let own = (plugin.build)();
            let mut adaptor = layers.iter().fold(Arc::clone(&own), |inner, layer| (layer.wrap)(inner, state));
            if !Arc::ptr_eq(&adaptor, &own) {
                adaptor = Arc::new(Contained(adaptor));
                has_layers = true;
            }
            if by_name.insert(plugin.name, adaptor).is_some() {
                return Err(RegistryError(format!("two adaptors are named '{}'", plugin.name)));
            }
            headers.extend(plugin.headers.map(|read| (plugin.name, read)));
            editors.extend(plugin.replace_user.map(|edit| (plugin.name, edit)));
        }
        let headers =
            HeaderTable::new(headers).with_editors(editors).with_deaths(BrokerHooks::collect().deaths);
        let converter = Converter::new(by_name.get(EVENT_ADAPTOR).cloned(), headers.clone());
        Ok(Self { by_name: Arc::new(by_name), headers, converter, has_layers })
    }

    /// Sets whether consumers that state no preference receive JSON. Earlier clones are not affected.
    #[must_use]
    pub fn with_prefer_json(mut self, prefer_json: bool) -> Self {
        self.converter.set_prefer_json(prefer_json);
        self
    }

    /// Returns whether an [`AdaptorLayer`] wraps an adaptor, and may therefore refuse any message.
    #[must_use]
    pub fn has_layers(&self) -> bool {
        self.has_layers
    }

    /// Returns the server's payload converter.
    #[must_use]
    pub fn converter(&self) -> &Converter {
        &self.converter
    }

    #[cfg(test)]
    pub(crate) fn from_list(adaptors: impl IntoIterator<Item = Arc<dyn FrameAdaptor>>) -> Self {
        let by_name = adaptors.into_iter().map(|adaptor| (adaptor.name(), adaptor)).collect();
        Self {
            by_name: Arc::new(by_name),
            headers: HeaderTable::default(),
            converter: Converter::default(),
            has_layers: false,
        }
    }

    /// Returns the adaptor `name`, if it is registered.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<dyn FrameAdaptor>> {
        self.by_name.get(name)
    }

    /// Returns the adaptor `name` for a connection to keep. If it is not registered, conversions fail.
    #[must_use]
    pub fn resolve(&self, name: &'static str) -> Arc<dyn FrameAdaptor> {
        self.get(name).cloned().unwrap_or_else(|| Arc::new(Unregistered(name)))
    }

    /// Iterates over the adaptors in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<dyn FrameAdaptor>> {
        self.by_name.values()
    }

    /// Returns the header readers of all adaptors.
    #[must_use]
    pub fn headers(&self) -> &HeaderTable {
        &self.headers
    }
}
