//! A delivered message and its acknowledgement.

use std::fmt::{self, Debug};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use tokio::runtime::Handle;

use super::Properties;
use super::protocol::{command, parse};
use crate::transport::{Link, Pool};
use crate::{Error, Result};

/// One connection of a pool. The server ties consumers and delivery tags to it.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) pool: Arc<Pool>,
    pub(super) link: Link,
}

impl Session {
    pub(super) async fn execute(&self, name: &str, payload: &Value) -> Result<()> {
        self.pool.request_on(&self.link, command(name, payload)?).await.map(drop)
    }

    /// Sends a command that releases messages. If its outcome is unknown, closes the connection instead, so
    /// that the messages are not held forever.
    pub(super) async fn release(&self, name: &str, payload: &Value) -> Result<()> {
        let result = self.execute(name, payload).await;
        if result == Err(Error::Timeout) {
            self.link.reset(Error::lost(format_args!("{name} timed out")));
        }
        result
    }

    /// Runs the cleanup of a dropped value in the background.
    pub(super) fn clean_up(&self, cleanup: impl Future<Output = Result<()>> + Send + 'static) {
        if self.link.is_closed() {
            return;
        }
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn(cleanup)),
            Err(_) => {
                self.link.reset(Error::lost("a delivery or subscription was dropped outside the runtime"));
            }
        }
    }
}

/// The payload of `MESSAGE_DELIVERED`. Publishers control the raw parts, so they are decoded on demand.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload {
    delivery_tag: String,
    #[serde(default)]
    message_id: String,
    #[serde(default)]
    exchange_name: String,
    #[serde(default)]
    routing_key: String,
    #[serde(default)]
    redelivered: bool,
    offset: Option<u64>,
    encoding: Option<String>,
    body: Option<Box<RawValue>>,
    properties: Option<Box<RawValue>>,
    headers: Option<Box<RawValue>>,
}

/// A message from a [`Subscription`](super::Subscription).
///
/// Dropping a delivery without settling it requeues the message. A delivery can only be settled on the
/// connection that received it. If that connection is lost, settling fails with [`Error::ConnectionLost`] and
/// the server delivers the message again.
#[must_use = "a dropped delivery is requeued"]
#[non_exhaustive]
pub struct Delivery {
    session: Session,
    payload: Payload,
    is_settled: bool,
}

impl Delivery {
    pub(super) fn parse(session: &Session, payload: &[u8]) -> Result<Self> {
        // A message without a readable tag can only be released by closing the connection.
        let payload = parse(payload).inspect_err(|error| session.link.reset(error.clone()))?;
        Ok(Self { session: session.clone(), payload, is_settled: false })
    }

    /// Decodes the body as a JSON value. A text body is a JSON string.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T> {
        if self.is_binary() {
            return serde_json::from_slice(&self.bytes()?).map_err(Error::decode);
        }
        serde_json::from_str(self.raw_body()).map_err(Error::decode)
    }

    /// Returns the body as bytes: binary data as it was published, text as UTF-8, and other values as JSON.
    pub fn bytes(&self) -> Result<Vec<u8>> {
        let raw = self.raw_body();
        if !raw.starts_with('"') {
            return Ok(raw.into());
        }
        let text: String = serde_json::from_str(raw).map_err(Error::decode)?;
        if self.is_binary() { STANDARD.decode(text).map_err(Error::decode) } else { Ok(text.into_bytes()) }
    }

    /// Decodes the properties.
    pub fn properties(&self) -> Result<Properties> {
        decode_or_default(self.payload.properties.as_deref())
    }

    /// Decodes the headers.
    pub fn headers(&self) -> Result<Map<String, Value>> {
        decode_or_default(self.payload.headers.as_deref())
    }

    /// Returns the id of the message.
    #[must_use]
    pub fn message_id(&self) -> &str {
        &self.payload.message_id
    }

    /// Returns the exchange that the message was published to.
    #[must_use]
    pub fn exchange(&self) -> &str {
        &self.payload.exchange_name
    }

    /// Returns the routing key that the message was published with.
    #[must_use]
    pub fn routing_key(&self) -> &str {
        &self.payload.routing_key
    }

    /// Returns whether the message may have been delivered before.
    #[must_use]
    pub fn redelivered(&self) -> bool {
        self.payload.redelivered
    }

    /// Returns the position of the message if it comes from a stream.
    #[must_use]
    pub fn offset(&self) -> Option<u64> {
        self.payload.offset
    }

    /// Acknowledges the message, which removes it from its queue.
    pub async fn ack(self) -> Result<()> {
        let payload = json!({ "deliveryTag": self.payload.delivery_tag });
        self.settle("ACK", payload).await
    }

    /// Returns the message to its position in the queue.
    pub async fn requeue(self) -> Result<()> {
        let payload = self.nack_payload(true);
        self.settle("NACK", payload).await
    }

    /// Discards the message, or dead-letters it if its queue has a dead-letter exchange.
    pub async fn reject(self) -> Result<()> {
        let payload = self.nack_payload(false);
        self.settle("NACK", payload).await
    }

    async fn settle(mut self, name: &str, payload: Value) -> Result<()> {
        let result = self.session.release(name, &payload).await;
        // Set last, so that the message is requeued if this future is dropped before the command is sent.
        self.is_settled = true;
        result
    }

    fn nack_payload(&self, requeue: bool) -> Value {
        json!({ "deliveryTag": self.payload.delivery_tag, "requeue": requeue })
    }

    fn is_binary(&self) -> bool {
        self.payload.encoding.as_deref() == Some("base64")
    }

    fn raw_body(&self) -> &str {
        self.payload.body.as_deref().map_or("null", RawValue::get)
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if !self.is_settled {
            let session = self.session.clone();
            let payload = self.nack_payload(true);
            self.session.clean_up(async move { session.release("NACK", &payload).await });
        }
    }
}

impl Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Delivery")
            .field("message_id", &self.message_id())
            .field("routing_key", &self.routing_key())
            .field("redelivered", &self.redelivered())
            .finish_non_exhaustive()
    }
}

fn decode_or_default<T: DeserializeOwned + Default>(raw: Option<&RawValue>) -> Result<T> {
    raw.map_or_else(|| Ok(T::default()), |raw| serde_json::from_str(raw.get()).map_err(Error::decode))
}
