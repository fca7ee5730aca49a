//! Describes how a client of a protocol connects, publishes, consumes and subscribes.

use std::sync::Arc;

use serde_json::Value;

/// Builds an acknowledgement from the output so far, or returns `None` until that holds a whole delivery.
pub(super) type Acknowledge = Box<dyn Fn(&[u8]) -> Option<Vec<u8>>>;

/// A client's packet, and bytes that the response contains.
pub(super) struct Exchange {
    pub(super) packet: Vec<u8>,
    pub(super) expected: Vec<u8>,
}

impl Exchange {
    fn new(packet: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) -> Self {
        Self { packet: packet.as_ref().to_vec(), expected: expected.as_ref().to_vec() }
    }
}

/// The packets with which [`check_scenarios`](super::check_scenarios) exercises one listener.
///
/// The broker has the durable queue [`QUEUE`](Self::QUEUE), which is bound to [`TOPIC`](Self::TOPIC), and it
/// accepts any credentials. Each expected response is a byte string that the session's output must contain.
/// An empty one is not waited for. On a WebSocket, each packet is one message. Omit what the protocol lacks.
///
/// ```
/// use framegate_adaptor_api::compliance::Scenario;
///
/// let scenario = Scenario::new("lines")
///     .handshake("HELLO\n", "WELCOME")
///     .publishes(format!("PUB {} {}\n", Scenario::TOPIC, Scenario::BODY), "OK", "ERR")
///     .consumes(format!("CONSUME {}\n", Scenario::QUEUE), "OK", |_| Some(b"ACK 1\n".to_vec()))
///     .subscribes(format!("SUB {}\n", Scenario::TOPIC), "OK", "LOST");
/// ```
#[must_use]
pub struct Scenario {
    pub(super) listener: &'static str,
    pub(super) settings: Arc<Value>,
    pub(super) subprotocol: Option<&'static str>,
    pub(super) path: Option<&'static str>,
    pub(super) query: Vec<(String, String)>,
    pub(super) encoded_body: Vec<u8>,
    pub(super) handshake: Vec<Exchange>,
    /// The publish with its confirmation, and the refusal.
    pub(super) publish: Option<(Exchange, Vec<u8>)>,
    pub(super) consume: Option<(Exchange, Acknowledge)>,
    /// The subscription, and the loss notice.
    pub(super) subscribe: Option<(Exchange, Vec<u8>)>,
    pub(super) reports_loss: bool,
}

impl Scenario {
    /// The queue that the broker has.
    pub const QUEUE: &'static str = "compliance-queue";
    /// The topic whose events also reach the queue.
    pub const TOPIC: &'static str = "compliance-topic";
    /// The data of every message, which is `text/plain`.
    pub const BODY: &'static str = "compliance-body";

    /// Creates a scenario for the stream or WebSocket mount `listener`.
    pub fn new(listener: &'static str) -> Self {
        Self {
            listener,
            settings: Arc::default(),
            subprotocol: None,
            path: None,
            query: Vec::new(),
            encoded_body: Self::BODY.into(),
            handshake: Vec::new(),
            publish: None,
            consume: None,
            subscribe: None,
            reports_loss: true,
        }
    }

    /// Sets the protocol's configuration section.
    pub fn with_settings(self, settings: Value) -> Self {
        Self { settings: Arc::new(settings), ..self }
    }

    /// Selects a WebSocket subprotocol instead of the mount's first.
    pub fn with_subprotocol(self, subprotocol: &'static str) -> Self {
        Self { subprotocol: Some(subprotocol), ..self }
    }

    /// Sets the path of the WebSocket request, if the mount's path has parameters.
    pub fn with_path(self, path: &'static str) -> Self {
        Self { path: Some(path), ..self }
    }

    /// Adds a query parameter to the WebSocket request.
    pub fn with_query(mut self, name: &str, value: &str) -> Self {
        self.query.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets how [`BODY`](Self::BODY) appears in a delivery, if the protocol encodes it, for example in Base64.
    pub fn with_encoded_body(self, body: impl AsRef<[u8]>) -> Self {
        Self { encoded_body: body.as_ref().to_vec(), ..self }
    }

    /// Declares that the protocol has no way to report lost events. The session must then continue with the
    /// next event, and its documentation should say so.
    pub fn without_loss_notice(self) -> Self {
        Self { reports_loss: false, ..self }
    }

    /// Adds a step that every connection starts with.
    pub fn handshake(mut self, packet: impl AsRef<[u8]>, response: impl AsRef<[u8]>) -> Self {
        self.handshake.push(Exchange::new(packet, response));
        self
    }

    /// Sets the packet that publishes `BODY` to `QUEUE` or `TOPIC` and asks for a confirmation.
    ///
    /// A user without write permission must get `refusal`, and not `confirmation`.
    pub fn publishes(
        self,
        packet: impl AsRef<[u8]>,
        confirmation: impl AsRef<[u8]>,
        refusal: impl AsRef<[u8]>,
    ) -> Self {
        Self { publish: Some((Exchange::new(packet, confirmation), refusal.as_ref().to_vec())), ..self }
    }

    /// Sets the packet that consumes `QUEUE`, or joins a group of `TOPIC`, with manual acknowledgements.
    ///
    /// A message is published once the output has `started`. After its body has arrived, `acknowledge` gets
    /// the output since `packet`. It returns the packet that acknowledges, or `None` to wait for more output.
    pub fn consumes(
        self,
        packet: impl AsRef<[u8]>,
        started: impl AsRef<[u8]>,
        acknowledge: impl Fn(&[u8]) -> Option<Vec<u8>> + 'static,
    ) -> Self {
        Self { consume: Some((Exchange::new(packet, started), Box::new(acknowledge))), ..self }
    }

    /// Sets the packet that starts a subscription to `TOPIC` through [`Outbound::subscribe`].
    ///
    /// After `FeedItem::Lost`, the session must send `loss_notice` or close the connection. If it can only
    /// close, pass an empty `loss_notice`.
    ///
    /// [`Outbound::subscribe`]: crate::Outbound::subscribe
    pub fn subscribes(
        self,
        packet: impl AsRef<[u8]>,
        started: impl AsRef<[u8]>,
        loss_notice: impl AsRef<[u8]>,
    ) -> Self {
        Self { subscribe: Some((Exchange::new(packet, started), loss_notice.as_ref().to_vec())), ..self }
    }
}
