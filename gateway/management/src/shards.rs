//! Calls that run on the owner of a shard, which may be this node or another.

use std::sync::Arc;

use futures_util::future::{BoxFuture, try_join_all};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Error, Management, Node, UnreachableStandby};

/// A request that runs on the owner of a shard. Register it with [`ShardService`].
///
/// The nodes of a cluster trust each other, so a call that acts for a user carries that user's `Principal`.
pub trait ShardCall: Serialize + DeserializeOwned + Send + 'static {
    /// The name of the service, unique in the server.
    const NAME: &'static str;
    /// The result of a successful call.
    type Output: Serialize + DeserializeOwned + Send;

    /// Runs the call on the shard's owner. The future is dropped if the shard moves.
    fn run(self, shard: Management) -> impl Future<Output = Result<Self::Output, Error>> + Send;
}

type Encoded<'a> = BoxFuture<'a, Result<Vec<u8>, Error>>;

/// Registers a [`ShardCall`] with `inventory`.
pub struct ShardService {
    name: &'static str,
    run: fn(Management, Vec<u8>) -> Encoded<'static>,
}

inventory::collect!(ShardService);

impl ShardService {
    /// Creates the descriptor of `C`.
    #[must_use]
    pub const fn of<C: ShardCall>() -> Self {
        Self { name: C::NAME, run: run_encoded::<C> }
    }

    pub(crate) async fn run(shard: Management, name: &str, request: Vec<u8>) -> Result<Vec<u8>, Error> {
        match inventory::iter::<Self>.into_iter().find(|service| service.name == name) {
            Some(service) => (service.run)(shard, request).await,
            None => Err(Error::new(
                501,
                "not_supported",
                format!("the owner of shard {} has no service {name:?}; upgrade all nodes", shard.index()),
            )),
        }
    }
}

fn run_encoded<C: ShardCall>(shard: Management, request: Vec<u8>) -> Encoded<'static> {
    Box::pin(async move {
        let call: C = decode(C::NAME, &request)?;
        encode(C::NAME, &call.run(shard).await?)
    })
}

fn encode(service: &str, message: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(message)
        .map_err(|error| Error::internal(format!("cannot encode a message of {service}: {error}")))
}

fn decode<T: DeserializeOwned>(service: &str, message: &[u8]) -> Result<T, Error> {
    // serde's own message may quote a secret from the input.
    serde_json::from_slice(&framegate_broker::json::sanitize(message)).map_err(|error| {
        Error::internal(format!("cannot decode a message of {service} at byte {}", error.column()))
    })
}

/// The server's side of [`Shards`]: it knows where each shard runs, and delivers calls there.
pub trait Transport: Send + Sync + 'static {
    /// Returns the number of shards.
    fn shard_count(&self) -> u16;

    /// Returns the shard of a vhost, whether or not that vhost exists.
    fn shard_of(&self, vhost: &str) -> u16;

    /// Returns the name of this node.
    fn node_name(&self) -> &str;

    /// Returns the status of this node.
    fn node_status(&self) -> Node;

    /// Returns the standbys of `shard` that this node, as its owner, cannot reach.
    fn unreachable_standbys(&self, _shard: u16) -> Vec<UnreachableStandby> {
        Vec::new()
    }

    /// Passes `request` to [`Management::serve`] on the owner of `shard`, at most once.
    fn call(&self, shard: u16, service: &'static str, request: Vec<u8>) -> Encoded<'_>;
}

/// All shards of the server or cluster. Cheap to clone.
#[derive(Clone)]
pub struct Shards(Arc<dyn Transport>);

impl Shards {
    /// Creates the handle.
    pub fn new(transport: impl Transport) -> Self {
        Self(Arc::new(transport))
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn count(&self) -> u16 {
        self.0.shard_count()
    }

    /// Returns the shard of a vhost. A vhost without a placement is on shard 0.
    #[must_use]
    pub fn shard_of(&self, vhost: &str) -> u16 {
        self.0.shard_of(vhost)
    }

    /// Returns the name of this node.
    #[must_use]
    pub fn node_name(&self) -> &str {
        self.0.node_name()
    }

    /// Returns the status of this node.
    #[must_use]
    pub fn node_status(&self) -> Node {
        self.0.node_status()
    }

    pub(crate) fn unreachable_standbys(&self, shard: u16) -> Vec<UnreachableStandby> {
        self.0.unreachable_standbys(shard)
    }

    /// Runs a call on the owner of a shard, waiting for an owner during a failover.
    ///
    /// # Errors
    /// The call's own error, or 503 if the owner cannot be reached. The call may then have taken effect.
    pub async fn call<C: ShardCall>(&self, shard: u16, call: C) -> Result<C::Output, Error> {
        self.check(shard)?;
        let request = encode(C::NAME, &call)?;
        decode(C::NAME, &self.0.call(shard, C::NAME, request).await?)
    }

    fn check(&self, shard: u16) -> Result<(), Error> {
        if shard < self.count() {
            return Ok(());
        }
        let last = self.count().saturating_sub(1);
        Err(Error::not_found(format!("unknown shard {shard}: expected 0 to {last}")))
    }

    /// Runs a call on every shard at once, and returns the results in shard order.
    ///
    /// # Errors
    /// The first error of [`Self::call`].
    pub async fn call_all<C: ShardCall + Clone>(&self, call: C) -> Result<Vec<C::Output>, Error> {
        let replies = self.broadcast(C::NAME, encode(C::NAME, &call)?).await?;
        replies.iter().map(|reply| decode(C::NAME, reply)).collect()
    }

    /// The part of [`Self::call_all`] that is compiled only once.
    fn broadcast(&self, name: &'static str, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<Vec<u8>>, Error>> {
        Box::pin(try_join_all((0..self.count()).map(|shard| self.0.call(shard, name, request.clone()))))
    }
}
