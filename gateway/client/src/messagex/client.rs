//! The MessageX commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::protocol::{self, command, parse};
use super::topology::binding_command;
use super::{Confirm, ExchangeType, Message, QueueInfo, QueueOptions, SubscribeOptions, Subscription};
use crate::transport::{Pool, Request};
use crate::{Error, Options, Result, Stats};

/// A MessageX client. Clones share one pool, which closes with the last clone, subscription or delivery.
///
/// Every method returns an [`Error`] if the server refuses the command or the transport fails.
///
/// ```no_run
/// use framegate_client::messagex::{Client, Message, QueueOptions, SubscribeOptions};
///
/// # async fn example() -> framegate_client::Result<()> {
/// let client = Client::connect("127.0.0.1:5678").await?;
/// client.declare_queue("orders", &QueueOptions::new()).await?;
/// client.publish("", "orders", &Message::new("teapot")).await?;
///
/// let mut orders = client.subscribe("orders", SubscribeOptions::new()).await?;
/// while let Some(delivery) = orders.next().await.transpose()? {
///     println!("{}", delivery.body::<String>()?);
///     delivery.ack().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Client {
    pool: Arc<Pool>,
}

impl Client {
    /// Connects to `host:port` with the default options.
    pub async fn connect(address: &str) -> Result<Self> {
        Self::connect_with(address, Options::new()).await
    }

    /// Connects to `host:port`. Fails if none of the pool's connections can log in at the first attempt.
    pub async fn connect_with(address: &str, options: Options) -> Result<Self> {
        let protocol = protocol::protocol(&options)?;
        Ok(Self { pool: Pool::connect(address, options, protocol).await? })
    }

    /// Publishes a message and waits for its confirm. The exchange `""` routes to the queue `routing_key`, and
    /// fails with `QUEUE_NOT_FOUND` if that is missing.
    ///
    /// Concurrent calls can use different connections, so their messages may arrive in any order.
    pub async fn publish<T: Serialize>(
        &self,
        exchange: &str,
        routing_key: &str,
        message: &Message<T>,
    ) -> Result<Confirm> {
        parse(&self.request(message.publish_command(exchange, routing_key)?).await?)
    }

    /// Subscribes to a queue or stream.
    pub async fn subscribe(&self, queue: &str, options: SubscribeOptions) -> Result<Subscription> {
        Subscription::start(Arc::clone(&self.pool), queue, options).await
    }

    /// Creates a queue, or checks that it exists with the same options.
    pub async fn declare_queue(&self, name: &str, options: &QueueOptions) -> Result<QueueInfo> {
        parse(&self.request(options.declare_command(name)?).await?)
    }

    /// Returns the state of a queue.
    pub async fn queue_info(&self, name: &str) -> Result<QueueInfo> {
        parse(&self.request(command("QUEUE_GET", &json!({ "name": name }))?).await?)
    }

    /// Removes the ready messages of a queue.
    pub async fn purge_queue(&self, name: &str) -> Result<()> {
        self.execute(command("QUEUE_PURGE", &json!({ "name": name }))?).await
    }

    /// Deletes a queue and its messages.
    pub async fn delete_queue(&self, name: &str) -> Result<()> {
        self.execute(command("QUEUE_DELETE", &json!({ "name": name }))?).await
    }

    /// Creates a durable exchange, or checks that it exists with the same type.
    pub async fn declare_exchange(&self, name: &str, kind: ExchangeType) -> Result<()> {
        self.execute(command("EXCHANGE_DECLARE", &json!({ "name": name, "type": kind, "durable": true }))?)
            .await
    }

    /// Deletes an exchange and its bindings.
    pub async fn delete_exchange(&self, name: &str) -> Result<()> {
        self.execute(command("EXCHANGE_DELETE", &json!({ "name": name }))?).await
    }

    /// Binds a queue to an exchange.
    pub async fn bind(&self, queue: &str, exchange: &str, routing_key: &str) -> Result<()> {
        self.execute(binding_command("QUEUE_BIND", queue, exchange, routing_key)?).await
    }

    /// Removes a binding.
    pub async fn unbind(&self, queue: &str, exchange: &str, routing_key: &str) -> Result<()> {
        self.execute(binding_command("QUEUE_UNBIND", queue, exchange, routing_key)?).await
    }

    /// Checks that the server responds.
    pub async fn ping(&self) -> Result<()> {
        self.execute(command("PING", &json!({}))?).await
    }

    /// Sends a command that has no method of its own, and decodes the payload of its response.
    ///
    /// The command runs on any connection of the pool, so it must not depend on the state of a connection.
    ///
    /// ```no_run
    /// use serde_json::{Value, json};
    ///
    /// # async fn example(client: framegate_client::messagex::Client) -> framegate_client::Result<()> {
    /// let response: Value = client.command("QUEUE_LIST", &json!({})).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn command<T: DeserializeOwned>(&self, name: &str, payload: &Value) -> Result<T> {
        serde_json::from_slice(&self.request(command(name, payload)?).await?).map_err(Error::decode)
    }

    /// Returns the statistics of the pool.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.pool.stats()
    }

    /// Closes the pool for all clones. Requests in flight and subscriptions fail with [`Error::Closed`].
    pub async fn close(&self) {
        self.pool.close().await;
    }

    async fn request(&self, request: Request) -> Result<Bytes> {
        self.pool.request(request, Duration::ZERO).await
    }

    async fn execute(&self, request: Request) -> Result<()> {
        self.request(request).await.map(drop)
    }
}
