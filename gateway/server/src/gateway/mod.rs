//! The public handle of a gateway that runs inside another program.

mod builder;
mod error;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::task;
use framegate_broker::{Name, Principal};
use tokio::sync::{mpsc, watch};

pub use self::builder::Builder;
pub use self::error::{Error, ErrorKind};
use crate::node::Node;
use crate::shutdown::Shutdown;

/// The user name of in-process clients in logs and lists.
const IN_PROCESS_USER: &str = "embedded";

/// A running gateway.
///
/// Gateways share no state, so one process can run several. A gateway installs no signal handler or log
/// subscriber and reads no environment variable. Dropping the handle starts a graceful shutdown in the
/// background; [`shutdown`](Self::shutdown) also waits for it.
///
/// # Examples
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let gateway = framegate::Gateway::builder()
///     .config(r#"storage.backend = "memory""#)
///     .listen("http", "127.0.0.1:0")
///     .start()
///     .await?;
///
/// let address = gateway.address("http").expect("the listener is configured");
/// tokio::net::TcpStream::connect(address).await?;
/// gateway.shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub struct Gateway {
    /// Weak, so that a stopped gateway releases its storage even if the handle is kept.
    node: Weak<Node>,
    addresses: Vec<(String, SocketAddr)>,
    stop_requests: mpsc::Sender<&'static str>,
    outcome: watch::Receiver<Option<Result<(), Error>>>,
}

impl Gateway {
    /// Returns a builder with the default configuration and no listeners.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Supervises a started node on the current runtime.
    fn supervise(shutdown: Shutdown) -> Self {
        let node = Arc::downgrade(&shutdown.node);
        let bound = shutdown.node.addresses.iter();
        let addresses = bound.filter_map(|(name, addr)| Some((name.clone(), addr.parse().ok()?))).collect();
        // One request starts the shutdown, and three more can cut its three waits short.
        let (stop_requests, requests) = mpsc::channel(4);
        let (report, outcome) = watch::channel(None);
        task::spawn(async move {
            let result = shutdown.wait(requests).await;
            report.send_replace(Some(result.map_err(Error::from)));
        });
        Self { node, addresses, stop_requests, outcome }
    }

    /// Returns the address that a listener is bound to, or `None` if it is off.
    #[must_use]
    pub fn address(&self, listener: &str) -> Option<SocketAddr> {
        self.addresses().find(|(name, _)| *name == listener).map(|(_, address)| address)
    }

    /// Iterates over the name and address of every bound socket, sorted by name.
    pub fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.addresses.iter().map(|(name, address)| (name.as_str(), *address))
    }

    /// Returns an in-process client with every permission in `vhost`. The default vhost is `/`.
    ///
    /// In a cluster, the client fails once its shard has moved, and a new one is needed.
    ///
    /// # Errors
    /// Fails if the name is invalid, if another node owns the vhost's shard, or if the gateway has stopped. A
    /// vhost that does not exist fails the client's requests.
    pub fn client(&self, vhost: &str) -> Result<Client, Error> {
        let vhost = Name::declared(vhost).map_err(|error| Error::new(ErrorKind::Configuration, error))?;
        let shard = self.node.upgrade().and_then(|node| node.shards.serving(node.config.shard_of(&vhost)));
        let Some(shard) = shard else {
            return Err(Error::new(
                ErrorKind::Unavailable,
                format!("this node does not serve vhost \"{vhost}\""),
            ));
        };
        let principal = Principal::unrestricted(Name::from_static(IN_PROCESS_USER));
        Ok(Client { broker: shard.broker().clone(), principal, vhost })
    }

    /// Waits until the gateway has stopped, which it does by itself only after a storage failure. Cancel-safe.
    ///
    /// # Errors
    /// The failure that stopped the gateway.
    pub async fn stopped(&self) -> Result<(), Error> {
        let outcome = self.outcome.clone().wait_for(Option::is_some).await.ok().and_then(|done| done.clone());
        outcome.unwrap_or_else(|| Err(Error::new(ErrorKind::Other, "the gateway's task ended early")))
    }

    /// Stops gracefully: serves for another `shutdown.drain_ms`, gives connections `shutdown.grace_ms` to finish,
    /// and then syncs and closes storage.
    ///
    /// # Errors
    /// Fails if connections had to be aborted or storage failed. The gateway has stopped in either case.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.request_stop("shutdown");
        self.stopped().await
    }

    /// Returns the node, unless it has stopped.
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.node.upgrade()
    }

    /// Starts the shutdown, or cuts its current wait short. `cause` appears in the log.
    pub(crate) fn request_stop(&self, cause: &'static str) {
        // A full or closed channel means that the shutdown is already under way.
        let _ = self.stop_requests.try_send(cause);
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}
